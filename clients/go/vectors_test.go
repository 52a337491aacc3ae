package tallymq

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"tallymq.example/tallymq/internal/tables"
	pb "tallymq.example/tallymq/tallymqv1"
)

// load reads test vectors that the Python SDK passes too.
func load(t *testing.T, name string, vectors any) {
	content, err := os.ReadFile("../../proto/" + name)
	if err == nil {
		err = json.Unmarshal(content, vectors)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func unhex(text string) []byte {
	raw, _ := hex.DecodeString(text)
	return raw
}

func TestWireVectors(t *testing.T) {
	var vectors struct {
		IDs []struct {
			Instance, ID       string
			Sequence, Position uint32
		}
		Queues []struct {
			Key     string
			ByCount map[uint32]uint32 `json:"queue_by_count"`
		}
		BitSets []struct {
			Records []uint32
			Bits    string
		} `json:"bit_sets"`
		Batches []struct {
			Records []json.RawMessage
			Encoded string   `json:"record_batch"`
			Lengths []uint32 `json:"record_lengths"`
		}
	}
	load(t, "vectors.json", &vectors)
	equal(t, min(len(vectors.IDs), len(vectors.Queues), len(vectors.BitSets), len(vectors.Batches)) > 0, true)
	for _, v := range vectors.IDs {
		instance, _ := strconv.ParseUint(v.Instance, 16, 64)
		equal(t, newID(instance, v.Sequence, v.Position).String(), v.ID)
	}
	for _, v := range vectors.Queues {
		for count, queue := range v.ByCount {
			equal(t, queueOfKey(string(unhex(v.Key)), count), queue)
		}
	}
	for _, v := range vectors.BitSets {
		var bits []byte
		for _, record := range v.Records {
			equal(t, hasBit(bits, record), false)
			bits = withBit(bits, record)
			equal(t, hasBit(bits, record), true)
		}
		equal(t, hex.EncodeToString(bits), v.Bits)
	}
	for _, v := range vectors.Batches {
		var items []*item
		for _, text := range v.Records {
			var record pb.Record
			equal(t, protojson.Unmarshal(text, &record), nil)
			items = append(items, &item{outgoing: encode(&Message{}, &record)})
		}
		batches, _ := batchesOf(&pb.FrameIdentity{}, items)
		encoded, _ := proto.Marshal(batches[0].Records)
		equal(t, hex.EncodeToString(encoded), v.Encoded)
		equal(t, fmt.Sprint(batches[0].Header.RecordLengths), fmt.Sprint(v.Lengths))
	}
}

func TestClientVectors(t *testing.T) {
	var vectors struct {
		Databases []map[string]string
		InboxIDs  []struct {
			ID          string
			ReplayEpoch int64  `json:"replay_epoch"`
			InboxID     string `json:"inbox_id"`
		} `json:"inbox_ids"`
		Messages []struct {
			Topic, Key, Tag, Body, Group, Cause string
			Number                              int
			BornTimeMs                          int64  `json:"born_time_ms"`
			ContentHash                         string `json:"content_hash"`
			OutboxKeyHash                       int64  `json:"outbox_key_hash,string"`
			DerivedHeader                       string `json:"derived_header"`
			ContentOffset                       int64  `json:"content_offset,string"`
			KeyLock                             string `json:"key_lock"`
			Fingerprint                         string `json:"request_fingerprint"`
			PruningNotice                       string `json:"pruning_notice"`
		}
	}
	load(t, "client_vectors.json", &vectors)
	equal(t, min(len(vectors.Databases), len(vectors.InboxIDs), len(vectors.Messages)) > 0, true)
	for _, v := range vectors.Databases {
		stamp := tables.Identity{Name: v["name"], Server: v["server"]}.Stamp()
		equal(t, stamp.ServerRow(), v["server_row"])
		equal(t, stamp.ForeignRow(v["group"]), v["foreign_row"])
		var record pb.Record
		equal(t, proto.Unmarshal(outgoing{}.stamped(stamp).record, &record), nil)
		equal(t, tables.Stamp{Database: record.Database, Server: record.DatabaseServer}.String(), v["stamp"])
	}
	for _, v := range vectors.InboxIDs {
		equal(t, inboxID(v.ID, v.ReplayEpoch), v.InboxID)
	}
	for _, v := range vectors.Messages {
		out := &Out{cause: &Delivery{group: v.Group, causeID: v.Cause}}
		var record *pb.Record
		for range v.Number {
			record = &pb.Record{Key: []byte(v.Key), Tag: v.Tag, Body: unhex(v.Body), BornTimeMs: v.BornTimeMs}
			out.identify(v.Topic, record, time.Time{})
		}
		equal(t, contentHash(v.Topic, record), v.ContentHash)
		equal(t, tables.OutboxKeyHash(v.Topic, v.Key), v.OutboxKeyHash)
		equal(t, headerOf(record, derivedHeader), v.DerivedHeader)
		id, _ := outboxID(v.Topic, record)
		equal(t, id, v.DerivedHeader[:32])
		copied, _ := outboxID("another-topic", record)
		equal(t, copied, "")
		equal(t, contentOffset(v.Key, record.Body), v.ContentOffset)
		equal(t, tables.Inbox{Group: v.Group, Topic: v.Topic}.NoticeID(), v.PruningNotice)
		equal(t, tables.KeyLockName(keyHash(v.Key)), v.KeyLock)
		equal(t, hex.EncodeToString(fingerprint(Message{Topic: v.Topic, Key: v.Key, Tag: v.Tag, Body: record.Body})), v.Fingerprint)
	}
}

func TestHandlerName(t *testing.T) {
	for function, name := range map[string]string{
		"main.credit":                          "example.com/bank.credit",
		"example.com/shop.(*Biller).bill-fm":   "example.com/shop.Biller.bill",
		"example.com/shop.run.func1.2":         "example.com/shop.run",
		"example.com/shop.Typed[...].function": "example.com/shop.Typed.function",
	} {
		equal(t, handlerName(function, "example.com/bank"), name)
	}
}

// A load generator for a client without the SDK: each transaction is two unary calls, Prepare and Commit,
// of the native API at the leaders, or of the simple API.
//
// Like benchmarks/load.py, it prints "begin" and "end" around the measurement window, then one line of JSON. It is
// built by benchmarks/compiled.py, from the generated package of clients/go.
package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	tally "tallymq.example/tallymq/tallymqv1"
)

const (
	producerGroup = "bench-unary"
	callTimeout   = 30 * time.Second
	routeAttempts = 300
	routePause    = 100 * time.Millisecond
	digit         = 10 // microseconds: latencies are rounded to this, to keep the histogram small
)

// load describes the workload and its target.
type load struct {
	topic    string
	body     []byte
	instance uint64
	sequence atomic.Uint32
	leaders  []tally.MessagingClient // by queue
	nodes    []tally.BrokerClient    // where the simple API is called, in turn; empty for the native API
}

var requestIDs = flag.Bool("request-ids", false, "give each Prepare of the simple API a request_id")

// found is what one caller measured.
type found struct {
	operations int64
	latencies  map[int64]int64 // microseconds: how many
}

func main() {
	address := flag.String("address", "127.0.0.1:7070", "a node, host:port")
	topic := flag.String("topic", "bench", "name of the topic")
	inFlight := flag.Int("in-flight", 256, "callers, each with a transaction at a time")
	bodyBytes := flag.Int("body-bytes", 1024, "size of a body")
	seconds := flag.Float64("seconds", 8, "measured time")
	warmUp := flag.Float64("warm-up-s", 2, "before it")
	simple := flag.String("simple", "", "call the simple API at: any node, or the leader or a follower of queue 0")
	flag.Parse()
	if err := run(*address, *topic, *simple, *inFlight, *bodyBytes, length(*seconds), length(*warmUp)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func length(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

func run(address, topic, simple string, inFlight, bodyBytes int, measured, warmUp time.Duration) error {
	body := make([]byte, bodyBytes)
	var instance [8]byte
	_, _ = rand.Read(body) // never fails: crypto/rand ends the program instead
	_, _ = rand.Read(instance[:])
	offered := &load{topic: topic, body: body, instance: binary.BigEndian.Uint64(instance[:]) | 1}
	if err := offered.connect(address, simple); err != nil {
		return err
	}
	if _, err := offered.offer(inFlight, warmUp); err != nil {
		return err
	}
	cpu, began := cpuSeconds(), time.Now()
	fmt.Println("begin")
	all, err := offered.offer(inFlight, measured)
	if err != nil {
		return err
	}
	took, cpu := time.Since(began), cpuSeconds()-cpu
	fmt.Println("end")
	pairs := make([][2]int64, 0, len(all.latencies))
	for latency, count := range all.latencies {
		pairs = append(pairs, [2]int64{latency, count})
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"operations":   all.operations,
		"body_bytes":   all.operations * int64(bodyBytes),
		"seconds":      took.Seconds(),
		"client_cpu_s": cpu,
		"latencies_us": pairs,
	})
}

func dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// connect waits until each queue has a leader, and opens the connections.
func (offered *load) connect(address, simple string) error {
	connection, err := dial(address)
	if err != nil {
		return err
	}
	defer connection.Close()
	first := tally.NewMessagingClient(connection)
	for range routeAttempts {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		route, err := first.Route(ctx, &tally.RouteRequest{Topics: []string{offered.topic}}, grpc.WaitForReady(true))
		cancel()
		if err != nil {
			return err
		}
		if leaders := leadersOf(route); leaders != nil {
			return offered.open(route.Nodes, leaders, simple)
		}
		time.Sleep(routePause)
	}
	return errors.New("no leader for each queue of " + offered.topic)
}

// open connects to every node, and selects the nodes that are called.
func (offered *load) open(nodes []*tally.RouteNode, leaders []string, simple string) error {
	connections := map[string]*grpc.ClientConn{}
	for _, node := range nodes {
		connection, err := dial(node.ClientAddress)
		if err != nil {
			return err
		}
		connections[node.ClientAddress] = connection
		leads := node.ClientAddress == leaders[0]
		if simple == "any" || simple == "leader" && leads || simple == "follower" && !leads && offered.nodes == nil {
			offered.nodes = append(offered.nodes, tally.NewBrokerClient(connection))
		}
	}
	if simple != "" && offered.nodes == nil {
		return errors.New("no node is selected by -simple " + simple)
	}
	for _, leader := range leaders {
		offered.leaders = append(offered.leaders, tally.NewMessagingClient(connections[leader]))
	}
	return nil
}

// leadersOf returns the address of each queue's leader, or nil where one has none.
func leadersOf(route *tally.RouteReply) []string {
	if len(route.Topics) == 0 {
		return nil
	}
	nodes, shards := map[string]string{}, map[uint32]string{}
	for _, node := range route.Nodes {
		nodes[node.Node] = node.ClientAddress
	}
	for _, shard := range route.Shards {
		shards[shard.Shard] = nodes[shard.Leader]
	}
	var leaders []string
	for _, shard := range route.Topics[0].QueueShards {
		if shards[shard] == "" {
			return nil
		}
		leaders = append(leaders, shards[shard])
	}
	return leaders
}

// offer runs the callers, each with one transaction at a time, until the time is up or a call fails.
func (offered *load) offer(inFlight int, lasting time.Duration) (found, error) {
	end := time.Now().Add(lasting)
	each, failures := make([]found, inFlight), make(chan error, inFlight)
	var callers sync.WaitGroup
	for number := range each {
		callers.Go(func() {
			mine := found{latencies: map[int64]int64{}}
			for time.Now().Before(end) && len(failures) == 0 {
				began := time.Now()
				if err := offered.transact(); err != nil {
					failures <- err
					return
				}
				mine.operations++
				mine.latencies[(time.Since(began).Microseconds()+digit-1)/digit*digit]++
			}
			each[number] = mine
		})
	}
	callers.Wait()
	all := found{latencies: map[int64]int64{}}
	for _, one := range each {
		all.operations += one.operations
		for latency, count := range one.latencies {
			all.latencies[latency] += count
		}
	}
	select {
	case err := <-failures:
		return all, err
	default:
		return all, nil
	}
}

// transact prepares one message and commits it.
func (offered *load) transact() error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	if offered.nodes != nil {
		return offered.transactSimply(ctx)
	}
	sequence := offered.sequence.Add(1)
	queue := sequence % uint32(len(offered.leaders))
	record := &tally.Record{Body: offered.body}
	prepared, err := offered.leaders[queue].Prepare(ctx, &tally.PrepareRequest{
		Identity:      &tally.FrameIdentity{Instance: offered.instance, Sequence: sequence},
		ProducerGroup: producerGroup,
		Batches: []*tally.Batch{{
			Header: &tally.BatchHeader{
				Topic:         offered.topic,
				Queue:         queue,
				QueueCount:    uint32(len(offered.leaders)),
				RecordLengths: []uint32{uint32(proto.Size(record))},
			},
			Records: &tally.RecordBatch{Records: []*tally.Record{record}},
		}},
	})
	if err != nil {
		return err
	}
	half := prepared.Batches[0]
	_, err = offered.leaders[queue].Commit(ctx, &tally.CommitRequest{
		ProducerGroup: producerGroup,
		Handles: []*tally.Handle{{
			Shard: half.Shard, Index: half.Index, Batch: half.Batch, Instance: offered.instance, Sequence: sequence,
		}},
	})
	return err
}

// transactSimply sends each call to the next node, as a round-robin load balancer would.
func (offered *load) transactSimply(ctx context.Context) error {
	next := func() tally.BrokerClient { return offered.nodes[offered.sequence.Add(1)%uint32(len(offered.nodes))] }
	request := &tally.PrepareTransactionRequest{
		ProducerGroup: producerGroup,
		Messages:      []*tally.Message{{Topic: offered.topic, Body: offered.body}},
	}
	if *requestIDs {
		request.RequestId = rand.Text()
	}
	prepared, err := next().Prepare(ctx, request)
	if err != nil {
		return err
	}
	_, err = next().Commit(ctx, &tally.EndTransactionRequest{TransactionId: prepared.TransactionId})
	return err
}

// cpuSeconds is the user and system time of this process so far.
func cpuSeconds() float64 {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // cannot fail with these arguments
	return seconds(usage.Utime) + seconds(usage.Stime)
}

func seconds(value syscall.Timeval) float64 {
	return float64(value.Sec) + float64(value.Usec)/1e6
}

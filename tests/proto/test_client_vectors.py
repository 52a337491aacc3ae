"""The Python SDK computes what proto/client_vectors.json says. clients/go/vectors_test.go tests the Go library."""

import json

from tallymq._base.records import Outgoing
from tallymq._consume.received import message_of
from tallymq._db import lineage
from tallymq._db.identity import Identity
from tallymq._inbox.causes import Cause
from tallymq._inbox.copies import rows_of
from tallymq._inbox.sql import key_locks, pruning
from tallymq._outbox.rows import key_hash
from tallymq.proto import headers, messaging_pb2, request_ids
from tests.proto import client_vectors

VECTORS = json.loads(client_vectors.PATH.read_text(encoding="utf-8"))


def test_the_file_is_current():
    assert client_vectors.vectors() == VECTORS, "run: python tests/proto/client_vectors.py"


def test_databases():
    for each in VECTORS["databases"]:
        stamp = Identity("postgresql", each["name"], each["server"]).stamp
        assert (stamp.text, lineage._row_of(stamp)) == (each["stamp"], each["server_row"])
        assert f"{lineage._foreign_row_of(each['group'])} {stamp.text}" == each["foreign_row"]


def test_inbox_ids():
    for each in VECTORS["inbox_ids"]:
        assert headers.inbox_id(each["id"], each["replay_epoch"]) == each["inbox_id"]


def test_messages():
    for each in VECTORS["messages"]:
        topic, key = each["topic"], each["key"].encode()
        record = messaging_pb2.Record(
            key=key, tag=each["tag"], body=bytes.fromhex(each["body"]), born_time_ms=each["born_time_ms"]
        )
        outgoing = Outgoing(topic, key, record.SerializeToString())
        assert headers.content_hash(topic, record) == each["content_hash"]
        assert request_ids.fingerprint("", [(topic, record)]).hex() == each["request_fingerprint"]
        assert key_hash(outgoing) == int(each["outbox_key_hash"])
        assert pruning._notice_id(each["group"], topic) == each["pruning_notice"]

        cause = Cause(each["group"], each["cause"])
        published = [cause.identified(outgoing) for _ in range(each["number"])]
        derived = messaging_pb2.Record.FromString(published[-1].record)
        assert headers.header_of(derived, headers.DERIVED_HEADER) == each["derived_header"]

        received = message_of(messaging_pb2.Delivery(topic=topic), 0, derived)
        name, row = rows_of([received])[1]
        assert (name, row.offset) == (each["derived_header"][:32], int(each["content_offset"]))
        assert key_locks.FencingToken(0, received.key_hash, 1).name == each["key_lock"]

"""A shard fences the shipments of a source, and remembers the rows of the last one."""

import itertools

import pytest

from tallymq.txn.messages import usage
from tallymq.txn.messages.shipment import ROWS_BYTES_MAX
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection, SourceFenced, Stored
from tallymq.txn.model.state import QueueEntry
from tallymq.txn.model.types import Identity, Shipment
from tests.support.reference_counts import pairs
from tests.support.txn.commands import batch
from tests.support.view import Shard

SOURCE = bytes(16)
sequences = itertools.count()


@pytest.fixture
def shard():
    made = Shard()
    made.do(c.EnsureQueue("t", 1, 0, 1, 0, 0))
    return made


def ship(shard, token, rows, source=SOURCE, late_ms=0):
    identity = Identity(1, next(sequences), shard.now_ms - late_ms)
    return c.Ship(identity, "", "", (batch(1),), 1, 0, Shipment(source, token, rows))


def fence(shard, token):
    return shard.do(c.FenceSource("t", 1, 0, SOURCE, token))


def test_the_rows_of_one_token_are_joined_and_a_higher_one_replaces_them(shard):
    shard.apply(ship(shard, 1, b"a"), ship(shard, 2, b"b"), ship(shard, 2, b"c"))
    assert [fence(shard, token) for token in (3, 3, 1)] == [SourceFenced(3, b"bc")] * 3


def test_a_lower_token_is_rejected_but_a_retry_and_another_source_are_not(shard):
    shard.do(stored := ship(shard, 2, b"a"))
    assert shard.do(ship(shard, 1, b"b")) is Rejection.SHIPMENT_FENCED
    fence(shard, 3)
    assert shard.do(ship(shard, 2, b"b")) is Rejection.SHIPMENT_FENCED
    assert shard.do(stored).repeated
    assert isinstance(shard.do(ship(shard, 1, b"c", b"o" * 16)), Stored)
    assert fence(shard, 3).rows == b"a"


def test_the_rows_of_a_rejected_frame_are_not_remembered(shard):
    shard.do(ship(shard, 1, b"a"))
    assert shard.do(ship(shard, 2, b"b", late_ms=1)) is Rejection.DEADLINE_PASSED
    assert shard.do(ship(shard, 1, bytes(ROWS_BYTES_MAX))) is Rejection.SHIPMENT_TOO_LARGE
    assert fence(shard, 1) == SourceFenced(1, b"a")


def test_a_shipped_message_counts_as_that_of_a_transaction(shard):
    shard.do(ship(shard, 1, b"a"))
    assert [entry.source.is_plain for _, entry in pairs(shard.view, keys.ENTRIES, QueueEntry)] == [False]


def test_a_source_counts_against_the_quota_until_its_topic_is_deleted(shard):
    shard.apply(ship(shard, 1, b"a"), c.CountUsage(100), ship(shard, 2, b"abc"))
    assert usage.read(reading(shard.view), usage.queue_key(1, 0)) == usage.SOURCE_BYTES + 3
    shard.do(c.DropQueue("t", 1, 0, 100))
    assert not [key for key, _ in shard.view.items() if key.startswith((keys.SOURCES, keys.QUEUE_USAGE))]
    assert fence(shard, 3) is Rejection.UNKNOWN_QUEUE

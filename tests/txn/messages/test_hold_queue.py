"""Key ordering: state from older versions, the work limit per entry, and conflicting rows."""

import random

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from tallymq.txn.messages import hold_queue
from tallymq.txn.model import bits, keys
from tallymq.txn.model.commands import Decide, Decision, EnsureQueue, Expire, Prepare, Publish, PutGroup
from tallymq.txn.model.draft import decode, encode
from tallymq.txn.model.outcomes import Expired, Prepared
from tallymq.txn.model.state import DelayedState, HalfState, QueueEntry, QueueState, TopicState
from tallymq.txn.model.types import Batch, Identity
from tallymq.txn.queries import lookup
from tests.support.view import Shard

RUNS = 10_000
KEY = 2


def ordered_shard() -> Shard:
    shard = Shard()
    shard.do(EnsureQueue("t", 1, 0, 1, 0, 0, ordered_by_key=True))
    shard.do(PutGroup("bank", 3, 30_000, 1_000, 5_000))
    return shard


def batch(*key_hashes: int) -> Batch:
    count = len(key_hashes)
    return Batch("t", 0, 1, count, 0, 100 * count, 1, (), key_hashes)


def prepare(shard: Shard, sequence: int, *key_hashes: int) -> int:
    """Return the index of the half batch."""
    identity = Identity(1, sequence, shard.now_ms + 60_000)
    assert isinstance(shard.do(Prepare(identity, "p", "x", (batch(*key_hashes),), 6_000)), Prepared)
    return shard.index


def decide(shard: Shard, index: int, sequence: int, commit: int, roll_back: int = 0) -> None:
    shard.do(Decide("p", "x", "call", (Decision(index, 0, 1, sequence, commit, roll_back),)))


def visible(shard: Shard) -> list[int]:
    """Return the frame sequence numbers of the visible messages, in offset order."""
    runs = lookup.browse(shard.view, "t", 0, 0, 100_000)
    return [span.sequence for span in runs for _ in range(span.count)]


def without_added_fields(new, old):
    """Return `new` without the fields that were appended to each struct since `old`, all of which must be unset."""
    if not isinstance(old, list):
        return new
    assert all(not any(added) if isinstance(added, list) else not added for added in new[len(old) :])
    return list(map(without_added_fields, new, old, strict=False))


@pytest.mark.parametrize(
    ("kind", "recorded", "length"),
    [
        (TopicState, "97019200010506c309c3", 7),
        (QueueState, "9b010205060102030405c3c2", 11),
        (QueueEntry, "950402c400099496050109030702010200", 5),
        (DelayedState, "93a174c4030000019496050109030702010200", 3),
        (HalfState, "9c9496050109030702010200a17401a167a170090ac301c403000001c40300000202", 12),
        (
            HalfState,
            "dc00119496050109030702010200a17401a167a170090ac301c403000001c403000002020b0ca26e310102",
            17,
        ),
    ],
)
def test_state_from_before_key_ordering_decodes_as_unordered(
    kind: type[TopicState], recorded: str, length: int
) -> None:
    stored = decode(bytes.fromhex(recorded), kind)
    known = [getattr(stored, name) for name in kind.__struct_fields__]
    assert known[length:] == list(kind.__struct_defaults__[length - len(known) :])
    old = msgpack.decode(bytes.fromhex(recorded))
    assert len(old) == length
    assert without_added_fields(msgpack.decode(encode(stored)), old) == old


def test_one_entry_releases_a_limited_number_and_timers_release_the_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hold_queue, "FREED_MAX", 10)
    shard = ordered_shard()
    first = prepare(shard, 1, KEY)
    for sequence in range(2, 40):
        shard.do(Publish(Identity(1, sequence, shard.now_ms + 60_000), "p", "x", (batch(KEY),)))
    decide(shard, first, 1, commit=1)
    assert visible(shard) == list(range(1, 12))
    # A message that arrives while others are held queues behind them.
    shard.do(Publish(Identity(1, 40, shard.now_ms + 60_000), "p", "x", (batch(KEY),)))
    assert visible(shard) == list(range(1, 12))
    steps = 0
    while 0 < lookup.next_timer_ms(shard.view) <= shard.now_ms:
        assert isinstance(shard.do(Expire(1)), Expired)
        steps += 1
    assert visible(shard) == list(range(1, 41))
    assert steps == 3
    info = lookup.queue(shard.view, "t", 0)
    assert info is not None
    assert info.held == 0
    assert not any(key[:1] in (keys.HOLD_QUEUES, keys.HELD) for key, _ in shard.view.items())


def test_decided_messages_leave_no_hold_queue_state() -> None:
    shard = ordered_shard()
    index = prepare(shard, 1, KEY, KEY + 1, KEY, KEY + 2)
    assert sum(key[:1] == keys.HOLD_QUEUES for key, _ in shard.view.items()) == 4
    decide(shard, index, 1, commit=0b0101, roll_back=0b1010)
    shard.now_ms += 4_000_000
    shard.do(Expire(100))
    assert not any(key[:1] in (keys.HOLD_QUEUES, keys.HELD, keys.KEY_HASHES) for key, _ in shard.view.items())


@pytest.mark.parametrize("seed", range(10))
def test_delayed_records_keep_their_key_hashes_in_any_decision_order(seed: int) -> None:
    shard, count, chance = ordered_shard(), 50, random.Random(seed)
    due_ms = shard.now_ms + 1_000
    made = replace(batch(*range(count)), delivery_times_ms=(due_ms,) * count)
    prepared = shard.do(Prepare(Identity(1, 1, shard.now_ms + 60_000), "p", "x", (made,), 6_000))
    assert isinstance(prepared, Prepared)
    index, left = shard.index, bits.full(count)
    while left:
        selected = left & chance.getrandbits(count) & chance.getrandbits(count)
        decide(shard, index, 1, commit=selected)
        left ^= selected
    shard.now_ms = due_ms
    shard.do(Expire(1))
    assert [lookup.key_hashes(shard.view, "t", 0, offset, 1) for offset in range(count)] == [{n} for n in range(count)]


@pytest.mark.long
def test_of_conflicting_rows_the_first_prepared_is_the_first_delivered() -> None:
    """Two transactions each prepare while they hold the same row's lock. The later steps run in any order."""
    for run in range(RUNS):
        if run % 100 == 0:
            shard = ordered_shard()
        chance = random.Random(run)
        key_hash = chance.randrange(1_000_000)
        sequences = (2 * run + 1, 2 * run + 2)
        halves = [(prepare(shard, sequence, key_hash), sequence) for sequence in sequences]
        chance.shuffle(halves)
        committed = []
        before = lookup.queue(shard.view, "t", 0)
        assert before is not None
        for index, sequence in halves:
            commits = chance.random() < 0.8
            decide(shard, index, sequence, int(commits), int(not commits))
            committed += [sequence] * commits
        runs = lookup.browse(shard.view, "t", 0, before.next_offset, 10)
        assert [span.sequence for span in runs] == sorted(committed)

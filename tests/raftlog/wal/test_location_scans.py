"""A pass over a shard's locations does bounded work per step and skips the deleted prefix."""

from collections.abc import Callable
from random import Random

import pytest

from tallymq.raftlog.maintenance import entry_locations
from tallymq.raftlog.maintenance.entry_locations import about_bytes, first_location, note_first_location
from tallymq.raftlog.maintenance.scrubbing import Scrubbing
from tallymq.raftlog.storage import keys
from tallymq.raftlog.storage.keys import INDEX_MAX, first_location_key, location_key, location_range
from tallymq.raftlog.storage.locations import Location, encode_location
from tallymq.raftlog.wal.payloads import DISCARDED, Base
from tallymq.txn.model.keys import body_key
from tallymq.txn.queries import lookup
from tests.support.logs import append, finish_group_commit
from tests.support.memory_store import MemoryStore
from tests.support.raftlog.shards import BODY_BYTES, COUNT, OneShard

pytestmark = pytest.mark.sample(1, rest="long")

SPAN = 10


@pytest.fixture(autouse=True)
def _short_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(entry_locations, "SPAN", SPAN)


def reclaim(shard: OneShard) -> None:
    while shard.reclaiming.step() is not None:
        pass


def scrub(shard: OneShard) -> None:
    scrubbing = Scrubbing(shard.log, shard.store, shard.reclaiming._states)
    while scrubbing.next() is not None:
        pass


def looked_at(
    shard: OneShard, monkeypatch: pytest.MonkeyPatch, run: Callable[[OneShard], None] = reclaim
) -> list[tuple[int, int]]:
    """Return the index ranges of locations and of needed bodies that the next pass reads from the store."""
    asked: list[tuple[int, int]] = []
    ranged = shard.store.range

    def noting_range(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        first = int.from_bytes(start[-8:], "big")
        is_open = end[-8:] != end[-8:].lstrip(b"\xff") or len(end) != len(start)
        asked.append((first, INDEX_MAX if is_open else int.from_bytes(end[-8:], "big")))
        return ranged(start, end, limit)

    monkeypatch.setattr(shard.store, "range", noting_range)
    run(shard)
    monkeypatch.setattr(shard.store, "range", ranged)
    return asked


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize("run", [reclaim, scrub])
def test_a_page_asks_the_store_for_few_indexes_wherever_they_lie(
    run: Callable[[OneShard], None], is_released: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also holds while the discard record is not durable because the disk is full."""
    shard = OneShard(1, 95)
    shard.reclaim()
    if is_released:
        shard.log.append_loss(0, Base(generation=2), DISCARDED | 5)
    asked = looked_at(shard, monkeypatch, run)
    assert len(asked) > COUNT // SPAN
    bounded = [(first, end) for first, end in asked if end < INDEX_MAX]
    assert max(end - first for first, end in bounded) <= SPAN
    assert all(first > COUNT for first, end in asked if end == INDEX_MAX), "only behind the log's end"


def test_pages_stay_bounded_while_the_log_grows(monkeypatch: pytest.MonkeyPatch) -> None:
    def grow(shard: OneShard) -> None:
        shard.reclaiming.step()
        for number in range(COUNT, COUNT + 3 * SPAN):
            append(shard.log, 0, shard.body(number + 1), term=3)
            finish_group_commit(shard.log)
        reclaim(shard)

    asked = looked_at(OneShard(1, 95), monkeypatch, grow)
    assert all(first > COUNT + 3 * SPAN for first, end in asked if end == INDEX_MAX), "only behind the log's end"


def test_a_pass_starts_at_the_recorded_first_location_even_after_a_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shard = OneShard(95)
    shard.reclaim()
    first = first_location(shard.store, 0, 0)
    assert SPAN < first <= 95
    assert min(begin for begin, _ in looked_at(shard, monkeypatch)) == first
    shard.attach(shard.reopen())
    assert min(begin for begin, _ in looked_at(shard, monkeypatch)) == first
    assert shard.log.read_slice(0, 95, 0, BODY_BYTES) == shard.body(95)


@pytest.mark.parametrize("refused", ["what a pass deletes", "what was applied"])
def test_a_pass_resumes_after_a_brief_store_stall(refused: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The pass may have been reading for hours."""
    shard = OneShard()
    shard.log.drop_prefix(0, 90, 3, b"")
    finish_group_commit(shard.log)
    if refused == "what was applied":
        monkeypatch.setattr(shard.reclaiming._states[0], "flush_writes", lambda: not shard.store.stalled)
    assert [shard.reclaiming.step() for _ in range(3)] == [True] * 3
    shard.store.stalled = True
    assert None not in [shard.reclaiming.step() for _ in range(3)]
    shard.store.stalled = False
    assert min(begin for begin, _ in looked_at(shard, monkeypatch)) > 3 * SPAN
    assert shard.log.flushes.released > 5


def test_an_unreadable_first_location_costs_one_full_pass() -> None:
    shard = OneShard(95)
    shard.store.write([(first_location_key(0), b"\1")])
    assert first_location(shard.store, 0, 0) == 1
    shard.reclaim()
    assert SPAN < first_location(shard.store, 0, 0) <= 95


def test_a_needed_body_without_a_location_holds_back_the_first_location(monkeypatch: pytest.MonkeyPatch) -> None:
    """Once it is repaired from a peer it has a location again, which no pass may skip."""
    shard = OneShard(3, 60)
    place = shard.store.get(location_key(0, 3))
    assert place is not None
    shard.store.write([(location_key(0, 3), None)])
    shard.reclaim()
    assert first_location(shard.store, 0, 0) <= 3
    assert lookup.needed_bodies(shard.reclaiming._states[0].view, 0, 10) == [3, 60]


def test_the_first_location_has_its_own_key_and_defaults_to_the_start() -> None:
    """An earlier version does not know the key, and stores that it wrote do not have it."""
    shard = OneShard()
    assert first_location(shard.store, 0, 0) == 1
    assert first_location_key(0x0102) == b"\x07\x01\x02"
    assert keys.decode_index(keys.encode_index(1 << 40)) == (1 << 40, 0)
    assert keys.decode_index(keys.encode_index(1 << 40, DISCARDED | 5)) == (1 << 40, DISCARDED | 5)
    others = [location_range(0xFFFF, 1), keys.applied_range(), keys.state_range(0, 0, keys.GENERATION_MAX)]
    assert all(not start <= first_location_key(0xFFFF) < end for start, end in others)


def test_the_first_location_of_a_discarded_replica_does_not_apply_to_the_next() -> None:
    """The next replica starts at the first entry. Its early entries would be taken for dead and be deleted."""
    shard = OneShard()
    note_first_location(shard.store, 0, 0, 1, 50)
    assert first_location(shard.store, 0, 0) == 50
    assert first_location(shard.store, 0, DISCARDED | 5) == 1
    assert first_location(shard.store, 0, 7) == 1, "damaged since, and perhaps given up before that"
    note_first_location(shard.store, 0, DISCARDED | 5, 1, 60)
    assert (first_location(shard.store, 0, DISCARDED | 5), first_location(shard.store, 0, DISCARDED | 6)) == (60, 1)


@pytest.mark.parametrize(("count", "error_percent"), [(1, 0), (2_000, 25), (50_000, 25)])
def test_the_needed_bytes_are_estimated_from_samples(count: int, error_percent: int) -> None:
    """Lengths vary threefold, and a third of the entries are dead, some in long runs."""
    chance, pairs, needed_bytes = Random(5), {}, 0
    for index in range(1, count + 1):
        length = int(chance.lognormvariate(7, 1))
        pairs[location_key(3, index)] = encode_location(Location(1, 4096, length, 1))
        if (index // 3_000 % 6 != 5 and chance.random() < 0.8) or index == 1:
            pairs[body_key(index)] = b"\1"
            needed_bytes += length
    store = MemoryStore(pairs.items())
    found_bytes = sum(about_bytes(store, store, 3, 1, count))
    assert abs(found_bytes - needed_bytes) <= needed_bytes * error_percent / 100


@pytest.mark.parametrize("oldest_bytes", [100, 1 << 20])
def test_one_old_message_does_not_distort_the_backlog_estimate(oldest_bytes: int) -> None:
    """Nearly everything is finished. Only one dead letter and the newest messages remain."""
    count, backlog, length = 50_000, 500, 10_000
    pairs = {}
    for index in range(1, count + 1):
        pairs[location_key(3, index)] = encode_location(Location(1, 4096, oldest_bytes if index == 1 else length, 1))
        if index == 1 or index > count - backlog:
            pairs[body_key(index)] = b"\1"
    store = MemoryStore(pairs.items())
    assert 0.8 * backlog * length < sum(about_bytes(store, store, 3, 1, count)) < 1.3 * backlog * length + oldest_bytes


def test_copying_reads_only_the_locations_near_those_of_its_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    """All bodies stay but those around the entry 45, whose segment is then the only one that is worth compacting."""
    shard = OneShard(*range(1, 41), 45, *range(51, COUNT + 1))
    shard.reclaim(passes=1)
    starts = [first for first, _ in looked_at(shard, monkeypatch, lambda each: each.reclaim(passes=1))]
    assert shard.reclaiming.copier.copied_bytes
    # A page takes two reads. The survey reads every page, and so does marking, because all these entries are large.
    assert starts.count(2 * SPAN + 1) == starts.count(7 * SPAN + 1) == 4
    assert starts.count(4 * SPAN + 1) == 6

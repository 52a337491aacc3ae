"""Scans through the empty-range cache are correct and do not rescan tombstones."""

import random
from bisect import bisect_left
from collections.abc import Callable
from pathlib import Path

import pytest
from rocksdict import ReadOptions

from tallymq.raftlog.apply import replica
from tallymq.raftlog.apply.replica import SEEKS_MAX, Overlay, ShardView
from tallymq.raftlog.storage import empty_ranges, rocks
from tallymq.raftlog.storage.keys import state_key
from tallymq.txn.model import keys
from tests.raftlog.node.traffic import running, settings_for
from tests.support.memory_store import MemoryStore

pytestmark = pytest.mark.sample(1, rest="long")

SHARD, GENERATION = 3, 1
SEAT = keys.cursor_id_of(1, 0, 1)


class Marking(MemoryStore):
    """Keeps a tombstone for each deleted key, as RocksDB does, and counts those that scans skip."""

    def __init__(self) -> None:
        super().__init__()
        self.passed = self.looks = 0
        self._marks: list[bytes] = []

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        self.looks += 1
        found = super().range(start, end, limit)
        until = found[-1][0] if len(found) == limit else end
        self.passed += max(bisect_left(self._marks, until) - bisect_left(self._marks, start), 0)
        return found

    def delete(self, *gone: bytes) -> None:
        """Delete keys of the shard."""
        marks = [state_key(SHARD, GENERATION, key) for key in gone]
        self.write([(key, None) for key in marks])
        self._marks = sorted({*self._marks, *marks})


def put(store: MemoryStore, known: empty_ranges.EmptyRanges, *written: bytes, shard: int = SHARD) -> None:
    """Write keys of a shard as the replica does."""
    for key in written:
        if key[0] in keys.SEARCHED:
            known.written(state_key(shard, GENERATION, b""), key)
        store.write([(state_key(shard, GENERATION, key), b"")])


def made(chooser: random.Random) -> bytes:
    """Return a random key from a few sections, or one that is never scanned."""
    due_ms, seat = chooser.randrange(1, 50), keys.cursor_id_of(chooser.randrange(2), 0, 1)
    return chooser.choice(
        [
            keys.timer_key(due_ms, keys.Timer.HALF, b"x"),
            keys.check_key(keys.checks_of(chooser.choice("ab"), ""), due_ms, 1, 0),
            keys.in_flight_key(seat, due_ms),
            keys.waiting_key(seat, due_ms, 1),
            keys.lock_key(seat, chooser.randrange(2), due_ms),
            keys.undelivered_key(chooser.randrange(3), due_ms, 0, 1, 0),
            keys.body_key(due_ms),
            keys.frame_key(1, due_ms),
        ]
    )


def note_empty(chooser: random.Random) -> tuple[bytes, bytes]:
    """Return a range such as the state machine scans, or one that spans several kinds of key."""
    key, other = made(chooser), made(chooser)
    start = chooser.choice([key[:1], key[:5], key[:21], key, key + b"\0", keys.end_of(key[:5]), keys.end_of(key[:21])])
    ends = [keys.end_of(key[:1]), keys.end_of(key[:1]), keys.end_of(key[:21]), keys.due_before(key[:1], 25), other]
    return start, chooser.choice(ends)


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sample(6)
def test_scans_are_correct_after_any_writes_and_deletes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chooser = random.Random(seed)
    monkeypatch.setattr(empty_ranges, "RANGES_MAX", chooser.choice((1, 5, 100)))
    monkeypatch.setattr(replica, "SEEKS_MAX", chooser.choice((1, 2, 100)))
    monkeypatch.setattr(replica, "FIRST_SEEKS_MAX", chooser.choice((1, 2, 100)))
    store, known = MemoryStore(), empty_ranges.EmptyRanges()
    shards = {shard: (ShardView(Overlay(store), shard, GENERATION, known), MemoryStore()) for shard in (0, SHARD)}
    for _ in range(4_000):
        shard, key = chooser.choice((0, SHARD)), made(chooser)
        view, plain = shards[shard]
        if chooser.random() < 0.3:
            put(store, known, key, shard=shard)
            plain.write([(key, b"")])
        elif chooser.random() < 0.6:
            store.write([(state_key(shard, GENERATION, key), None)])
            plain.write([(key, None)])
        else:
            start, end = note_empty(chooser)
            limit = chooser.randrange(4)
            assert view.range(start, end, limit) == plain.range(start, end, limit)


@pytest.mark.long
def test_a_deleted_prefix_is_scanned_once() -> None:
    store = Marking()
    known = empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)
    timers = [keys.timer_key(due_ms, keys.Timer.HALF, b"") for due_ms in range(1_000)]
    put(store, known, *timers)
    for number, timer in enumerate(timers):
        assert view.range(keys.TIMERS, keys.end_of(keys.TIMERS), 1) == [(timer, b"")]
        store.delete(*timers[: number + 1])
    assert view.range(keys.TIMERS, keys.end_of(keys.TIMERS), 1) == []
    assert store.passed == len(timers)
    store.write([(state_key(SHARD, GENERATION + 1, timers[0]), b"")])
    view.switch(GENERATION + 1)
    assert view.range(keys.TIMERS, keys.end_of(keys.TIMERS), 1) == [(timers[0], b"")], "what a snapshot brought"


@pytest.mark.parametrize("step", [1, -1], ids=["from below", "from above"])
def test_tombstones_after_a_live_key_are_scanned_once_from_any_start(step: int) -> None:
    store = Marking()
    known = empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)
    pieces = [keys.in_flight_key(SEAT, offset) for offset in range(1_000)]
    put(store, known, *pieces)
    store.delete(*pieces[1:-1])
    for start, end in list(zip(pieces[1:-200], pieces[200:], strict=False))[::step]:
        assert view.range(start, end, 1) == []
    assert view.range(pieces[0] + b"\0", keys.end_of(pieces[0][:-8]), 5) == [(pieces[-1], b"")]
    assert store.passed <= len(pieces)


def test_finding_the_head_of_each_section_scans_its_tombstones_once() -> None:
    store = Marking()
    known = empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)
    put(store, known, *[keys.undelivered_key(shard, index, 0, 1, 0) for shard in range(5) for index in range(100)])
    store.delete(*[keys.undelivered_key(shard, index, 0, 1, 0) for shard in range(5) for index in range(99)])
    for _ in range(10):
        start = keys.UNDELIVERED
        for shard in range(5):
            ((found, _),) = view.range(start, keys.end_of(keys.UNDELIVERED), 1)
            assert keys.shard_in(found) == shard
            start = keys.end_of(keys.undelivered_to(shard))
    assert store.passed == 5 * 99


def test_a_scan_over_thousands_of_empty_ranges_makes_few_store_reads() -> None:
    store = Marking()
    known = empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)
    turns = [keys.lock_key(SEAT, key_hash, 0) for key_hash in range(5_000)]
    put(store, known, *turns[::5])
    for turn in turns:
        view.range(turn + b"\0", keys.end_of(turn[:-8]), 1)
    start, end = turns[0][:-16], keys.end_of(turns[0][:-16])
    store.looks = 0
    assert [key for key, _ in view.range(start, end, 1_000)] == turns[::5]
    assert store.looks <= SEEKS_MAX
    store.delete(*turns[::5])
    assert view.range(start, end, 1_000) == []
    store.looks = 0
    assert view.range(start, end, 1_000) == []
    assert store.looks == 0, "it is one gap now"


def test_the_cache_keeps_recently_used_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(empty_ranges, "RANGES_MAX", 10)
    store = Marking()
    known = empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)
    timers = [keys.timer_key(due_ms, keys.Timer.HALF, b"") for due_ms in range(100)]
    put(store, known, *timers)
    store.delete(*timers)
    for key_hash in range(1_000):
        view.range(keys.TIMERS, keys.end_of(keys.TIMERS), 1)
        start = keys.lock_key(SEAT, key_hash, 0)
        view.range(start, keys.end_of(start[:-8]), 1)
    assert store.passed == len(timers)


def test_a_store_scan_stops_at_the_last_requested_key(tmp_path: Path) -> None:
    """Millions of tombstones may follow a stuck message. RocksDB can be told to fail instead of skipping them."""
    store = rocks.RocksStore(tmp_path / "state", create=True)
    store.write([(b"k%04d" % number, b"x") for number in range(1_000)])
    store.write([(b"k%04d" % number, None) for number in range(1, 999)])
    hasty = ReadOptions()
    hasty.set_max_skippable_internal_keys(100)
    assert rocks._read(store._open().iter(hasty), b"k", b"l", 1) == [(b"k0000", b"x")]
    store.close()


@pytest.mark.parametrize(
    "made",
    [
        lambda line, number: keys.check_key(keys.checks_of(f"group-{line}", ""), number, 1, 0),
        lambda line, number: keys.inquiry_key(line, number, 1, 0),
        lambda line, number: keys.undelivered_key(line, number, 0, 1, 0),
    ],
    ids=["checks", "questions", "decisions"],
)
def test_a_write_to_one_section_keeps_the_other_sections_cached(
    made: Callable[[int, int], bytes],
) -> None:
    store = Marking()
    known = empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)

    def first() -> list[bytes]:
        return [key for key, _ in view.range(made(0, 0)[:1], keys.end_of(made(0, 0)[:1]), 1)]

    gone = [made(line, number) for line in range(5) for number in range(100)]
    put(store, known, *gone)
    store.delete(*gone)
    assert first() == []
    for number in range(100, 200):
        for line in (1, 3):
            put(store, known, made(line, number))
            assert first() == [made(line, number)]
            store.delete(made(line, number))
            assert first() == []
    assert store.passed <= len(gone) + 2 * 100


def test_writes_to_many_sections_do_not_cause_their_tombstones_to_be_rescanned() -> None:
    """A thousand producer groups whose checks are all decided."""
    store, known = Marking(), empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)
    lines = range(3 * SEEKS_MAX)
    gone = [keys.inquiry_key(line, number, 1, 0) for line in lines for number in range(20)]
    put(store, known, *gone)
    store.delete(*gone)
    start = gone[0][:1]
    assert view.range(start, keys.end_of(start), 1) == []
    for number in range(20, 25):
        written = [keys.inquiry_key(line, number, 1, 0) for line in lines]
        put(store, known, *written)
        store.delete(*written)
        assert view.range(start, keys.end_of(start), 1) == []
    assert store.passed == len(gone) + 5 * len(lines)


def test_a_seek_past_thousands_of_empty_ranges_makes_bounded_store_reads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each message after a stuck one may leave an empty range."""
    monkeypatch.setattr(replica, "FIRST_SEEKS_MAX", 10)
    store, known = Marking(), empty_ranges.EmptyRanges()
    view = ShardView(Overlay(store), SHARD, GENERATION, known)
    turns = [keys.lock_key(SEAT, key_hash, 0) for key_hash in range(100)]
    put(store, known, *turns)
    for turn in turns:
        view.range(turn + b"\0", keys.end_of(turn[:-8]), 1)
    store.delete(*turns)
    start, end = turns[0][:-16], keys.end_of(turns[0][:-16])
    store.looks = 0
    assert view.range(start, end, 1) == []
    assert store.looks <= 10


async def test_the_cache_size_does_not_grow_with_the_shard_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(empty_ranges, "RANGES_MAX", 10)
    async with running(settings_for(tmp_path)) as host:
        for shard in host.shards.values():
            for key_hash in range(0, 100, 2):
                start = keys.lock_key(SEAT, key_hash, 0)
                assert shard.view.range(start, keys.end_of(start[:-8]), 1) == []
        known = {id(found): found for found in [shard._replica._empty_ranges for shard in host.shards.values()]}
        assert sum(map(len, known.values())) == 10

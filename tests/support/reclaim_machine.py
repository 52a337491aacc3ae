"""Extend `LogMachine` with space reclamation, and check that every referenced body stays readable."""

import contextlib
from collections.abc import Callable, Sequence

from tallymq.raftlog.apply.state_format import SPARSE_LOG_FORMAT, format_of, format_pair
from tallymq.raftlog.maintenance.entry_locations import first_location
from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.storage.keys import decode_applied, location_key, location_range, state_key
from tallymq.raftlog.storage.store import Pair, Store
from tallymq.raftlog.wal.flushes import Pin
from tallymq.raftlog.wal.segments import parse_segment_name
from tallymq.txn.model import keys
from tallymq.txn.model.draft import encode
from tallymq.txn.model.state import BodyState
from tallymq.txn.queries import lookup
from tests.support.log_machine import SHARDS, LogMachine, PowerCutError


class StoredState:
    """A shard's state, read directly from the store."""

    def __init__(self, store: Store, shard: int, generation: int = 0) -> None:
        self._store = store
        self._prefix = state_key(shard, generation, b"")
        self.generation = generation
        self.view = self

    def get(self, key: bytes) -> bytes | None:
        return self._store.get(self._prefix + key)

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        found = self._store.range(self._prefix + start, self._prefix + end, limit)
        return [(key[len(self._prefix) :], value) for key, value in found]

    def flush_writes(self) -> bool:
        return True


class ReclaimMachine(LogMachine):
    """Keys in the store record which applied entries have bodies that are still referenced."""

    def __init__(self, seed: int) -> None:
        self.pins: list[tuple[Pin, list[str]]] = []
        self.freed = 0
        self.carried = 0
        self.skipped = 0
        self.gaps = 0
        super().__init__(seed)
        self.open_reclaiming()

    def open_reclaiming(self) -> None:
        self.pins = []
        if self.random.random() < 0.5:
            assert self.store.write([format_pair(SPARSE_LOG_FORMAT)])
        self.states = {shard: self.state(shard) for shard in SHARDS}
        live_share_max = self.random.choice((0.2, 0.6, 1.0))
        self.reclaiming = Reclaiming(self.log, self.store, self.states, live_share_max, self.drop_prefix)

    def state(self, shard: int) -> StoredState:
        return StoredState(self.store, shard, self.log.shard_state(shard).generation)

    def drop_prefix(self, shard: int, index: int) -> None:
        term = self.log.term_at(shard, index)
        assert term is not None
        self.log.drop_prefix(shard, index, term, b"members")

    def steps(self) -> Sequence[tuple[Callable[[], None], int]]:
        more = ((self.trim, 3), (self.reclaim, 8), (self.pin, 1), (self.unpin, 1), (self.flush_all, 2))
        return (*super().steps(), *more)

    def pairs(self, shard: int, index: int) -> list[Pair]:
        key = state_key(shard, self.states[shard].generation, keys.body_key(index))
        return [*super().pairs(shard, index), (key, encode(BodyState(1)))]

    def trim(self) -> None:
        """Drop the references to some bodies, mostly the oldest."""
        shard = self.random.choice(SHARDS)
        needed = lookup.needed_bodies(self.states[shard].view, 0, 1000)
        gone = needed[: self.random.randint(0, len(needed))] if self.random.random() < 0.7 else needed
        gone = [index for index in gone if self.random.random() < 0.9]
        generation = self.states[shard].generation
        assert self.store.write([(state_key(shard, generation, keys.body_key(index)), None) for index in gone])

    def reclaim(self) -> None:
        before = self.reclaiming.copier.copied_bytes
        for _ in range(self.random.randint(1, 12)):
            if self.reclaiming.step() is not True:
                break
        self.carried += self.reclaiming.copier.copied_bytes - before

    def flush_all(self) -> None:
        """Run a node's periodic cycle: write, sync, apply, flush and delete released segments."""
        self.write()
        self.sync()
        self.apply()
        assert self.store.write(self.log.checkpoint_pairs(self.applied))
        self.store.flush()
        self.log.flushes.completed()
        self.free()

    def free(self) -> None:
        names = self.log.flushes.detach()
        countdown = self.random.choice((0, 0, 1, 2, 3))

        def before(operation: str) -> None:
            nonlocal countdown
            countdown -= 1
            if countdown == 0:
                raise PowerCutError(operation)

        self.disk.before = before
        # An interrupted removal leaves files behind, which the next start deletes.
        with contextlib.suppress(PowerCutError):
            self.log.flushes.remove(names)
        self.disk.before = lambda operation: None
        self.freed += len(names)
        self.check()

    def pin(self) -> None:
        self.pins.append((self.log.flushes.pin(), [n for n in self.disk.segment_names() if self.is_kept(n)]))

    def is_kept(self, name: str) -> bool:
        parsed = parse_segment_name(name)
        return parsed is not None and parsed[0] in self.log.flushes.unreleased()

    def unpin(self) -> None:
        if self.pins:
            pin, names = self.pins.pop(self.random.randrange(len(self.pins)))
            assert set(names) <= set(self.disk.segment_names()), "a pinned file went"
            pin.release()

    def check(self) -> None:
        """Assert that every referenced body reads back unchanged."""
        for shard in SHARDS:
            applied = decode_applied(self.store.get(self.applied_key(shard)))
            assert self.log.shard_state(shard).base_index <= applied
            for index in lookup.needed_bodies(self.states[shard].view, 0, 10_000):
                payload = self.model[shard].entries[index - 1][1]
                assert self.log.read_slice(shard, index, 0, len(payload)) == payload
            memory = self.log.shard_state(shard).storage_id
            first, (start, _) = first_location(self.store, shard, memory), location_range(shard, 1)
            before = self.store.range(start, location_key(shard, first), 1)
            assert not before, "a pass would begin behind a place there is"
            assert not lookup.needed_bodies(self.states[shard].view, 0, 1, first - 1)
            self.skipped += first > 1

    def crash(self, *, power: bool) -> None:
        super().crash(power=power)
        may_have_gaps = format_of(self.store) >= SPARSE_LOG_FORMAT
        self.open_reclaiming()
        self.check()
        numbers = self.log.segments.numbers()
        has_gaps = len(numbers) <= numbers[-1] - numbers[0]
        assert may_have_gaps or not has_gaps
        self.gaps += has_gaps
        assert numbers[0] >= self.log.flushes.first_segment

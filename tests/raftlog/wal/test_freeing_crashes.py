"""A crash before or after any disk or store operation of compaction loses no live body."""

from random import Random

import pytest

from tallymq.raftlog.apply.state_format import JUMPS_FORMAT, SPARSE_LOG_FORMAT, format_of, format_pair
from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.storage.keys import applied_key, encode_applied, state_key
from tallymq.raftlog.storage.store import Pair
from tallymq.raftlog.wal.log import NodeLog
from tallymq.txn.model import keys
from tallymq.txn.model.draft import encode
from tallymq.txn.model.state import BodyState
from tests.support.logs import append, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import CountingStore
from tests.support.reclaim_machine import StoredState

SEGMENT_BYTES = 16 * 1024
COUNT = 40
NEEDED = (1, 2, 3, 17, 30)
"""The first segment is too full to be compacted alone, so gaps follow it."""
TERM = 3


class CrashError(BaseException):
    """Simulates the process's death. It is not an Exception, so that it is not handled as a disk error."""


def body(index: int) -> bytes:
    return index.to_bytes(2, "big") * 1_000


class Freeing:
    """A node with a mostly dead log of several segments, which reclaims all the space that it can."""

    def __init__(self, disk: MemoryDisk, store: CountingStore, seed: int = 1) -> None:
        self.disk, self.store = disk, store
        self.log: NodeLog = open_log(disk, store, seed=seed, segment_bytes=SEGMENT_BYTES)

    def give_back(self) -> int:
        """Run passes and flushes as a host does. Return the number of deleted segments."""
        states = {0: StoredState(self.store, 0)}
        reclaiming = Reclaiming(self.log, self.store, states, 0.3, self._drop_prefix)
        gone = 0
        for _ in range(4):
            while (more := reclaiming.step()) is not None:
                if not more:
                    self._round()
            self._round()
            gone += self._flush()
        return gone

    def _drop_prefix(self, shard: int, index: int) -> None:
        self.log.drop_prefix(shard, index, TERM, b"members")

    def _round(self) -> None:
        if self.log._drafts:
            finish_group_commit(self.log)

    def _flush(self) -> int:
        assert self.store.write(self.log.checkpoint_pairs({0: COUNT}))
        self.store.flush()
        self.log.flushes.completed()
        names = self.log.flushes.detach()
        self.log.flushes.remove(names)
        return len(names)

    def check(self) -> None:
        """Assert that every live body is intact, and that Raft's durable state is preserved."""
        state = self.log.shard_state(0)
        assert (state.term, state.voted_for, state.last_index) == (TERM, "node-b", COUNT)
        for index in NEEDED:
            assert self.log.read_slice(0, index, 0, 2_000) == body(index)
        for index in range(state.base_index + 1, COUNT + 1):
            assert self.log.read_entry(0, index) == body(index)
            assert self.log.term_at(0, index) == TERM
        numbers = self.log.segments.numbers()
        assert format_of(self.store) == SPARSE_LOG_FORMAT or numbers == list(range(numbers[0], numbers[-1] + 1))

    def interrupt(self, number: int, *, after: bool) -> None:
        """Crash before or after operation `number`. A number that is never reached causes no crash."""
        done = 0

        def count(operation: str) -> None:
            nonlocal done
            done += 1
            if done == number:
                raise CrashError(operation)

        for part in (self.disk, self.store):
            if after:
                part.after = count
            else:
                part.before = count


def filled(state_format: int) -> tuple[MemoryDisk, CountingStore]:
    """Return the disk and store of a node that has never compacted its log."""
    disk, store = MemoryDisk(), CountingStore()
    store.write([format_pair(state_format)])
    log = open_log(disk, store, segment_bytes=SEGMENT_BYTES)
    log.append_hard_state(0, TERM, "node-b")
    for number in range(COUNT):
        append(log, 0, body(number + 1), term=TERM)
        finish_group_commit(log)
    for index in range(1, COUNT + 1):
        pairs: list[Pair] = [log.location_pair(0, index), (applied_key(0), encode_applied(index))]
        if index in NEEDED:
            pairs.append((state_key(0, 0, keys.body_key(index)), encode(BodyState(1))))
        store.write(pairs)
    log.applied(0, COUNT)
    store.write(log.checkpoint_pairs({0: COUNT}))
    store.flush()
    log.flushes.completed()
    return disk.killed(), CountingStore(store.pairs())


def operations(state_format: int, *, after: bool) -> int:
    """Return the number of operations at which compaction can crash."""
    disk, store = filled(state_format)
    node, count = Freeing(disk, store), 0

    def noting(operation: str) -> None:
        nonlocal count
        count += 1

    for part in (disk, store):
        if after:
            part.after = noting
        else:
            part.before = noting
    assert node.give_back() >= 5
    assert (1 in node.log.segments) == (state_format == SPARSE_LOG_FORMAT)
    node.check()
    return count


@pytest.mark.parametrize("after", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("power", [False, True], ids=["killed", "power cut"])
@pytest.mark.parametrize("state_format", [SPARSE_LOG_FORMAT, JUMPS_FORMAT])
@pytest.mark.sample(1, rest="long")
def test_a_crash_at_every_step_of_compaction_loses_no_live_body(after: bool, power: bool, state_format: int) -> None:
    disk, store = filled(state_format)
    total = operations(state_format, after=after)
    assert total > 20
    for number in range(1, total + 1):
        node = Freeing(disk.killed(), CountingStore(store.pairs()), seed=number)
        node.interrupt(number, after=after)
        with pytest.raises(CrashError):
            node.give_back()
        chance = Random(number)
        found = node.disk.power_cut(chance) if power else node.disk.killed()
        again = Freeing(found, CountingStore(node.store.power_cut(chance).pairs()), seed=1_000 + number)
        again.check()
        # Compaction resumes and reaches the same result.
        again.give_back()
        again.check()
        assert len(again.log.segments.numbers()) <= 5, f"after step {number} room was not given back"

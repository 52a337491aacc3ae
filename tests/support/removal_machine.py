"""Extend `ReclaimMachine` with shard replicas that are discarded and then rebuilt from entry 1."""

from collections.abc import Callable, Sequence

from tallymq.raftlog.snapshot.stage import sweep
from tallymq.raftlog.wal.payloads import DISCARDED, Base
from tests.support.log_machine import SHARDS
from tests.support.reclaim_machine import ReclaimMachine


class RemovalMachine(ReclaimMachine):
    """`unswept` holds the shards for which the store may still contain keys of a discarded replica."""

    def __init__(self, seed: int) -> None:
        self.given_up = 0
        self.unswept: set[int] = set()
        super().__init__(seed)

    def steps(self) -> Sequence[tuple[Callable[[], None], int]]:
        return (*super().steps(), (self.give_up, 1), (self.sweep, 2))

    def give_up(self) -> None:
        """Discard a replica. Its loss record becomes durable before the shard is used again, or a crash intervenes."""
        shard = self.random.choice(SHARDS)
        state = self.log.shard_state(shard)
        memory = self.random.getrandbits(63) | DISCARDED
        self.log.append_loss(shard, Base(generation=state.generation + 2), memory)
        self.note(("loss", shard, 0, 0, b""))
        self.note(("hard state", shard, 0, state.term, state.voted_for.encode()))
        self.given_up += 1
        if self.random.random() < 0.5:
            # On a full disk, the record may have to wait for the space that this reclamation frees.
            self.reclaim()
        self.unswept.add(shard)
        if self.random.random() < 0.4:
            if self.random.random() < 0.5:
                # The store may flush in between. Recovery then relies on a different record.
                assert self.store.write(self.log.checkpoint_pairs(self.applied))
                self.store.flush()
                self.log.flushes.completed()
            if self.random.random() < 0.7:
                self.write()
            self.crash(power=self.random.random() < 0.8)
            return
        self.write()
        self.sync()
        self.applied[shard] = self.committed[shard] = 0
        self.states[shard] = self.state(shard)

    def sweep(self) -> None:
        """Delete the keys of discarded replicas, as a node does once its store accepts writes."""
        for shard in self.unswept:
            assert sweep(self.store, shard, self.states[shard].generation, self.applied[shard])
        self.unswept.clear()

    def crash(self, *, power: bool) -> None:
        before = {shard: self.log.shard_state(shard).generation for shard in SHARDS}
        super().crash(power=power)
        for shard in SHARDS:
            if self.log.shard_state(shard).generation != before[shard] or not self.applied[shard]:
                self.committed[shard] = self.applied[shard]
        self.unswept = set(SHARDS)

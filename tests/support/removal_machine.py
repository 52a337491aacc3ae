"""The machine of a node's log and room, on which copies of shards are given up and come back from entry 1 on."""

from collections.abc import Callable, Sequence

from tallymq.raftlog.snapshot.stage import sweep
from tallymq.raftlog.wal.payloads import DISCARDED, Base
from tests.support.log_machine import SHARDS
from tests.support.reclaim_machine import ReclaimMachine


class RemovalMachine(ReclaimMachine):
    """`unswept`: shards of which the store may still have something of an earlier copy."""

    def __init__(self, seed: int) -> None:
        self.given_up = 0
        self.unswept: set[int] = set()
        super().__init__(seed)

    def steps(self) -> Sequence[tuple[Callable[[], None], int]]:
        return (*super().steps(), (self.give_up, 1), (self.sweep, 2))

    def give_up(self) -> None:
        """One record, which is durable before anything else is done with the shard; or the power goes before."""
        shard = self.random.choice(SHARDS)
        state = self.log.shard_state(shard)
        memory = self.random.getrandbits(63) | DISCARDED
        self.log.append_loss(shard, Base(generation=state.generation + 2), memory)
        self.note(("loss", shard, 0, 0, b""))
        self.note(("hard state", shard, 0, state.term, state.voted_for.encode()))
        self.given_up += 1
        if self.random.random() < 0.5:
            # On a full disk the record may wait for long, and for the very room that this makes.
            self.reclaim()
        self.unswept.add(shard)
        if self.random.random() < 0.4:
            if self.random.random() < 0.5:
                # A flush of the store may come between, and another record is then all that the start goes by.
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
        """As a node does it as soon as its store lets it."""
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

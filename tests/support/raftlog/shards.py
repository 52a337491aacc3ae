"""One shard on a log in memory, and logs that several shards have filled."""

from random import Random

from tallymq.raftlog.apply.state_format import SPARSE_LOG_FORMAT, format_pair
from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.storage.disk import Disk
from tallymq.raftlog.storage.keys import applied_key, checkpoint_key, encode_applied, state_key
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.checkpoint import decode_checkpoint
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.raftlog.wal.reader import LogReader
from tallymq.raftlog.wal.records import Record
from tallymq.raftlog.wal.segments import Segments
from tallymq.txn.model import keys
from tallymq.txn.model.draft import encode
from tallymq.txn.model.state import BodyState
from tests.support.logs import append, apply_all, finish_group_commit, open_log
from tests.support.memory_disk import MemoryDisk
from tests.support.memory_store import MemoryStore
from tests.support.power_cut_store import PowerCutStore
from tests.support.reclaim_machine import StoredState

SEGMENT_BYTES = 32 * 1024
BODY_BYTES = 3_000
COUNT = 100
SHARDS = (0, 3, 7)


class OneShard:
    """A log of a hundred applied and flushed entries in about ten segments. `needed` holds the live ones."""

    def __init__(self, *needed: int, live_share_max: float = 0.5, state_format: int = SPARSE_LOG_FORMAT) -> None:
        self.disk, self.store = MemoryDisk(), PowerCutStore()
        self.store.write([format_pair(state_format)])
        self.log = open_log(self.disk, self.store, segment_bytes=SEGMENT_BYTES)
        self.log.append_hard_state(0, 3, "node-b")
        for number in range(COUNT):
            append(self.log, 0, self.body(number + 1), term=3)
            finish_group_commit(self.log)
        for index in range(1, COUNT + 1):
            pairs = [self.log.location_pair(0, index), (applied_key(0), encode_applied(index))]
            if index in needed:
                pairs.append((self.body_key(index), encode(BodyState(1))))
            self.store.write(pairs)
        self.log.applied(0, COUNT)
        self.live_share_max = live_share_max
        self.attach(self.log)
        self.flush()

    def attach(self, log: NodeLog) -> None:
        self.log = log
        states = {0: StoredState(self.store, 0)}
        self.reclaiming = Reclaiming(log, self.store, states, self.live_share_max, self.drop_prefix)

    def drop_prefix(self, shard: int, index: int) -> None:
        self.log.drop_prefix(shard, index, 3, b"")

    @staticmethod
    def body(index: int) -> bytes:
        return index.to_bytes(2, "big") * (BODY_BYTES // 2)

    @staticmethod
    def body_key(index: int) -> bytes:
        return state_key(0, 0, keys.body_key(index))

    def flush(self) -> list[str]:
        if self.log._drafts:
            finish_group_commit(self.log)
        self.store.write(self.log.checkpoint_pairs({0: COUNT}))
        self.store.flush()
        self.log.flushes.completed()
        names = self.log.flushes.detach()
        self.log.flushes.remove(names)
        return names

    def reclaim(self, passes: int = 6) -> list[str]:
        """Run passes and flushes, by default until nothing changes. Return the names of the deleted segments."""
        gone: list[str] = []
        for _ in range(passes):
            while (more := self.reclaiming.step()) is not None:
                if not more:
                    finish_group_commit(self.log)
            gone += self.flush()
        return gone

    def reopen(self) -> NodeLog:
        return open_log(self.disk.killed(), self.store.at_batch(0), seed=9, segment_bytes=SEGMENT_BYTES)


def opened(disk: Disk, store: Store, seed: int, *, may_lose: bool = True, segment_bytes: int = 24 * 1024) -> NodeLog:
    random = Random(seed)
    return NodeLog.open(
        disk,
        store,
        LogSettings(
            draw_salt=lambda: random.getrandbits(64), segment_bytes=segment_bytes, may_lose=lambda shard: may_lose
        ),
    )


def busy_log(store: MemoryStore) -> MemoryDisk:
    """Return a sealed log of three shards in several segments, whose first entries are in the store."""
    disk, random = MemoryDisk(), Random(3)
    log = opened(disk, store, 1)
    for number in range(14):
        for shard in random.sample(SHARDS, random.randint(1, 3)):
            if random.random() < 0.3:
                log.append_hard_state(shard, number + 1, "b")
            state = log.shard_state(shard)
            if random.random() < 0.2 and state.last_index > 3:
                log.append_truncate(shard, state.last_index)
            append(log, shard, random.randbytes(random.choice((30, 300, 6_000))), term=number + 1)
        finish_group_commit(log)
        if number == 4:
            for shard in SHARDS:
                apply_all(log, store, shard, 1)
            store.write(log.checkpoint_pairs({}))
            log.flushes.completed()
    log.close()
    return disk


def places(disk: MemoryDisk, store: MemoryStore) -> list[tuple[str, Record]]:
    """Return every record that recovery reads, with its segment."""
    value = store.get(checkpoint_key())
    assert value is not None
    names = {int(name.split("-")[1], 16): name for name in disk.segment_names()}
    return [
        (names[found.segment], found.record)
        for found in LogReader(Segments(disk, 4), decode_checkpoint(value)).records()
    ]

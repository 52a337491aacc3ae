"""What compaction and a restart cost when a shard retains many entries: `python -m benchmarks.queues.long_log`.

The run is a scale model. It drives one shard's log, store and state machine without a node, at a few small sizes, and
extends the line through the last two. Each entry holds one message. A *round* is what a node does for each segment of
light traffic: it stores messages that are synced one by one, trims as many old ones, and compacts until nothing is left
to do. Segments are 64 times smaller than by default.
"""

import argparse
import multiprocessing
import secrets
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

import google_crc32c
import psutil

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.state_format import SPARSE_LOG_FORMAT, check_format
from tallymq.raftlog.maintenance import entry_locations
from tallymq.raftlog.maintenance.reclaiming import Reclaiming
from tallymq.raftlog.storage.disk import RealDisk
from tallymq.raftlog.storage.rocks import RocksStore
from tallymq.raftlog.transport.codec import encode_entry
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.txn.model import commands
from tallymq.txn.model.types import STATE_MACHINE_VERSION, Batch, Identity

SHARD = 0
TOPIC = "events"
TERM = 1
SEGMENT_BYTES = 4 << 20
ROUND_MESSAGES = 1_024
"""They fill a segment, because each sync takes 4 KiB."""
LIVE_SHARE_MAX = 0.2
BEGIN_MS = 1_700_000_000_000
ENTRY_INTERVAL_MS = 50
WEEK_ENTRIES = 12_000_000


class Shard:
    """The storage of a node with one shard and one queue."""

    def __init__(self, folder: Path, *, create: bool) -> None:
        (folder / "log").mkdir(exist_ok=True)
        self.store = RocksStore(folder / "state", create=create)
        check_format(self.store, SPARSE_LOG_FORMAT)
        settings = LogSettings(segment_bytes=SEGMENT_BYTES, draw_salt=lambda: secrets.randbits(64))
        self.log = NodeLog.open(RealDisk(folder / "log"), self.store, settings)
        self.replica = Replica(SHARD, self.store, self.log, generation=0)
        self.compaction = Reclaiming(self.log, self.store, {SHARD: self.replica}, LIVE_SHARE_MAX, self._drop_prefix)
        self._unapplied: list[tuple[int, bytes]] = []
        self._has_dropped = False

    def append(self, command: commands.Command, *bodies: bytes) -> None:
        index = self.log.shard_state(SHARD).last_index + 1
        payload = b"".join(encode_entry(self._now_ms(), [(command, bodies)]))
        self.log.append_entry(SHARD, index, TERM, [payload])
        self._unapplied.append((index, payload))

    def publish(self, body: bytes, *, synced_alone: bool) -> None:
        """Store a round's messages. Unless each is synced alone, they lie as close together as after compaction."""
        batch = Batch(TOPIC, 0, 1, 1, 0, len(body), google_crc32c.value(body))
        for _ in range(ROUND_MESSAGES):
            identity = Identity(1, self.log.shard_state(SHARD).last_index, self._now_ms())
            self.append(commands.Publish(identity, "", "", (batch,)), body)
            if synced_alone:
                self.sync()
        self.append(commands.Expire(ROUND_MESSAGES))
        self.sync()

    def sync(self) -> None:
        if (written := self.log.write_group_commit()) is not None:
            self.log.sync()
            self.log.note_synced(written)
        for index, payload in self._unapplied:
            self.replica.apply(index, TERM, payload)
        self._unapplied.clear()

    def flush(self) -> None:
        self.replica.flush_writes()
        self.store.write(self.log.checkpoint_pairs({SHARD: self.replica.applied_index}))
        self.store.flush()
        self.log.flushes.completed()
        self.log.flushes.remove(self.log.flushes.detach())

    def compact(self) -> list[float]:
        """Run passes for as long as a node would, and return the CPU seconds of each."""
        self.flush()
        passes_s = []
        while True:
            self._has_dropped = False
            released = self.log.flushes.released
            began_s = time.thread_time()
            while (more := self.compaction.step()) is not None:
                if not more:
                    self.sync()
            passes_s.append(time.thread_time() - began_s)
            self.sync()
            if self.log.flushes.released > released:
                self.flush()
            elif not self._has_dropped and not self.compaction.has_work:
                return passes_s

    def close(self) -> None:
        self.log.close()
        self.store.close()

    def _now_ms(self) -> int:
        return BEGIN_MS + ENTRY_INTERVAL_MS * self.log.shard_state(SHARD).last_index

    def _drop_prefix(self, shard: int, index: int) -> None:
        self._has_dropped = True
        self.log.drop_prefix(shard, index, TERM, b"")


@contextmanager
def counted_locations() -> Iterator[list[int]]:
    """Count the entries' locations that compaction reads, in the list's only element."""
    count = [0]
    page_type = entry_locations.Page

    def counting(*fields: object) -> entry_locations.Page:
        page = page_type(*fields)  # type: ignore[arg-type]
        count[0] += len(page.locations)
        return page

    with mock.patch.object(entry_locations, "Page", counting):
        yield count


def restart(folder: Path) -> dict[str, float]:
    """Open the storage and compact it. Run this in a new process."""
    process = psutil.Process()
    before_bytes = process.memory_info().rss
    began_s = time.process_time()
    shard = Shard(folder, create=False)
    facts = {"restart, CPU s": time.process_time() - began_s}
    facts["memory after it, MB"] = (process.memory_info().rss - before_bytes) / 1e6
    while shard.compaction.step():
        pass
    facts["memory after a pass, MB"] = (process.memory_info().rss - before_bytes) / 1e6
    shard.close()
    return facts


def measure(folder: Path, sizes: list[int], body: bytes) -> Iterator[dict[str, float]]:
    """Grow a shard to each size, and yield its figures."""
    shard = Shard(folder, create=True)
    shard.append(commands.RaiseVersion(STATE_MACHINE_VERSION))
    shard.append(commands.EnsureQueue(TOPIC, 1, 0, 1, 0, 0))
    retained = trimmed = 0
    for size in sizes:
        while retained < size:
            shard.publish(body, synced_alone=False)
            retained += ROUND_MESSAGES
        shard.compact()
        for _ in range(2):
            # The first round only leaves a segment of light traffic for the second to compact.
            shard.publish(body, synced_alone=True)
            trimmed += ROUND_MESSAGES
            shard.append(commands.TrimQueue(TOPIC, 1, 0, trimmed, ROUND_MESSAGES))
            shard.sync()
            with counted_locations() as count:
                passes_s = shard.compact()
        facts = {"entries": retained, "shortest pass, CPU s": min(passes_s), "round, CPU s": sum(passes_s)}
        facts |= {"round, passes": len(passes_s), "round, locations read": count[0]}
        shard.close()
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            yield facts | pool.submit(restart, folder).result()
        shard = Shard(folder, create=False)
    shard.close()


def main() -> None:
    """Print the figures of each size, and their extension to a week of 20 messages a second."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.queues.long_log")
    parser.add_argument("sizes", type=int, nargs="*", default=[10_000, 40_000, 100_000], help="at least two, rising")
    parser.add_argument("--body-bytes", type=int, default=200)
    options = parser.parse_args()
    if len(options.sizes) == 1:
        parser.error("give at least two sizes")
    with TemporaryDirectory() as folder:
        rows = list(measure(Path(folder), options.sizes, bytes(options.body_bytes)))
    for name in rows[0]:
        print(f"{name:26}", *(f"{row[name]:12,.2f}" for row in rows))
    before, last = rows[-2:]
    steps = (WEEK_ENTRIES - last["entries"]) / (last["entries"] - before["entries"])
    for name in ("shortest pass, CPU s", "round, CPU s"):
        print(f"{name} at {WEEK_ENTRIES:,} entries: {last[name] + steps * (last[name] - before[name]):.0f}")


if __name__ == "__main__":
    main()

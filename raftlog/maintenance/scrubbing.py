"""The scrub reads all live data in the log to find damage before a reader does.

- It follows the locations in the store and not the record headers, because the headers may be what is damaged.
- It reads from the device, neither using nor filling the page cache.
- It only reports damage. Repair fetches the bytes from peers; the scrub serves, frees and decides nothing.
- Its progress is saved in the store, so a pass resumes after a restart: the log may be too large to read in one run. A
  duplicate report, or one delayed until the next pass, is harmless.
"""

import struct
from collections.abc import Mapping
from dataclasses import dataclass, field

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.maintenance.entry_locations import State, first_location, last_location, read_page
from tallymq.raftlog.storage.disk import LOST, Disk, DiskFile
from tallymq.raftlog.storage.keys import scrub_key
from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.bodies import BodyReader
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.segments import segment_name

WINDOW_BYTES = 128 << 10
"""Read-ahead size. Small records are usually adjacent."""
WORK_BYTES = 512 << 10
"""Most body bytes checked in one unit of work, unless a single body is larger."""
_POSITION = struct.Struct(">HQQ")


@dataclass(frozen=True, slots=True)
class Item:
    """A body to check. `location` is None if the body is needed but the store has no location for it."""

    shard: int
    index: int
    location: Location | None


@dataclass(slots=True)
class Work:
    """A unit of work that touches only files and runs outside the event loop. `damaged` holds the result."""

    items: list[Item]
    salts: dict[int, int]
    damaged: list[Item] = field(default_factory=list)
    read_bytes: int = 0

    def run(self, disk: Disk) -> None:
        """Verify every item and add the invalid ones to `damaged`. Raises OSError for errors other than data loss."""
        reader = _DirectReader(disk, self.salts)
        try:
            for item in self.items:
                if item.location is None or not _is_valid(reader, item.shard, item.index, item.location):
                    self.damaged.append(item)
        finally:
            reader.close()
            self.read_bytes = reader.read_bytes


class Scrubbing:
    """One node's scrub pass. `next` returns work and `done` takes its result; both run on the event loop."""

    def __init__(self, log: NodeLog, store: Store, states: Mapping[int, State]) -> None:
        self._log = log
        self._store = store
        self._states = states
        self._shard, self._after, self.finished_ms = self._load()
        self.read_bytes = 0
        self.damaged_bodies = 0

    def next(self) -> Work | None:
        """Return the next unit of work, which may be empty, or None when the pass is complete."""
        shards = [shard for shard in sorted(self._states) if shard >= self._shard]
        if not shards:
            return None
        if shards[0] != self._shard:
            self._shard, self._after = shards[0], 0
        return self._work(self._shard)

    def _work(self, shard: int) -> Work:
        state = self._states[shard]
        first = first_location(self._store, shard, self._log.durable(shard).storage_id)
        last = last_location(self._store, self._log, shard, state.generation)
        base_index = self._log.base_index(shard)
        page = read_page(self._store, state.view, shard, max(self._after, first - 1), last)
        locations = dict(page.locations)
        work, size = Work([], {}), 0
        for index in sorted(page.needed | {index for index in locations if index > base_index}):
            location = locations.get(index)
            if location is not None:
                size += location.length
                if size > WORK_BYTES and work.items:
                    self._move(shard, index - 1)
                    return work
                if location.segment in self._log.segments:
                    work.salts[location.segment] = self._log.segments.salt(location.segment)
            work.items.append(Item(shard, index, location))
        if page.is_last:
            self._move(shard + 1, 0)
        else:
            self._move(shard, page.until)
        return work

    def done(self, work: Work) -> list[Item]:
        """Return the damaged items that are still needed and have not moved."""
        self.read_bytes += work.read_bytes
        found = [item for item in work.damaged if self._is_current(item)]
        self.damaged_bodies += len(found)
        return found

    def finish(self, now_ms: int) -> None:
        """Record that the pass ended at this wall-clock time, and rewind for the next pass."""
        self.finished_ms = now_ms
        self._move(0, 0)

    def _is_current(self, item: Item) -> bool:
        """Return whether the item is still needed at that location. Compaction or repair may have moved it."""
        state = self._states[item.shard]
        page = read_page(self._store, state.view, item.shard, item.index - 1, item.index)
        if dict(page.locations).get(item.index) != item.location:
            return False
        return item.index in page.needed or item.index > self._log.base_index(item.shard)

    def _load(self) -> tuple[int, int, int]:
        value = self._store.get(scrub_key())
        # An invalid position only restarts the pass. It must not prevent the node from starting.
        return (0, 0, 0) if value is None or len(value) != _POSITION.size else _POSITION.unpack(value)

    def _move(self, shard: int, after: int) -> None:
        self._shard, self._after = shard, after
        # If the store is stalled this write is dropped, and a restart resumes from further back.
        self._store.write([(scrub_key(), _POSITION.pack(min(shard, 0xFFFF), after, self.finished_ms))])


class _DirectReader:
    """Reads segments directly from the device, serving small reads from a read-ahead buffer. Single-threaded."""

    def __init__(self, disk: Disk, salts: Mapping[int, int]) -> None:
        self._disk = disk
        self._salts = salts
        self._number = 0
        self._file: DiskFile | None = None
        self._start = 0
        self._data = b""
        self._bad_until = 0
        self.read_bytes = 0

    def __contains__(self, number: int) -> bool:
        return number in self._salts

    def salt(self, number: int) -> int:
        return self._salts[number]

    def read(self, number: int, offset: int, length: int) -> bytes:
        at = offset - self._start
        if number != self._number or at < 0 or at + length > len(self._data):
            data = self._read(self._open(number), offset, length)
            self._start, self._data, at = offset, data, 0
            self.read_bytes += len(data)
        return self._data[at : at + length]

    def _read(self, file: DiskFile, offset: int, length: int) -> bytes:
        if offset >= self._bad_until:
            try:
                return file.read(offset, max(length, WINDOW_BYTES))
            except OSError as error:
                if error.errno not in LOST:
                    raise
            # Each read of a bad block can take 30 s, so stop reading ahead within this range.
            self._bad_until = offset + max(length, WINDOW_BYTES)
        return file.read(offset, length)

    def _open(self, number: int) -> DiskFile:
        if self._file is None or self._number != number:
            self.close()
            self._file = self._disk.open_past_cache(segment_name(number, self._salts[number]))
            self._number, self._bad_until = number, 0
        return self._file

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file, self._number, self._data = None, 0, b""


def _is_valid(reader: _DirectReader, shard: int, index: int, location: Location) -> bool:
    try:
        body = BodyReader(reader, shard, index, location)
        while not body.is_done:
            body.read(WINDOW_BYTES)
    except BodyDamaged, FileNotFoundError:
        return False
    except OSError as error:
        if error.errno not in LOST:
            raise
        return False
    return True

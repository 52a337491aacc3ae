"""The scrub: reads everything in the log that is still needed, and finds what the disk has lost before somebody asks.

Rule 1. It goes by what the store says must be there, not by what the files say is: damage may have hit the very bytes
that say where a record is.
Rule 2. It reads what is on the medium, not what a cache remembers of it, and leaves no trace in the cache.
Rule 3. What it finds it only reports. The repair asks the other nodes; nothing is served, freed or decided by a scrub.
Rule 4. How far it came is in the store: a pass goes on after a start, for a log may be larger than what can be read
between two. What it says twice, or not before the next pass, does no harm.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from dataclasses import dataclass, field

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.maintenance.entry_locations import first_place, last_place, look
from tallymq.raftlog.maintenance.reclaiming import State
from tallymq.raftlog.storage.disk import LOST, Disk, DiskFile
from tallymq.raftlog.storage.keys import scrub_key
from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.wal.bodies import BodyReader
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.segments import segment_name

WINDOW_BYTES = 128 << 10
"""Read at once: small records lie beside each other."""
WORK_BYTES = 512 << 10
"""Of bodies checked in one piece of work, unless one is larger."""
_POSITION = struct.Struct(">HQQ")


@dataclass(frozen=True, slots=True)
class Item:
    """The bytes of one entry, and where they should be; None: the store does not know, though they are needed."""

    shard: int
    index: int
    location: Location | None


@dataclass(slots=True)
class Work:
    """What is to be checked in one go, outside of the loop: it touches nothing but files. `damaged` is its outcome."""

    items: list[Item]
    salts: dict[int, int]
    damaged: list[Item] = field(default_factory=list)
    read_bytes: int = 0

    def run(self, disk: Disk) -> None:
        """Read all of it; what is not what was written is in `damaged` afterwards. Raises OSError for other faults."""
        medium = _Medium(disk, self.salts)
        try:
            for item in self.items:
                if item.location is None or not _is_sound(medium, item.shard, item.index, item.location):
                    self.damaged.append(item)
        finally:
            medium.close()
            self.read_bytes = medium.read_bytes


class Scrubbing:
    """One node's pass over its log. `next` says what to check, `done` takes what came of it; both on the loop."""

    def __init__(self, log: NodeLog, store: Store, states: Mapping[int, State]) -> None:
        self._log = log
        self._store = store
        self._states = states
        self._shard, self._after, self.finished_ms = self._load()
        self.read_bytes = 0
        self.damaged_bodies = 0

    def next(self) -> Work | None:
        """Return the next piece of work, which may be empty; None: the pass is over."""
        shards = [shard for shard in sorted(self._states) if shard >= self._shard]
        if not shards:
            return None
        if shards[0] != self._shard:
            self._shard, self._after = shards[0], 0
        return self._work(self._shard)

    def _work(self, shard: int) -> Work:
        state = self._states[shard]
        first = first_place(self._store, shard, self._log.durable(shard).memory)
        last = last_place(self._store, self._log, shard, state.generation)
        base_index = self._log.base_index(shard)
        page = look(self._store, state.view, shard, max(self._after, first - 1), last)
        places = dict(page.places)
        work, size = Work([], {}), 0
        for index in sorted(page.needed | {index for index in places if index > base_index}):
            location = places.get(index)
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
        """Return what is damaged and still where it was looked for."""
        self.read_bytes += work.read_bytes
        found = [item for item in work.damaged if self._is_there(item)]
        self.damaged_bodies += len(found)
        return found

    def finish(self, now_ms: int) -> None:
        """The pass is over at this time by the machine's clock; the next one begins at the beginning."""
        self.finished_ms = now_ms
        self._move(0, 0)

    def _is_there(self, item: Item) -> bool:
        """Whether the store says of it what it said: it may have been carried away, repaired, or be needed no more."""
        state = self._states[item.shard]
        page = look(self._store, state.view, item.shard, item.index - 1, item.index)
        if dict(page.places).get(item.index) != item.location:
            return False
        return item.index in page.needed or item.index > self._log.base_index(item.shard)

    def _load(self) -> tuple[int, int, int]:
        value = self._store.get(scrub_key())
        # What is no position costs a pass from the beginning, and no node its start.
        return (0, 0, 0) if value is None or len(value) != _POSITION.size else _POSITION.unpack(value)

    def _move(self, shard: int, after: int) -> None:
        self._shard, self._after = shard, after
        # A stalled store does not take it: then a start goes on from further back.
        self._store.write([(scrub_key(), _POSITION.pack(min(shard, 0xFFFF), after, self.finished_ms))])


class _Medium:
    """The files of the log as they are on the medium; serves small reads out of one large one. Used in one thread."""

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
            # A disk tries for up to half a minute to read a bad block, each time: nobody is to meet it on the way.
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


def _is_sound(medium: _Medium, shard: int, index: int, location: Location) -> bool:
    try:
        body = BodyReader(medium, shard, index, location)
        while not body.is_done:
            body.read(WINDOW_BYTES)
    except (BodyDamaged, FileNotFoundError):
        return False
    except OSError as error:
        if error.errno not in LOST:
            raise
        return False
    return True

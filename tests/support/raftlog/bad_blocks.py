"""Damages the entries of a log in memory, or makes its blocks unreadable."""

import errno
import os
from typing import cast

from tallymq.raftlog.storage.locations import Location
from tallymq.raftlog.wal.records import BLOCK_BYTES
from tallymq.raftlog.wal.segments import segment_name
from tests.support.memory_disk import Content, MemoryDisk, MemoryFile
from tests.support.raftlog.shards import OneShard


def location_of(shard: OneShard, index: int) -> Location:
    return shard.log._location(0, index) if index > shard.log.base_index(0) else shard.log._stored_location(0, index)


def damage(shard: OneShard, index: int, at: int) -> None:
    place = location_of(shard, index)
    content = shard.disk.files[segment_name(place.segment, shard.log.segments.salt(place.segment))]
    content.data[place.offset + at] ^= 1


class BadBlocks(MemoryDisk):
    """A copy of a disk with one unreadable block. As in the kernel, any call that touches the block fails."""

    def __init__(self, disk: MemoryDisk, name: str, block: int) -> None:
        super().__init__({each: Content(bytes(content.data)) for each, content in disk.files.items()})
        self.bad_content, self.bad_offset = self.files[name], block * BLOCK_BYTES

    def file(self, content: Content) -> MemoryFile:
        return BadFile(self, content) if content is self.bad_content else MemoryFile(self, content)


class BadFile(MemoryFile):
    number = errno.EIO

    def read(self, offset: int, length: int) -> bytes:
        data, bad = super().read(offset, length), cast(BadBlocks, self._disk).bad_offset
        if offset < bad + BLOCK_BYTES and bad < offset + len(data):
            raise OSError(self.number, os.strerror(self.number))
        return data

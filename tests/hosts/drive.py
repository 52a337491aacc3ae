"""A drive with a volatile cache.

Killing the emulator is no power cut for a drive: what the guest has written without a flush survives in this machine's
page cache. So QEMU's driver blklogwrites logs each write and flush, from which `lose_cache` builds the content.
"""

import struct
import subprocess

SECTOR_BYTES = 512
# An entry of the log fills one sector and is followed by its data: the first sector, the sector count and the flags.
ENTRY = struct.Struct("<QQQ")
FLUSH = 1


class Drive:
    """An ext4 file system, which a guest sees as /dev/vdb."""

    def __init__(self, folder):
        self._durable = folder / "durable.raw"
        self._live = folder / "live.raw"
        self._log = folder / "writes.log"
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-E", "lazy_itable_init=0", self._durable, "8G"], check=True)

    def power_on(self):
        """Return the options that attach the drive to an emulator."""
        subprocess.run(["cp", "--sparse=always", self._durable, self._live], check=True)
        self._log.write_bytes(b"")
        node = "driver=blklogwrites,node-name=drive"
        for child, path in (("file", self._live), ("log", self._log)):
            node += f",{child}.driver=file,{child}.filename={path},{child}.cache.no-flush=on"
        return ["-blockdev", node, "-device", "virtio-blk,drive=drive,discard=off,write-zeroes=off"]

    def lose_cache(self, chance):
        """Keep the writes up to the last flush, and a random half of the later ones. The emulator must have ended."""
        flushed = []
        cached = []
        for flags, offset, data in self._entries():
            if flags & FLUSH:
                flushed += cached
                cached = []
            else:
                cached.append((offset, data))
        survivors = [write for write in cached if chance.random() < 0.5]
        with self._durable.open("r+b") as drive:
            for offset, data in flushed + survivors:
                drive.seek(offset)
                drive.write(data)

    def _entries(self):
        with self._log.open("rb") as log:
            log.seek(SECTOR_BYTES)  # The log's own header.
            # The log ends early, or with zeros, where the emulator was killed while it wrote an entry.
            while len(header := log.read(SECTOR_BYTES)) == SECTOR_BYTES and any(header):
                sector, count, flags = ENTRY.unpack_from(header)
                yield flags, sector * SECTOR_BYTES, log.read(count * SECTOR_BYTES)

"""Sparse copies, which hold only some batches of an entry.

An entry may hold batches of many topics, and one live batch must not keep the others on disk. A sparse copy is an
ordinary body copy with the offset `SPARSE_START`, so snapshots, backups and the scrub handle it like any other. Its
bytes are little-endian:

    batch count (u32) | CRC32C of the count and the table (u32) | table: start and length (u32 each) | the batches

The table has its own checksum, so that a reader of one batch never mistakes damage for a removal.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence

import google_crc32c

from tallymq.raftlog.errors import BodyDamaged, BodyRemoved

SPARSE_START = 1
"""No other copy starts here, inside the length of the entry's header."""

Span = tuple[int, int]
"""The start and length of a batch in its entry's payload."""
Read = Callable[[int, int], bytes]
"""Returns the stored bytes with an offset and a length, or raises BodyDamaged."""

_NUMBER = struct.Struct("<I")
_PAIR = struct.Struct("<II")


def sparse_bytes(spans: Sequence[Span]) -> int:
    """Return the size of a sparse copy of these batches."""
    return _PAIR.size * (1 + len(spans)) + sum([length for _, length in spans])


def make_sparse(stored_start: int, stored: bytes, spans: Iterable[Span]) -> bytes:
    """Return a sparse copy of an entry's stored bytes. A batch that an earlier copy has left out stays out."""
    read = reader_of(stored)
    if stored_start == SPARSE_START:
        present = dict(_table(read))
        offsets = {span: present[span] for span in spans if span in present}
    else:
        offsets = {span: span[0] - stored_start for span in spans}
    table = b"".join([_PAIR.pack(*span) for span in offsets])
    batches = [read(offset, length) for (_, length), offset in offsets.items()]
    return b"".join([_PAIR.pack(len(offsets), _checksum(len(offsets), table)), table, *batches])


def read_span(stored_start: int, read: Read, span: Span) -> bytes:
    """Read a batch from an entry's stored bytes, sparse or not. Raises BodyDamaged or BodyRemoved."""
    start, length = span
    if stored_start != SPARSE_START:
        return read(start - stored_start, length)
    table = _read_table(read)
    row = _PAIR.pack(start, length)
    position = table.find(row)
    # A match may straddle two rows.
    while position > 0 and position % _PAIR.size:
        position = table.find(row, position + 1)
    if position < 0:
        raise BodyRemoved("the batch was deleted, and its space was reclaimed")
    earlier_lengths = struct.unpack_from(f"<{position // _NUMBER.size}I", table)[1::2]
    return read(_PAIR.size + len(table) + sum(earlier_lengths), length)


def reader_of(stored: bytes) -> Read:
    """Return a reader of stored bytes that are in memory."""

    def read(offset: int, length: int) -> bytes:
        if not 0 <= offset <= offset + length <= len(stored):
            raise BodyDamaged("bytes of a batch are missing from its entry")
        return stored[offset : offset + length]

    return read


def _read_table(read: Read) -> bytes:
    count, checksum = _PAIR.unpack(read(0, _PAIR.size))
    table = read(_PAIR.size, count * _PAIR.size)
    if checksum != _checksum(count, table):
        raise BodyDamaged("the table of a sparse copy is damaged")
    return table


def _table(read: Read) -> Iterator[tuple[Span, int]]:
    """Yield each batch of a sparse copy with its offset in the copy."""
    table = _read_table(read)
    offset = _PAIR.size + len(table)
    for start, length in _PAIR.iter_unpack(table):
        yield (start, length), offset
        offset += length


def _checksum(count: int, table: bytes) -> int:
    return int(google_crc32c.value(_NUMBER.pack(count) + table))

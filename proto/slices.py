"""Slices encoded batches at record boundaries, so that only visible records are served. A bit set is an integer."""

import google_crc32c


def positions_of(bits: int) -> list[int]:
    """Return the positions in a bit set, ascending."""
    positions = []
    while bits:
        positions.append((bits & -bits).bit_length() - 1)
        bits &= bits - 1
    return positions


def are_consecutive(bits: int) -> bool:
    """Return whether the set bits follow each other without a gap."""
    shifted = bits // (bits & -bits) if bits else 0
    return shifted & (shifted + 1) == 0


class Sliced:
    """An encoded batch that can be sliced repeatedly. It finds record boundaries lazily and caches them."""

    def __init__(self, records: bytes) -> None:
        self._records = records
        self._starts = [0]

    def cut(self, bits: int) -> bytes:
        """Return the encoded batch with only the records whose bit is set, byte for byte as they were stored."""
        starts, view = self._starts, memoryview(self._records)
        self._look_up(bits.bit_length())
        bits &= (1 << len(starts) - 1) - 1
        parts: list[memoryview] = []
        record = 0
        while bits:
            skipped = (bits & -bits).bit_length() - 1
            bits >>= skipped
            span = (~bits & bits + 1).bit_length() - 1
            bits >>= span
            record += skipped + span
            parts.append(view[starts[record - span] : starts[record]])
        return b"".join(parts)

    def visible(self, crc32c: int, count: int, bits: int) -> tuple[bytes, int]:
        """Return the selected records and their CRC32C. A fully selected batch is returned unchanged."""
        if bits == (1 << count) - 1:
            return self._records, crc32c
        part = self.cut(bits)
        return part, int(google_crc32c.value(part))

    def _look_up(self, count: int) -> None:
        """Find the end positions of the first `count` records. Each is also the start of the next record."""
        records, starts = self._records, self._starts
        position = starts[-1]
        while len(starts) <= count and position < len(records):
            position += 1
            length = shift = 0
            while (byte := records[position]) >= 0x80:
                length |= (byte & 0x7F) << shift
                shift += 7
                position += 1
            position += 1 + (length | byte << shift)
            starts.append(position)


def cut(records: bytes, bits: int) -> bytes:
    """Slice a batch once; see `Sliced.cut`."""
    return Sliced(records).cut(bits)


def visible(records: bytes, crc32c: int, count: int, bits: int) -> tuple[bytes, int]:
    """Select the visible records of a batch once; see `Sliced.visible`."""
    return Sliced(records).visible(crc32c, count, bits)

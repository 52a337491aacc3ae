"""Bit sets as Python integers, where bit p stands for record p, and their compact stored form."""

from collections.abc import Iterable, Iterator


def full(count: int) -> int:
    """Return the set of the first `count` bits."""
    return (1 << count) - 1


def pack(bits: int) -> bytes:
    """Encode a bit set: two bytes that count the omitted low zero bytes, then the remaining bytes, little-endian.

    One bit of a 16,384-record batch takes three bytes instead of two thousand, so deciding a batch record by record
    needs only linear space. The empty set is encoded as b"".
    """
    if bits == 0:
        return b""
    below = ((bits & -bits).bit_length() - 1) >> 3
    rest = bits >> (below << 3)
    return below.to_bytes(2, "little") + rest.to_bytes((rest.bit_length() + 7) >> 3, "little")


def unpack(stored: bytes) -> int:
    """Decode the result of `pack`."""
    if not stored:
        return 0
    return int.from_bytes(stored[2:], "little") << (int.from_bytes(stored[:2], "little") << 3)


def add(stored: bytes, more: int) -> bytes:
    """Return the packed set `stored` with the bits of `more` added."""
    return pack(unpack(stored) | more) if more else stored


def first(bits: int) -> int:
    """Return the position of the lowest bit of a non-empty set."""
    return (bits & -bits).bit_length() - 1


def find(bits: int, rank: int) -> int:
    """Return the position of the set bit that has exactly `rank` set bits below it."""
    low, high = 0, bits.bit_length()
    while high - low > 1:
        middle = (low + high) >> 1
        if (bits & full(middle)).bit_count() > rank:
            high = middle
        else:
            low = middle
    return low


def pick(bits: int, skip: int, take: int) -> int:
    """Return the lowest `take` set bits after skipping the lowest `skip`."""
    if skip == 0 and take >= bits.bit_count():
        return bits
    start = find(bits, skip)
    rest = bits >> start << start
    return rest & full(find(rest, take - 1) + 1)


def numbers(bits: int) -> Iterator[int]:
    """Yield the position of each set bit, in ascending order."""
    for start, count in spans(bits):
        yield from range(start, start + count)


def of(members: Iterable[int]) -> int:
    """Return the set with these positions."""
    bits = 0
    for number in members:
        bits |= 1 << number
    return bits


def spans(bits: int) -> Iterator[tuple[int, int]]:
    """Yield (first, count) for each span of consecutive set bits, in ascending order."""
    base = 0
    while bits:
        gap = first(bits)
        bits >>= gap
        base += gap
        count = first(~bits)
        yield base, count
        bits >>= count
        base += count

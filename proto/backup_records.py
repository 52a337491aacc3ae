"""The records in a backup's chunks. A node encodes them, the command line stores them and a restore decodes them.

A chunk is a sequence of either pairs or bodies, so two of a kind can be concatenated. Numbers are big-endian.

    pair: key length (u32) | value length (u32) | key | value
    body: index (u64) | term (u64) | start (u32) | length (u32) | bytes
"""

import struct
from collections.abc import Iterator
from typing import NamedTuple

_PAIR = struct.Struct(">II")
_BODY = struct.Struct(">QQII")


class Body(NamedTuple):
    """The bytes of a Raft entry's payload from offset `start` on."""

    entry: int
    term: int
    start: int
    data: bytes


def encode_pair(key: bytes, value: bytes) -> bytes:
    """Return the record of one key of a shard's state."""
    return _PAIR.pack(len(key), len(value)) + key + value


def encode_body(body: Body) -> bytes:
    """Return the record of a body."""
    return _BODY.pack(body.entry, body.term, body.start, len(body.data)) + body.data


def decode_pairs(chunk: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of a chunk. Raises ValueError if it is truncated."""
    at = 0
    while at < len(chunk):
        key_length, value_length = _PAIR.unpack(_slice(chunk, at, _PAIR.size))
        at += _PAIR.size
        yield _slice(chunk, at, key_length), _slice(chunk, at + key_length, value_length)
        at += key_length + value_length


def decode_bodies(chunk: bytes) -> Iterator[Body]:
    """Yield the bodies of a chunk. Raises ValueError if it is truncated."""
    at = 0
    while at < len(chunk):
        index, term, start, length = _BODY.unpack(_slice(chunk, at, _BODY.size))
        yield Body(index, term, start, _slice(chunk, at + _BODY.size, length))
        at += _BODY.size + length


def _slice(chunk: bytes, at: int, length: int) -> bytes:
    if at + length > len(chunk):
        raise ValueError("the chunk ends inside a record")
    return chunk[at : at + length]

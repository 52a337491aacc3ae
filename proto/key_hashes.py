"""Hashes of record keys, which choose a record's queue and identify its key on key-ordered topics."""

from __future__ import annotations

import xxhash

from tallymq.proto import messaging_pb2


class KeyMissingError(ValueError):
    """A record has no key."""


def key_hashes(records: bytes) -> tuple[int, ...]:
    """Return the XXH64 (seed 0) of each record's key in an encoded batch.

    Raises KeyMissingError, or protobuf's DecodeError if the bytes are not a RecordBatch.
    """
    keys = [record.key for record in messaging_pb2.RecordBatch.FromString(records).records]
    if not all(keys):
        raise KeyMissingError("a record has no key")
    return tuple([xxhash.xxh64_intdigest(key, 0) for key in keys])

"""Hashes of record keys, which choose a record's queue and identify its key on key-ordered topics."""

import math
from collections.abc import Sequence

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


def is_beside(shards: Sequence[int], other_shards: Sequence[int]) -> bool:
    """Return whether every key has the same shard in two topics, given the shard of each of their queues."""
    # A key can have queue 1 of 4 and queue 3 of 6, because 1 and 3 are equal modulo gcd(4, 6).
    period = math.gcd(len(shards), len(other_shards))
    return all(len({*shards[first::period], *other_shards[first::period]}) == 1 for first in range(period))

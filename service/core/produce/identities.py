"""Assigns identities to frames whose producers provide none."""

from __future__ import annotations

from random import Random

import xxhash

from tallymq.txn.model.types import Identity

DEADLINE_MS_DEFAULT = 60_000
"""Measured on the clock of the shard that stores the frame, because that shard checks the deadline."""
SEQUENCE_MAX = (1 << 32) - 1
_SERVER_BITS = (1 << 32) - 1


class Identities:
    """Draws each identity at random. From a sequence, one caller could tell those of others, and claim them first."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def of(self, given: Identity) -> Identity:
        """Return `given` if it has an instance, otherwise a new identity. The deadline is kept, even if it is 0."""
        if given.instance:
            return given
        bits = self._random.getrandbits(96)
        return Identity(bits >> 32 or 1, bits & SEQUENCE_MAX or 1, given.deadline_ms)


def instance_of_producer(name: str) -> int:
    """Return the instance of the check sessions of a producer that has only a name. Its lower half is zero."""
    return (xxhash.xxh32_intdigest(name.encode()) or 1) << 32


def for_producer(identity: Identity, name: str) -> Identity:
    """Mark an identity of this process as a named producer's. Its other 64 bits keep it unique."""
    instance = instance_of_producer(name) | identity.instance & _SERVER_BITS
    return Identity(instance, identity.sequence, identity.deadline_ms)


def producer_part(instance: int) -> int:
    """Return the instance of the sessions of the producer that `for_producer` has put into an identity."""
    return instance & ~_SERVER_BITS

"""Assigns identities to frames whose producers provide none."""

from random import Random

import xxhash

from tallymq.txn.model.types import Identity

DEADLINE_MS_DEFAULT = 60_000
"""The default deadline of a frame. It is measured on the clock of the frame's shard, because that shard checks it."""
SEQUENCE_MAX = (1 << 32) - 1
_SERVER_BITS = (1 << 32) - 1


class Identities:
    """Draws each identity at random.

    With a counter, a caller could predict other callers' identities and use them first.
    """

    def __init__(self, random: Random) -> None:
        self._random = random

    def of(self, given: Identity) -> Identity:
        """Return `given` if it has an instance, otherwise a new identity. The deadline is kept, even if it is 0."""
        if given.instance:
            return given
        bits = self._random.getrandbits(96)
        return Identity(bits >> 32 or 1, bits & SEQUENCE_MAX or 1, given.deadline_ms)


def instance_of_producer(name: str) -> int:
    """Return the instance id for the check sessions of a producer that is identified only by its name.

    The upper 32 bits are a hash of the name, and the lower 32 bits are zero.
    """
    return (xxhash.xxh32_intdigest(name.encode()) or 1) << 32


def for_producer(identity: Identity, name: str) -> Identity:
    """Put the hash of a producer's name into the upper 32 bits of an identity's instance.

    The remaining 64 random bits, in the instance and the sequence, keep the identity unique.
    """
    instance = instance_of_producer(name) | identity.instance & _SERVER_BITS
    return Identity(instance, identity.sequence, identity.deadline_ms)


def producer_part(instance: int) -> int:
    """Return the instance id of the named producer that `for_producer` has encoded in a frame's instance."""
    return instance & ~_SERVER_BITS

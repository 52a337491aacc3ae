"""Assigns identities to frames whose producers provide none."""

from __future__ import annotations

from random import Random

from tallymq.txn.model.types import Identity

DEADLINE_MS_DEFAULT = 60_000
"""Measured on the clock of the shard that stores the frame, because that shard checks the deadline."""
SEQUENCE_MAX = (1 << 32) - 1


class Identities:
    """Numbers frames under a random instance id of this process, which is replaced before the sequence wraps."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._instance = 0
        self._sequence = SEQUENCE_MAX

    def of(self, given: Identity) -> Identity:
        """Return `given` if it has an instance, otherwise a new identity. The deadline is kept, even if it is 0."""
        if given.instance:
            return given
        if self._sequence == SEQUENCE_MAX:
            self._instance = self._random.getrandbits(64) or 1
            self._sequence = 0
        self._sequence += 1
        return Identity(self._instance, self._sequence, given.deadline_ms)

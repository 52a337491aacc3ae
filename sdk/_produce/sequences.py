"""Hides the order of a producer's sequence numbers.

The sequence numbers are part of the producer's message ids. A consumer that could predict the next numbers could send
frames under those identities before the producer does.
"""

import secrets
from hashlib import blake2b


class Shuffle:
    """A secret permutation of the 32-bit numbers: a Feistel network. Unlike random numbers, its values never repeat."""

    def __init__(self) -> None:
        self._keys = [secrets.token_bytes(16) for _ in range(4)]

    def of(self, number: int) -> int:
        """Return the image of `number` under the permutation."""
        left, right = divmod(number, 1 << 16)
        for key in self._keys:
            mixed = blake2b(key + right.to_bytes(2, "big"), digest_size=2).digest()
            left, right = right, left ^ int.from_bytes(mixed, "big")
        return left << 16 | right

"""A node-wide limit on bytes that are leased, or reserved for a lease, but not yet taken by a consumer's connection.

Each subscription may buffer megabytes and a node may have thousands, so consumers that stop reading could exhaust its
memory together. While the limit is reached:

- A consumer with unsent bytes gets no more, and the others get small leases.
- A consumer that has read nothing for `STALLED_S` is disconnected.
"""

UNSENT_BYTES_MAX = 128 << 20
"""The limit for all consumers of a node together."""
SMALL_LEASE_BYTES = 64 << 10
STALLED_S = 30.0
"""How long a consumer may read nothing. By then its leases have expired, unless it asked for longer leases."""


class Unsent:
    """The unsent bytes of one node."""

    def __init__(self, bytes_max: int = UNSENT_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the limit is reached."""
        return self._bytes >= self._bytes_max

    def add(self, size: int) -> None:
        """Add to the count, or subtract with a negative `size`."""
        self._bytes += size

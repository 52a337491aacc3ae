"""Limits that the broker enforces and that the client must know too."""

LEASE_MS_MIN = 1_000
LEASE_MS_MAX = 43_200_000
CLOCK_SKEW_MS_MAX = 60_000
"""How far a caller's clock may differ from the nodes' clocks before a time that the caller gives is refused."""
FOLLOWING_MAX = 4_096
"""The most ranges in `RedeliverMessagesRequest.following`."""

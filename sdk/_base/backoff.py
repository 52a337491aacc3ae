"""Exponential backoff with jitter, shared by the client's retry loops."""

from tallymq.types import jitter

_DOUBLINGS_MAX = 32


def at_least_s(wait_s: float) -> float:
    """Return a wait that the broker asked for, plus up to half as jitter."""
    return wait_s / 2 + jitter(wait_s)


def backoff_s(retry: int, min_s: float, max_s: float) -> float:
    """Return the delay before a retry: `min_s` doubled `retry` times, capped at `max_s`, less up to half as jitter."""
    return jitter(min(max_s, min_s * (1 << min(retry, _DOUBLINGS_MAX))))

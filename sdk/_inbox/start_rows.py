"""The inbox rows which record since when a group has had a position on a topic, one for each epoch of the cluster.

A row's id has a hash of the topic, and then the broker's time in 13 digits.
"""

import hashlib
from collections.abc import Generator

from tallymq._db.steps import Plain, Rows, Statement
from tallymq._inbox import prefixed_rows

_HASH_DIGITS = 19


def prefix(topic: str) -> str:
    """Return how the ids of a topic's start rows begin."""
    return hashlib.sha256(f"{topic}:started".encode()).hexdigest()[:_HASH_DIGITS]


def last_time_ms(group: str, topic: str, _dialect: str) -> Generator[Statement, Rows, int | None]:
    """Return the time of the group's latest row, or None."""
    found = yield from prefixed_rows.highest(group, prefix(topic), digit_max="9")
    return int(found) if found else None


def insert(group: str, topic: str, time_ms: int, dialect: str) -> Plain:
    """Commit a row."""
    return prefixed_rows.insert(dialect, group, topic, f"{prefix(topic)}{time_ms:013}")

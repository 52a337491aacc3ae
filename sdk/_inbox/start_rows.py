"""The inbox rows which record since when a group has had a position on a topic, one for each epoch of the cluster.

A row's id has a hash of the topic, and then the broker's time in 13 digits.
"""

import hashlib
from collections.abc import Generator

from tallymq._db.steps import Plain, Rows, Statement, begin, text
from tallymq._inbox.dead_letter_rows import Place
from tallymq._inbox.rows import InboxRows

_HASH_DIGITS = 19
_SELECT = "SELECT MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? AND message_id BETWEEN ? AND ?"


def prefix(topic: str) -> str:
    """Return how the ids of a topic's start rows begin."""
    return hashlib.sha256(f"{topic}:started".encode()).hexdigest()[:_HASH_DIGITS]


def last_time_ms(group: str, topic: str, _dialect: str) -> Generator[Statement, Rows, int | None]:
    """Return the time of the group's latest row, or None."""
    found = yield Statement(_SELECT, [group, prefix(topic).ljust(32, "0"), prefix(topic).ljust(32, "9")])
    ((name,),) = found.rows
    return None if name is None else int(text(name)[_HASH_DIGITS:])


def insert(group: str, topic: str, time_ms: int, dialect: str) -> Plain:
    """Commit a row."""
    yield from begin(dialect)
    yield from InboxRows(group).insert(dialect, [(f"{prefix(topic)}{time_ms:013}", Place(topic, 0))])
    yield Statement("COMMIT")

"""Inbox rows that stand for no message. A row's id is a prefix, and then a value of which the highest counts."""

from collections.abc import Generator

from tallymq._db.steps import Plain, Rows, Statement, begin, text
from tallymq._inbox.dead_letter_rows import Place
from tallymq._inbox.rows import InboxRows

_SELECT = (
    "SELECT message_id FROM tallymq_inbox WHERE consumer_group = ? AND message_id BETWEEN ? AND ? "
    "ORDER BY message_id DESC LIMIT 1"
)


def highest(group: str, prefix: str, digit_max: str) -> Generator[Statement, Rows, str]:
    """Return the highest value under a prefix, or an empty string."""
    found = yield Statement(_SELECT, [group, prefix.ljust(32, "0"), prefix.ljust(32, digit_max)])
    return text(found.rows[0][0])[len(prefix) :] if found.rows else ""


def insert(dialect: str, group: str, topic: str, name: str) -> Plain:
    """Commit a row, unless it exists."""
    yield from begin(dialect)
    yield from InboxRows(group).insert(dialect, [(name, Place(topic, 0))])
    yield Statement("COMMIT")

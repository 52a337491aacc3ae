"""Keeps the second copy of a dead letter from being applied after later messages of its key.

A dead letter has no inbox row, so a copy from a resend or an upstream repair would pass for a new message. A dead
letter therefore leaves *rejection rows* in the inbox. The row of its outbox id stops the copies, and the row of its own
id lets the message itself be delivered again.

Their ids are hashes, so they hide no message from a redrive, nor from a consumer of an older release. An insert is also
the test for such a row: a SELECT would take MySQL's snapshot, and conflict with other workers at SERIALIZABLE.
"""

import hashlib
from collections.abc import Generator, Sequence
from typing import NamedTuple

from tallymq._db.steps import Plain, Rows, Statement
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.rows import InboxRows, Stored
from tallymq.proto.headers import REJECTED_BEFORE
from tallymq.types import Message, Reject

REASON = f"{REJECTED_BEFORE}: its first copy became a dead letter, and later messages of its key may have been applied"


class RejectedBefore(Reject):
    """An earlier copy of the message became a dead letter, so this one does too."""


class _Place(NamedTuple):
    """The values of a rejection row. Pruning judges a row with a negative offset by its time alone."""

    topic: str
    queue: int
    offset: int = -1


def may_have_copies(message: Message) -> bool:
    """Return whether a copy of the message would be recognized, and could break its key's order."""
    return bool(message.attempt_token and message.outbox_id)


def note(dialect: str, rows: InboxRows, message: Message) -> Plain:
    """Record that a message is about to become a dead letter."""
    if (yield from rows.insert(dialect, [_row(message, message.outbox_id)])):
        # In a replay epoch, a later copy comes without the epoch.
        names = {message.inbox_id, message.original_outbox_id} - {message.outbox_id}
        yield from rows.insert(dialect, [_row(message, name) for name in names])


def possible_copies(messages: Sequence[Message]) -> list[Message]:
    """Return the messages that `refuse` must test."""
    return [each for each in messages if each.first_copy_time_ms and may_have_copies(each)]


def refuse(dialect: str, rows: InboxRows, copies: Sequence[Message], *, is_batch: bool) -> Generator[Statement, Rows]:
    """Raise RejectedBefore for the copy of a dead letter, or SplitBatch. The messages have no inbox rows yet."""
    if (yield from rows.insert(dialect, [_row(each, each.outbox_id) for each in copies])) == len(copies):
        return
    if is_batch:
        raise SplitBatch
    (message,) = copies
    if (yield from rows.insert(dialect, [_row(message, message.inbox_id)])):
        raise RejectedBefore(REASON)


def names_of(messages: Sequence[Message]) -> list[str]:
    """Return the ids of the rows that `refuse` leaves for messages that pass it."""
    return [_row(each, each.outbox_id)[0] for each in possible_copies(messages)]


def _row(message: Message, name: str) -> tuple[str, Stored]:
    return hashlib.sha256(f"{name}:rejected".encode()).hexdigest()[:32], _Place(message.topic, message.queue)

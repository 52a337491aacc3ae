"""Keeps a dead letter that returns by itself from being applied after later messages of its key.

A dead letter has no inbox row. So it would pass for a new message when an outbox or a handler publishes a copy,
or when a restored cluster or another site delivers it again. On a key-ordered topic it therefore leaves two
*dead-letter rows* in the inbox. The *shared* row stops its returns. Its *own* row lets a reset deliver it again, in the
cluster that has seen it die.

Their ids are hashes, so they hide no message from a redrive, nor from a consumer of an older release. An insert is also
the test for such a row: a SELECT would take MySQL's snapshot, and conflict with other workers at SERIALIZABLE.
"""

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from tallymq._db.steps import Plain
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.rows import InboxRows, Stored
from tallymq.proto.headers import REJECTED_BEFORE
from tallymq.types import Message, Reject

REASON = f"{REJECTED_BEFORE}: it has been a dead letter, and later messages of its key may have been applied since"
NO_OFFSET = -1
"""The offset of a dead-letter row. Pruning judges a row with a negative offset by its time alone."""


class RejectedBefore(Reject):
    """The group has passed over the message or its first copy, so it becomes a dead letter."""


class Place(NamedTuple):
    """The values of a row that stands for no offset."""

    topic: str
    queue: int
    offset: int = NO_OFFSET


def note(dialect: str, rows: InboxRows, message: Message) -> Plain:
    """Record that a message of a key-ordered topic is about to become a dead letter."""
    if (yield from rows.insert(dialect, [_shared_row(message)])):
        further = [_own_row(message)]
        if message.replay_epoch and message.original_outbox_id:
            # A later copy comes without the epoch.
            further.append(_row(message, message.original_outbox_id))
        yield from rows.insert(dialect, further)


def possible_returns(messages: Sequence[Message]) -> list[Message]:
    """Return the messages that `refuse` must test. A sender whose database has lost commits marks no copy as such."""
    unasked = (each for each in messages if each.attempt_token and not each.repeat.is_redriven)
    return [each for each in unasked if each.outbox_id or each.inherited_time_ms]


def refuse(dialect: str, rows: InboxRows, messages: Sequence[Message], *, is_batch: bool) -> Plain:
    """Raise RejectedBefore for a dead letter that has returned, or SplitBatch. The messages had no inbox rows."""
    if (yield from rows.insert(dialect, shared_rows_of(messages))) == len(messages):
        return
    if is_batch:
        raise SplitBatch
    if (yield from rows.insert(dialect, [_own_row(messages[0])])):
        raise RejectedBefore(REASON)


def shared_rows_of(messages: Sequence[Message]) -> list[tuple[str, Stored]]:
    """Return the rows that `refuse` leaves for the messages that pass it."""
    return [_shared_row(each) for each in possible_returns(messages)]


def _shared_row(message: Message) -> tuple[str, Stored]:
    return _row(message, message.outbox_id or message.inbox_id)


def _own_row(message: Message) -> tuple[str, Stored]:
    # The name differs in each epoch of the cluster, and at each site.
    since_ms = max(round(message.visible_time.timestamp() * 1000), message.inherited_time_ms)
    return _row(message, f"{message.inbox_id}:{since_ms}:{message.origin}")


def _row(message: Message, name: str) -> tuple[str, Stored]:
    return hashlib.sha256(f"{name}:dead".encode()).hexdigest()[:32], Place(message.topic, message.queue)

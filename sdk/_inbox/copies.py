"""The inbox rows of a message, by which a later copy is recognized and compared with it."""

import logging
from collections.abc import Sequence
from typing import NamedTuple

from tallymq._db.steps import Plain, Statement, number
from tallymq._inbox.rows import Stored
from tallymq.proto.derived_ids import derived_hash
from tallymq.types import Message

log = logging.getLogger("tallymq")


class _Content(NamedTuple):
    """The values of the inbox row of a derived id.

    In place of an offset it has a negative hash of the key and the body, with which a later copy is compared. So
    pruning judges such a row by its time alone.
    """

    topic: str
    queue: int
    offset: int

    @classmethod
    def of(cls, message: Message) -> _Content:
        return cls(message.topic, message.queue, derived_hash(message.key_hash, message.body))


def rows_of(messages: Sequence[Message]) -> list[tuple[str, Stored]]:
    """Return the id and the position of each inbox row to insert for these messages.

    An outbox or a handler that lost its progress sends a message again under a new id, so the outbox id is recorded
    too. The message id is recorded as well. Stored data: the inbox rows of older consumers have only that.
    """
    rows: list[tuple[str, Stored]] = [(each.inbox_id, each) for each in messages]
    rows += [(each.outbox_id, _outbox_place(each)) for each in messages if each.outbox_id]
    return rows


def original_rows_of(messages: Sequence[Message]) -> list[tuple[str, Stored]]:
    """Return the rows that reapplied messages had without their replay epoch. A restore may have lost those.

    They decide nothing about these messages. But a later copy has no epoch, and would be applied without them.
    """
    reapplied = [each for each in messages if each.replay_epoch and each.original_outbox_id]
    return list({each.original_outbox_id: _outbox_place(each) for each in reapplied}.items())


def _outbox_place(message: Message) -> Stored:
    return _Content.of(message) if message.is_derived else message


def warn_if_different(group: str, duplicate: Message) -> Plain:
    """Log a duplicate that differs from the copy that was applied."""
    if not duplicate.is_derived:
        return
    sql = "SELECT queue_offset FROM tallymq_inbox WHERE consumer_group = ? AND message_id = ? AND queue_offset < 0"
    found = yield Statement(sql, [group, duplicate.outbox_id])
    if found.rows and number(found.rows[0][0]) != _Content.of(duplicate).offset:
        log.warning(
            "Group %s skips message %s of %s, which a handler published again, although its key or body differs from "
            "the copy that was applied. If that handler ran only once, it has repeated a number in derived_from",
            group,
            duplicate.id,
            duplicate.topic,
        )

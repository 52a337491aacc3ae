"""The inbox rows that one transaction inserts before it calls a handler or a task.

Inserting a message's row *claims* the message. The row commits if and only if the handler's changes do, and the table's
primary key lets only one transaction of the group commit it. So the message takes effect once.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Generator, Sequence
from typing import Protocol

from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.adapter import Adapter, execute
from tallymq._db.guard import Guard
from tallymq._db.steps import Plain, Rows, Statement, insert_as_json, now_ms, replicate_reads, text
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq._db.visibility import Unreadable, may_have_rows
from tallymq._inbox.own_database import OwnDatabase
from tallymq.databases import schema

log = logging.getLogger("tallymq")

ROWS_PER_MESSAGE_MAX = 2
"""On PostgreSQL, more rows than one message has are sent as JSON, which takes longer for so few."""
_NOTE_CLAIM = " RETURNING set_config('tallymq.claim', CAST(created_ms AS text), true)"
_OF_CLAIM = "FROM tallymq_inbox WHERE consumer_group = ? AND message_id = ? AND created_ms = ?"


class RolledBack(Exception):
    """The handler returned, but its transaction was rolled back. The attempt fails."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"The handler returned, but {what}. Let errors out of the handler, or put what may fail into a savepoint."
        )


class Stored(Protocol):
    """The position of a message: its topic, queue and offset."""

    @property
    def topic(self) -> str: ...
    @property
    def queue(self) -> int: ...
    @property
    def offset(self) -> int: ...


class InboxClaim:
    """The inbox rows of one transaction.

    Each row carries the claim's `time_ms`. That distinguishes it from a row that another consumer has inserted for the
    same message after this claim was rolled back.
    """

    def __init__(self, group: str, database: OwnDatabase | None = None) -> None:
        self._group = group
        self._database = database
        self.time_ms = now_ms()

    def insert(self, dialect: str, named: Sequence[tuple[str, Stored]]) -> Generator[Statement, Rows, int]:
        """Insert a row under each of these distinct ids. Return how many were new."""
        # Sorted, so that concurrent claims of overlapping messages cannot deadlock.
        rows = sorted((self._group, name, each.topic, each.queue, each.offset, self.time_ms) for name, each in named)
        if dialect == "postgresql" and len(rows) > ROWS_PER_MESSAGE_MAX:
            ending = schema.INSERT_OR_IGNORE[dialect][1] + _NOTE_CLAIM
            return (yield insert_as_json("tallymq_inbox", schema.INBOX_COLUMNS, rows, ending)).count
        claimed = 0
        for start in range(0, len(rows), schema.IDS_MAX // 6):
            sql, parameters = schema.insert_inbox(dialect, rows[start : start + schema.IDS_MAX // 6])
            if dialect == "postgresql":
                sql += _NOTE_CLAIM
            claimed += (yield Statement(sql, parameters)).count
        return claimed

    def delete(self, names: Sequence[str]) -> Plain:
        """Delete the rows of this claim that have these ids."""
        for name in names:
            yield Statement(f"DELETE {_OF_CLAIM}", [self._group, name, self.time_ms])

    def replicate_reads(self, dialect: str, message: Stored) -> Plain:
        """For a duplicate, make COMMIT wait until a synchronous replica has the earlier inbox row and its effect.

        Otherwise the duplicate could be acknowledged, and a failover could then lose the effect of the first delivery.
        """
        unused = secrets.token_hex(16)
        row = (self._group, unused, message.topic, message.queue, message.offset, self.time_ms)
        undo = Statement(f"DELETE {_OF_CLAIM}", [self._group, unused, self.time_ms])
        yield from replicate_reads(dialect, Statement(*schema.insert_inbox(dialect, [row])), undo)

    def has_row(self, name: str) -> Generator[Statement, Rows, bool]:
        """Return whether the inbox has this claim's row for the id."""
        return bool((yield Statement(f"SELECT message_id {_OF_CLAIM}", [self._group, name, self.time_ms])).rows)

    def confirm(self, adapter: Adapter, connection: object, name: str, guard: Guard | None) -> Flow[None]:
        """After the handler, raise RolledBack unless a COMMIT will keep this row and the handler's work.

        COMMIT does not report that the transaction was rolled back earlier. Without this test, the message would be
        acknowledged without its effect.
        """
        if guard is not None and guard.attempt.has_given_up:
            loss = guard.history.loss
            raise RolledBack("its transaction was rolled back by its own call") from (loss.cause if loss else None)
        try:
            is_lost = guard is not None and guard.state.is_rolled_back
            if guard is not None and not is_lost:
                yield from guard.settle()
                if not guard.only_watches and adapter.is_intact(connection):
                    return
            if is_lost or not (yield from self._find(adapter, connection, name, guard)):
                raise RolledBack("its transaction was rolled back, by a statement or with an error that it caught")
        except Exception as error:
            if errors.IN_FAILED_TRANSACTION in errors.codes(error):
                raise RolledBack(
                    "its transaction can only roll back, after an error that the handler caught"
                ) from error
            raise

    def _find(self, adapter: Adapter, connection: object, name: str, guard: Guard | None) -> Flow[bool]:
        """Return whether the transaction still has the row, even if the handler has selected another database."""
        if adapter.dialect == "mysql" and self._database is not None and guard is not None:
            # Looking first saves a round trip for the handlers that select none.
            try:
                if (yield from execute(adapter, connection, self.has_row(name))):
                    return True
            except Exception as error:
                if not (is_missing_table(error) or is_forbidden(error)):
                    raise
            # A session's unwritten objects belong into the handler's database.
            yield from guard.transaction.flush(is_last=True)
            yield from self._database.select(adapter, connection)
        return (yield from execute(adapter, connection, self._is_held(adapter.dialect, name)))

    def _is_held(self, dialect: str, name: str) -> Generator[Statement, Rows, bool]:
        if dialect == "postgresql":
            # At SERIALIZABLE, a read of the table would conflict with the claims of other workers.
            found = yield Statement("SELECT current_setting('tallymq.claim', true)")
            if text(found.rows[0][0]) == str(self.time_ms):
                return True
        return (yield from self.has_row(name))


def probe_inbox(dialect: str) -> Plain:
    """Query the inbox table, so that the driver raises if it is missing. Raises Unreadable."""
    yield from InboxClaim("").has_row("0" * 32)
    try:
        yield from may_have_rows(dialect, "tallymq_pruned")
    except Unreadable as error:
        if dialect != "mysql":
            raise
        # MySQL refuses the query also if the table is empty or missing.
        log.warning("If this inbox is pruned, retries and other messages that are not new will wait: %s", error)

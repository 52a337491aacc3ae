"""The inbox rows that one transaction inserts before it calls a handler or a task.

Inserting a message's row *records* the message. The row commits if and only if the handler's changes do, and the
table's primary key lets only one transaction of the group commit it. So the message takes effect once.
"""

import logging
import secrets
from collections.abc import Generator, Sequence
from typing import Protocol

from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.adapter import Adapter, execute
from tallymq._db.guard import Guard
from tallymq._db.keys import require_duplicates, require_key
from tallymq._db.steps import Plain, Rows, Statement, insert_as_json, now_ms, replicate_reads, text
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq._db.visibility import Unreadable, may_have_rows
from tallymq._inbox.locking import Form, Locking
from tallymq._inbox.session import Session
from tallymq.databases import schema

log = logging.getLogger("tallymq")

ROWS_PER_MESSAGE_MAX = 2
"""On PostgreSQL, more rows than one message has are sent as JSON, which takes longer for so few."""
_NOTE_INSERT = "set_config('tallymq.claim', CAST(created_ms AS text), true)"
"""Lets `confirm` recognize the transaction on PostgreSQL. Without it, that reads the inbox row."""
_OF_OWN_ROW = "FROM tallymq_inbox WHERE consumer_group = ? AND message_id = ? AND created_ms = ?"
_NO_COLUMNS = Statement("")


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


class InboxRows:
    """The inbox rows of one transaction.

    Each row carries the insert's `time_ms`. That distinguishes it from a row that another consumer has inserted for the
    same message after this insert was rolled back.
    """

    def __init__(self, group: str, session: Session | None = None, time_ms: int = 0) -> None:
        self._group = group
        self._session = session
        self.time_ms = time_ms or now_ms()

    def insert(self, dialect: str, named: Sequence[tuple[str, Stored]]) -> Generator[Statement, Rows, int]:
        """Insert a row under each of these distinct ids. Return how many were new."""
        if dialect == "postgresql":
            inserted = yield self.insert_on_postgresql(named, self._session.columns if self._session else "")
            if self._session is not None and inserted.rows:
                self._session.note(inserted.rows[0])
            return inserted.count
        rows = self._rows(named)
        new_count = 0
        for start in range(0, len(rows), schema.IDS_MAX // 6):
            page = rows[start : start + schema.IDS_MAX // 6]
            insert = Locking(*schema.insert_inbox(dialect, page))
            inserted = (yield insert) if self._session is None else (yield from self._session.verify_database(insert))
            if inserted.count < len(page):
                yield from require_duplicates(dialect)
            new_count += inserted.count
        return new_count

    def insert_on_postgresql(self, named: Sequence[tuple[str, Stored]], columns: str = "") -> Locking:
        """Return the one statement that inserts the rows. For each new row it returns one that ends with `columns`."""
        rows = self._rows(named)
        if len(rows) > ROWS_PER_MESSAGE_MAX:
            ending = schema.insert_or_ignore("postgresql", "tallymq_inbox")[1]
            insert = insert_as_json("tallymq_inbox", schema.INBOX_COLUMNS, rows, ending)
        else:
            insert = Statement(*schema.insert_inbox("postgresql", rows))
        return Locking(
            f"{insert.sql} RETURNING {_NOTE_INSERT}{columns}",
            insert.parameters,
            Form.ROWS,
            sql_without_set_config=f"{insert.sql} RETURNING 1{columns}",
        )

    def _rows(self, named: Sequence[tuple[str, Stored]]) -> Sequence[Sequence[object]]:
        # Sorted, so that concurrent inserts of overlapping messages cannot deadlock.
        return sorted((self._group, name, each.topic, each.queue, each.offset, self.time_ms) for name, each in named)

    def delete(self, names: Sequence[str]) -> Plain:
        """Delete the rows of this insert that have these ids."""
        for name in names:
            yield Statement(f"DELETE {_OF_OWN_ROW}", [self._group, name, self.time_ms])

    def replicate_reads(self, dialect: str, message: Stored) -> Plain:
        """For a duplicate, make COMMIT wait until a synchronous replica has the earlier inbox row and its effect.

        Otherwise the duplicate could be acknowledged, and a failover could then lose the effect of the first delivery.
        """
        unused = secrets.token_hex(16)
        row = (self._group, unused, message.topic, message.queue, message.offset, self.time_ms)
        undo = Statement(f"DELETE {_OF_OWN_ROW}", [self._group, unused, self.time_ms])
        yield from replicate_reads(dialect, Statement(*schema.insert_inbox(dialect, [row])), undo)

    def has_row(self, name: str) -> Generator[Statement, Rows, bool]:
        """Return whether the inbox has this insert's row for the id."""
        return bool((yield Statement(f"SELECT message_id {_OF_OWN_ROW}", [self._group, name, self.time_ms])).rows)

    def confirm(
        self, adapter: Adapter, connection: object, name: str, guard: Guard | None, columns: Statement = _NO_COLUMNS
    ) -> Flow[Sequence[object]]:
        """After the handler, raise RolledBack unless a COMMIT will keep this row and the handler's work.

        COMMIT does not report that the transaction was rolled back earlier. Without this test, the message would be
        acknowledged without its effect.

        If the test needs a query, that also reads `columns`, each of which follows a comma. Return their values.
        """
        if guard is not None and guard.attempt.has_given_up:
            loss = guard.history.loss
            raise RolledBack("its transaction was rolled back by its own call") from (loss.cause if loss else None)
        try:
            is_lost = guard is not None and guard.state.is_rolled_back
            if guard is not None and not is_lost:
                yield from guard.settle()
                if not guard.only_watches and adapter.is_intact(connection):
                    return ()
            row = None if is_lost else (yield from self._find(adapter, connection, name, guard, columns))
        except Exception as error:
            if errors.IN_FAILED_TRANSACTION in errors.codes(error):
                raise RolledBack(
                    "its transaction can only roll back, after an error that the handler caught"
                ) from error
            raise
        if row is None:
            raise RolledBack("its transaction was rolled back, by a statement or with an error that it caught")
        return row[1:]

    def _find(
        self, adapter: Adapter, connection: object, name: str, guard: Guard | None, columns: Statement
    ) -> Flow[Sequence[object] | None]:
        """Like `_select_held`, even if the handler has selected another database."""
        if adapter.dialect == "mysql" and self._session is not None and guard is not None:
            # Looking first saves a round trip for the handlers that select none.
            try:
                if row := (yield from execute(adapter, connection, self._select_held("mysql", name, columns))):
                    return row
            except Exception as error:
                if not (is_missing_table(error) or is_forbidden(error)):
                    raise
            # A session's unwritten objects belong into the handler's database.
            yield from guard.transaction.flush(is_last=True)
            yield from execute(adapter, connection, self._session.restore_database())
        return (yield from execute(adapter, connection, self._select_held(adapter.dialect, name, columns)))

    def _select_held(
        self, dialect: str, name: str, columns: Statement
    ) -> Generator[Statement, Rows, Sequence[object] | None]:
        """Return a row of one value and then `columns`, or None if the transaction no longer has the inbox row."""
        if dialect == "postgresql":
            # At SERIALIZABLE, a read of the table would conflict with the inserts of other workers.
            found = yield Statement(f"SELECT current_setting('tallymq.claim', true){columns.sql}", columns.parameters)
            is_held = text(found.rows[0][0]) == str(self.time_ms) or (yield from self.has_row(name))
            return found.rows[0] if is_held else None
        parameters = [*columns.parameters, self._group, name, self.time_ms]
        found = yield Statement(f"SELECT message_id{columns.sql} {_OF_OWN_ROW}", parameters)
        return found.rows[0] if found.rows else None


def probe_inbox(dialect: str) -> Plain:
    """Query the inbox table, so that the driver raises if it is missing. Raises ConfigurationError."""
    yield from InboxRows("").has_row("0" * 32)
    yield from require_key(dialect, "tallymq_inbox")
    try:
        yield from may_have_rows(dialect, "tallymq_pruned")
    except Unreadable as error:
        if dialect != "mysql":
            raise
        # MySQL refuses the query also if the table is empty or missing.
        log.warning("If this inbox is pruned, retries and other messages that are not new will wait: %s", error)

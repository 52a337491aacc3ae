"""With `guard="connection"`, has the database tell what the program did out of the hooks' sight.

Both classes write something through the program's transaction, which then shares the fate of the program's own work.

A savepoint or a local setting shows whether the transaction has ended. On sqlite3 and psycopg2, each publish writes the
number of messages through the transaction, so a rollback to a savepoint restores that number.
"""

from __future__ import annotations

import secrets
from typing import Any

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.guard.hooks import Sight
from tallymq._db.guard.link import Link
from tallymq._db.guard.undone import EndedOutOfSight, ended_out_of_sight, forbid_commit
from tallymq._db.steps import Statement, now_ms, text
from tallymq.databases import schema

_CURSOR = "tallymq_guard"


class Witness:
    """A savepoint, or on PostgreSQL a local setting, that ends with its transaction."""

    def __init__(self, link: Link, sight: Sight) -> None:
        self._link = link
        # On MySQL a savepoint replaces an outer one of the same name.
        self._savepoint = f"tallymq_witness_{id(self)}"
        self._forbids_commit = sight is Sight.NOTHING
        self._is_set = False

    def set(self) -> Flow[None]:
        """Set it, before the program's code. Where no commit can be delayed, PostgreSQL refuses it from now on."""
        self._is_set = True
        if self._link.dialect != "postgresql":
            yield from self._execute(f"SAVEPOINT {self._savepoint}")
            return
        yield from self._execute("SET LOCAL tallymq.witness = 'set'")
        if self._forbids_commit:
            yield from self._execute(forbid_commit(_CURSOR))

    def require(self) -> Flow[None]:
        """After the program's code, raise EndedOutOfSight unless the transaction is still the same."""
        if self._link.dialect != "postgresql":
            yield from self._release_savepoint()
            return
        found = yield from self._execute("SELECT current_setting('tallymq.witness', true) = 'set'")
        if not found.rows[0][0]:
            raise ended_out_of_sight()
        if self._forbids_commit:
            yield from self._execute(f"CLOSE {_CURSOR}")

    def is_gone(self) -> bool:
        """After the program has raised on a blocking connection, return whether the transaction is known to be over."""
        try:
            if self._is_set:
                flows.run(self.require())
        except Exception as error:  # noqa: BLE001 - the program's error may have left the connection unusable
            return isinstance(error, EndedOutOfSight)
        return False

    def _release_savepoint(self) -> Flow[None]:
        if self._link.adapter.has_open_savepoint(self._link.connection):
            # The release would end that savepoint too, and the ORM's own release would then fail.
            return
        try:
            yield from self._execute(f"RELEASE SAVEPOINT {self._savepoint}")
        except Exception as error:
            # The driver's error names the missing savepoint, whatever the server's language.
            if self._savepoint in str(errors.original(error)):
                raise ended_out_of_sight() from error
            raise

    def _execute(self, sql: str) -> Flow[Any]:
        with self._link.own_statements():
            return (yield self._link.execute(Statement(sql)))


class QueueLength:
    """Follows the savepoints of a blocking connection without hooks, by keeping the queue's length in the database.

    A rollback to a savepoint restores the length that the queue had at that savepoint. PostgreSQL keeps the length in a
    local setting. SQLite has none, so there each length is the end of the id of a throwaway marker row.
    """

    def __init__(self, link: Link, queue: list[Any]) -> None:
        self._link = link
        self._queue = queue
        self._written = 0
        self._prefix = secrets.token_hex(12)
        self._id_range = (self._prefix + "0" * 8, self._prefix + "f" * 8)

    def add(self, message: object) -> None:
        """Queue a message."""
        with self._link.own_statements():
            self._withdraw_undone()
            self._write(len(self._queue) + 1)
            self._queue.append(message)

    def settle(self) -> None:
        """After the program's code, leave only the messages that no rollback has undone."""
        self._withdraw_undone()
        if self._written and self._link.dialect == "sqlite":
            self._link.execute(Statement("DELETE FROM tallymq_txn WHERE txn_id BETWEEN ? AND ?", self._id_range))

    def _withdraw_undone(self) -> None:
        if self._written and (kept := self._read()) < self._written:
            # What follows the last message are failed publishes, which may be younger than the rollback.
            del self._queue[kept : self._written]
            self._written = kept

    def _write(self, length: int) -> None:
        if self._link.dialect == "sqlite":
            self._link.execute(Statement(*schema.insert_markers([f"{self._prefix}{length:08x}"], now_ms())))
        else:
            self._link.execute(Statement(f"SET LOCAL tallymq.queue_length = '{length:08x}'"))
        self._written = length

    def _read(self) -> int:
        if self._link.dialect == "sqlite":
            query = Statement("SELECT max(txn_id) FROM tallymq_txn WHERE txn_id BETWEEN ? AND ?", self._id_range)
        else:
            query = Statement("SELECT current_setting('tallymq.queue_length', true)")
        found = self._link.execute(query).rows[0][0]
        return int(text(found).removeprefix(self._prefix), 16) if found else 0

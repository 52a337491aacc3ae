"""Watches the statements of a Django connection, whether blocks, `transaction.savepoint()` or raw SQL send them."""

from collections.abc import Callable
from functools import partial
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._db.guard import guard_of
from tallymq._db.guard.control import Kind, calls_procedure, ending_in, parts_of
from tallymq._db.guard.savepoints import Savepoints
from tallymq._db.guard.state import Refusal
from tallymq._db.guard.swallowed import require_no_failure
from tallymq._db.guard.undone import early_end, ended_unseen, procedure_after_publish
from tallymq.databases.schema import DIALECTS
from tallymq.django.client import is_guarded
from tallymq.django.undone import Stored


class Withdrawable:
    """The base of on_commit callbacks that stand for a message.

    Django discards a callback with the block that it was registered in, but not when a manual savepoint is rolled back.
    """

    def withdraw(self) -> None:
        """React to the rollback of a savepoint that the message was published in."""


def callbacks_of(connection: BaseDatabaseWrapper) -> list[object]:
    """Return the on_commit callbacks of the open transaction."""
    return [each for _savepoints, each, *_ in connection.run_on_commit]


class Watcher:
    """The execute wrapper of one connection. It withdraws the `Withdrawable` callbacks of rolled-back savepoints."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self._savepoints = Savepoints(lambda: len(connection.run_on_commit), self._withdraw)
        self.is_in_block = False
        """True inside our outermost `atomic()`, whose messages are stored only at its end."""
        self.refusal: Refusal | None = None
        """Set once a statement was refused in that block, which then must not commit. If the setting GUARD is False, it
        is set by a ROLLBACK that has run.
        """

    @classmethod
    def of(cls, connection: BaseDatabaseWrapper) -> Watcher:
        """Return the connection's watcher, which is installed on first use."""
        for each in connection.execute_wrappers:
            if isinstance(each, cls):
                return each
        watcher = cls(connection)
        if connection.vendor in DIALECTS:
            # Insert at the front, because Django removes the program's own wrappers from the end of the list.
            connection.execute_wrappers.insert(0, watcher)
            # Django has no signal for a commit or a rollback, and runs no execute wrapper for them.
            connection.__dict__.setdefault("commit", watcher._commit)
            connection.__dict__.setdefault("rollback", watcher._roll_back)
        if connection.vendor == "mysql":
            # Nor does it run one for callproc().
            connection.__dict__.setdefault("create_cursor", watcher._create_cursor)
        return watcher

    def _create_cursor(self, name: str | None = None) -> object:
        cursor: Any = type(self._connection).create_cursor(self._connection, name)
        plain = cursor.callproc

        def callproc(*arguments: object, **named: object) -> object:
            self._admit_procedure()
            return plain(*arguments, **named)

        cursor.callproc = callproc
        return cursor

    def _admit_procedure(self) -> None:
        """Raise if our block has messages. They have no markers yet, so a procedure's ROLLBACK would not undo them."""
        if not self.is_in_block or guard_of(self._connection) is not None or not is_guarded():
            return
        if any(isinstance(each, Withdrawable) for each in callbacks_of(self._connection)):
            self.refusal = procedure_after_publish
            raise self.refusal()

    def _commit(self) -> None:
        """Replace the connection's commit(). Django skips the on_commit callbacks that follow an interruption."""
        try:
            if not self._connection.in_atomic_block:
                self._refuse_failed_publish()
            type(self._connection).commit(self._connection)
        finally:
            self._release_ownerships(self._connection.run_on_commit)

    def _refuse_failed_publish(self) -> None:
        try:
            require_no_failure(callbacks_of(self._connection))
        except BaseException:
            # Django rolls back only after its own errors. Its return to autocommit would then commit on some databases.
            self._roll_back()
            raise

    def _release_ownerships(self, callbacks: list[Any]) -> None:
        # Inside a block, commit() and rollback() do not end the transaction.
        if not self._connection.in_atomic_block:
            for _savepoints, each, *_ in callbacks:
                if isinstance(each, Stored):
                    each.release_ownership()

    def _roll_back(self) -> None:
        """Replace the connection's rollback(), and notify the `Stored` callbacks that the rollback discards."""
        connection = self._connection
        callbacks: list[Any] = connection.run_on_commit
        try:
            type(connection).rollback(connection)
        finally:
            self._release_ownerships(callbacks)
        # In a guarded block, rollback() only returns to a savepoint, and the list stays the same object.
        if connection.run_on_commit is callbacks:
            return
        if stored := [each for _savepoints, each, *_ in callbacks if isinstance(each, Stored)]:
            try:
                for each in stored:
                    each.after_rollback()
            finally:
                type(connection).rollback(connection)

    def __call__(self, execute: Callable[..., object], sql: str, *others: object) -> object:
        """Run a statement."""
        if (guard := guard_of(self._connection)) is not None:
            return guard.run(guard.statement(sql, lambda text: self._follow(text, execute, *others), others[0]))
        if self.is_in_block:
            self._admit(sql)
        return self._follow(sql, execute, *others)

    def _admit(self, sql: str) -> None:
        """Raise if a statement would end the transaction of our block."""
        parts = parts_of(self._connection.vendor, sql)
        if (ending := ending_in(parts)) and is_guarded():
            self.refusal = partial(early_end, ending)
            raise self.refusal()
        if any(each.kind is Kind.ROLLBACK for each in parts):
            self.refusal = ended_unseen
        if calls_procedure(parts):
            self._admit_procedure()

    def _follow(self, sql: str, execute: Callable[..., object], *others: object) -> object:
        if not self._connection.run_on_commit:
            self._savepoints.reset()
            return execute(sql, *others)
        parts = parts_of(self._connection.vendor, sql)
        try:
            result = execute(sql, *others)
        except Exception:
            self._savepoints.failed(parts)
            raise
        self._savepoints.executed(parts)
        return result

    def _withdraw(self, kept: int) -> None:
        later: list[Any] = self._connection.run_on_commit[kept:]
        self._connection.run_on_commit[kept:] = [each for each in later if not isinstance(each[1], Withdrawable)]
        for _savepoints, callback, *_ in later:
            if isinstance(callback, Withdrawable):
                callback.withdraw()

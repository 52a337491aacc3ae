"""Bounds the wait for the client's own rows: those of the inbox, of key locks and of sagas.

Their holder may be a transaction whose machine is gone, which the database can keep for hours. The handler's own
statements keep the limit that they had.

- PostgreSQL reads `lock_timeout` when a wait begins, so one statement can lower it, wait, and restore it.
- MariaDB takes a limit for one statement, in a comment that MySQL ignores.
- MySQL has only the session's limit. Lowering and restoring it costs two round trips, so that is done only when a block
  is likely. Otherwise the server's own limit ends the wait. The least limit is a second, so a short wait first tests
  the rows with NOWAIT, which only a SELECT can have.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import ContextVar
from typing import NamedTuple

from tallymq._db import errors
from tallymq._db.steps import Rows, Statement, number
from tallymq._inbox.keepalive import Keepalive
from tallymq._inbox.locking import Form, Locking
from tallymq.types import Postpone

type Steps[Result] = Generator[Statement, Rows, Result]
Unguarded = Callable[[], AbstractContextManager[object]]


class Wait(NamedTuple):
    """How long a statement waits for a row, in each database's unit."""

    postgresql_ms: int
    mariadb_s: int
    mysql_s: int


LONG = Wait(postgresql_ms=2_000, mariadb_s=2, mysql_s=2)
SHORT = Wait(postgresql_ms=10, mariadb_s=0, mysql_s=1)
"""For a consumer that has blocked messages, each of which would otherwise cost a worker the long wait at each try."""

IS_MARIADB = Statement("SELECT 0 /*M! + 1 */")
_SAVED = "current_setting('tallymq.lock_timeout')"
_SAVE_ONCE = (
    "COALESCE(NULLIF(current_setting('tallymq.lock_timeout', true), ''), "
    "set_config('tallymq.lock_timeout', current_setting('lock_timeout'), true))"
)
_RESTORE_ON_MYSQL = Statement("SET innodb_lock_wait_timeout = @tallymq_wait")
_BEFORE_PROBES = Statement("SAVEPOINT tallymq_probe")
_AFTER_PROBES = Statement("ROLLBACK TO SAVEPOINT tallymq_probe")
"""A probe of a missing row locks the gap, where other workers insert. A rollback to a savepoint frees InnoDB's locks
only if the transaction has used no table before that savepoint."""


class Blocked(Postpone):
    """Another session holds one of the message's rows. The consumer chooses the delay."""

    def __init__(self, dialect: str) -> None:
        super().__init__(1)
        self.args = ("Another session holds a row of TallyMQ's tables.",)
        self.dialect = dialect


class Bound:
    """The limit on one worker's waits. Its consumer sets `wait` and `is_wary` before each call."""

    def __init__(self, keepalive: Keepalive | None = None) -> None:
        self.wait = LONG
        self.is_wary = False
        """Whether a block is likely enough to pay MySQL's round trips."""
        self.is_waiting = False
        """Whether steps are running that another session can block."""
        self._keepalive = keepalive or Keepalive(is_on=False)
        self._is_mariadb: bool | None = None

    def run[Result](
        self,
        dialect: str,
        steps: Steps[Result],
        *,
        is_first: bool = False,
        is_wary: bool = False,
        probes: Iterable[Statement] = (),
        unguarded: Unguarded = nullcontext,
    ) -> Steps[Result]:
        """Run steps on the client's own tables, and limit each `Locking` one. Raises Blocked and KeepaliveRefused.

        Args:
            is_first: Whether they begin the transaction, and so also set its keepalives.
            is_wary: Whether these steps are likely to be blocked, whatever the consumer has seen.
            probes: For steps that begin the transaction, MySQL's queries that fail at once if their rows are held.
            unguarded: Lets a statement pass the connection's guard, which refuses all of them after a deadlock.
        """
        self.is_waiting = dialect != "sqlite"
        try:
            if dialect == "postgresql":
                return (yield from self._on_postgresql(steps, is_first=is_first))
            if dialect == "mysql":
                return (yield from self._on_mysql(steps, probes, unguarded, is_wary=is_wary or self.is_wary))
            return (yield from steps)
        except Exception as error:
            if errors.is_timeout(error):
                raise Blocked(dialect) from error
            raise
        finally:
            self.is_waiting = False

    def _on_postgresql[Result](self, steps: Steps[Result], *, is_first: bool) -> Steps[Result]:
        if not self._keepalive.may_set_config:
            return (yield from without_set_config(steps))
        unsent = [self._keepalive.calls] if is_first else []

        def limit(statement: Locking) -> str:
            return _limited_on_postgresql(statement, self.wait.postgresql_ms, unsent.pop() if unsent else ())

        try:
            return (yield from _with_sql(steps, limit, makes_queries=True))
        except Exception as error:
            if is_first:
                self._keepalive.explain(error)
            raise

    def _on_mysql[Result](
        self, steps: Steps[Result], probes: Iterable[Statement], unguarded: Unguarded, *, is_wary: bool
    ) -> Steps[Result]:
        if is_wary and self._is_mariadb is None:
            self._is_mariadb = bool(number((yield IS_MARIADB).rows[0][0]))
        if self._is_mariadb or not is_wary:
            limit = f"innodb_lock_wait_timeout = LEAST(@@innodb_lock_wait_timeout, {self.wait.mariadb_s})"
            return (yield from _with_sql(steps, lambda each: f"/*M! SET STATEMENT {limit} FOR */ {each.sql}"))
        if self.wait is SHORT and (queries := list(probes)):
            for statement in (_BEFORE_PROBES, *queries, _AFTER_PROBES):  # noqa: UP028 - a tuple takes no replies
                yield statement
        lower = f"CAST(LEAST(@@innodb_lock_wait_timeout, {self.wait.mysql_s}) AS UNSIGNED)"
        yield Statement(f"SET @tallymq_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = {lower}")
        try:
            result = yield from steps
        except Exception:
            # A rollback does not undo SET, and the connection may return to a pool.
            with suppress(Exception), unguarded():
                yield _RESTORE_ON_MYSQL
            raise
        yield _RESTORE_ON_MYSQL
        return result


current: ContextVar[Bound] = ContextVar("tallymq bound")
"""That of the worker whose handler is being called. Sagas lock their rows inside that call."""


def without_set_config[Result](steps: Steps[Result]) -> Steps[Result]:
    """Run steps on the client's own tables without a limit, so that an account may lack the right to `set_config`."""
    return _with_sql(steps, lambda each: each.sql_without_set_config or each.sql)


def _limited_on_postgresql(statement: Locking, wait_ms: int, settings: Sequence[str]) -> str:
    """Return a query that has the same rows and count, but waits for `wait_ms` at most, and makes `settings`."""
    sql = statement.sql
    if statement.form is not Form.CHANGED:
        returning = " RETURNING 1" if statement.form is Form.COUNT else ""
        sql = f"WITH changed AS ({sql}{returning}) SELECT * FROM changed"  # noqa: S608 - our own
    is_stricter = f"CAST({_SAVE_ONCE} AS interval) BETWEEN '1ms' AND '{wait_ms}ms'"
    lower = f"set_config('lock_timeout', CASE WHEN {is_stricter} THEN {_SAVED} ELSE '{wait_ms}ms' END, true)"
    before = f"(SELECT concat({', '.join([lower, *settings])}))"
    after = f"(SELECT set_config('lock_timeout', {_SAVED}, true))"
    # The condition names no column, so PostgreSQL evaluates it once, before it reads `changed`. CASE fixes the order of
    # its parts, and the count runs the whole statement.
    has_run = "(SELECT count(*) FROM changed) >= 0"
    return f"{sql} WHERE CASE WHEN {before} = '' THEN false WHEN {has_run} THEN {after} <> '' END"


def _with_sql[Result](
    steps: Steps[Result], sql_of: Callable[[Locking], str], *, makes_queries: bool = False
) -> Steps[Result]:
    """Run steps that catch no error, each `Locking` statement with the text that `sql_of` builds for it."""
    try:
        statement = next(steps)
        while True:
            if isinstance(statement, Locking):
                found = yield Statement(sql_of(statement), statement.parameters)
                if makes_queries:
                    # Not every driver counts the rows of a query.
                    found = Rows(len(found.rows), found.rows)
            else:
                found = yield statement
            statement = steps.send(found)
    except StopIteration as stop:
        result: Result = stop.value
        return result

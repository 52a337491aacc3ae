"""What sagas need of a client, and how they run statements on the application's connection."""

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing
from tallymq._base.settings import Settings
from tallymq._db.adapter import adapter_of, execute
from tallymq._db.guard import guard_of
from tallymq._db.steps import Rows, Statement
from tallymq._db.tables import is_missing_table
from tallymq._inbox import bound
from tallymq.exceptions import ConfigurationError


class Transactions(Protocol):
    """The open transactions of a client: see `OpenTransactions`."""

    def publishing(self, connection: object) -> AbstractContextManager[None]:
        """Wrap a publish, whose failure keeps the transaction from committing."""

    def takes_messages(self, connection: object) -> bool:
        """Return whether the connection has an open block or handler, or is a bound session."""


class Client(Protocol):
    """A `Tally` or an `AsyncTally`."""

    settings: Settings

    @property
    def _transactions(self) -> Transactions: ...

    def _require_checker(self, what: str) -> None: ...

    def _publish_with(self, connection: object, message: Outgoing, timeout_s: float | None) -> None: ...

    def _connection_of(self, transaction: object) -> object: ...

    def _expect_await(self, connection: object) -> Callable[[], None]: ...


def run_sql[Result](connection: object, make: Callable[[str], Generator[Statement, Rows, Result]]) -> Flow[Result]:
    """Run the statements of `make(dialect)` in the open transaction. Raises ConfigurationError for a missing table."""
    adapter = adapter_of(connection)
    try:
        result = yield from execute(adapter, connection, make(adapter.dialect))
    except Exception as error:
        if is_missing_table(error):
            raise ConfigurationError(
                "The database lacks the tables of sagas.",
                hint="Create them with the SQL that `tallymq migrate` prints.",
            ) from error
        raise
    return result


def lock_rows[Result](
    connection: object, make: Callable[[str], Generator[Statement, Rows, Result]], *, is_wary: bool = False
) -> Flow[Result]:
    """Like `run_sql`, in a handler's call, for statements that may wait for a row: see `Bound.run`. Raises Blocked."""
    limit = bound.current.get()
    guard = guard_of(connection)
    unguarded: bound.Unguarded = nullcontext if guard is None else guard.link.own_statements
    return run_sql(connection, lambda dialect: limit.run(dialect, make(dialect), is_wary=is_wary, unguarded=unguarded))

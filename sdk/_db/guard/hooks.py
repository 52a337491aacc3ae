"""The contract between the guard and the adapters, which hook the connections of their drivers."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from tallymq._base.flows import Flow
from tallymq._db.guard.checkpoints import Checkpoints
from tallymq._db.guard.control import UNKNOWN_CALL
from tallymq._db.guard.intercept import Overrides, Stop
from tallymq._db.guard.policy import Policy
from tallymq._db.steps import Statement

FlowRunner = Callable[[Flow[Any]], Any]


@dataclass(slots=True)
class Hooks:
    """What an adapter has installed on a connection for a guard."""

    stop: Stop
    is_open: Callable[[], bool]
    """Returns False if the database has reported that the transaction is over. It does no I/O."""
    checkpoints: Checkpoints | None = None
    execute: Callable[[Statement], object] | None = None
    """Runs a statement just before one of the application's, if the adapter cannot do so at that moment."""
    listeners: Callable[[], list[object]] = list
    """Returns the application's listeners on an ORM's session or connection."""


NO_HOOKS = Hooks(stop=lambda: None, is_open=lambda: False)
"""Replaces hooks that were removed. They refer to their observer, and that cycle would keep a connection open."""


class Observer(Protocol):
    """What a driver's hooks report to: a `Guard`, or the `_Beneath` that watches the driver for an ORM's guard."""

    run: FlowRunner

    def overrides(self) -> Overrides:
        """Return the replacements of the methods that end a transaction."""

    def statement(self, sql: Any, send: Callable[[Any], object], parameters: object = None) -> Flow[Any]:
        """Check a text of SQL, and pass the text or its replacement to `send`."""

    def note(self, sql: object) -> Callable[[], None]:
        """Check SQL that cannot be replaced, without I/O. Return a function to call once the SQL has succeeded."""


class Guardable(Protocol):
    """What a guard needs of an adapter."""

    package: str
    dialect: str
    is_async: bool

    def execute(self, connection: Any, statement: Statement) -> Any: ...

    def mark(self) -> Statement | None: ...

    def prepare(self, policy: Policy) -> None: ...

    def hook(self, connection: Any, guard: Any) -> Hooks: ...


def leave(plain: Any, kind: object, *_error: object) -> object:
    """Override the end of `with connection:`."""
    return plain.__self__.commit() if kind is None else plain.__self__.rollback()


def checking(guard: Observer) -> Callable[..., Any]:
    """Return an override for a method whose first argument is a text of SQL, followed by its parameters."""

    def override(plain: Callable[..., object], query: object, *others: object, **named: object) -> Any:
        return guard.run(guard.statement(query, lambda sql: plain(sql, *others, **named), others))

    return override


def noting(guard: Observer, sql: str = UNKNOWN_CALL) -> Callable[..., Any]:
    """Return an override for a method that may write but has no SQL text to check, such as COPY."""

    def override(plain: Callable[..., object], /, *arguments: object, **named: object) -> Any:
        return guard.run(guard.statement(sql, lambda _sql: plain(*arguments, **named)))

    return override

"""The database adapter interface, the lookup of adapters, and how SQL steps run on one."""

import asyncio
import contextlib
import functools
import importlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator
from typing import Any, cast

from tallymq._base import flows
from tallymq._base.extensions import load_extension
from tallymq._base.flows import Flow
from tallymq._db import durability, errors
from tallymq._db.guard import Hooks, Policy, undone
from tallymq._db.guard.routing import Need, route
from tallymq._db.steps import Rows, Statement
from tallymq.exceptions import ConfigurationError

BEGIN_S_MAX = 5.0
"""How long a cancelled caller waits for the reply to BEGIN before the driver call is cancelled too."""

_MODULES = {
    "sqlite3": "_db.drivers.sqlite",
    "aiosqlite": "_db.drivers.aiosqlite",
    "psycopg": "_db.drivers.psycopg",
    "psycopg2": "_db.drivers.psycopg2",
    "pymysql": "_db.drivers.pymysql",
    "MySQLdb": "_db.drivers.mysqlclient",
    "aiomysql": "_db.drivers.aiomysql",
    "asyncpg": "_db.drivers.asyncpg",
}
DRIVERS = _MODULES.keys()
_PACKAGES = DRIVERS | {"sqlalchemy", "django"}
"""The packages that have an adapter. The adapters of the ORMs are extensions."""

_OF_CONNECTIONS = {"asyncpg": "is_in_transaction", "sqlalchemy": "in_transaction"}
"""For each package, an attribute that its connections and sessions have, but that its engines, pools, session makers
and cursors lack. For all other packages that attribute is `commit`.
"""


class Adapter(ABC):
    """The adapter for one database driver. With `is_async`, the methods return awaitables."""

    package: str
    dialect: str
    is_async: bool
    can_invalidate = False
    """Whether the library has a pool of its own, which `invalidate` reaches."""
    needs_mark = False
    """Whether the driver may hide that a transaction has ended early.

    If so, a block begins by setting a savepoint, the *mark*, and verifies before COMMIT that the mark still exists.
    """

    def mark(self) -> Statement | None:
        """Return the statement that a block runs right after BEGIN, if it needs one: see `needs_mark`."""
        # Under an ORM too, a stored procedure of MySQL can end the transaction unseen.
        return undone.MARK if self.needs_mark or self.dialect == "mysql" else None

    @abstractmethod
    def own(self, connection: Any) -> Any:
        """Set up one of the client's own connections for steps that send BEGIN and COMMIT as statements."""

    def restore(self, connection: Any) -> Any:
        """Undo `own`, if it was called, before a connection returns to the application's pool."""
        return None

    @abstractmethod
    def execute(self, connection: Any, statement: Statement) -> Any:
        """Run one statement, in the open transaction if there is one."""

    @abstractmethod
    def in_transaction(self, connection: Any) -> Any:
        """Return whether a transaction is already open."""

    @abstractmethod
    def begin(self, connection: Any) -> Any:
        """Begin a transaction for the application."""

    def commit(self, connection: Any) -> Any:
        """Commit the open transaction."""
        return connection.commit()

    def rollback(self, connection: Any) -> Any:
        """Roll the open transaction back."""
        return connection.rollback()

    def sync(self, file: str) -> Any:
        """After COMMIT, sync an SQLite database without blocking an event loop: see `durability`."""
        return asyncio.to_thread(durability.sync, file) if self.is_async else durability.sync(file)

    def close(self, connection: Any) -> Any:
        """Close one of the client's own connections."""
        return connection.close()

    def invalidate(self, connection: Any) -> Any:
        """Close the driver's connection beneath an ORM, so that the ORM never uses it again. Call `rollback` next."""
        return None

    def without_reconnects(self, connection: Any) -> contextlib.AbstractContextManager[None]:
        """Keep a lost connection from reconnecting during the block, and so from writing outside its transaction."""
        return contextlib.nullcontext()

    def is_ambiguous(self, error: BaseException) -> bool:
        """Return whether a commit that raised this error may still have taken effect."""
        return errors.is_ambiguous(self.dialect, error)

    def prepare(self, policy: Policy) -> None:
        """Make the process-wide changes that a guard needs. The first call is slow, so it should precede BEGIN."""
        route({self.package: Need.STATEMENTS if policy.only_watches else Need.ALL})

    @abstractmethod
    def hook(self, connection: Any, guard: Any) -> Hooks:
        """Route the connection's commits, rollbacks and statements through a `Guard`. This does no I/O.

        The adapter of a driver also accepts any other `Observer`.
        """

    def is_undone(self, connection: Any) -> Any:
        """Return whether the database has rolled back a transaction that an ORM still considers open."""
        return False

    def is_intact(self, connection: Any) -> bool:
        """Return True if it is known without a query that COMMIT will keep all of the transaction's work.

        Call this only if the guard has seen no rollback. False means that the caller must ask the database.
        """
        return False

    def savepoint(self, connection: Any) -> Any:
        """Return the library's savepoint block, or None if its savepoints are statements."""
        return None

    def may_be_nested(self, connection: Any) -> bool:
        """Return False if the library knows that no savepoint block is open."""
        return True

    def expire(self, connection: Any) -> None:
        """Have an ORM read its objects again, as a new session would."""
        return

    def is_joined(self, connection: Any) -> bool:
        """After `commit`, return whether the session had only joined an outer transaction, which is still open."""
        return False

    def watch_outer(self, connection: Any) -> Callable[[], bool]:
        """If `is_joined`, return a thread-safe function that tells whether the outer transaction is still open."""
        return lambda: False

    def after_outer_rollback(self, connection: Any, action: Callable[[Adapter, Any], None]) -> None:
        """If `is_joined`, call `action` with a blocking adapter and connection after the outer rollback."""
        return

    def on_savepoint_rollback(self, connection: Any, action: Callable[[], None]) -> None:
        """If `is_joined`, call `action` when a savepoint that is open now is rolled back."""
        return

    def was_lost(self, connection: Any) -> bool:
        """After a `rollback` that did not raise, return whether the connection broke. Most drivers raise instead."""
        return False


def packages_of(value: object) -> set[str]:
    """Return the top-level packages of a value's class and of its bases, since programs subclass library classes."""
    return {each.__module__.partition(".")[0] for each in value.__class__.__mro__}


def unscoped(db: Any) -> Any:
    """Return what a scoped session or Werkzeug's `LocalProxy` stands for now. Return any other value unchanged.

    All requests share such an object, so its identity says nothing about a transaction.
    """
    # Werkzeug documents this method, despite its name.
    if hasattr(type(db), "_get_current_object"):
        db = db._get_current_object()
    return db() if hasattr(db, "session_factory") and callable(db) else db


def adapter_of(connection: object) -> Adapter:
    """Return the adapter for a connection or session. Raises ConfigurationError for an unsupported one."""
    # Use __class__ and not type(), because the proxies of instrumentation libraries forward only __class__.
    for each in connection.__class__.__mro__:
        package = each.__module__.partition(".")[0]
        if package in _PACKAGES and hasattr(connection, _OF_CONNECTIONS.get(package, "commit")):
            return cast("Adapter", _module_of(package).adapter_for(connection))
    kind = f"{type(connection).__module__}.{type(connection).__qualname__}"
    raise ConfigurationError(
        f"A {kind} is not a connection we know.",
        hint="Give a connection or a session of sqlite3, aiosqlite, psycopg, psycopg2, asyncpg, PyMySQL, mysqlclient, "
        "aiomysql, SQLAlchemy or Django.",
    )


def driver_adapter_of(connection: object) -> Adapter | None:
    """Return the adapter for the driver's connection beneath an ORM, or None if the client has none."""
    return None if DRIVERS.isdisjoint(packages_of(connection)) else adapter_of(connection)


@functools.cache
def _module_of(package: str) -> Any:
    if package in DRIVERS:
        return importlib.import_module(f"tallymq.{_MODULES[package]}")
    return load_extension(f"{package} adapter")


def execute[Result](adapter: Adapter, connection: object, steps: Generator[Statement, Rows, Result]) -> Flow[Result]:
    """Return the flow that runs steps on a connection."""
    try:
        statement = next(steps)
        while True:
            try:
                rows = yield adapter.execute(connection, statement)
            except BaseException as error:  # noqa: BLE001 - the steps handle it
                statement = steps.throw(error)
            else:
                statement = steps.send(rows)
    except StopIteration as stop:
        return cast("Result", stop.value)


def drive[Result](adapter: Adapter, connection: object, steps: Generator[Statement, Rows, Result]) -> Result:
    """Run steps on a blocking connection."""
    return flows.run(execute(adapter, connection, steps))


def begin_block(adapter: Adapter, connection: object) -> Flow[None]:
    """Begin the transaction of a block. An error or a cancellation leaves none open."""
    if adapter.is_async:
        yield _begin_shielded(adapter, connection)
    else:
        yield from _begin(adapter, connection)


def _begin(adapter: Adapter, connection: object) -> Flow[None]:
    yield adapter.begin(connection)
    if (mark := adapter.mark()) is not None:
        try:
            yield adapter.execute(connection, mark)
        except BaseException:
            with contextlib.suppress(Exception):
                yield adapter.rollback(connection)
            raise


async def _begin_shielded(adapter: Adapter, connection: object) -> None:
    """Run BEGIN, and let it finish even if the caller is cancelled.

    If BEGIN were interrupted, the database might still open a transaction that some drivers do not know of. Other
    drivers would disconnect.
    """
    opening = asyncio.ensure_future(flows.run_async(_begin(adapter, connection)))
    try:
        await asyncio.shield(opening)
    except asyncio.CancelledError:
        # Shield the rollback too: nothing else would end the transaction if the caller is cancelled again.
        await asyncio.shield(asyncio.ensure_future(_undo_begin(adapter, connection, opening)))
        raise


async def _undo_begin(adapter: Adapter, connection: object, opening: asyncio.Future[None]) -> None:
    await asyncio.wait([opening], timeout=BEGIN_S_MAX)
    opening.cancel()
    (error,) = await asyncio.gather(opening, return_exceptions=True)
    if error is None or isinstance(error, asyncio.CancelledError):
        # After any other error there is no transaction, or it belongs to another task.
        with contextlib.suppress(Exception):
            await adapter.rollback(connection)

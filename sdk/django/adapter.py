"""The adapter for Django's thread-local connections, `django.db.connections[alias]`, with any backend."""

from collections.abc import Callable
from typing import Any

from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError
from django.db.utils import IntegrityError

from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.adapter import Adapter, driver_adapter_of
from tallymq._db.guard import Guard, Hooks, Policy
from tallymq._db.guard.beneath import watch_beneath
from tallymq._db.guard.checkpoints import Checkpoints
from tallymq._db.guard.intercept import Stop, intercept, stop_all, unwrapped
from tallymq._db.guard.routing import Need, route
from tallymq._db.steps import Rows, Statement, with_style
from tallymq.databases.schema import known_dialect
from tallymq.django.savepoints import Watcher
from tallymq.django.transactions import Atomic, is_inside
from tallymq.django.undone import is_undone
from tallymq.exceptions import ConfigurationError


class DjangoAdapter(Adapter):
    """A connection of one alias. Its transactions are `atomic()` blocks of tallymq.django."""

    package = "django"
    is_async = False
    can_invalidate = True

    def __init__(self, dialect: str, driver: str) -> None:
        self.dialect = dialect
        self._driver = driver
        self._has_committed = False
        self._driver_connection: object = None
        """The driver's connection on which `begin` opened the transaction."""

    def own(self, connection: BaseDatabaseWrapper) -> None:
        """Leave BEGIN and COMMIT to the steps."""
        connection.set_autocommit(True)

    def execute(self, connection: BaseDatabaseWrapper, statement: Statement) -> Rows:
        """Run one statement. Every Django backend takes %s."""
        with connection.cursor() as cursor:
            parameters: Any = list(statement.parameters) or None
            cursor.execute(with_style(statement.sql, "format"), parameters)
            insert_id = cursor.lastrowid if self.dialect == "mysql" else None
            return Rows(cursor.rowcount, cursor.fetchall() if cursor.description else (), insert_id)

    def in_transaction(self, connection: BaseDatabaseWrapper) -> bool:
        """Return whether a transaction is open, or may be because autocommit is off."""
        return connection.in_atomic_block or not connection.get_autocommit()

    def begin(self, connection: BaseDatabaseWrapper) -> None:
        """Begin a transaction. Raises ConfigurationError if autocommit is off, since the block would not commit."""
        if not connection.in_atomic_block and not connection.get_autocommit():
            raise ConfigurationError(
                f"The database {connection.alias!r} has AUTOCOMMIT off: Django's blocks do not commit there.",
                hint="Leave AUTOCOMMIT in DATABASES on; blocks are transactions all the same.",
            )
        Atomic(connection.alias).__enter__()
        self._driver_connection = connection.connection

    def savepoint(self, connection: BaseDatabaseWrapper) -> object:
        """Return a nested block."""
        return transaction.atomic(using=connection.alias)

    def prepare(self, policy: Policy) -> None:
        """See `Adapter`."""
        if not policy.only_watches:
            route({self._driver: Need.BENEATH_ORM})

    def hook(self, connection: BaseDatabaseWrapper, guard: Guard) -> Hooks:
        """Override commit() and rollback(), which Django would refuse inside a block."""
        connection = unwrapped(connection)
        Watcher.of(connection)
        stops: list[Stop] = []
        overrides = {name: each for name, each in guard.overrides().items() if name in {"commit", "rollback"}}
        if overrides:
            stop_beneath = watch_beneath(guard, driver_adapter_of(connection.connection), connection.connection)

            def close(plain: Callable[[], None]) -> None:
                # The driver's connection may return to a pool.
                stop_beneath()
                plain()

            stops = [stop_beneath, intercept(connection, {**overrides, "close": close})]
        return Hooks(
            lambda: stop_all(stops),
            lambda: self.dialect == "postgresql" or not is_undone(connection),
            _Checkpoints(connection, guard),
        )

    def invalidate(self, connection: BaseDatabaseWrapper) -> None:
        """See `Adapter`."""
        if connection.connection is not None and connection.settings_dict["OPTIONS"].get("pool"):
            # Django only returns a pooled connection. psycopg's pool replaces it if it is closed.
            connection.connection.pgconn.finish()
        connection.close()

    def was_lost(self, connection: BaseDatabaseWrapper) -> bool:
        """Return whether Django has replaced the connection, as it does with a connection that cannot roll back."""
        return self._driver_connection not in (None, connection.connection)

    def commit(self, connection: BaseDatabaseWrapper) -> None:
        """Commit. Raises TransactionManagementError where Django would roll back silently."""
        if connection.needs_rollback or connection.closed_in_transaction:
            raise TransactionManagementError("An error inside the transaction was swallowed; it can only roll back.")
        # Insert this callback first, because an application callback that raises stops the callbacks after it.
        connection.run_on_commit.insert(0, (set(), self._note_commit, False))
        Atomic(connection.alias).__exit__(None, None, None)

    def _note_commit(self) -> None:
        self._has_committed = True

    def rollback(self, connection: BaseDatabaseWrapper) -> None:
        """Roll back, unless the block has already ended."""
        if is_inside(connection):
            connection.needs_rollback = True
            Atomic(connection.alias).__exit__(None, None, None)

    def is_undone(self, connection: BaseDatabaseWrapper) -> bool:
        """See `Adapter`."""
        return is_undone(connection)

    def is_ambiguous(self, error: BaseException) -> bool:
        """Constraint violations and serialization failures are definite; a lost connection is not.

        No error is definite if an on_commit callback raised it.
        """
        if self._has_committed:
            return True
        if isinstance(error, IntegrityError | TransactionManagementError):
            return False
        # By SQLSTATE, whatever the backend.
        return errors.is_ambiguous("postgresql", error.__cause__ or error)


class _Checkpoints(Checkpoints):
    """Checkpoints whose rollback also discards later on_commit callbacks, and makes the block usable after an error."""

    def __init__(self, connection: BaseDatabaseWrapper, guard: Guard) -> None:
        super().__init__(guard.link.dialect, guard.link.execute)
        self._connection = connection
        self._callbacks = 0

    def adopt(self, name: str) -> None:
        self._callbacks = len(self._connection.run_on_commit)
        super().adopt(name)

    def restore(self) -> Flow[None]:
        self._connection.needs_rollback = False
        yield from super().restore()
        del self._connection.run_on_commit[self._callbacks :]

    def restart(self) -> Flow[None]:
        self._connection.needs_rollback = False
        yield from super().restart()
        self._connection.run_on_commit.clear()


def adapter_for(connection: BaseDatabaseWrapper) -> Adapter:
    """Return the adapter. Raises ConfigurationError for an unsupported backend, or one that cannot commit."""
    dialect = known_dialect(connection.vendor)
    if dialect == "sqlite" and isinstance(connection.settings_dict["OPTIONS"].get("autocommit"), bool):
        raise ConfigurationError(
            f'The database {connection.alias!r} has "autocommit" in its OPTIONS, which breaks Django\'s transactions.',
            hint="Remove that option: Django controls SQLite's transactions itself.",
        )
    module = connection.Database  # type: ignore[attr-defined]  # every backend has it, but the stubs lack it
    return DjangoAdapter(dialect, driver=getattr(module, "__name__", "").partition(".")[0])

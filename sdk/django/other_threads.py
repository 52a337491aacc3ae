"""Refuses what a handler writes or publishes through another connection of its own alias.

Django has one connection for each thread, and another for each coroutine. Under `asyncio.run()`, the ORM's async
methods therefore work outside the handler's transaction, and would commit on every attempt. Such code is recognized by
its context, which it inherits from the handler.
"""

from collections.abc import Callable, Mapping
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from tallymq._base.call_sites import logged
from tallymq._db.guard import Guard, current_guards
from tallymq._db.guard.control import changes_rows
from tallymq.exceptions import ConfigurationError


def watch_writes(connection: BaseDatabaseWrapper, **_signal: object) -> None:
    """Check this connection's statements. A receiver of connection_created."""
    if _check_statement not in connection.execute_wrappers:
        # Insert at the front, because Django removes the program's own wrappers from the end of the list.
        connection.execute_wrappers.insert(0, _check_statement)


def handler_beside(connection: BaseDatabaseWrapper) -> Guard | None:
    """Return the guard of the caller's handler, if that has another connection of the same alias."""
    for guard in current_guards():
        db = guard.link.connection
        is_of_alias = isinstance(db, BaseDatabaseWrapper) and db.alias == connection.alias
        # A connection from create_connection() is the program's way to ask for a separate transaction.
        if guard.history.is_of_call and is_of_alias and connection is connections[connection.alias]:
            return None if db is connection else guard
    return None


def require_handlers_connection(connection: BaseDatabaseWrapper) -> None:
    """Raise ConfigurationError, and fail the handler, if the caller's handler has another connection of this alias."""
    if guard := handler_beside(connection):
        raise logged(guard.state.refuse_with(_other_connection))


def _check_statement(
    execute: Callable[..., object], sql: str, values: object, many: bool, context: Mapping[str, Any]
) -> object:
    connection = context["connection"]
    if (guard := handler_beside(connection)) and changes_rows(guard.link.dialect, sql):
        require_handlers_connection(connection)
    return execute(sql, values, many, context)


def _other_connection() -> ConfigurationError:
    return ConfigurationError(
        "A handler writes or publishes through the connection of another thread or coroutine. That would take effect "
        "on every attempt, so nothing commits.",
        hint="Call async code with async_to_sync(), not asyncio.run(), and publish from it with sync_to_async(). Give "
        "work that must survive a failure an alias of its own.",
    )

"""Adds a listener to one connection, on every supported version of SQLAlchemy.

Before 2.0.38, a connection of an engine from `engine.execution_options()` accepts no listener. Once the client has met
such a connection, it listens on the class `Engine`, and passes the events on.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import InvalidRequestError

Listener = Callable[..., Any]

_RELAYED = "_tallymq_listeners"
"""The attribute of such a connection that has its listeners, by event."""
_lock = threading.Lock()


def listen_on(connection: Connection, name: str, listener: Listener, **options: bool) -> None:
    """Like `event.listen`, for the events in `_RELAYS`. The only option is `retval`."""
    try:
        event.listen(connection, name, listener, **options)
    except InvalidRequestError:
        with _lock:
            if not event.contains(Engine, name, _RELAYS[name]):
                event.listen(Engine, name, _RELAYS[name], retval=name == "before_cursor_execute")
        if listener not in (listeners := _relayed(connection, name)):
            vars(connection).setdefault(_RELAYED, {})[name] = (*listeners, listener)


def _relayed(connection: Connection, name: str) -> tuple[Listener, ...]:
    listeners: tuple[Listener, ...] = vars(connection).get(_RELAYED, {}).get(name, ())
    return listeners


def _relay_of(name: str) -> Listener:
    def relay(connection: Connection, *arguments: object) -> None:
        for listener in _relayed(connection, name):
            listener(connection, *arguments)

    return relay


def _relay_statement(
    connection: Connection, cursor: object, statement: str, parameters: object, *others: object
) -> tuple[str, object]:
    sent = (statement, parameters)
    for listener in _relayed(connection, "before_cursor_execute"):
        sent = listener(connection, cursor, *sent, *others) or sent
    return sent


_RELAYS = {name: _relay_of(name) for name in ("after_cursor_execute", "commit", "rollback")}
_RELAYS["before_cursor_execute"] = _relay_statement

"""The connections of a Django database alias, for handlers and for checks."""

import sys

from django.db import connections, reset_queries
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import load_backend

from tallymq._base.threads import at_thread_exit
from tallymq._db.adapter import Adapter
from tallymq._db.sources import Source

DEFAULT_POOL_SIZE = 4
"""The default of psycopg's pool, which Django uses."""

at_thread_exit.append(connections.close_all)


def source_of_alias(alias: str) -> Source:
    """Return an alias's connection source: the thread's connection for handlers, and a private one for checks."""

    def give_back(adapter: Adapter, connection: BaseDatabaseWrapper) -> None:
        if connection is not connections[alias]:
            adapter.close(connection)
        else:
            _release_connections()

    source = Source(lambda: connections[alias], give_back, pooled=True)
    source.close_kept = connections.close_all
    source.open_own = lambda: _private_connection(alias)
    source.unpooled = Source(source.open_own)
    source.pool_size = lambda: _pool_size(alias)
    return source


def _pool_size(alias: str) -> int:
    if not (options := connections.settings[alias]["OPTIONS"].get("pool")):
        return sys.maxsize
    if options is True:
        return DEFAULT_POOL_SIZE
    return int(options.get("max_size") or options.get("min_size") or DEFAULT_POOL_SIZE)


def _release_connections() -> None:
    """After a handler's transaction, do for every alias of this thread what Django does after a request.

    The exception is a healthy connection with no pool and CONN_MAX_AGE = 0: reconnecting for each message is too slow.
    """
    reset_queries()
    for connection in connections.all(initialized_only=True):
        settings = connection.settings_dict
        if connection.errors_occurred or settings["OPTIONS"].get("pool") or settings["CONN_MAX_AGE"] != 0:
            connection.close_if_unusable_or_obsolete()


def _private_connection(alias: str) -> BaseDatabaseWrapper:
    """Return a private connection outside the pool, which the transactions that wait for it may have exhausted."""
    config = connections.settings[alias]
    options = {name: value for name, value in config["OPTIONS"].items() if name != "pool"}
    connection: BaseDatabaseWrapper = load_backend(config["ENGINE"]).DatabaseWrapper(
        {**config, "OPTIONS": options}, alias
    )
    return connection

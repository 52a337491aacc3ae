"""Gives a MySQL connection the TLS that its URL asks for, whichever driver makes it.

If the server offers no TLS, several drivers go on without it although the URL requires it: PyMySQL 1.1, aiomysql, and
mysqlclient with MariaDB's library. And PyMySQL 1.1 and aiomysql never use TLS that is only preferred.
"""

import functools
import ssl
import sys
from collections.abc import Callable
from contextlib import closing
from typing import Any

from tallymq._db.mysql_options import asks_for_tls
from tallymq.exceptions import ConfigurationError

_CLIENT_SSL = 1 << 11
"""The capability flag in the server's greeting."""
_OPTION_FILES = ("read_default_file", "read_default_group")


def connect_pymysql(connect: Callable[..., Any], /, **arguments: Any) -> Any:
    """Connect with PyMySQL. Raises ConfigurationError before the login, also when the connection reconnects."""
    is_required = asks_for_tls(arguments)
    if not is_required:
        if not _prefers_tls(arguments):
            return connect(**arguments)
        arguments["ssl"] = _unverified_context()
    connection = connect(**arguments, defer_connect=True)
    log_in = connection._request_authentication

    def log_in_with_tls() -> None:
        # The driver has no public hook between greeting and login.
        if not is_required:
            connection.ssl = _follow_greeting(connection)
        elif not (connection.ssl and connection.server_capabilities & _CLIENT_SSL):
            raise _not_encrypted()
        log_in()

    connection._request_authentication = log_in_with_tls
    connection.connect()
    return connection


async def connect_aiomysql(**arguments: Any) -> Any:
    """Connect with aiomysql, over TLS if the server offers it and the URL has not disabled it."""
    import aiomysql  # type: ignore[import-untyped]  # aiomysql ships no types

    # aiomysql cannot start TLS on the event loop that Windows has by default.
    prefers_tls = _prefers_tls(arguments) and sys.platform != "win32"
    arguments.pop("ssl_disabled", None)
    if not prefers_tls:
        return await aiomysql.connect(**arguments)
    connection = aiomysql.Connection(**arguments, ssl=_unverified_context())
    log_in = connection._request_authentication

    async def log_in_with_tls() -> None:
        _follow_greeting(connection)
        await log_in()

    connection._request_authentication = log_in_with_tls
    await connection._connect()
    return connection


def _prefers_tls(arguments: dict[str, Any]) -> bool:
    """Return whether to try TLS that is not required. A socket needs none, and an option file may have its own."""
    return not any(arguments.get(name) for name in ("ssl_disabled", "unix_socket", *_OPTION_FILES))


@functools.cache
def _unverified_context() -> ssl.SSLContext:
    """PREFERRED encrypts, but verifies nothing: a host that poses as the server could also offer no TLS."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _follow_greeting(connection: Any) -> bool:
    """Announce TLS in the login only if the server offers it, and return whether it does. It would refuse the login."""
    offered = connection.server_capabilities & _CLIENT_SSL
    connection.client_flag = connection.client_flag & ~_CLIENT_SSL | offered
    return bool(offered)


def connect_and_verify(connect: Callable[..., Any], /, **arguments: Any) -> Any:
    """Connect with any other driver, and ask the server for the cipher. Raises ConfigurationError."""
    if not asks_for_tls(arguments):
        return connect(**arguments)
    try:
        connection = connect(**arguments)
    except Exception as error:
        # The C libraries refuse before the login in some modes. A broken handshake has the same error number.
        if "SSL is required" in str(error):
            raise _not_encrypted() from error
        raise
    try:
        with closing(connection.cursor()) as cursor:
            cursor.execute("SHOW SESSION STATUS LIKE 'Ssl_cipher'")
            if not any(cipher for _name, cipher in cursor.fetchall()):
                raise _not_encrypted()
    except BaseException:
        connection.close()
        raise
    return connection


def _not_encrypted() -> ConfigurationError:
    return ConfigurationError(
        "The MySQL URL requires SSL/TLS, but the connection would be in plain text.",
        hint="Enable TLS on the server, or remove the URL's TLS options.",
    )

"""Translates the options of a database URL, which may be meant for JDBC, Prisma or Rails, to those of our drivers.

Options that only tune another tool are dropped. Any other unknown option is an error, since it may ask for TLS.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from tallymq.exceptions import ConfigurationError

Options = Iterable[tuple[str, str]]

_OF_OTHER_TOOLS = re.compile(
    "connection_limit|pool_timeout|socket_timeout|pgbouncer|pool|reconnect|encoding|prepared_statements"
    "|(connect|login|socket)Timeout|tcpKeepAlive|prepareThreshold|reWriteBatchedInserts|stringtype"
    "|useUnicode|characterEncoding|serverTimezone|connectionTimeZone|autoReconnect|allowPublicKeyRetrieval"
    "|rewriteBatchedStatements|(cache|useServer)PrepStmts|zeroDateTimeBehavior"
)
_BOOLEANS = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)
_LIBPQ_NAMES = {"ApplicationName": "application_name", "targetServerType": "target_session_attrs"}
_LIBPQ_VALUES = {
    "sslmode": "disable|allow|prefer|require|verify.(ca|full)",
    "target_session_attrs": "any|read-write|read-only|primary|standby|prefer-standby",
    "port": "[0-9,]*",
    "connect_timeout": "[-0-9.]*",
}
"""The valid values of some options. libpq checks them only when it connects, so a typo would look like an outage."""
_ONLY_LIBPQ = re.compile("connect_timeout|keepalives.*|tcp_user_timeout")
_ASYNCPG_DSN = re.compile("ssl.+|options|application_name")
_MYSQL_FILES = ("ssl_ca", "ssl_cert", "ssl_key")
_MYSQL_FLAGS = ("ssl_verify_cert", "ssl_verify_identity")
_MYSQL_OPTIONS = ("user", "password", "unix_socket", "charset", "ssl_mode", *_MYSQL_FILES, *_MYSQL_FLAGS)
_MYSQL_NAMES = {"sslMode": "ssl_mode", "sslca": "ssl_ca", "socket": "unix_socket"}
_MYSQL_MODES: dict[str, dict[str, Any]] = {
    "DISABLED": {"ssl_disabled": True},
    "PREFERRED": {},
    "REQUIRED": {"ssl": {"check_hostname": False}},
    "VERIFY_CA": {"ssl_verify_cert": True},
    "VERIFY_IDENTITY": {"ssl_verify_identity": True},
}


def postgresql_options(given: Options, *, is_jdbc: bool) -> tuple[tuple[str, str], ...]:
    """Return the options under libpq's names. Raises ConfigurationError."""
    options: list[tuple[str, str]] = []
    settings: list[str] = []
    for name, value in given:
        if name == "options":
            settings.append(value)
        elif name in {"schema", "currentSchema"}:
            # Prisma's schema is one exact name, and JDBC's is a search path. PgBouncer may refuse the setting.
            path = '"' + value.replace('"', '""') + '"' if name == "schema" else value
            settings += [] if value == "public" else ["-csearch_path=" + re.sub(r"([\\\s])", r"\\\1", path)]
        elif is_jdbc and name == "ssl":
            # First, so that an sslmode overrides it.
            options.insert(0, ("sslmode", "prefer" if value.lower() == "false" else "verify-full"))
        elif name == "targetServerType" and value in {"primary", "master"}:
            options.append(("target_session_attrs", "read-write"))
        elif not _OF_OTHER_TOOLS.fullmatch(name):
            options.append((_LIBPQ_NAMES.get(name, name), value))
    for name, value in options:
        if name in _LIBPQ_VALUES and not re.fullmatch(_LIBPQ_VALUES[name], value):
            raise ConfigurationError(f"The database URL has an invalid {name}.")
    return (*options, ("options", " ".join(settings))) if settings else tuple(options)


def for_asyncpg(given: Options) -> tuple[tuple[str, str], ...]:
    """Drop libpq's timeouts, which asyncpg would send to the server as settings."""
    return tuple((name, value) for name, value in given if not _ONLY_LIBPQ.fullmatch(name))


def needs_asyncpg_dsn(name: str) -> bool:
    """Return whether asyncpg takes this option only in a URL, not as the keyword argument that SQLAlchemy passes."""
    return _ASYNCPG_DSN.fullmatch(name) is not None


def _mysql_name(name: str) -> str:
    """Return our spelling of an option's name."""
    return _MYSQL_NAMES.get(name, name.replace("-", "_"))


def mysql_options(given: Options) -> dict[str, Any]:
    """Return the options of a MySQL URL as PyMySQL's arguments. Raises ConfigurationError."""
    options: dict[str, Any] = {}
    for name, value in given:
        if name == "useSSL":
            options.setdefault("ssl_mode", "REQUIRED" if _BOOLEANS.get(value.lower(), True) else "DISABLED")
        elif value and not _OF_OTHER_TOOLS.fullmatch(name):
            options[_mysql_name(name)] = _mysql_value(_mysql_name(name), value)
    mode = options.pop("ssl_mode", "PREFERRED").upper().replace("-", "_")
    if mode not in _MYSQL_MODES:
        raise ConfigurationError(f"ssl-mode in a MySQL URL is one of {', '.join(_MYSQL_MODES)}.")
    options |= _MYSQL_MODES[mode]
    if options.get("ssl_verify_identity") and not options.setdefault("ssl_verify_cert", True):
        raise ConfigurationError("ssl_verify_identity=true in a MySQL URL contradicts ssl_verify_cert=false.")
    if "ssl_ca" in options:
        # PyMySQL would load the authority and then accept any certificate.
        options.setdefault("ssl_verify_cert", True)
    elif options.get("ssl_verify_cert"):
        raise ConfigurationError("A MySQL URL needs ssl_ca to verify the server's certificate.")
    return options


def _mysql_value(name: str, value: str) -> str | bool:
    if name not in _MYSQL_OPTIONS:
        raise ConfigurationError(
            f"{name!r} is not understood in a MySQL URL.", hint=f"The options are {', '.join(_MYSQL_OPTIONS)}."
        )
    if name in _MYSQL_FLAGS and value.lower() not in _BOOLEANS:
        raise ConfigurationError(f"{name} in a MySQL URL must be true or false, not {value!r}.")
    if name in _MYSQL_FILES and not Path(value).is_file():
        raise ConfigurationError(f"{name} in a MySQL URL names {value!r}, which is not a file.")
    return _BOOLEANS[value.lower()] if name in _MYSQL_FLAGS else value


def asks_for_tls(arguments: Mapping[str, object]) -> bool:
    """Return whether the arguments of any MySQL driver require TLS. Those from an SQLAlchemy URL may be strings."""
    given = {name for name, value in arguments.items() if value and _BOOLEANS.get(str(value).lower(), True)}
    mode = arguments.get("ssl_mode", "PREFERRED")
    if mode == "DISABLED" or "ssl_disabled" in given:
        return False
    return mode != "PREFERRED" or any(name.startswith("ssl") for name in given - {"ssl_mode"})


def for_mysqlclient(options: dict[str, Any]) -> dict[str, Any]:
    """Translate PyMySQL's arguments to those of mysqlclient."""
    translated = {name: each for name, each in options.items() if not name.startswith("ssl")}
    files = {name.removeprefix("ssl_"): options[name] for name in _MYSQL_FILES if name in options}
    if options.get("ssl_disabled"):
        return {**translated, "ssl_mode": "DISABLED"}
    if not files:
        return {**translated, "ssl_mode": "REQUIRED"} if "ssl" in options else translated
    mode = "VERIFY_CA" if options.get("ssl_verify_cert") else "REQUIRED"
    return {**translated, "ssl": files, "ssl_mode": "VERIFY_IDENTITY" if options.get("ssl_verify_identity") else mode}

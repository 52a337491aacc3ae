"""Translates the options of a PostgreSQL URL to libpq's names, and then to what each driver takes."""

import os
import re
from collections.abc import Iterable

from tallymq._db.url_options import (
    BOOLEANS,
    Options,
    invalid_option,
    is_of_other_tool,
    no_authorities,
    system_authorities,
)
from tallymq.exceptions import ConfigurationError

Translated = tuple[tuple[str, str], ...]

_NAMES = {
    "ApplicationName": "application_name",
    "targetServerType": "target_session_attrs",
    "channelBinding": "channel_binding",
    "sslNegotiation": "sslnegotiation",
}
_VALUES = {
    "target_session_attrs": "any|read-write|read-only|primary|standby|prefer-standby",
    "channel_binding": "disable|prefer|require",
    "port": "[0-9,]*",
    "connect_timeout": "[-0-9.]*",
}
"""The valid values of some options. libpq checks them only when it connects, so a typo would look like an outage."""
_SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
"""From the weakest to the strongest."""
_SSL_ALIASES = {"true": "require", "1": "verify-full", "false": "disable", "0": "disable"}
"""The values of `ssl`. libpq itself defines `true`. Only node-postgres knows `1`, and it verifies the server."""
_SERVER_SETTING = re.compile("search_path|(?i:timezone)|(statement|lock|idle_in_transaction_session)_timeout")
"""The server's settings that URLs for pgx and asyncpg commonly have as options."""
_ONLY_LIBPQ = {
    "connect_timeout|keepalives.*|tcp_user_timeout|sslcompression|load_balance_hosts": ".*",
    "channel_binding|gssencmode": "disable|prefer",
    "sslcertmode": "allow",
    "sslsni": "1",
    "hostaddr|requirepeer|require_auth|sslcrldir": "",
}
"""Options that asyncpg lacks, each with the values that it may ignore without being less safe."""
_ASYNCPG_DSN = re.compile("ssl.+|options|application_name")


def postgresql_options(given: Options, *, is_jdbc: bool) -> Translated:
    """Return the options under libpq's names. Raises ConfigurationError."""
    options: list[tuple[str, str]] = []
    settings: list[str] = []
    for name, value in given:
        if name == "options":
            settings.append(value)
        elif name in {"schema", "currentSchema"}:
            # Prisma's schema is one exact name, and JDBC's is a search path. PgBouncer may refuse the setting.
            path = '"' + value.replace('"', '""') + '"' if name == "schema" else value
            settings += [] if value == "public" else [_setting("search_path", path)]
        elif name == "targetServerType" and value in {"primary", "master"}:
            options.append(("target_session_attrs", "read-write"))
        elif name != "charset" and not is_of_other_tool(name):
            # Symfony's charset is dropped too: the drivers return text in any case.
            options.append((_NAMES.get(name, name), value))
    for name, value in options:
        if name in _VALUES and not re.fullmatch(_VALUES[name], value):
            raise invalid_option(name)
    return _with_settings(_with_ssl_mode(options, is_jdbc=is_jdbc), settings)


def forbids_named_statements(given: Options) -> bool:
    """Return whether the options say so, in the words of Prisma or of asyncpg."""
    options = dict(given)
    return BOOLEANS.get(options.get("pgbouncer", "").lower(), False) or options.get("statement_cache_size") == "0"


def _setting(name: str, value: str) -> str:
    """Return a server's setting as a part of libpq's `options`."""
    return f"-c{name}=" + re.sub(r"([\\\s])", r"\\\1", value)


def _with_settings(options: Options, settings: list[str]) -> Translated:
    return (*options, ("options", " ".join(settings))) if settings else tuple(options)


def _without(options: Options, *names: str) -> list[tuple[str, str]]:
    return [(name, value) for name, value in options if name not in names]


def _with_ssl_mode(options: list[tuple[str, str]], *, is_jdbc: bool) -> list[tuple[str, str]]:
    """Replace `ssl` and Prisma's `sslaccept` by `sslmode`. If the options disagree, the strongest counts."""
    given = dict(options)
    modes = [_ssl_mode("sslmode", given["sslmode"])] if "sslmode" in given else []
    if "ssl" in given and is_jdbc:
        # JDBC lets an sslmode override it.
        modes = modes or ["prefer" if given["ssl"].lower() == "false" else "verify-full"]
    elif "ssl" in given and not _is_overridden(given):
        modes.append(_ssl_mode("ssl", _SSL_ALIASES.get(given["ssl"].lower(), given["ssl"])))
    if "sslaccept" in given:
        if given["sslaccept"] not in {"strict", "accept_invalid_certs"}:
            raise invalid_option("sslaccept")
        if given["sslaccept"] == "strict":
            modes.append("verify-full")
        if "sslkey" not in given:
            # For Prisma, sslcert is the authority and not the client's certificate.
            options = [("sslrootcert" if name == "sslcert" else name, value) for name, value in options]
    if given.get("sslrootcert") == "system" and modes and "verify-full" not in modes:
        # Anyone can get a certificate from a public authority, so libpq refuses this too.
        raise ConfigurationError("sslrootcert=system in the database URL needs sslmode=verify-full.")
    options = _without(options, "ssl", "sslmode", "sslaccept")
    return [*options, ("sslmode", max(modes, key=_SSL_MODES.index))] if modes else options


def _is_overridden(given: dict[str, str]) -> bool:
    """Return whether an sslmode follows `ssl=true`. For libpq, it then replaces that."""
    names = list(given)
    return given["ssl"] == "true" and "sslmode" in names[names.index("ssl") :]


def _ssl_mode(name: str, value: str) -> str:
    mode = "require" if value == "no-verify" else value.replace("_", "-")
    if mode not in _SSL_MODES:
        raise invalid_option(name)
    return mode


def _with_authorities(options: Options) -> list[tuple[str, str]]:
    """Name the file of the system's authorities if they are asked for, or if verify-full has no others.

    asyncpg and libpq before version 16 do not know `sslrootcert=system`, and the OpenSSL in psycopg's wheels looks for
    the authorities in a folder that is not the system's.
    """
    options = list(options)
    given = dict(options)
    lacks_authority = given.get("sslmode") == "verify-full" and not _has_own_authority(given)
    if given.get("sslrootcert") != "system" and not lacks_authority:
        return options
    authorities = system_authorities() or "system"
    return [*_without(options, "sslmode", "sslrootcert"), ("sslmode", "verify-full"), ("sslrootcert", authorities)]


def _has_own_authority(names: Iterable[str]) -> bool:
    """Return whether the driver may find an authority in one of libpq's places."""
    return (
        not {"sslrootcert", "service"}.isdisjoint(names)
        or not {"PGSSLROOTCERT", "PGSERVICE"}.isdisjoint(os.environ)
        or os.path.exists(os.path.expanduser("~/.postgresql/root.crt"))
    )


def for_libpq(given: Options) -> Translated:
    """Return the options for psycopg and psycopg2. Raises ConfigurationError."""
    given = list(given)
    # Only libpq's own `system` reads a folder of authorities.
    reads_folder = ("sslrootcert", "system") in given and "SSL_CERT_DIR" in os.environ
    options: list[tuple[str, str]] = []
    settings: list[str] = []
    for name, value in given if reads_folder else _with_authorities(given):
        if name == "options":
            settings.append(value)
        elif _SERVER_SETTING.fullmatch(name):
            settings.append(_setting(name, value))
        else:
            options.append((name, value))
    return _with_settings(options, settings)


def for_asyncpg(given: Options) -> Translated:
    """Return the options without libpq's own, which asyncpg would send to the server. Raises ConfigurationError."""
    options: list[tuple[str, str]] = []
    for name, value in _with_authorities(given):
        harmless = next((values for names, values in _ONLY_LIBPQ.items() if re.fullmatch(names, name)), None)
        if (name, value) == ("sslrootcert", "system"):
            raise no_authorities("sslrootcert")
        if name == "fallback_application_name":
            # First, so that an application_name overrides it.
            options.insert(0, ("application_name", value))
        elif harmless is None:
            options.append((name, value))
        elif not re.fullmatch(harmless, value):
            other = "replace it by sslmode=verify-full" if name == "channel_binding" else "remove the option"
            raise ConfigurationError(
                f"asyncpg cannot honour {name} in the database URL.", hint=f"Use psycopg, or {other}."
            )
    return tuple(options)


def needs_asyncpg_dsn(name: str) -> bool:
    """Return whether asyncpg takes this option only in a URL, not as the keyword argument that SQLAlchemy passes."""
    return bool(_ASYNCPG_DSN.fullmatch(name) or _SERVER_SETTING.fullmatch(name))

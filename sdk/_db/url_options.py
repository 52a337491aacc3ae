"""What the options of PostgreSQL's and MySQL's URLs share. A URL may be meant for JDBC, Prisma, pgx, Rails or Node.js.

Options that only tune another tool are dropped. Any other unknown option is an error, since it may ask for TLS.
"""

import os
import re
import ssl
from collections.abc import Iterable
from pathlib import Path

from tallymq.exceptions import ConfigurationError

Options = Iterable[tuple[str, str]]

BOOLEANS = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)
_OF_OTHER_TOOLS = re.compile(
    # Prisma
    "connection_limit|socket_timeout|pgbouncer|max_(idle_)?connection_lifetime|statement_cache_size|prefer_socket"
    # Go's pgx and mysql
    "|pool_.+|(statement|description)_cache_capacity|default_query_exec_mode|parseTime"
    # Rails and Symfony
    "|pool|reconnect|encoding|prepared_statements|serverVersion"
    # Node.js's pg and mysql2, and the marks that Supabase adds for Vercel
    "|uselibpqcompat|connectionLimit|waitForConnections|queueLimit|supa|workaround"
    # JDBC
    "|(connect|login|socket)Timeout|tcpKeepAlive|prepareThreshold|reWriteBatchedInserts|stringtype"
    "|useUnicode|characterEncoding|serverTimezone|connectionTimeZone|autoReconnect|allowPublicKeyRetrieval"
    "|rewriteBatchedStatements|(cache|useServer)PrepStmts|zeroDateTimeBehavior|useLegacyDatetimeCode"
)
_BUNDLES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")
"""Debian's and Red Hat's. They come before Python's default, since some builds of Python bring a file of their own."""


def is_of_other_tool(name: str) -> bool:
    """Return whether an option only tunes another tool, such as its pool."""
    return _OF_OTHER_TOOLS.fullmatch(name) is not None


def invalid_option(name: str) -> ConfigurationError:
    """Return the error for an option's value, which it does not quote: that may be a piece of the password."""
    return ConfigurationError(f"The database URL has an invalid {name}.")


def system_authorities() -> str:
    """Return the file of the system's certificate authorities, or "". SSL_CERT_FILE overrides it, as for OpenSSL."""
    chosen = os.environ.get("SSL_CERT_FILE")
    paths = [chosen] if chosen else [*_BUNDLES, ssl.get_default_verify_paths().openssl_cafile]
    return next((each for each in paths if Path(each).is_file()), "")


def no_authorities(option: str) -> ConfigurationError:
    """Return the error for a URL that needs the system's authorities, on a system without their file."""
    return ConfigurationError(
        "The database URL asks to verify the server, but this system has no file of certificate authorities.",
        hint=f"Name the file with {option}= in the URL, or with SSL_CERT_FILE.",
    )

"""Translates the options of a MySQL URL to PyMySQL's arguments, and those to mysqlclient's."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tallymq._db.url_options import (
    BOOLEANS,
    Options,
    invalid_option,
    is_of_other_tool,
    no_authorities,
    system_authorities,
)
from tallymq.exceptions import ConfigurationError

CONNECT_TIMEOUT_S_MAX = 86_400

_FILES = ("ssl_ca", "ssl_cert", "ssl_key")
_FLAGS = ("ssl_verify_cert", "ssl_verify_identity")
_OPTIONS = ("user", "password", "unix_socket", "charset", "connect_timeout", "ssl_mode", *_FILES, *_FLAGS)
_NAMES = {
    "sslMode": "ssl_mode",
    "sslca": "ssl_ca",
    # For Prisma, sslcert is the authority and not the client's certificate.
    "sslcert": "ssl_ca",
    "socket": "unix_socket",
    "socketPath": "unix_socket",
}
_MODES: dict[str, dict[str, Any]] = {
    "DISABLED": {"ssl_disabled": True},
    "PREFERRED": {},
    "REQUIRED": {"ssl": {"check_hostname": False}},
    "VERIFY_CA": {"ssl_verify_cert": True},
    "VERIFY_IDENTITY": {"ssl_verify_identity": True},
}
"""From the weakest to the strongest."""
_MARIADB_MODES = {"DISABLE": "DISABLED", "TRUST": "REQUIRED", "VERIFY_FULL": "VERIFY_IDENTITY"}
_IMPLIED_MODES = {
    "requireSSL": {"true": "REQUIRED", "false": ""},
    "verifyServerCertificate": {"true": "VERIFY_CA", "false": ""},
    "sslaccept": {"strict": "VERIFY_IDENTITY", "accept_invalid_certs": "REQUIRED"},
    "ssl": {"true": "VERIFY_IDENTITY", "false": "DISABLED"},
    "tls": {"true": "VERIFY_IDENTITY", "skip-verify": "REQUIRED", "preferred": "PREFERRED", "false": "DISABLED"},
}
"""The mode that each value asks for, if any. The options are those of JDBC, Prisma, Node.js's mysql2 and Go."""
MODE_OPTIONS = frozenset(("ssl-mode", "ssl_mode", "sslMode", "useSSL", "ssl-ca", "sslca", "sslcert", *_IMPLIED_MODES))
"""The options for TLS that SQLAlchemy does not understand."""


def mysql_options(given: Options) -> dict[str, Any]:
    """Return the options of a MySQL URL as PyMySQL's arguments. Raises ConfigurationError."""
    options: dict[str, Any] = {}
    modes: list[str] = []
    for name, value in given:
        if name == "useSSL":
            options.setdefault("ssl_mode", "REQUIRED" if BOOLEANS.get(value.lower(), True) else "DISABLED")
        elif not value or is_of_other_tool(name):
            continue
        elif name in _IMPLIED_MODES:
            modes.append(_implied_mode(name, value))
            if value == "accept_invalid_certs":
                options.setdefault("ssl_verify_cert", False)
        else:
            ours = _NAMES.get(name, name.replace("-", "_"))
            options[ours] = _value(ours, value)
    modes.append(options.pop("ssl_mode", ""))
    # If the options disagree, the strongest counts.
    options |= _MODES[max(filter(None, modes), key=list(_MODES).index, default="PREFERRED")]
    return _with_authority(options)


def _with_authority(options: dict[str, Any]) -> dict[str, Any]:
    """Make sure that a certificate is verified if there is an authority, and the other way round."""
    if options.get("ssl_verify_identity"):
        if not options.setdefault("ssl_verify_cert", True):
            raise ConfigurationError("ssl_verify_identity=true in a MySQL URL contradicts ssl_verify_cert=false.")
        # Without a file of authorities, PyMySQL would not check the host's name.
        options["ssl_ca"] = options.get("ssl_ca") or system_authorities()
        if not options["ssl_ca"]:
            raise no_authorities("ssl_ca")
    if "ssl_ca" in options:
        # PyMySQL would load the authority and then accept any certificate.
        options.setdefault("ssl_verify_cert", True)
    elif options.get("ssl_verify_cert"):
        raise ConfigurationError(
            "A MySQL URL needs ssl_ca to verify the server's certificate without its name.",
            hint="For a certificate from a public authority, write ssl-mode=VERIFY_IDENTITY.",
        )
    return options


def _implied_mode(name: str, value: str) -> str:
    if name == "ssl" and value.startswith("{"):
        return _mode_of_json(value)
    if value.lower() not in _IMPLIED_MODES[name]:
        raise ConfigurationError(f"{name} in a MySQL URL is one of {', '.join(_IMPLIED_MODES[name])}.")
    return _IMPLIED_MODES[name][value.lower()]


def _mode_of_json(value: str) -> str:
    """Return the mode of mysql2's `ssl={"rejectUnauthorized":true}`."""
    try:
        fields = json.loads(value)
    except ValueError, RecursionError:
        raise invalid_option("ssl") from None
    verifies = fields.pop("rejectUnauthorized", True) is not False
    for name, wanted in fields.items():
        # Python requires TLS 1.2 by itself.
        if (name, wanted) != ("minVersion", "TLSv1.2"):
            raise ConfigurationError(
                f"{name!r} in the option ssl of a MySQL URL cannot be honoured.", hint="Use ssl-mode and ssl_ca."
            )
    return "VERIFY_IDENTITY" if verifies else "REQUIRED"


def _value(name: str, value: str) -> str | int:
    if name not in _OPTIONS:
        raise ConfigurationError(
            f"{name!r} is not understood in a MySQL URL.", hint=f"The options are {', '.join(_OPTIONS)}."
        )
    if name in _FLAGS:
        if value.lower() not in BOOLEANS:
            raise ConfigurationError(f"{name} in a MySQL URL must be true or false, not {value!r}.")
        return BOOLEANS[value.lower()]
    if name == "ssl_mode":
        mode = value.upper().replace("-", "_")
        if mode not in _MODES and mode not in _MARIADB_MODES:
            raise ConfigurationError(f"ssl-mode in a MySQL URL is one of {', '.join(_MODES)}.")
        return _MARIADB_MODES.get(mode, mode)
    if name == "connect_timeout":
        if not value.isdecimal():
            raise invalid_option(name)
        # For Prisma, 0 means no limit.
        return min(int(value) or CONNECT_TIMEOUT_S_MAX, CONNECT_TIMEOUT_S_MAX)
    if name in _FILES and not Path(value).is_file():
        raise ConfigurationError(f"{name} in a MySQL URL names {value!r}, which is not a file.")
    return value


def asks_for_tls(arguments: Mapping[str, object]) -> bool:
    """Return whether the arguments of any MySQL driver require TLS. Those from an SQLAlchemy URL may be strings."""
    given = {name for name, value in arguments.items() if value and BOOLEANS.get(str(value).lower(), True)}
    mode = arguments.get("ssl_mode", "PREFERRED")
    if mode == "DISABLED" or "ssl_disabled" in given:
        return False
    return mode != "PREFERRED" or any(name.startswith("ssl") for name in given - {"ssl_mode"})


def for_mysqlclient(options: dict[str, Any]) -> dict[str, Any]:
    """Translate PyMySQL's arguments to those of mysqlclient."""
    translated = {name: each for name, each in options.items() if not name.startswith("ssl")}
    files = {name.removeprefix("ssl_"): options[name] for name in _FILES if name in options}
    if options.get("ssl_disabled"):
        return {**translated, "ssl_mode": "DISABLED"}
    if not files:
        return {**translated, "ssl_mode": "REQUIRED"} if "ssl" in options else translated
    mode = "VERIFY_CA" if options.get("ssl_verify_cert") else "REQUIRED"
    return {**translated, "ssl": files, "ssl_mode": "VERIFY_IDENTITY" if options.get("ssl_verify_identity") else mode}

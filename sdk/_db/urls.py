"""Parses database URLs as other tools write them. No error quotes a part of a URL that may be its password."""

import re
from dataclasses import dataclass
from urllib.parse import quote, unquote, unquote_plus, urlencode

from tallymq._db.postgresql_options import forbids_named_statements, postgresql_options
from tallymq.exceptions import ConfigurationError

URL_HINT = "Write postgresql://USER@HOST/NAME, mysql://USER@HOST/NAME or sqlite:///FILE."
ENCODING_HINT = "Percent-encode special characters of the password: %40 for @, %2F for /, %23 for #, %25 for %."
_FAMILIES = {
    **dict.fromkeys(("postgresql", "postgres", "postgis"), "postgresql"),
    **dict.fromkeys(("mysql", "mysql2", "trilogy"), "mysql"),
    **dict.fromkeys(("sqlite", "sqlite3"), "sqlite"),
    "mariadb": "mariadb",
}
_SCHEME = re.compile(r"(jdbc:)?([a-z][a-z0-9]*)(?:\+(\w+))?:(?(1)|(?=/|(?<=sqlite:)))(.*)", re.DOTALL | re.IGNORECASE)
_PAIR = re.compile(r"(\w++)\s*+=\s*+(?:'((?:\\.|[^\\'])*+)'|(?!')((?:\\.|[^\\\s])*+))\s*+", re.DOTALL)
_PARTS = re.compile(r"(?:([^/]*)@)?([^/?]*)([^?]*)\??(.*)", re.DOTALL)
_SQLALCHEMY_PARTS = re.compile(r"(?:([^:/]*(?::[^@]*)?)@)?([^/?]*)([^?]*)\??(.*)", re.DOTALL)
"""SQLAlchemy allows a slash in a password."""
_HOST = re.compile(r"(?:\[[^\]@]+\]|[^\[\]:@;\s]*)(?::([0-9]{0,5}))?")
_BAD_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})|%00")


@dataclass(frozen=True, slots=True, repr=False)
class DatabaseUrl:
    """A parsed URL. Only `options` are decoded."""

    family: str
    driver: str
    """The driver that an SQLAlchemy URL names, or ""."""
    login: str
    """USER or USER:PASSWORD."""
    hosts: str
    path: str
    options: tuple[tuple[str, str], ...]
    forbids_named_statements: bool = False
    """Whether the URL had `pgbouncer=true` or `statement_cache_size=0`. Neither stays in `options`."""

    @property
    def text(self) -> str:
        """The URL in the form of libpq and SQLAlchemy, with its password."""
        query = urlencode(self.options, quote_via=quote)
        scheme = self.family + (self.driver and f"+{self.driver}")
        return f"{scheme}://{self.login and self.login + '@'}{self.hosts}{self.path}{query and '?' + query}"

    @property
    def file(self) -> str:
        """SQLite's file: sqlite:///relative.db or sqlite:////absolute.db, as SQLAlchemy writes them."""
        return unquote(self.hosts + self.path).removeprefix("/")

    @property
    def secrets(self) -> set[str]:
        """The URL's passwords, both encoded and decoded."""
        found = [self.login.partition(":")[2]]
        found += [quote(value, safe="") for name, value in self.options if name.endswith(("password", "passwd"))]
        return {*found, *map(unquote, found)} - {""}


def is_url(text: str) -> bool:
    """Return whether a text is meant as a database URL."""
    return bool(_SCHEME.match(text.strip()) or _PAIR.match(text.strip()))


def invalid(cause: str) -> ConfigurationError:
    """Return the error for a URL that cannot be parsed."""
    return ConfigurationError(f"The database URL is invalid: {cause}.", hint=f"{URL_HINT} {ENCODING_HINT}")


def parse(text: str) -> DatabaseUrl:
    """Parse a URL, or libpq's key=value form. Raises ConfigurationError."""
    if (found := _SCHEME.fullmatch(text.strip())) is None:
        return DatabaseUrl("postgresql", "", "", "", "", postgresql_options(_pairs(text.strip()), is_jdbc=False))
    is_jdbc, scheme, driver, rest = bool(found[1]), found[2].lower(), found[3] or "", found[4]
    if scheme not in _FAMILIES and not driver:
        raise ConfigurationError(f"{scheme!r} is not a database we know.", hint="Use sqlite, postgresql or mysql URLs.")
    family = _FAMILIES.get(scheme, scheme)
    if family == "sqlite":
        place, _, query = rest.partition("?")
        path = "/" + place.removeprefix("file:") if is_jdbc else place.removeprefix("//")
        return DatabaseUrl(family, driver, "", "", path, _options(query, has_plus=True))
    return _of_server(family, driver, rest[2:] if rest.startswith("//") else f"localhost/{rest.lstrip('/')}", is_jdbc)


def _of_server(family: str, driver: str, rest: str, is_jdbc: bool) -> DatabaseUrl:
    parts = (_SQLALCHEMY_PARTS if driver else _PARTS).fullmatch(rest)
    assert parts is not None
    login, hosts, path, query = parts.groups("")
    is_libpq = family == "postgresql" and not driver
    # With an unencoded special character in the password, a driver would take a piece of the password for the host, the
    # port or the database, and quote that piece in its error.
    if (is_libpq and ("@" in login or _BAD_ESCAPE.search(rest))) or ("@" in path and not login and ":" in hosts):
        raise invalid("it has a special character that is not encoded")
    for each in map(_HOST.fullmatch, hosts.split(",")):
        if each is None or int(each[1] or 0) > 65_535:
            raise invalid("a host or port is malformed")
    options = _options(query, has_plus=is_jdbc or not is_libpq)
    if family != "postgresql":
        return DatabaseUrl(family, driver, login, hosts, path, options)
    translated = postgresql_options(options, is_jdbc=is_jdbc)
    return DatabaseUrl(family, driver, login, hosts, path, translated, forbids_named_statements(options))


def _options(query: str, *, has_plus: bool) -> tuple[tuple[str, str], ...]:
    """Decode a query string. `has_plus` says that + stands for a space, which it does not for libpq."""
    decode = unquote_plus if has_plus else unquote
    pairs = (each.partition("=") for each in query.split("&") if each)
    return tuple((decode(name), decode(value)) for name, _, value in pairs)


def _pairs(text: str) -> list[tuple[str, str]]:
    pairs: list[tuple[str, str]] = []
    at = 0
    while at < len(text) or not pairs:
        if (pair := _PAIR.match(text, at)) is None:
            raise invalid("it is neither SCHEME://... nor a list of key=value")
        pairs.append((pair[1], re.sub(r"\\(.)", r"\1", pair[2] or pair[3] or "")))
        at = pair.end()
    return pairs

"""How values are written on the command line: durations, sizes, ids, headers, addresses, times."""

import functools
import re
from collections.abc import Callable
from datetime import datetime, timedelta

import click

from tallymq._base.formats import duration_text, size_text
from tallymq._base.settings import _trimmed, check_cluster
from tallymq.exceptions import ConfigurationError
from tallymq.proto import parsing
from tallymq.types import utc_time

_ADDRESS = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(?::(\d{1,5}))?\Z")
CLIENT_PORT = 7070


def _for_click[Value](parse: Callable[[str], Value]) -> Callable[[str], Value]:
    """Return `parse` raising BadParameter: click would discard the message of a ValueError."""

    @functools.wraps(parse)
    def parsed(text: str) -> Value:
        try:
            return parse(text)
        except parsing.ParseError as error:
            raise click.BadParameter(str(error)) from None

    return parsed


count = _for_click(parsing.count)
duration = _for_click(parsing.duration)
size = _for_click(parsing.size)
byte_rate = _for_click(parsing.byte_rate)
rate = _for_click(parsing.rate)
group_rate = _for_click(parsing.group_rate)
moment = _for_click(parsing.moment)
identity = _for_click(parsing.identity)
place = _for_click(parsing.place)


def duration_between(low_ms: int, high_ms: int) -> Callable[[str], int]:
    """Return a parser of durations in a range."""

    def parse(text: str) -> int:
        if not low_ms <= (duration_ms := duration(text)) <= high_ms:
            raise click.BadParameter(f"{text!r} is not between {duration_text(low_ms)} and {duration_text(high_ms)}.")
        return duration_ms

    return parse


def timeout(text: str) -> int:
    """Return the milliseconds of a time-out, 1 ms to 1 day. Raises BadParameter."""
    return duration_between(1, 86_400_000)(text)


def start_position(text: str) -> str | datetime:
    """Return "earliest", "latest" or a time. Raises BadParameter."""
    word = text.strip().lower()
    return word if word in ("earliest", "latest") else utc_time(moment(text))


def header(text: str) -> tuple[str, bytes]:
    """Return name and value of a header, written as NAME=VALUE. Raises BadParameter."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.BadParameter(f"{text!r} is not a header; write NAME=VALUE.")
    return valid_text(name), value.encode("utf-8", "surrogateescape")


def servers(text: str) -> tuple[str, ...]:
    """Return comma-separated addresses, host:port or tally://host:port, each once. Raises BadParameter."""
    addresses: dict[str, None] = {}
    for part in text.split(","):
        match = _ADDRESS.match(_trimmed(part).removeprefix("tally://").removesuffix("/"))
        port = int(match.group(2) or CLIENT_PORT) if match else 0
        if match is None or not 1 <= port <= 65_535:
            raise click.BadParameter(f"{part.strip()!r} is not an address; write host:port or tally://host:port.")
        addresses[f"{match.group(1)}:{port}"] = None
    return tuple(addresses)


def cluster(text: str) -> str:
    """Return the name of a cluster. Raises BadParameter."""
    try:
        check_cluster(text)
    except ConfigurationError as error:
        raise click.BadParameter(error.message) from None
    return text


def valid_text(text: str) -> str:
    """Return the text, which must be UTF-8: the wire carries nothing else. Raises BadParameter."""
    try:
        text.encode("utf-8")
    except UnicodeEncodeError:
        raise click.BadParameter("this is not UTF-8.") from None
    return text


def show_duration(value: object) -> str:
    """Return the duration that a column holds, for people."""
    return duration_text(value) if isinstance(value, int) else "-"


def show_size(value: object) -> str:
    """Return the size that a column holds, for people."""
    return size_text(value) if isinstance(value, int) else "-"


def length(duration_ms: int | None) -> timedelta | None:
    """Return a parsed duration as `tally.admin` takes it."""
    return None if duration_ms is None else timedelta(milliseconds=duration_ms)

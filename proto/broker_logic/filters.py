"""Message filters: a list of tags and an SQL-92 condition. A message must match both."""

from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

from msgspec import Struct

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import check_text
from tallymq.proto.messaging_pb2 import Record

TAGS_BYTES_MAX = 1_024
WHERE_BYTES_MAX = 2_048
LONG_WHERE_BYTES_MAX = 32_768
"""For a filter that is not stored. `WHERE_BYTES_MAX` then limits what it has besides its texts."""
COMPILED_MAX, LONG_COMPILED_MAX = 1_024, 32
"""Cached filters. A long one can take a megabyte."""
ANY_TAG = "*"

Matcher = Callable[[Record], bool]


class Filter(Struct, frozen=True):
    """A filter as its user wrote it. The default matches every message."""

    tags: str = ""
    where: str = ""

    def __str__(self) -> str:
        parts = [f"tags {self.tags}"] * bool(self.tags) + [f"where {self.where}"] * bool(self.where)
        return ", ".join(parts) or "no filter"


class _Compiled(NamedTuple):
    form: object
    matcher: Matcher | None


def filter_of(tags: str, where: str) -> Filter | None:
    """Return the filter that a request states, or None if it states none. Raises Refused."""
    if not tags and not where:
        return None
    _compiled(Filter(tags, where))
    tags, where = tags.strip(), where.strip()
    return Filter("" if tags == ANY_TAG else tags, where) if tags or where else None


def matcher_of(given: Filter | None) -> Matcher | None:
    """Return the function that evaluates a filter, or None if every message matches. Raises Refused."""
    return None if given is None else _compiled(given).matcher


def passes(record: Record, tags: str, where: str) -> bool:
    """Return whether a message matches a stored filter."""
    matcher = matcher_of(Filter(tags, where))
    return matcher is None or matcher(record)


def long_matcher_of(given: Filter | None) -> Matcher | None:
    """Like `matcher_of`, for a filter that is not stored, and may have long lists of texts."""
    if given is None or len(given.where.encode(errors="replace")) <= WHERE_BYTES_MAX:
        return matcher_of(given)
    return _long_compiled(given).matcher


def is_same(first: Filter, second: Filter) -> bool:
    """Return whether two filters differ at most in spacing, the case of keywords and the order of tags."""
    return first == second or _compiled(first).form == _compiled(second).form


def conflict(group: str, topic: str, current: Filter) -> Refused:
    """Return the error for a filter that differs from that of a group's live consumers."""
    return Refused(
        Error.FILTER_CONFLICT,
        f"group {group} on {topic} has {current}",
        message="A live consumer of the group has another filter on this topic.",
        hint="Use that filter or another group, or stop those consumers first. One that polls counts as live for 10 s.",
    )


@lru_cache(maxsize=COMPILED_MAX)
def _compiled(given: Filter) -> _Compiled:
    return _compile(given, WHERE_BYTES_MAX)


@lru_cache(maxsize=LONG_COMPILED_MAX)
def _long_compiled(given: Filter) -> _Compiled:
    return _compile(given, LONG_WHERE_BYTES_MAX)


def _compile(given: Filter, where_bytes_max: int) -> _Compiled:
    check_text(given.tags, 0, TAGS_BYTES_MAX, "tags")
    check_text(given.where, 0, where_bytes_max, "where")
    tags = _tags(given.tags)
    if not given.where.strip():
        return _Compiled((tags, None), (lambda record: record.tag in tags) if tags else None)
    # Importing the parser and building its tables takes tens of milliseconds.
    from tallymq.proto.broker_logic.sql import compile_condition, without_texts

    check_text(without_texts(given.where), 0, WHERE_BYTES_MAX, "where, without its texts,")
    form, holds = compile_condition(given.where)
    matcher: Matcher = (lambda record: record.tag in tags and holds(record)) if tags else holds
    return _Compiled((tags, form), matcher)


def _tags(text: str) -> frozenset[str]:
    """Return the tags of `a || b`, or an empty set for any tag."""
    if text.strip() in ("", ANY_TAG):
        return frozenset()
    position = 1
    for part in text.split("||"):
        if "|" in part:
            raise Refused(Error.ILLEGAL_FILTER, f"tags, position {position + part.index('|')}: separate tags with ||")
        if part.strip() == ANY_TAG:
            raise Refused(Error.ILLEGAL_FILTER, f"tags, position {position + part.index(ANY_TAG)}: * must stand alone")
        if not part.strip():
            raise Refused(Error.ILLEGAL_FILTER, f"tags, position {position}: a tag is missing")
        position += len(part) + 2
    return frozenset(part.strip() for part in text.split("||"))

"""Translates the selectors of both of RocketMQ's protocols to filters, whose own syntax is stricter."""

import re
from functools import lru_cache

from tallymq.proto.broker_logic.batches import TAG_BYTES_MAX
from tallymq.proto.broker_logic.filters import (
    ANY_TAG,
    COMPILED_MAX,
    LONG_COMPILED_MAX,
    LONG_WHERE_BYTES_MAX,
    TAGS_BYTES_MAX,
    WHERE_BYTES_MAX,
    Filter,
)
from tallymq.proto.broker_logic.validation import check_text

_NAME = re.compile(r"(?!(?:TRUE|FALSE|NULL)$)(?:[^\W0-9]|\$)[\w.$-]*", re.IGNORECASE)
_TOKEN = re.compile(r"""'[^']*'?|"[^"]*"?|--[^\n]*|/\*.*?(?:\*/|\Z)|[\w.$][\w.$-]*|<>|[!<>]=|\s+|.""", re.DOTALL)


def filter_for(text: str, *, is_sql: bool) -> Filter:
    """Return the filter that selects the same messages. It is not validated yet. Raises Refused if it is too long."""
    return (_long_translated if len(text) > WHERE_BYTES_MAX else _translated)(text, is_sql=is_sql)


def _translate(text: str, *, is_sql: bool) -> Filter:
    check_text(text, 0, LONG_WHERE_BYTES_MAX, "the filter")
    if text.strip() in ("", ANY_TAG):
        return Filter()
    return Filter(where=_condition(text.strip())) if is_sql else _tags(text.strip())


_translated, _long_translated = lru_cache(COMPILED_MAX)(_translate), lru_cache(LONG_COMPILED_MAX)(_translate)


def _tags(text: str) -> Filter:
    """RocketMQ passes over empty tags, and takes `a|b`, or `*` in a list, for a tag like any other."""
    parts = [each for each in text.split("||") if each.strip()]
    tags = [each.strip() for each in parts]
    is_unusual = any("|" in each or each == ANY_TAG or len(each.encode()) > TAG_BYTES_MAX for each in tags)
    if not is_unusual and len((joined := "||".join(parts)).encode()) <= TAGS_BYTES_MAX:
        return Filter(joined)
    texts = "','".join(each.replace("'", "''") for each in tags)
    return Filter(where=f"TAGS IN ('{texts}')")


def _condition(text: str) -> str:
    """Remove comments, quote the names that need it, and mark the second name of `a = b` as a header."""
    translated: list[str] = []
    left = comparator = ""
    for token in _TOKEN.findall(text):
        if token.isspace() or token.startswith("--") or (token.startswith("/*") and token.endswith("*/")):
            translated.append(" " * len(token))
            continue
        written = token
        if _NAME.fullmatch(token):
            written = f'"{token}"' if "$" in token else token
            if comparator in ("=", "<>", "!=") and _NAME.fullmatch(left):
                written = f"HEADER({written})"
        translated.append(written)
        left, comparator = comparator, token
    return "".join(translated)

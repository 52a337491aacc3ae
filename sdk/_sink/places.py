"""Finds where a value stands in a statement: beside which operators, and for which column.

`words` are the statement's tokens in upper case, and a span is a start and an end among them.
"""

import re
from collections.abc import Iterator, Sequence

Span = tuple[int, int]

_DEFAULTS = {"COALESCE", "IFNULL"}
_WRAPPERS = {"ABS", "CAST", "ROUND", *_DEFAULTS}
_VERBS = {"INSERT", "REPLACE", "UPDATE", "DELETE"}
_SEARCHING_VERBS = {"UPDATE", "DELETE", "MERGE"}
_ENDS = {",", ")", "FROM", "WHERE", "ON", "RETURNING", "ORDER", "LIMIT", "UNION"}
_MODIFIERS = re.compile(r"(?:(?:OR \w+|(?:LOW|HIGH)_PRIORITY|DELAYED|QUICK|IGNORE|INTO|FROM|ONLY) )*")
_CAST = re.compile(r"(?:::|AS) (?:NUMERIC|DECIMAL|REAL|FLOAT\d?|(?:BIG)?INT(?:EGER)?|SIGNED)\b(?: \([\d, ]+\))?")
_CLOSING = re.compile(r"(?:, [\w. ]+)?\)")
"""These three match tokens that are joined by spaces."""


def wrapped(words: Sequence[str], start: int, end: int) -> Span:
    """Return the span of a value with what wraps it as a number."""
    rest = " ".join(words[end:])
    if cast := _CAST.match(rest):
        return wrapped(words, start, end + len(cast[0].split()))
    if words[start - 1] == "(" and (closing := _CLOSING.match(rest)):
        if words[start - 2] in _WRAPPERS:
            return wrapped(words, start - 2, end + len(closing[0].split()))
        # Any other function may take text.
        if closing[0] == ")" and not words[start - 2].isidentifier():
            return wrapped(words, start - 1, end + 1)
    return start, end


def beside(words: Sequence[str], span: Span) -> set[str]:
    """Return the tokens around a wrapped value, except an operator that adds an interval."""
    start, end = wrapped(words, *span)
    following = words[end : end + 2]
    return {words[start - 1], *(() if "INTERVAL" in following else following[:1])}


def has_default(words: Sequence[str], place: int) -> bool:
    """Return whether a token is inside a function that replaces NULL."""
    return any(word in _DEFAULTS and items(words, at + 2)[-1][1] > place for at, word in enumerate(words[:place]))


def may_match_nothing(words: Sequence[str]) -> bool:
    """Return whether a statement looks for rows, and so changes nothing if it finds none.

    The conflict clause of an INSERT does not count: it applies to a row that is there.
    """
    # These verbs also follow DO, KEY and FOR, where they begin no statement.
    if any(word in _SEARCHING_VERBS and (at == 0 or words[at - 1] in "()") for at, word in enumerate(words)):
        return True
    depth = 0
    for word in words:
        depth += (word == "(") - (word == ")")
        if depth == 0 and word in ("VALUES", "SET"):
            return False
        if word in ("FROM", "WHERE"):
            return True
    return False


def table(dialect: str, words: Sequence[str]) -> Span:
    """Return the span of the first table that the statement changes, which is empty if that is unclear."""
    # On MySQL, a statement on several tables may name an alias first.
    if dialect == "mysql" and (words[0] == "WITH" or "USING" in words):
        return 0, 0
    for at, word in enumerate(words):
        is_verb = word in _VERBS and (at == 0 or words[at - 1] in "()")
        if is_verb and (modifiers := _MODIFIERS.match(" ".join(words[at + 1 :]))):
            start = end = at + 1 + len(modifiers[0].split())
            while "." in words[end + 1 : end + 2]:
                end += 2
            if "(" not in words[start : start + 1] and (word != "DELETE" or words[start - 1] == "FROM"):
                return start, end + 1
    return 0, 0


def inserted(dialect: str, words: Sequence[str], columns: Sequence[str]) -> dict[Span, str]:
    """Return the column of each value of an INSERT. `columns` are those of its table, in order."""
    words, at = [*words, "", ""], table(dialect, words)[1]
    at += 2 * (words[at] == "AS")
    if words[at] == "(":
        names = items(words, at + 1)
        columns, at = [unquoted(words[start]) for start, _end in names], names[-1][1] + 1
    at += 3 * ("OVERRIDING" in words[at : at + 1])
    rows = [items(words, at + 1)] if "SELECT" in words[at : at + 1] else []
    while words[at : at + 2] in (["VALUES", "("], ["VALUE", "("], [",", "("]):
        rows.append(items(words, at + 2))
        at = rows[-1][-1][1] + 1
    # Only PostgreSQL lets a row omit the last columns. Elsewhere a short row has a * or skips an invisible column.
    rows = [row for row in rows if len(row) == len(columns) or dialect == "postgresql"]
    return {span: name for row in rows for span, name in zip(row, columns, strict=False)}


def equated(words: Sequence[str], start: int, end: int) -> str:
    """Return the column in `column = value`, or an empty string. In a subquery it could be another table's."""
    before = {"SET", "UPDATE", ",", *(() if "SELECT" in words else ("WHERE", "AND", "OR"))}
    is_whole = set(words[end : end + 1]) <= {*_ENDS, "AND", "OR"}
    return unquoted(words[start - 2]) if is_whole and words[start - 1] == "=" and words[start - 3] in before else ""


def upserted(words: Sequence[str], column: str) -> Iterator[Span]:
    """Yield where an upsert reads a column's new value: excluded.x, VALUES(x), or through MySQL's row alias."""
    rows = {"EXCLUDED", *re.findall(r"\) AS (\w+) ON DUPLICATE", " ".join(words))}
    for at, word in enumerate(words):
        if unquoted(word) == column:
            if words[at - 1] == "." and words[at - 2] in rows:
                yield at - 2, at + 1
            elif words[at - 1] == "(" and words[at - 2] in ("VALUES", "VALUE"):
                yield at - 2, at + 2


def items(words: Sequence[str], start: int) -> list[Span]:
    """Split the list that begins at `start` at its commas."""
    found, depth = [], 0
    for at, word in enumerate(words[start:], start):
        if depth == 0 and (word in _ENDS or not word):
            found.append((start, at))
            if word != ",":
                return found
            start = at + 1
        depth += (word in ("(", "[")) - (word in (")", "]"))
    return [*found, (start, len(words))]


def unquoted(word: str) -> str:
    """Return a name without its quotes."""
    return word.strip('"`[]')

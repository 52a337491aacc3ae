"""Follows a parameter to the column that stores it or is compared with it, and so finds its type.

MySQL and SQLite infer no types for parameters. A value is followed only through what certainly keeps its meaning.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from tallymq._sink import places
from tallymq._sink.column_types import MOMENTS, NUMBERS, UNKNOWN, ColumnType, ZoneUse, type_named
from tallymq._sink.places import Span

_CHOOSERS = {"COALESCE": 0, "IFNULL": 0, "GREATEST": 0, "LEAST": 0, "IF": 1, "IIF": 1}
"""Functions that return one of their arguments, with the position of the first that they may return."""
_COMPARISONS = {"=", "<", ">", "<=", ">=", "<>", "!=", "<=>"}
_OPENERS = {"WHERE", "AND", "OR", "NOT", "WHEN", "ON", "(", ","}
_CLOSERS = {"", "AND", "OR", "THEN", ")", ",", "ORDER", "LIMIT", "RETURNING", "SET"}
_TIME_CAST = re.compile(r":: (?:TIMESTAMPTZ|TIMESTAMP|DATE)\b(?: \( \d \))?(?: WITH(?:OUT)? TIME ZONE)?")
"""It matches tokens that are joined by spaces."""
_LOCAL_PART = re.compile(
    r"\$1 :: TIMESTAMPTZ (?:\) )?:: (?:DATE|TIME|TIMESTAMP)\b"
    r"|\b(?:(?:DATE|TO_CHAR) \( \$1 :: TIMESTAMPTZ [,)]"
    r"|(?:DATE_TRUNC|DATE_PART|EXTRACT) \( (?!'?EPOCH)\S+ (?:,|FROM) \$1 :: TIMESTAMPTZ \))"
)
"""Casts and functions that read the instant $1 on the session's clock."""
_KEEPS_INSTANT = re.compile(r"\b(?:AT TIME ZONE|TIMEZONE|EPOCH)\b")


class Destination(NamedTuple):
    """Where a parameter's value goes."""

    type: ColumnType | None
    """None if the statement does not show the type."""
    column: str = ""
    """The column that stores the value, or adds it to a sum."""
    is_conditional: bool = False
    is_cast: bool = False
    """Whether the value passes an explicit cast."""


class Destinations:
    """The destinations in one statement. `columns` are those of the table that it changes, by upper-case name."""

    def __init__(self, dialect: str, words: Sequence[str], columns: Mapping[str, ColumnType]) -> None:
        self._dialect, self._columns = dialect, columns
        # The padding is also what an index before the start finds.
        self._words = [*words, *[""] * 8]
        start, end = places.table(dialect, words)
        alias = self._words[end + (self._words[end] == "AS")]
        self._qualifiers = {places.unquoted(each) for each in (*words[start:end][-1:], alias)}
        # An INSERT without a column list skips generated columns only on SQLite.
        names = [name for name, each in columns.items() if dialect != "sqlite" or not each.is_generated]
        self.inserted = places.inserted(dialect, words, names) if columns else {}
        """The column of each value of an INSERT."""
        self._stored = self.inserted | self._assigned()

    def of(self, place: int) -> Destination:
        """Return the destination of the parameter at this position."""
        words, span = self._words, (place, place + 1)
        cast, is_conditional, is_rounded = None, False, False
        while True:
            if (wider := places.wrapped(words, *span)) != span:
                added = {*words[wider[0] : span[0]], *words[span[1] : wider[1]]}
                is_rounded |= not added.isdisjoint({"ROUND", "AS", "::"})
            elif found := self._cast(*span):
                wider, cast = found[0], cast or found[1]
            elif (wider := self._chosen(*span)) != span:
                is_conditional |= words[wider[0]] in ("CASE", "IF", "IIF", "NULLIF")
            else:
                break
            span = wider
        name = self._stored.get(span) or self._summed(span)
        column = self._columns.get(name)
        if is_rounded:
            # The statement says itself how the value becomes a number.
            is_number = column is not None and column.kind in NUMBERS
            return Destination(replace(column, kind="decimal") if column and is_number else UNKNOWN)
        if cast and self._dialect != "postgresql":
            return Destination(self._for_cast(cast, span), "", is_conditional, is_cast=True)
        is_cast = cast is not None or words[span[1]] == "::"
        if column is not None:
            return Destination(column, name, is_conditional, is_cast)
        return Destination(self._compared(*span), "", is_conditional, is_cast)

    def zone_use(self, place: int, kind: str) -> ZoneUse | None:
        """Return how PostgreSQL applies the session's zone to the parameter at this position, which has this kind."""
        if kind not in MOMENTS:
            return None
        destination = self.of(place)
        span = next((each for each in self._stored if each[0] <= place < each[1]), (place, place))
        expression = self._words[slice(*span)]
        if destination.type is None or destination.type.kind == "text":
            if kind != "instant":
                return ZoneUse.POSSIBLE
            if self._is_made_local(place, span, is_cast=destination.is_cast):
                return ZoneUse.COMPUTED
            return ZoneUse.POSSIBLE if destination.type or self._stays_instant(place, span) else ZoneUse.HIDDEN
        if destination.type.kind not in MOMENTS or (kind == "instant") == (destination.type.kind == "instant"):
            return None
        if kind != "instant":
            return ZoneUse.ADDED if kind == "timestamp" else ZoneUse.POSSIBLE
        if "GREATEST" in expression or "LEAST" in expression:
            return ZoneUse.COMPUTED
        return ZoneUse.CAST_AWAY if destination.is_cast else ZoneUse.DROPPED

    def _is_made_local(self, place: int, stored: Span, *, is_cast: bool) -> bool:
        """Return whether the statement computes a local time, or a part of one, from the instant at this position."""
        marked = " ".join([*self._words[:place], "$1", *self._words[place + 1 :]])
        expression = self._words[slice(*stored)]
        kind = self._kind(self._stored.get(stored, ""))
        if _LOCAL_PART.search(marked):
            return True
        if _KEEPS_INSTANT.search(" ".join(expression)):
            return False
        if is_cast:
            return kind in ("date", "timestamp", "time", "text", *NUMBERS)
        return kind in ("date", "timestamp") and "SELECT" not in expression

    def _stays_instant(self, place: int, stored: Span) -> bool:
        """Return whether the statement shows that it does not read the instant at this position as a local time."""
        words = self._words
        expression = " ".join(words[slice(*stored)])
        if self._kind(self._stored.get(stored, "")) == "instant" or _KEEPS_INSTANT.search(expression):
            return True
        if self.has_cast(place):
            return False
        # PostgreSQL took the type from the column or the other operand, unless this is a function's argument.
        if words[place - 1] in ("(", ","):
            return words[self._unmatched(place - 1, -1, "(", ")") - 1] in ("VALUES", "IN")
        is_named_argument = "".join(words[place - 2 : place]) in ("=>", ":=")
        return not is_named_argument and words[place - 1] not in ("THEN", "ELSE")

    def null_marker(self, place: int) -> int | None:
        """Return the position of the constant in `NULLIF(:field, constant)`, if the parameter stands there."""
        if self._words[place - 2 : place] != ["NULLIF", "("]:
            return None
        start, end = places.items(self._words, place)[-1]
        return start if end == start + 1 and re.match(r"['\d]", self._words[start]) else None

    def has_cast(self, place: int) -> bool:
        """Return whether the parameter at this position is cast, also from inside parentheses."""
        end = place + 1
        while self._words[end] == ")" and self._words[2 * place - end] == "(":
            end += 1
        return self._words[end] == "::" or self.of(place).is_cast

    def _for_cast(self, cast: ColumnType, span: Span) -> ColumnType:
        """MySQL has no cast to TIMESTAMP, and reads a DATETIME for such a column in the session's zone."""
        around = [self._columns.get(name) for (start, end), name in self._stored.items() if start <= span[0] < end]
        instants = (each for each in (*around, self._compared(*span)) if each and each.kind == "instant")
        return next(instants, cast) if cast.kind == "timestamp" else cast

    def _assigned(self) -> dict[Span, str]:
        """Return the column of each value after SET or ON DUPLICATE KEY UPDATE."""
        words, found = self._words, {}
        for at, word in enumerate(words):
            if word == "SET" or (word == "UPDATE" and words[at - 1] == "KEY"):
                for start, end in places.items(words, at + 1):
                    name, after = self._column_at(start)
                    if name and words[after] == "=":
                        found[after + 1, end] = name
        return found

    def _column_at(self, start: int) -> tuple[str, int]:
        """Return the column of the table that is named here, or an empty string, and where the name ends."""
        words = self._words
        is_qualified = words[start + 1] == "."
        name = places.unquoted(words[start + 2 * is_qualified])
        is_own = name in self._columns and (not is_qualified or places.unquoted(words[start]) in self._qualifiers)
        return name if is_own else "", start + 1 + 2 * is_qualified

    def _cast(self, start: int, end: int) -> tuple[Span, ColumnType] | None:
        words = self._words
        if cast := _TIME_CAST.match(" ".join(words[end : end + 8])):
            return (start, end + len(cast[0].split())), UNKNOWN
        if words[start - 2] == "CAST" and words[start - 1] == "(" and words[end] == "AS":
            stop = places.items(words, end + 1)[-1][1]
            named = type_named(self._dialect, words[end + 1].lower())
            return (start - 2, stop + 1), UNKNOWN if named.kind == "other" else named
        return None

    def _chosen(self, start: int, end: int) -> Span:
        """Return the span of the CASE or the function that may return this value unchanged, or else the same span."""
        words = self._words
        if words[start - 1] in ("THEN", "ELSE") and words[end] in ("WHEN", "ELSE", "END"):
            return self._unmatched(start - 1, -1, "CASE", "END"), self._unmatched(end, 1, "END", "CASE") + 1
        if words[start - 1] in ("(", ",") and words[end] in (",", ")"):
            opening = self._unmatched(start - 1, -1, "(", ")")
            function, arguments = words[opening - 1], places.items(words, opening + 1)
            chosen = arguments[:1] if function == "NULLIF" else arguments[_CHOOSERS.get(function, len(arguments)) :]
            if (start, end) in chosen:
                return opening - 1, arguments[-1][1] + 1
        return start, end

    def _unmatched(self, at: int, step: int, wanted: str, counterpart: str) -> int:
        """Return the position of the nearest token that no counterpart balances, or else the statement's edge."""
        depth = 0
        while at > 0 and self._words[at]:
            depth += (self._words[at] == counterpart) - (self._words[at] == wanted)
            if depth < 0:
                break
            at += step
        return at

    def _summed(self, span: Span) -> str:
        """Return the integer column that gets a sum of integers and this value, so that a fraction would be rounded."""
        for (start, end), name in self._stored.items():
            if start <= span[0] and span[1] <= end and self._kind(name) == "integer":
                is_sum = all(
                    re.fullmatch(r"[-+(),]|\d+|:[^:].*|ABS|COALESCE|IFNULL|VALUES?", word)
                    or self._kind(places.unquoted(word)) == "integer"
                    or (word == "." and not self._words[at - 1].isdecimal())
                    or self._words[at + 1] == "."
                    for at, word in enumerate(self._words[start:end], start)
                )
                return name if is_sum else ""
        return ""

    def _kind(self, name: str) -> str:
        return self._columns[name].kind if name in self._columns else ""

    def _compared(self, start: int, end: int) -> ColumnType | None:
        """Return the type for a value that is compared with a column, or that a keyword shows to need none."""
        words = self._words
        if words[end] == "IS" or words[start - 1] in ("INTERVAL", "LIKE", "LIMIT"):
            return UNKNOWN
        column = self._columns.get(places.equated(words[:-8], start, end))
        if column is None and (column := self._columns.get(self._other_side(start, end))):
            if column.kind in (*NUMBERS, "text"):
                # The database compares these without rounding either side.
                return UNKNOWN
            if column.kind == "date":
                return replace(column, kind="timestamp") if self._dialect == "mysql" else column
        # MySQL compares JSON with the string or the number itself.
        return UNKNOWN if column and "json" in column.kind else column

    def _other_side(self, start: int, end: int) -> str:
        """Return the column in a comparison, a BETWEEN or an IN. After a SELECT it could be another table's."""
        words = self._words
        if self._is_in_query(start):
            return ""
        if words[start - 1] in _OPENERS and words[end] in _COMPARISONS:
            name, after = self._column_at(end + 1)
            return name if words[after] in _CLOSERS else ""
        operator = start - 1
        if words[operator] == "AND" and words[operator - 2] == "BETWEEN":
            operator -= 2
        elif words[operator] in ("(", ","):
            operator = self._unmatched(operator, -1, "(", ")") - 1
        is_list = words[operator] == "IN"
        if words[end] not in _CLOSERS or not (
            is_list or words[operator] == "BETWEEN" or (operator == start - 1 and words[operator] in _COMPARISONS)
        ):
            return ""
        operator -= words[operator - 1] == "NOT"
        first = operator - (3 if words[operator - 2] == "." else 1)
        return self._column_at(first)[0] if words[first - 1] in _OPENERS else ""

    def _is_in_query(self, at: int) -> bool:
        depth = 0
        for word in reversed(self._words[:at]):
            depth = max(0, depth + (word == ")") - (word == "("))
            if depth == 0 and word in ("SELECT", "UPDATE", "DELETE"):
                return word == "SELECT"
        return False

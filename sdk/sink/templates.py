"""Turns a statement with `:field` parameters into the driver's form."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from tallymq.exceptions import ConfigurationError
from tallymq.sink.fields import FIELD, Field
from tallymq.sink.values import Parameter
from tallymq.types import Message

_VERBS = {
    # A procedure cannot commit its caller's transaction here. On MySQL it can.
    "postgresql": ("INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "SELECT", "CALL"),
    "mysql": ("INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "SELECT"),
    "sqlite": ("INSERT", "UPDATE", "DELETE", "REPLACE", "WITH"),
}
_COMMENT = r"/\*.*?\*/|--[^\n]*"
_QUOTED = r"""'[^']*'|"[^"]*"|`[^`]*`"""
_SYNTAX = {
    "postgresql": (_COMMENT, rf"\b[eE]'(?:[^'\\]|\\.|'')*'|{_QUOTED}|(?P<tag>\$(?!\d)\w*\$).*?(?P=tag)", r"\$\d+"),
    "mysql": (r"/\*.*?\*/|(?:--\s|#)[^\n]*", r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`""", r"\?"),
    "sqlite": (_COMMENT, rf"{_QUOTED}|\[[^]]*]", r"\?"),
}
"""The comments, quoted texts and positional parameters of each dialect."""
_ARITHMETIC, _COMPARISONS = {"+", "-", "*", "/", "%"}, {"<", ">", "<=", ">=", "BETWEEN"}
_WRAPPERS = {"ABS", "CAST", "COALESCE", "IFNULL", "ROUND"}
_CAST = re.compile(r"(?:::|AS) (?:NUMERIC|DECIMAL|REAL|FLOAT\d?|(?:BIG)?INT(?:EGER)?|SIGNED)\b(?: \([\d, ]+\))?")
_CLOSING = re.compile(r"(?:, [\d. ]+)?\)")
"""These two match tokens that are joined by spaces."""


class Template:
    """A statement. `parts` is the text around its parameters, and `words` has its tokens in upper case."""

    def __init__(
        self, dialect: str, parts: Sequence[str], parameters: Sequence[Parameter], words: Sequence[str] = ()
    ) -> None:
        self.parts, self.parameters, self.words = parts, parameters, words
        self.reads_body = any(each.field.is_in_body for each in parameters)
        if dialect == "postgresql":
            self.sql = parts[0] + "".join(f"${number}{part}" for number, part in enumerate(parts[1:], 1))
        elif dialect == "mysql":
            self.sql = "%s".join(part.replace("%", "%%") for part in parts)
        else:
            self.sql = "?".join(parts)

    def values(self, message: Message, document: object) -> list[object]:
        """Return the parameters for a message. Raises Reject."""
        return [each.value(message, document) for each in self.parameters]


def parse(dialect: str, sql: str) -> Template:
    """Return the template of one statement. Raises ConfigurationError."""
    comment, quoted, positional = _SYNTAX[dialect]
    pattern = (
        rf"(?P<comment>{comment})|{quoted}|(?<!\w):(?P<field>{FIELD})|(?P<positional>{positional})"
        r"|\w[\w$]*|::|->>?|[<>]=|\S"
    )
    tokens = [each for each in re.finditer(pattern, sql, re.DOTALL) if not each["comment"]]
    if tokens and tokens[-1][0] == ";":
        sql = sql[: tokens.pop().start()]
    words = [each[0].upper() for each in tokens]
    if ";" in words:
        raise ConfigurationError("--sql takes one statement.", hint="Repeat --sql for each.")
    if not words or words[0] not in _VERBS[dialect]:
        raise ConfigurationError(f"On this database, --sql begins with one of {', '.join(_VERBS[dialect])}.")
    parts, parameters, end = [], [], 0
    for place, token in enumerate(tokens):
        if token["positional"]:
            raise ConfigurationError(f"{token[0]} names no field.", hint="Write parameters like :amount or :@key.")
        if re.fullmatch(f"':{FIELD}'", token[0]):
            raise ConfigurationError(f"{token[0]} is a constant text.", hint="Write a parameter without quotes.")
        if token["field"]:
            parameters.append(_parameter(dialect, Field.parse(token["field"]), words, place))
            parts.append(sql[end : token.start()])
            end = token.end()
    # On SQLite, the text '-5' would pass `:amount > 0`, and then be added as a number.
    numbers = {each.field.name for each in parameters if each.is_operand}
    parameters = [
        replace(each, is_operand=True) if each.is_compared and each.field.name in numbers else each
        for each in parameters
    ]
    return Template(dialect, [*parts, sql[end:]], parameters, words)


def _parameter(dialect: str, field: Field, words: Sequence[str], place: int) -> Parameter:
    beside = _beside(words, place, place + 1)
    is_matched = "WHERE" in words[:place] and any(
        re.fullmatch(r"= [\w`].*", " ".join(words[place + step :: step][:2])) for step in (-1, 1)
    )
    return Parameter(dialect, field, bool(beside & _ARITHMETIC), bool(beside & _COMPARISONS), is_matched)


def _beside(words: Sequence[str], start: int, end: int) -> set[str]:
    """Return the tokens around a value and what wraps it as a number, except an operator that adds an interval."""
    rest = " ".join(words[end:])
    if cast := _CAST.match(rest):
        return _beside(words, start, end + len(cast[0].split()))
    if words[start - 1] == "(" and (closing := _CLOSING.match(rest)):
        end += len(closing[0].split())
        if words[start - 2] in _WRAPPERS:
            return _beside(words, start - 2, end)
        # Any other function may take text.
        return set() if words[start - 2].isidentifier() else _beside(words, start - 1, end)
    following = words[end : end + 2]
    return {words[start - 1], *(() if "INTERVAL" in following else following[:1])}

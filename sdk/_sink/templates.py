"""Turns a statement with `:field` parameters into the driver's form."""

import functools
import re
from collections.abc import Sequence
from dataclasses import replace

import xxhash

from tallymq._db import lexer
from tallymq._sink import places
from tallymq._sink.column_types import UNKNOWN, Columns, ColumnType
from tallymq._sink.destinations import Destination, Destinations
from tallymq._sink.fields import FIELD, Field
from tallymq._sink.readings import Reader
from tallymq._sink.values import Parameter, Unusable
from tallymq.exceptions import ConfigurationError
from tallymq.types import Message

_VERBS = {
    # A procedure cannot commit its caller's transaction here. On MySQL it can.
    "postgresql": ("INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "SELECT", "CALL"),
    "mysql": ("INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "SELECT"),
    "sqlite": ("INSERT", "UPDATE", "DELETE", "REPLACE", "WITH"),
}
_PARAMETER = rf"(?<!\w):({FIELD})"
_POSITIONAL = {"postgresql": r"\$\d+", "mysql": r"\?", "sqlite": r"\?"}
_WORD_OR_OPERATOR = r"\w[\w$]*|::|->>?|<=>|<>|[<>!]=|\S"
_ARITHMETIC = {"+", "-", "*", "/", "%"}
_COMPARISONS = {"<", ">", "<=", ">=", "<>", "<=>", "BETWEEN"}
_OVERFLOW = "ABS(-9223372036854775807 - 1)"
"""Fails on MySQL and SQLite, but only if it is evaluated."""


class Template:
    """A statement. `parts` is the text around its parameters, and `words` has its tokens in upper case.

    `table` is the one that it changes, if that is known.
    """

    untyped: Sequence[str] = ()
    """The fields that stand where the statement does not show their type."""
    normal_form: Sequence[str] = ()
    """The tokens, in upper case except where case matters: in quotes and in the names of fields."""
    unusable: Unusable | None = None
    """The first value that `without_unusable` has replaced."""

    def __init__(
        self,
        dialect: str,
        parts: Sequence[str],
        parameters: Sequence[Parameter],
        words: Sequence[str] = (),
        table: str = "",
    ) -> None:
        self.parts = parts
        self.parameters = parameters
        self.words = words
        self.table = table
        self.reads_body = any(each.field.is_in_body for each in parameters)
        if dialect == "postgresql":
            self.sql = parts[0] + "".join(f"${number}{part}" for number, part in enumerate(parts[1:], 1))
        elif dialect == "mysql":
            self.sql = "%s".join(part.replace("%", "%%") for part in parts)
        else:
            self.sql = "?".join(parts)

    def values(self, message: Message, document: object, reader: Reader) -> list[object]:
        """Return the parameters for a message. Raises Reject."""
        return [each.value(message, document, reader) for each in self.parameters]

    def without_unusable(self, values: list[object]) -> tuple[Template, list[object]]:
        """Return the statement with an integer overflow in place of each Unusable, and the remaining values."""
        unusable = next((each for each in values if isinstance(each, Unusable)), None)
        if unusable is None:
            return self, values
        parts = [self.parts[0]]
        parameters = []
        for parameter, value, part in zip(self.parameters, values, self.parts[1:], strict=True):
            if isinstance(value, Unusable):
                parts[-1] += _OVERFLOW + part
            else:
                parts.append(part)
                parameters.append(parameter)
        template = Template(self.parameters[0].dialect, parts, parameters, self.words, self.table)
        template.unusable = unusable
        return template, [each for each in values if not isinstance(each, Unusable)]

    @functools.cached_property
    def versioned_sql(self) -> str:
        """The text, which differs for other types. A statement that PostgreSQL has prepared keeps its first types."""
        return f"{self.sql}\n-- {xxhash.xxh64_hexdigest(repr([each.type for each in self.parameters]).encode())}"


def parse(dialect: str, sql: str, columns: Columns = (), types: Sequence[ColumnType] = ()) -> Template:
    """Return the template of one statement. Raises ConfigurationError.

    `columns` are those of its table, and `types` those of its parameters if the database infers them.
    """
    tokens = _tokens(dialect, sql)
    if tokens and tokens[-1].text == ";":
        sql = sql[: tokens.pop().start]
    words = [each.text.upper() for each in tokens]
    if ";" in words:
        raise ConfigurationError("--sql takes one statement.", hint="Repeat --sql for each.")
    if not words or words[0] not in _VERBS[dialect]:
        raise ConfigurationError(f"On this database, --sql begins with one of {', '.join(_VERBS[dialect])}.")
    destinations = Destinations(dialect, words, {name.upper(): each for name, each in columns})
    table = "".join(each.text for each in tokens[slice(*places.table(dialect, words))])
    inferred = iter(types)
    found = []
    parts = []
    parameters = []
    end = 0
    for place, token in enumerate(tokens):
        if re.fullmatch(_POSITIONAL[dialect], token.text):
            raise ConfigurationError(f"{token.text} names no field.", hint="Write parameters like :amount or :@key.")
        if re.fullmatch(f"['\"]:{FIELD}['\"]", token.text):
            raise ConfigurationError(f"{token.text} is a constant text.", hint="Write a parameter without quotes.")
        if field := re.fullmatch(_PARAMETER, token.text):
            inserted_as = destinations.inserted.get(places.wrapped(words, place, place + 1))
            parameter = _parameter(dialect, Field.parse(field[1]), words, place, inserted_as)
            found.append(destinations.of(place))
            parameter = _typed(parameter, found[-1], next(inferred, None))
            marker = destinations.null_marker(place)
            zone_use = destinations.zone_use(place, parameter.type.kind) if dialect == "postgresql" else None
            parameter = replace(
                parameter,
                place=f"{table}.{found[-1].column.lower()}" if found[-1].column else "",
                null_marker=None if marker is None else tokens[marker].text,
                is_inserted=words[0] in ("INSERT", "REPLACE"),
                is_cast=destinations.has_cast(place),
                zone_use=zone_use,
                selects_zone=zone_use is not None and (found[-1].type or UNKNOWN).kind != "text",
            )
            parameters.append(parameter)
            parts.append(sql[end : token.start])
            end = token.end
    # On SQLite, the text '-5' would pass `:amount > 0`, and then be added as a number.
    numbers = {each.field.name for each in parameters if each.is_number}
    parameters = [
        replace(each, is_operand=True) if each.is_compared and each.field.name in numbers else each
        for each in parameters
    ]
    template = Template(dialect, [*parts, sql[end:]], parameters, words, table)
    template.normal_form = [each.text.upper() if each.text.isidentifier() else each.text for each in tokens]
    pairs = list(zip(parameters, found, strict=True))
    if dialect != "postgresql":
        template.untyped = [each.field.name for each, where in pairs if where.type is None and not each.is_number]
    return template


def _tokens(dialect: str, sql: str) -> list[lexer.Token]:
    code = f"{_PARAMETER}|{_POSITIONAL[dialect]}|{_WORD_OR_OPERATOR}"
    # A server of another version skips MySQL's /*! ... */, and a value with */ in it would then become code.
    return [each for each in lexer.tokens(dialect, sql, code, reads_executable=False) if each.kind != lexer.COMMENT]


def _typed(parameter: Parameter, destination: Destination, inferred: ColumnType | None) -> Parameter:
    declared = destination.type or UNKNOWN
    if inferred is None:
        return replace(parameter, type=declared, column=destination.column, is_conditional=destination.is_conditional)
    # An inferred type lacks the column's length and scale.
    is_same = destination.column and re.sub(r"\(.*?\)", "", declared.name) == inferred.name
    return replace(parameter, type=replace(declared, oid=inferred.oid) if is_same else inferred)


def _parameter(dialect: str, field: Field, words: Sequence[str], place: int, inserted_as: str | None) -> Parameter:
    uses = [(place, place + 1), *(places.upserted(words, inserted_as) if inserted_as else ())]
    operands = [span[0] for span in uses if places.beside(words, span) & _ARITHMETIC]
    may_be_null = field.is_optional and not places.has_default(words, place)
    if may_be_null and not all(places.has_default(words, each) for each in operands):
        message = f":{field.name}? may be NULL, which would make the result of its arithmetic NULL."
        raise ConfigurationError(message, hint=f"Write :{field.name} or COALESCE(:{field.name}?, 0).")
    is_matched = "WHERE" in words[:place] and any(
        re.fullmatch(r"= [\w`].*", " ".join(words[place + step :: step][:2])) for step in (-1, 1)
    )
    return Parameter(dialect, field, bool(operands), bool(places.beside(words, uses[0]) & _COMPARISONS), is_matched)

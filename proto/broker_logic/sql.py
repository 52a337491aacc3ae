"""Compiles RocketMQ's subset of SQL-92 into a function of a record's tag and headers.

The logic has three values. A test is unknown (None) if its header is missing, or is not the number or boolean that the
test needs. A record matches only if the whole condition is true.
"""

import operator
import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, cast

from lark import Lark, Token, Tree, UnexpectedCharacters, UnexpectedToken

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.rocketmq_properties import LONG_TAG, NAMES, property_of
from tallymq.proto.messaging_pb2 import Record

DEPTH_MAX = 32
"""The deepest nesting of AND, OR and NOT."""
NUMBER_BYTES_MAX = 64
"""A longer header is not a number."""

_NUMBER = r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,3})?"
_TEXT = r"'(?:[^']|'')*'(?!')"
_TEXTS = rf"{_TEXT}(?:\s*,\s*{_TEXT})+"
"""A list of texts is one token, so that a long one costs the parser little."""
_GRAMMAR = rf"""
?any: all ("OR"i all)*
?all: term ("AND"i term)*
?term: "NOT"i term -> negation
     | "(" any ")"
     | value COMPARATOR value -> comparison
     | value COMPARATOR _HEADER value ")" -> two_headers
     | value [negated] "BETWEEN"i value "AND"i value -> between
     | value [negated] "IN"i "(" item ("," item)* ")" -> among
     | value [negated] method value -> substring
     | value "IS"i [negated] "NULL"i -> is_null
     | boolean
negated: "NOT"i
method: "CONTAINS"i -> contains | "STARTSWITH"i -> starts_with | "ENDSWITH"i -> ends_with
?value: NAME -> name | QUOTED_NAME -> name | TEXT -> text | NUMBER -> number | "NULL"i -> null | boolean
?item: value | TEXTS -> texts
boolean: "TRUE"i -> true | "FALSE"i -> false
COMPARATOR: "<=" | ">=" | "<>" | "!=" | "=" | "<" | ">"
NAME: /[^\W0-9][\w.\-]*/i
QUOTED_NAME: /"(?:[^"]|"")+"/
_HEADER.2: /HEADER\s*\(/i
TEXT: /{_TEXT}/
TEXTS.2: /{_TEXTS}/
NUMBER: /[+-]?[0-9]+[lL]\b|{_NUMBER}/
%ignore /\s+/
"""
_PARSER = Lark(
    _GRAMMAR,
    start="any",
    parser="lalr",
    lexer="basic",
    propagate_positions=True,
    lexer_callbacks={"TEXTS": lambda token: token.update(value=",".join(re.findall(_TEXT, token)))},
)
_IS_NUMBER = re.compile(rf"\s*{_NUMBER}\s*".encode()).fullmatch
_TAG = ""
"""The tag's key among a record's values. No header has an empty name."""

_Node = Tree[Token]
_Values = dict[str, bytes]
_Test = Callable[[_Values], bool | None]
_Operand = Callable[[_Values], Any]

_ORDERINGS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_METHODS: dict[str, Callable[[Any, Any], bool]] = {
    "contains": operator.contains,
    "starts_with": bytes.startswith,
    "ends_with": bytes.endswith,
}
_KINDS = {"text": "text", "number": "number", "true": "boolean", "false": "boolean"}
_BOOLEANS = {b"true": True, b"false": False}
_CONVERSIONS: dict[str, Callable[[bytes], object]] = {
    "number": lambda raw: Decimal(raw.decode()) if len(raw) <= NUMBER_BYTES_MAX and _IS_NUMBER(raw) else None,
    "boolean": lambda raw: _BOOLEANS.get(raw.lower()),
}


def compile_condition(text: str) -> tuple[object, Callable[[Record], bool]]:
    """Return a condition's syntax tree, for comparisons, and its function. Raises Refused ILLEGAL_FILTER."""
    try:
        tree = _PARSER.parse(text)
    except UnexpectedCharacters as error:
        problem = "this quote is not closed" if error.char in "'\"" else f"unexpected {error.char!r}"
        raise _illegal(cast("int", error.pos_in_stream), problem) from None
    except UnexpectedToken as error:
        if error.token.type == "$END":
            raise _illegal(len(text.rstrip()), "the condition is incomplete") from None
        raise _illegal(error.token.start_pos or 0, f"unexpected {error.token.value[:40]!r}") from None
    test = _test(tree, 0)
    properties = [name for name in NAMES - {"TAGS"} if name in text]

    def holds(record: Record) -> bool:
        values = {header.name: header.value for header in record.headers}
        if tag := record.tag:
            values[_TAG] = tag.encode()
        elif LONG_TAG in values:
            values[_TAG] = values[LONG_TAG]
        for name in properties:
            if name not in values and (value := property_of(record, name)):
                values[name] = value
        return test(values) is True

    return tree, holds


def without_texts(condition: str) -> str:
    """Return a condition with an empty text for each text or list of texts. Its size bounds the parser's work."""
    return re.sub(rf'("[^"]*")|{_TEXTS}|{_TEXT}', lambda found: found[1] or "''", condition)


def _illegal(index: int, problem: str) -> Refused:
    return Refused(Error.ILLEGAL_FILTER, f"where, position {index + 1}: {problem}")


def _test(node: _Node, depth: int) -> _Test:
    parts: list[Any] = node.children
    if node.data in ("any", "all", "negation"):
        if depth == DEPTH_MAX:
            raise _illegal(node.meta.start_pos, f"AND, OR and NOT are nested more than {DEPTH_MAX} deep")
        tests = [_test(part, depth + 1) for part in parts]
        return _negation(tests[0]) if node.data == "negation" else _joined(tests, decisive=node.data == "any")
    if node.data in ("true", "false"):
        return _operand(node, "boolean")
    if node.data == "comparison":
        return _comparison(*parts)
    if node.data == "two_headers":
        return _two_headers(*parts)
    subject, negated, *others = parts
    test = _predicate(node.data, subject, others)
    return test if negated is None else _negation(test)


def _predicate(kind: str, subject: _Node, others: list[_Node]) -> _Test:
    if kind == "between":
        low, high = others
        return _joined([_comparison(subject, ">=", low), _comparison(subject, "<=", high)], decisive=False)
    if kind == "among":
        tests = [_among(subject, each) for each in others]
        return tests[0] if len(tests) == 1 else _joined(tests, decisive=True)
    if kind == "substring":
        _check_constant(subject, others[1])
        return _binary(_METHODS[others[0].data], _operand(subject, "text"), _operand(others[1], "text"))
    value = _operand(subject, _KINDS.get(subject.data, "text"))
    return lambda values: value(values) is None


def _among(subject: _Node, item: _Node) -> _Test:
    if item.data != "texts":
        return _comparison(subject, "=", item)
    texts = frozenset(_unquoted(each).encode() for each in re.findall(_TEXT, str(item.children[0])))
    return _binary(operator.contains, lambda _: texts, _operand(subject, "text"))


def _two_headers(left: _Node, comparator: str, right: _Node) -> _Test:
    """Compare two headers as RocketMQ does: equality is unknown only if the left one alone is missing."""
    if right.data != "name":
        raise _illegal(right.meta.start_pos, "expected a name here")
    if comparator in _ORDERINGS:
        return _comparison(left, comparator, right)
    first, second = _operand(left, "text"), _operand(right, "text")

    def is_equal(values: _Values) -> bool | None:
        one, other = first(values), second(values)
        return None if one is None and other is not None else bool(one == other)

    return is_equal if comparator == "=" else _negation(is_equal)


def _comparison(left: _Node, comparator: str, right: _Node) -> _Test:
    """Compare as numbers for an ordering, and otherwise as the kind of the constant."""
    if comparator in _ORDERINGS:
        return _binary(_ORDERINGS[comparator], _operand(left, "number"), _operand(right, "number"))
    _check_constant(left, right)
    kind = _KINDS.get(left.data) or _KINDS.get(right.data, "text")
    return _binary(operator.eq if comparator == "=" else operator.ne, _operand(left, kind), _operand(right, kind))


def _check_constant(left: _Node, right: _Node) -> None:
    """Reject `region = eu` and `region = "eu"`. As a test of two headers, it would skip every message for good."""
    if left.data == right.data == "name":
        raise _illegal(right.meta.start_pos, "put text in single quotes")


def _operand(node: _Node, kind: str) -> _Operand:
    """Return a function that yields a header or a constant as text (bytes), a number or a boolean."""
    if node.data == "null":
        raise _illegal(node.meta.start_pos, "write IS NULL or IS NOT NULL")
    written = str(node.children[0]) if node.children else ""
    if node.data == "name":
        name = _TAG if written.upper() == "TAGS" else _unquoted(written) if written[0] == '"' else written
        if kind == "text":
            return lambda values: values.get(name)
        convert = _CONVERSIONS[kind]
        return lambda values: convert(values[name]) if name in values else None
    if _KINDS[node.data] != kind:
        raise _illegal(node.meta.start_pos, f"expected {kind if kind == 'text' else 'a ' + kind} here")
    constant: object = node.data == "true"
    if kind != "boolean":
        constant = Decimal(written.rstrip("lL")) if kind == "number" else _unquoted(written).encode()
    return lambda _: constant


def _unquoted(written: str) -> str:
    return written[1:-1].replace(2 * written[0], written[0])


def _binary(function: Callable[[Any, Any], Any], left: _Operand, right: _Operand) -> _Test:
    def test(values: _Values) -> bool | None:
        first, second = left(values), right(values)
        return None if first is None or second is None else bool(function(first, second))

    return test


def _negation(inner: _Test) -> _Test:
    return lambda values: None if (result := inner(values)) is None else not result


def _joined(tests: Sequence[_Test], *, decisive: bool) -> _Test:
    """Return OR, which one true test decides, or AND, which one false test decides."""

    def test(values: _Values) -> bool | None:
        outcome: bool | None = not decisive
        for each in tests:
            result = each(values)
            if result is decisive:
                return decisive
            if result is None:
                outcome = None
        return outcome

    return test

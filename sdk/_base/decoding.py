"""Decodes a JSON body into a type: with pydantic if the type contains a pydantic class, otherwise with msgspec.

Both libraries quote the input in their errors. Errors end up in logs and dead letters, so only the parts that come
from the type are passed on.
"""

import functools
import json
import re
import typing
from collections.abc import Callable, Iterator, Mapping
from decimal import Decimal
from typing import Any

from tallymq._base.optional import load

_Decoder = Callable[[bytes], Any]

ERRORS_MAX = 5
"""How many of pydantic's errors are reported."""
_LONG_NUMBER = re.compile(rb"[:,\[]\s*-?[\d.]{16}")
"""A float keeps every number of up to 15 digits."""
_MSGSPEC_PATH = re.compile(r" - at (?:`key` in )?`(\$[\w.\[\]]*)`\Z")
_MSGSPEC_WITHOUT_INPUT = re.compile(
    r"Expected `[^`]+`(, got `\w+`)?"
    r"|Expected `\w+` (of length )?[<>]=? [-\d.]+"
    r"|Object missing required field `[^`]+`"
    r"|Invalid (enum value|UUID|decimal string|RFC3339 encoded \w+|ISO8601 duration)"
)


class Mismatch(Exception):
    """The body does not fit the type. The message contains nothing from the body."""


def decode(body: bytes, target: Any) -> Any:  # noqa: ANN401 - any type annotation, and its instance
    """Return the body as an instance of `target`. Raises Mismatch, and TypeError for a type that is not supported."""
    try:
        hash(target)
    except TypeError:
        return _decoder(target)(body)
    return _cached_decoder(target)(body)


def check_target(target: object) -> None:
    """Raise TypeError or NameError if no body can be decoded into `target`."""
    _decoder(target)


def _decoder(target: object) -> _Decoder:
    classes = set(_classes(target, set()))
    if any(hasattr(each, "__pydantic_validator__") for each in classes):
        run = _pydantic_decoder(target, {name for each in classes for name in _field_names(each)})
        decimals = {name for each in classes for name in _decimal_fields(each)}
        return lambda body: run(_with_quoted_decimals(body, decimals))
    return _msgspec_decoder(target)


_cached_decoder = functools.lru_cache(maxsize=256)(_decoder)


def _classes(annotation: object, seen: set[type]) -> Iterator[type]:
    """Yield every class that an annotation mentions, directly or through fields."""
    origin: Any = typing.get_origin(annotation) or annotation
    parts = [*typing.get_args(annotation)]
    if type(origin).__name__ == "TypeAliasType" and origin not in seen:
        seen.add(origin)
        parts.append(origin.__value__)
    elif isinstance(origin, type) and origin not in seen:
        seen.add(origin)
        yield origin
        parts += _fields(origin).values()
    for part in parts:
        yield from _classes(part, seen)


def _fields(kind: type) -> dict[str, object]:
    if hasattr(kind, "model_fields"):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    try:
        return typing.get_type_hints(kind)
    except NameError:
        # The decoding library reports an unresolvable annotation if it needs it.
        return {}


def _field_names(kind: type) -> list[str]:
    return [*_fields(kind), *(field.alias for field in getattr(kind, "model_fields", {}).values() if field.alias)]


def _decimal_fields(kind: type) -> Iterator[str]:
    """Yield the JSON names of the fields whose values can only be decimals."""
    for name, annotation in _fields(kind).items():
        if _holds_decimals(annotation):
            yield name
            alias = getattr(getattr(kind, "model_fields", {}).get(name), "validation_alias", None)
            if isinstance(alias, str):
                yield alias


def _holds_decimals(annotation: object) -> bool:
    parts = [each for each in typing.get_args(annotation) if each not in (type(None), ...)]
    origin = typing.get_origin(annotation)
    if origin is typing.Annotated:
        parts = parts[:1]
    elif origin in (dict, Mapping):
        parts = parts[1:]
    return all(map(_holds_decimals, parts)) if parts else annotation is Decimal


def _with_quoted_decimals(body: bytes, fields: set[str]) -> bytes:
    """Turn the numbers in these fields that a float would round into strings. pydantic reads a number as a float."""
    if not fields or not _LONG_NUMBER.search(body):
        return body

    def convert(value: object, *, is_decimal: bool) -> object:
        if isinstance(value, dict):
            return {name: convert(each, is_decimal=is_decimal or name in fields) for name, each in value.items()}
        if isinstance(value, list):
            return [convert(each, is_decimal=is_decimal) for each in value]
        if isinstance(value, Decimal):
            return str(value) if is_decimal and Decimal(str(float(value))) != value else float(value)
        return value

    try:
        return json.dumps(convert(json.loads(body.decode(), parse_float=Decimal), is_decimal=False)).encode()
    except ValueError, ArithmeticError, RecursionError:
        # pydantic reports what is wrong.
        return body


def _msgspec_decoder(target: object) -> _Decoder:
    msgspec = load("msgspec", "json", purpose="as_()", install="msgspec")
    decoder = msgspec.json.Decoder(target)

    def run(body: bytes) -> object:
        try:
            return decoder.decode(body)
        except msgspec.ValidationError as error:
            known, path = _MSGSPEC_WITHOUT_INPUT.match(str(error)), _MSGSPEC_PATH.search(str(error))
            reason = f"{known[0] if known else 'Invalid value'} at {path[1] if path else '$'}"
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            reason = "It is not valid JSON"
        # Raised outside the except block, so that the library's error is not kept as __context__.
        raise Mismatch(reason)

    return run


def _pydantic_decoder(target: object, field_names: set[str]) -> _Decoder:
    pydantic = load("pydantic", "TypeAdapter", purpose="as_() with a pydantic model", install="pydantic")
    adapter = pydantic.TypeAdapter(target)

    def describe(problem: dict[str, Any]) -> str:
        # A location also holds dict keys and unknown field names, which come from the body.
        steps = (
            f"[{step}]" if isinstance(step, int) else f".{step}" if step in field_names else "[...]"
            for step in problem["loc"]
        )
        return f"{problem['type']} at ${''.join(steps)}"

    def run(body: bytes) -> object:
        try:
            return adapter.validate_json(body)
        except pydantic.ValidationError as error:
            reason = "; ".join(map(describe, error.errors()[:ERRORS_MAX]))
        raise Mismatch(reason)

    return run

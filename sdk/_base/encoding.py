"""Encodes message bodies: bytes as they are, strings as UTF-8, everything else as JSON."""

import contextlib
import dataclasses
import json
import sys
from collections.abc import Mapping
from datetime import date, time, timedelta
from enum import Enum
from typing import Any

from tallymq.types import JSON_TYPE, TEXT_TYPE, Body, Encoder

_BYTES = (bytes, bytearray, memoryview)
_SCALARS = (str, int, float, type(None))
_dumps = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def encode_body(body: Body, encoder: Encoder | None = None) -> tuple[bytes, bytes]:
    """Return the encoded body and its content type, which is empty for bytes. Raises TypeError."""
    if isinstance(body, _BYTES):
        return bytes(body), b""
    if isinstance(body, str):
        return body.encode("utf-8"), TEXT_TYPE
    try:
        try:
            text = _dumps(body)
        except TypeError:
            # The `default=` hook of json is not called for dict keys, so the body is converted in a pass of its own.
            if not isinstance(body, dict | list | tuple):
                body = _replacement(body, encoder)
                if isinstance(body, _BYTES):
                    return bytes(body), b""
            text = _dumps(_plain(body, encoder))
        return text.encode("utf-8"), JSON_TYPE
    except RecursionError:
        raise TypeError("The body cannot be encoded as JSON: it contains itself or is nested too deeply.") from None
    except (TypeError, ValueError) as error:
        raise TypeError(f"The body cannot be encoded as JSON: {error}.") from error


def _plain(value: object, encoder: Encoder | None) -> object:
    """Return the value built only of types that the json module encodes."""
    if isinstance(value, _SCALARS):
        return value
    if isinstance(value, list | tuple):
        return [_plain(item, encoder) for item in value]
    if isinstance(value, dict):
        plain = {_key(key, encoder): _plain(item, encoder) for key, item in value.items()}
        if len(plain) < len(value):
            raise TypeError("two keys of a dict encode to the same string")
        return plain
    return _plain(_replacement(value, encoder), encoder)


def _key(key: object, encoder: Encoder | None) -> object:
    plain = _plain(key, encoder)
    if not isinstance(plain, _SCALARS):
        raise TypeError(f"a dict key must encode to a string or a number, and {type(key).__name__} does not")
    return plain if isinstance(plain, str) else _dumps(plain)


def _replacement(value: Any, encoder: Encoder | None) -> Any:  # noqa: ANN401 - any value of the application
    """Convert one value that JSON has no type for. The application's encoder is asked first."""
    if encoder is not None:
        with contextlib.suppress(TypeError):
            if (replaced := encoder(value)) is not value:
                return replaced
    return _built_in_replacement(value)


def _built_in_replacement(value: Any) -> Any:  # noqa: ANN401 - any value of the application
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return _iso_duration(value)
    if _is_instance(value, "decimal", "Decimal") or _is_instance(value, "uuid", "UUID"):
        return str(value)
    if (serializer := getattr(type(value), "__pydantic_serializer__", None)) is not None:
        # By alias, because validation reads aliases. Pydantic dataclasses have a serializer but no model_dump().
        if hasattr(value, "model_dump"):
            return value.model_dump(mode="json", by_alias=True)
        return serializer.to_python(value, mode="json", by_alias=True)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    # A mapping that repeats a key, such as a multidict, would lose values.
    if isinstance(value, Mapping) and len(as_dict := dict(value)) == len(value):
        return as_dict
    raise TypeError(f"it contains a value of type {type(value).__name__}; convert it, or give the client an encoder=")


def _is_instance(value: object, module: str, name: str) -> bool:
    """Like isinstance(), without an import: a class that was never imported has no instances."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def _iso_duration(value: timedelta) -> str:
    """Return an ISO 8601 duration such as P1DT30.5S."""
    size = abs(value)
    seconds = f"{size.seconds}.{size.microseconds:06d}".rstrip("0").rstrip(".")
    return f"{'-' if value.days < 0 else ''}P{f'{size.days}D' if size.days else ''}T{seconds}S"

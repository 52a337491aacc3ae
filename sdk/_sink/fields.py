"""Names the parts of a message, such as `customer.id`, `note?` or `@key`, and reads them."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from operator import attrgetter
from typing import Any

import msgspec

from tallymq.exceptions import ConfigurationError
from tallymq.proto.utf8 import utf8_text
from tallymq.types import Message, Reject

_NAME = r'(?:\w+|"[^"]+")'
FIELD = rf"@?(?!\d){_NAME}(?:\.{_NAME})*\??"
_MISSING = object()
_PROPERTIES: dict[str, Callable[[Message], object]] = {
    "id": attrgetter("id"),
    "key": lambda message: message.key_bytes.decode() or _MISSING,
    "tag": lambda message: message.tag or _MISSING,
    "topic": attrgetter("topic"),
    "time": attrgetter("visible_time"),
    # Unlike `utf8_text`, this allows a zero byte, which SQLite and MySQL can store.
    "body": lambda message: message.body.decode("utf-8-sig"),
    "bytes": attrgetter("body"),
}
_decode = msgspec.json.Decoder(float_hook=Decimal).decode


def document_of(message: Message) -> object:
    """Return the JSON body, with exact decimals. Raises Reject."""
    try:
        return _decode(utf8_text(message.body, "it"))
    except (msgspec.DecodeError, ValueError, ArithmeticError, RecursionError) as error:
        raise Reject(f"the body is not usable JSON: {error}") from None


def key_of(name: str) -> str:
    """Return the form in which an option's field is matched: without quotes and, as --into matches, in any case."""
    return name.removeprefix(":").replace('"', "").lower()


@dataclass(frozen=True)
class Field:
    """A value in the JSON body, or a property of the message."""

    name: str
    path: tuple[str, ...]
    is_in_body: bool = True
    is_optional: bool = False

    @classmethod
    def parse(cls, text: str) -> Field:
        """Raises ConfigurationError."""
        path = tuple(name.strip('"') for name in re.findall(_NAME, text))
        is_property = (len(path) == 1 and path[0] in _PROPERTIES) or (len(path) == 2 and path[0] == "headers")
        if not re.fullmatch(FIELD, text) or (text.startswith("@") and not is_property):
            hint = f"Name a field of the body, or one of @{', @'.join(_PROPERTIES)} and @headers.NAME."
            raise ConfigurationError(f"{text!r} is no part of a message.", hint=hint)
        return cls(text.removesuffix("?"), path, not text.startswith("@"), text.endswith("?"))

    @cached_property
    def key(self) -> str:
        """The name by which options refer to the field."""
        return key_of(self.name)

    def read(self, message: Message, document: object) -> object:
        """Return the value, or None for an optional one that is missing or null. Raises Reject."""
        value = self._in_body(document) if self.is_in_body else self._property(message)
        if value is not _MISSING and value is not None:
            return value
        if self.is_optional:
            return None
        raise Reject(f"field {self.name} is null" if value is None else f"missing field {self.name}")

    def _in_body(self, value: Any) -> object:  # noqa: ANN401 - any JSON value
        for name in self.path:
            if isinstance(value, dict):
                value = value.get(name, _MISSING)
            elif isinstance(value, list) and name.isdecimal() and int(name) < len(value):
                value = value[int(name)]
            else:
                return _MISSING
        return value

    def _property(self, message: Message) -> object:
        try:
            if self.path[0] != "headers":
                return _PROPERTIES[self.path[0]](message)
            header = message.headers.get(self.path[1])
            return _MISSING if header is None else header.decode()
        except UnicodeDecodeError:
            raise Reject(f"field {self.name} is not UTF-8") from None

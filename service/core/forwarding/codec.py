"""Encodes a function's arguments and result as MessagePack, and decodes them by its type hints.

Parameters and struct fields travel by name, and unknown names are ignored. So a new one with a default is compatible
with older nodes, and renaming one is not.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any, get_type_hints

import msgspec

from tallymq.service.core.errors import Error, Refused

_WIDE_INTEGER = 1
"""The extension type of a bit set that exceeds MessagePack's 64-bit integers."""


class Signature:
    """The codec of one function. A first parameter named `self` is left out."""

    def __init__(self, function: Callable[..., Any]) -> None:
        hints = get_type_hints(function)
        parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
        self._names = [each.name for each in parameters]
        fields = [
            (each.name, hints[each.name], msgspec.NODEFAULT if each.default is each.empty else each.default)
            for each in parameters
        ]
        self.arguments = msgspec.msgpack.Decoder(msgspec.defstruct("Arguments", fields, kw_only=True))
        self.result = msgspec.msgpack.Decoder(hints["return"])

    def encode_arguments(self, positional: Sequence[object], named: Mapping[str, object]) -> bytes:
        """Return the arguments of a call as a map by name."""
        return encode({**dict(zip(self._names, positional, strict=False)), **named})

    def decode_arguments(self, encoded: msgspec.Raw) -> dict[str, Any]:
        """Return the arguments by name. Raises Refused MALFORMED_REQUEST."""
        return msgspec.structs.asdict(_decode(self.arguments, encoded, Error.MALFORMED_REQUEST))

    def decode_result(self, encoded: msgspec.Raw) -> object:
        """Return the result. Raises Refused INTERNAL_ERROR."""
        return _decode(self.result, encoded, Error.INTERNAL_ERROR)


signature_of = cache(Signature)
"""Builds a codec at its first use."""


def encode(value: object) -> bytes:
    """Return a value as MessagePack. Sequences of other types, such as protobuf's lists, become arrays."""
    try:
        return msgspec.msgpack.encode(value, enc_hook=list)
    except OverflowError:
        return msgspec.msgpack.encode(_widen(msgspec.to_builtins(value, builtin_types=(bytes,), enc_hook=list)))


def _widen(value: object) -> object:
    if isinstance(value, dict):
        return {key: _widen(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_widen, value))
    if isinstance(value, int) and value.bit_length() > 63:
        return msgspec.msgpack.Ext(_WIDE_INTEGER, value.to_bytes(value.bit_length() // 8 + 1, "little", signed=True))
    return value


def _decode(decoder: msgspec.msgpack.Decoder[Any], encoded: msgspec.Raw, error_name: Error) -> Any:  # noqa: ANN401
    try:
        try:
            return decoder.decode(encoded)
        except msgspec.ValidationError:
            # A typed decoder accepts no extension in place of an integer.
            plain = msgspec.msgpack.decode(encoded, ext_hook=lambda _, raw: int.from_bytes(raw, "little", signed=True))
            return msgspec.convert(plain, decoder.type, builtin_types=(bytes,))
    except (msgspec.DecodeError, RecursionError) as error:
        raise Refused(error_name, f"a forwarded call cannot be decoded: {error}") from None

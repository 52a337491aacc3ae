"""Reads JSON from requests and from stored bodies, with a limit on its depth."""

import re
from array import array
from itertools import accumulate

import msgspec

from tallymq.proto.utf8 import NotUtf8, utf8_text
from tallymq.service.fronts.http.problems import malformed

DEPTH_MAX = 64

_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_DIGITS_TO_ZERO = bytes.maketrans(b"123456789", b"000000000")
_TOO_MANY_DIGITS = b"0" * 4_301
"""Python's json rejects a longer integer, and with it the whole reply."""
_NOT_STRUCTURE = bytes(set(range(256)) - set(b'[{]}"'))
_HIGH, _LOW = r"\\u[dD][89abAB][0-9a-fA-F]{2}", r"\\u[dD][c-fC-F][0-9a-fA-F]{2}"
_LONE_SURROGATE = re.compile(f"{_HIGH}(?!{_LOW})|{_LOW}(?<!{_HIGH}{_LOW})")


def with_valid_text(raw: bytes) -> bytes:
    """Return JSON as UTF-8, with U+FFFD for invalid bytes and for the escapes of half a surrogate pair."""
    text = raw.decode(errors="replace")
    # Once escaped backslashes are spelled as numbers, every backslash begins an escape.
    return _LONE_SURROGATE.sub("\ufffd", text.replace("\\\\", "\\u005c")).encode()


def parse_json[Value](raw: bytes, kind: type[Value]) -> Value:
    """Parse a request body in UTF-8, with or without a byte order mark. Raises Refused."""
    try:
        raw = utf8_text(raw, "the body").encode()
    except NotUtf8 as error:
        raise malformed(str(error)) from None
    if _is_too_deep(raw):
        raise malformed(f"the JSON is nested more than {DEPTH_MAX} levels deep")
    try:
        return msgspec.json.decode(raw, type=kind)
    except msgspec.DecodeError as error:
        raise malformed(f"in the JSON body: {error}") from None


def as_json(body: bytes) -> msgspec.Raw | None:
    """Return a stored body for embedding in a reply, digit for digit. Return None unless any client can parse it."""
    try:
        body.decode()
        if _is_too_deep(body) or _TOO_MANY_DIGITS in body.translate(_DIGITS_TO_ZERO):
            return None
        # This validates without building objects, which for megabytes of small values would block the event loop.
        return msgspec.json.decode(body, type=msgspec.Raw)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def is_json_type(content_type: str) -> bool:
    """Return whether a Content-Type declares JSON."""
    return media_type(content_type).endswith(("/json", "+json"))


def media_type(content_type: str) -> str:
    """Return a Content-Type in lower case and without its parameters."""
    return content_type.partition(";")[0].strip().lower()


def _is_too_deep(raw: bytes) -> bool:
    """Measure the nesting of brackets outside strings, without recursion or a loop in Python."""
    if raw.count(b"[") + raw.count(b"{") <= DEPTH_MAX:
        return False
    structure = raw.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_STEPS, _NOT_STRUCTURE)
    steps = b"".join(structure.replace(b'""', b"").split(b'"')[::2])
    return max(accumulate(array("b", steps)), default=0) > DEPTH_MAX

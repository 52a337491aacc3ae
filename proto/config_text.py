"""Reads a configuration: its TOML file, and its keys and values as people write them."""

import re
import tomllib
from pathlib import Path
from typing import Any

from tallymq.proto.parsing import ParseError
from tallymq.proto.utf8 import NotUtf8, utf8_text

FILE_BYTES_MAX = 1 << 20
_BLANK = r"\s\u200b-\u200f\u202a-\u202e\u2060\ufeff"
"""White space, which includes no-break spaces, and invisible characters. In a path, they name another folder."""
_BLANKS = re.compile(f"[{_BLANK}]*")
_QUOTES = ('""', "''", "\u201c\u201d", "\u2018\u2019")


def trimmed(text: str) -> str:
    """Return a value without the blanks and the quotes around it: `docker --env-file`, for one, passes both on."""
    text = _without_blanks(text)
    is_quoted = len(text) > 1 and text[0] + text[-1] in _QUOTES and text[0] not in text[1:-1]
    return _without_blanks(text[1:-1]) if is_quoted else text


def _without_blanks(text: str) -> str:
    backwards = _BLANKS.sub("", text[::-1], count=1)
    return _BLANKS.sub("", backwards[::-1], count=1)


def plain_key(key: str) -> str:
    """Return the name of a setting as it is declared: `Listen-Peers` is `listen_peers`."""
    return trimmed(key).lower().replace("-", "_")


def read_toml(file: Path) -> tuple[dict[str, Any], str]:
    """Return the content of a TOML file, and its text. Raises ParseError."""
    text = _read_text(file).replace("\r\n", "\n")
    try:
        # Floats stay text: as a float, 1.000 could not be told from 1.
        return tomllib.loads(text, parse_float=str), text
    except tomllib.TOMLDecodeError as error:
        raise ParseError(f"{file}, {_syntax(str(error), text)}") from None
    except ValueError, RecursionError:
        raise ParseError(f"{file}: a value is too long or too deeply nested") from None


def _read_text(file: Path) -> str:
    try:
        with file.open("rb") as opened:
            content = opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ParseError(f"cannot read {file}: {error.strerror}") from None
    if len(content) > FILE_BYTES_MAX:
        raise ParseError(f"{file} is larger than {FILE_BYTES_MAX >> 20} MiB: it is not a configuration file")
    try:
        return utf8_text(content, file)
    except NotUtf8 as error:
        raise ParseError(str(error)) from None


def _syntax(message: str, text: str) -> str:
    """Return tomllib's error with the line number first, as in the other errors about a file."""
    placed = re.fullmatch(r"(.*) \(at line (\d+), column (\d+)\)", message, re.DOTALL)
    if placed:
        what, line, column = placed.groups()
        is_bare = what.startswith(("Invalid value", "Expected newline"))
        advice = (
            '; a value with letters or punctuation needs quotes, as in "30s", and not curly ones' if is_bare else ""
        )
        return f"line {line}: {what} at column {column}{advice}"
    return (
        f"line {max(1, len(text.splitlines()))}: {message.removesuffix(' (at end of document)')} at the end of the file"
    )

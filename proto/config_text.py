"""Reads the text of a configuration, and undoes what editors, web pages and environment files do to it."""

from __future__ import annotations

import codecs
import re
import tomllib
from pathlib import Path
from typing import Any

from tallymq.proto.parsing import ParseError

FILE_BYTES_MAX = 1 << 20
_BLANK = r"\s\u200b-\u200f\u202a-\u202e\u2060\ufeff"
"""White space, which includes no-break spaces, and invisible characters."""
_BLANKS = re.compile(f"[{_BLANK}]*")
_QUOTES = ('""', "''", "\u201c\u201d", "\u2018\u2019")
_BYTE_ORDER_MARKS = (
    ((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE), "utf-32"),
    ((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE), "utf-16"),
)
_TOKEN = re.compile(
    r'''(?P<kept>\#[^\n]*|"""(?:\\.|[^\\])*?"{3,5}|\'\'\'.*?'{3,5}|"(?:\\.|[^"\\\n])*"?|'[^'\n]*'?)'''
    r"""|[\u201c\u201e](?P<quoted>[^\u201c\u201d\u201e"\n]*)[\u201c\u201d]"""
    r"""|\u2018(?P<literal>[^\u2018\u2019'\n]*)\u2019"""
    rf"|(?!\n)[{_BLANK}]",
    re.DOTALL,
)
"""A TOML comment or string, a string in typographic quotes, or one blank character outside of these."""


def encoding_of(content: bytes) -> str:
    """Return the encoding of a file, from its byte order mark or from the zero bytes of its first character."""
    for marks, encoding in _BYTE_ORDER_MARKS:
        if content.startswith(marks):
            return encoding
    return {0: "utf-16-be", 1: "utf-16-le"}.get(content[:2].find(b"\0"), "utf-8")


def plain_toml(text: str) -> str:
    """Return TOML with plain line ends, spaces and quotes. Strings and comments are not changed."""
    return _TOKEN.sub(_plain_token, re.sub(r"\r+\n|\r", "\n", text))


def _plain_token(token: re.Match[str]) -> str:
    if token["quoted"] is not None:
        return f'"{token["quoted"]}"'
    if token["literal"] is not None:
        return f"'{token['literal']}'"
    return token["kept"] or " "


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
    text = plain_toml(_read_text(file))
    try:
        # Floats stay text: as a float, 1.000 could not be told from 1.
        return tomllib.loads(text, parse_float=str), text
    except tomllib.TOMLDecodeError as error:
        raise ParseError(f"{file}, {_syntax(str(error), text)}") from None
    except (ValueError, RecursionError):
        raise ParseError(f"{file}: a value is too long or too deeply nested") from None


def _read_text(file: Path) -> str:
    try:
        with file.open("rb") as opened:
            content = opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ParseError(f"cannot read {file}: {error.strerror}") from None
    if len(content) > FILE_BYTES_MAX:
        raise ParseError(f"{file} is larger than {FILE_BYTES_MAX >> 20} MiB: it is not a configuration file")
    encoding = encoding_of(content)
    try:
        return content.decode(encoding)
    except UnicodeDecodeError as error:
        line = content[: error.start].decode(encoding, "replace").count("\n") + 1
        raise ParseError(f"{file}, line {line}: not {encoding.upper()}: {error.reason}; save it as UTF-8") from None


def _syntax(message: str, text: str) -> str:
    """Return tomllib's error with the line number first, as in the other errors about a file."""
    placed = re.fullmatch(r"(.*) \(at line (\d+), column (\d+)\)", message, re.DOTALL)
    if placed:
        what, line, column = placed.groups()
        is_bare = what.startswith(("Invalid value", "Expected newline"))
        advice = '; a value with letters or punctuation needs quotes, as in "30s"' if is_bare else ""
        return f"line {line}: {what} at column {column}{advice}"
    return (
        f"line {max(1, len(text.splitlines()))}: {message.removesuffix(' (at end of document)')} at the end of the file"
    )

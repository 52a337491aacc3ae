"""Undo what editors, web pages and environment files do to the text of a configuration."""

from __future__ import annotations

import codecs
import re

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

"""The SQL lexer: it tells the comments, strings and quoted names of each dialect from the code between them."""

import functools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

COMMENT = "comment"
STRING = "string"
QUOTED_NAME = "quoted_name"
CODE = "code"
COMMENT_OPENERS = ("--", "/*")
"""What may begin a comment in every dialect."""


@dataclass(slots=True)
class Token:
    """A piece of a text of SQL. `kind` is COMMENT, STRING, QUOTED_NAME or CODE."""

    kind: str
    text: str
    start: int
    end: int


class _Dialect(NamedTuple):
    """How a dialect differs. All have `/* comments */`, `'strings'` and `"names"`."""

    line_comment: str = "--"
    nests_comments: bool = False
    executable_delimiters: tuple[str, ...] = ()
    """The delimiters of a comment whose content the server runs."""
    strings: tuple[str, ...] = ()
    quoted_names: tuple[str, ...] = ()
    escapes: bool = False
    """Whether a backslash escapes a quote, unless the session has chosen otherwise."""


_DIALECTS = {
    "postgresql": _Dialect(
        nests_comments=True,
        strings=(r"\b[eE]'(?:[^'\\]|\\.|'')*+'", r"(?<![\w$])(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?:(?P=tag)|\Z)"),
    ),
    "mysql": _Dialect(
        line_comment=r"--(?=\s)|#",
        executable_delimiters=(r"/\*M?!\d*+", r"\*/"),
        quoted_names=("`[^`]*+`",),
        escapes=True,
    ),
    "sqlite": _Dialect(quoted_names=("`[^`]*+`", r"\[[^]]*+]?")),
}
_BLOCK_DELIMITER = re.compile(r"/\*|\*/")
_MAY_HAVE_COMMENT = re.compile(r"/\*|\*/|--|#")


def escapes_by_default(dialect: str) -> bool:
    """Return whether a backslash escapes a quote, unless the session has chosen otherwise."""
    return _DIALECTS[dialect].escapes


def tokens(
    dialect: str, text: str, code: str = "(?!)", *, escapes: bool | None = None, reads_executable: bool = True
) -> Iterator[Token]:
    """Yield the comments, strings and quoted names of a text, and the code that the caller asks for.

    An unterminated comment reaches to the end of the text. The quote of an unterminated string is code.

    Args:
        code: A constant pattern for the tokens of kind CODE. Other code is skipped.
        escapes: Whether a backslash escapes a quote. None is the dialect's default.
        reads_executable: Whether the content of MySQL's `/*! ... */` is code. Only its delimiters are then comments.
    """
    search = _pattern(dialect, code, escapes, reads_executable).search
    end = 0
    while match := search(text, end):
        start, end = match.span()
        if match[0] == "/*":
            end = _end_of_comment(text, end, nests=_DIALECTS[dialect].nests_comments)
        yield Token(match.lastgroup or CODE, text[start:end], start, end)


def code_start(dialect: str, text: str) -> int:
    """Return the length of the blanks and comments that a text begins with."""
    if text[:1].isalpha():
        return 0
    return next((each.start for each in tokens(dialect, text, r"\S") if each.kind != COMMENT), len(text))


def without_comments(dialect: str, text: str) -> str:
    """Return a text with a space for each comment."""
    return _replaced(dialect, text, {COMMENT: " "}) if _MAY_HAVE_COMMENT.search(text) else text


def code_of(dialect: str, text: str) -> str:
    """Return a text with a space for each comment and string, and with the word "quoted" for each quoted name."""
    return _replaced(dialect, text, {COMMENT: " ", STRING: " ", QUOTED_NAME: " quoted"})


def _replaced(dialect: str, text: str, by_kind: dict[str, str]) -> str:
    pieces = []
    end = 0
    for token in tokens(dialect, text):
        pieces.append(text[end : token.start])
        pieces.append(by_kind.get(token.kind, token.text))
        end = token.end
    return "".join(pieces) + text[end:]


@functools.cache
def _pattern(dialect: str, code: str, escapes: bool | None, reads_executable: bool) -> re.Pattern[str]:
    rules = _DIALECTS[dialect]
    if escapes is None:
        escapes = rules.escapes
    quoted = r"{0}(?:[^{0}\\]++|\\.)*+{0}" if escapes else "{0}[^{0}]*+{0}"
    delimiters = rules.executable_delimiters if reads_executable else ()
    forms = {
        COMMENT: (*delimiters, r"/\*", rf"(?:{rules.line_comment})[^\n]*+"),
        STRING: (*rules.strings, quoted.format("'")),
        QUOTED_NAME: (*rules.quoted_names, quoted.format('"')),
        CODE: (code,),
    }
    return re.compile("|".join(f"(?P<{kind}>{'|'.join(each)})" for kind, each in forms.items()), re.DOTALL)


def _end_of_comment(text: str, position: int, *, nests: bool) -> int:
    """Return the end of the block comment whose content begins at `position`."""
    if not nests:
        close = text.find("*/", position)
        return len(text) if close < 0 else close + 2
    depth = 1
    for delimiter in _BLOCK_DELIMITER.finditer(text, position):
        depth += 1 if delimiter[0] == "/*" else -1
        if depth == 0:
            return delimiter.end()
    return len(text)

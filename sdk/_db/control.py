"""Splits the application's SQL into statements, and recognises those that control the transaction.

Only what is recognised for certain is reported as a control or as a read. Any other statement counts as a write.
"""

from __future__ import annotations

import enum
import itertools
import re
from typing import NamedTuple


class Kind(enum.Enum):
    """What a statement does to the open transaction."""

    SAVEPOINT = enum.auto()
    RELEASE = enum.auto()
    ROLLBACK_TO = enum.auto()
    COMMIT = enum.auto()
    ROLLBACK = enum.auto()
    BEGIN = enum.auto()
    """BEGIN commits on MySQL. PostgreSQL ignores it, so it counts as a read there."""
    IMPLICIT_COMMIT = enum.auto()
    PROCEDURE = enum.auto()
    """Code in a MySQL server, which may commit without the client's knowledge."""
    READ = enum.auto()
    WRITE = enum.auto()


COMMITS = frozenset({Kind.COMMIT, Kind.BEGIN})
ENDINGS = COMMITS | {Kind.ROLLBACK, Kind.IMPLICIT_COMMIT}
UNKNOWN_WRITE = "write"
"""Stands for the SQL of a call that writes without showing a statement, such as COPY."""


class Part(NamedTuple):
    """One statement of a text."""

    kind: Kind
    name: str
    """The name of its savepoint, or else its first words. Empty for a read or a write."""
    text: str
    """With its comments and its semicolon, so that the parts add up to the whole text."""


_FLAGS = re.IGNORECASE | re.VERBOSE | re.DOTALL
_MYSQL_KINDS = r"""
    (?P<PROCEDURE> CALL | EXECUTE | BEGIN~NOT~ATOMIC )
  | (?P<BEGIN> BEGIN | START~TRANSACTION )
  | (?P<IMPLICIT_COMMIT>
        (?:CREATE(?:~OR~REPLACE)?+|DROP)(?!~(?:TEMPORARY|PREPARE)\b)
      | ALTER | RENAME | TRUNCATE | GRANT | REVOKE | LOCK | CHECK | OPTIMIZE | REPAIR | FLUSH | RESET | (?:UN)?INSTALL
      | ANALYZE(?:~(?:LOCAL|NO_WRITE_TO_BINLOG))?~TABLES? | (?:CACHE|LOAD)~INDEX | SET~PASSWORD
      | SET[^;'"]*?\bautocommit(?=\s*:?=\s*+(?!'?(?:0|OFF|FALSE)\b))
    )"""
_READS = (
    "SELECT | WITH | SHOW | SET | RESET | BEGIN | START | DECLARE | FETCH | MOVE | CLOSE | DEALLOCATE | PRAGMA | VALUES"
)
_MAY_WRITE = re.compile(
    r"""\b(?: INSERT | (?<!FOR\s)(?<!KEY\s)UPDATE | DELETE | MERGE | INTO )\b
      | \b(?!(?: SELECT | FROM | JOIN | ON | USING | WHERE | AND | OR | NOT | IN | EXISTS | ANY | ALL | AS | BY | VALUES
               | WHEN | THEN | ELSE | OVER | FILTER | UNION | DISTINCT | CAST | count | sum | min | max | avg | coalesce
               | nullif | lower | upper | now | current_setting | set_config | pg_\w*advisory\w+ | pg_backend_pid )\b)
        \w++ ["`]? \s*+ \(""",
    _FLAGS,
)
"""What keeps a query from being a certain read: a verb that writes, or a call of a function that is not built in."""
_OPENS_BODY = re.compile(r"\bCREATE\b.*?\b(?:TRIGGER\b[^$']*?\bBEGIN|BEGIN\s+ATOMIC)\b", _FLAGS)
"""The body of a trigger or a function has statements of its own, and then an END that commits nothing."""


class _Syntax:
    """The patterns of one dialect. In `kinds`, a tilde stands for the space between two words."""

    def __init__(self, comment: str, quoted: str, commit: str, kinds: str) -> None:
        gap = rf"(?:\s|{comment})"
        blank = rf"(?:{gap}|;)*+"
        first_words = rf"""{blank} (?:
            (?: (?P<SAVEPOINT> SAVEPOINT )
              | (?P<RELEASE> RELEASE(?:~SAVEPOINT\b)? )
              | (?P<ROLLBACK_TO> ROLLBACK(?:~(?:WORK|TRANSACTION))?~TO(?:~SAVEPOINT\b)? )
            )\b {gap}*+ (?: ["'`\[](?P<quoted>[^"'`\]]+). | (?P<name>[\w$]+) )
          | (?: (?P<COMMIT> {commit} ) | (?P<ROLLBACK> ROLLBACK | ABORT ) )\b (?!~PREPARED\b)
          | (?: {kinds} | (?P<READ> {_READS} ) )\b )"""
        self.first_words = re.compile(first_words.replace("~", f"{gap}++"), _FLAGS)
        self.blank = re.compile(blank, _FLAGS)
        self.tokens = {
            escapes: re.compile(rf"""{quoted} | {strings} | {comment} | [;'"]""", _FLAGS)
            for escapes, strings in (
                (False, r"""'[^']*+' | "[^"]*+" """),
                (True, r"""'(?:[^'\\]++|\\.)*+' | "(?:[^"\\]++|\\.)*+" """),
            )
        }
        """What may contain or be a semicolon, by whether a backslash escapes the next character of a string."""


_COMMENT = r"/\*.*?\*/|--[^\n]*+"
_SYNTAX = {
    "postgresql": _Syntax(
        _COMMENT,
        r"(?<=\bE)'(?:[^'\\]|\\.|'')*+' | (?<![\w$])(\$(?:[^\W\d]\w*)?\$).*?\1",
        "COMMIT | END",
        "(?P<IMPLICIT_COMMIT> PREPARE~TRANSACTION )",
    ),
    "sqlite": _Syntax(_COMMENT, "`[^`]*+`", "COMMIT | END", "(?P<BEGIN> BEGIN )"),
    # The server runs what stands in /*! ... */.
    "mysql": _Syntax(r"/\*M?!\d*+|\*/|/\*.*?\*/|(?:--(?=\s)|\#)[^\n]*+", "`[^`]*+`", "COMMIT", _MYSQL_KINDS),
}
BACKSLASH_ESCAPES = {
    "postgresql": "SELECT CAST(current_setting('standard_conforming_strings') = 'off' AS integer)",
    "mysql": "SELECT INSTR(@@sql_mode, 'NO_BACKSLASH_ESCAPES') = 0",
}
"""Queries for the session's setting that decides between two `readings`."""


def parts_of(dialect: str, sql: object) -> list[Part]:
    """Return the statements of a text. If it has two readings, return the one with fewer controls."""
    return min(readings(dialect, sql).values(), key=lambda parts: len(_controls(parts)))


def readings(dialect: str, sql: object) -> dict[bool, list[Part]]:
    """Return the statements of a text, by whether the session lets a backslash escape a quote.

    There are two readings only if the text is valid either way and they differ in their controls, which is rare.
    """
    text = sql.decode(errors="surrogateescape") if isinstance(sql, bytes | bytearray) else sql
    if not isinstance(text, str):
        text = UNKNOWN_WRITE
    usual, found = dialect == "mysql", dict[bool, list[Part]]()
    if ";" in text:
        for escapes in (usual, not usual) if "\\" in text and dialect in BACKSLASH_ESCAPES else (usual,):
            parts = _split(dialect, text, escapes)
            if parts and all(_controls(parts) != _controls(other) for other in found.values()):
                found[escapes] = parts
    return found or {usual: [_part(dialect, text)]}


def ending_in(parts: list[Part]) -> str:
    """Return the first words of a statement that would end the transaction, or "" if there is none."""
    return next((each.name for each in parts if each.kind in ENDINGS), "")


def _controls(parts: list[Part]) -> list[Part]:
    return [each for each in parts if each.name]


def _split(dialect: str, text: str, escapes: bool) -> list[Part]:
    """Return nothing if a string has no end."""
    syntax, ends = _SYNTAX[dialect], [0]
    for token in syntax.tokens[escapes].finditer(text):
        if token[0] in {"'", '"'}:
            return []
        if token[0] == ";" and not syntax.blank.fullmatch(text, ends[-1], token.end()):
            ends.append(token.end())
    if len(ends) > 1 and syntax.blank.fullmatch(text, ends[-1]):
        ends.pop()
    parts: list[Part] = []
    for start, end in itertools.pairwise([*ends, len(text)]):
        part = _part(dialect, text[start:end])
        if part.kind is Kind.PROCEDURE and part.name.startswith("BEGIN"):
            return [*parts, part._replace(text=text[start:])]
        if part.name == "END" and _OPENS_BODY.search(text, 0, start):
            part = Part(Kind.WRITE, "", part.text)
        parts.append(part)
    return parts


def _part(dialect: str, text: str) -> Part:
    if (match := _SYNTAX[dialect].first_words.match(text)) is None:
        return Part(Kind.WRITE, "", text)
    if match["READ"]:
        return Part(Kind.WRITE if _MAY_WRITE.search(text, match.end()) else Kind.READ, "", text)
    groups = match.groupdict()
    kind = next(each for each in Kind if groups.get(each.name))
    if match["quoted"] and dialect == "postgresql":
        return Part(kind, match["quoted"], text)
    name = match["quoted"] or match["name"]
    return Part(kind, name.lower() if name else match[kind.name].upper(), text)

"""Finds the statements that control a transaction in the application's SQL, before the driver sends it."""

from __future__ import annotations

import enum
import re
from typing import NamedTuple

from tallymq.exceptions import ConfigurationError


class Kind(enum.Enum):
    """What a statement does to the open transaction."""

    SAVEPOINT = enum.auto()
    RELEASE = enum.auto()
    ROLLBACK_TO = enum.auto()
    COMMIT = enum.auto()
    ROLLBACK = enum.auto()
    BEGIN = enum.auto()
    """It commits on MySQL. PostgreSQL ignores it, so it is not reported there."""
    IMPLICIT_COMMIT = enum.auto()
    PROCEDURE = enum.auto()
    """Code in a MySQL server, which may commit without the client's knowledge."""


ENDINGS = frozenset({Kind.COMMIT, Kind.ROLLBACK, Kind.BEGIN, Kind.IMPLICIT_COMMIT})


class Control(NamedTuple):
    """One such statement."""

    kind: Kind
    name: str
    """The name of its savepoint, or else its first words."""
    is_alone: bool
    """Whether the text has no other statement."""


_FLAGS = re.IGNORECASE | re.VERBOSE | re.DOTALL
_DOLLAR_QUOTED = r"(?<![\w$])(\$(?:[^\W\d]\w*)?\$).*?\1"
_MYSQL_KINDS = r"""
    (?P<PROCEDURE> CALL | EXECUTE | BEGIN~NOT~ATOMIC )
  | (?P<BEGIN> BEGIN | START~TRANSACTION )
  | (?P<IMPLICIT_COMMIT>
        (?:CREATE(?:~OR~REPLACE)?+|DROP)(?!~(?:TEMPORARY|PREPARE)\b)
      | ALTER | RENAME | TRUNCATE | GRANT | REVOKE | LOCK | CHECK | OPTIMIZE | REPAIR | FLUSH | RESET | (?:UN)?INSTALL
      | ANALYZE(?:~(?:LOCAL|NO_WRITE_TO_BINLOG))?~TABLES? | (?:CACHE|LOAD)~INDEX | SET~PASSWORD
      | SET(?=[^;'"]*?\bautocommit\s*:?=\s*+(?!'?(?:0|OFF|FALSE)\b))
    )"""


class _Syntax:
    """The patterns of one dialect. In `kinds`, a tilde stands for the space between two words."""

    def __init__(self, comment: str, quoted: str, commit: str, kinds: str) -> None:
        gap = rf"(?:\s|{comment})"
        blank = rf"(?:{gap}|;)*+"
        control = rf"""{blank} (?:
            (?: (?P<SAVEPOINT> SAVEPOINT )
              | (?P<RELEASE> RELEASE(?:~SAVEPOINT\b)? )
              | (?P<ROLLBACK_TO> ROLLBACK(?:~(?:WORK|TRANSACTION))?~TO(?:~SAVEPOINT\b)? )
            )\b {gap}*+ (?: ["'`\[](?P<quoted>[^"'`\]]+). | (?P<name>[\w$]+) )
          | (?: (?P<COMMIT> {commit} ) | (?P<ROLLBACK> ROLLBACK | ABORT ) | {kinds} )\b )"""
        self.control = re.compile(control.replace("~", f"{gap}++"), _FLAGS)
        self.statement = re.compile(rf"""{blank} (?: [^;'"`$/\#-]++ | {quoted} | {comment} | [$/\#-] )*+ ;""", _FLAGS)
        self.blank = re.compile(blank, _FLAGS)


_COMMENT = r"/\*.*?\*/|--[^\n]*+"
_QUOTED = r"""'[^']*+' | "[^"]*+" | `[^`]*+`"""
_SYNTAX = {
    "postgresql": _Syntax(
        _COMMENT,
        rf"(?<=\bE)'(?:[^'\\]|\\.|'')*+' | {_QUOTED} | {_DOLLAR_QUOTED}",
        "COMMIT | END",
        "(?P<IMPLICIT_COMMIT> PREPARE~TRANSACTION )",
    ),
    "sqlite": _Syntax(_COMMENT, _QUOTED, "COMMIT | END", "(?P<BEGIN> BEGIN )"),
    "mysql": _Syntax(
        # The server runs what stands in /*! ... */.
        r"/\*M?!\d*+|\*/|/\*.*?\*/|(?:--(?=\s)|\#)[^\n]*+",
        r"""'(?:[^'\\]++|\\.)*+' | "(?:[^"\\]++|\\.)*+" | `[^`]*+`""",
        "COMMIT",
        _MYSQL_KINDS,
    ),
}
_OPENS_BODY = re.compile(r"\bCREATE\b.*?\b(?:TRIGGER\b[^$']*?\bBEGIN|BEGIN\s+ATOMIC)\b", _FLAGS)
"""The body of a trigger or a function has statements of its own, and then an END that commits nothing."""


def controls_in(dialect: str, sql: object) -> list[Control]:
    """Return those statements of a text that control the transaction. Usually there is none."""
    text = sql.decode(errors="replace") if isinstance(sql, bytes | bytearray) else sql
    if not isinstance(text, str):
        return []
    syntax, found, at = _SYNTAX[dialect], [], 0
    while True:
        whole = syntax.statement.match(text, at) if text.find(";", at) >= 0 else None
        if match := syntax.control.match(text, at):
            is_alone = at == 0 and (whole is None or syntax.blank.fullmatch(text, whole.end()) is not None)
            control = _control(dialect, match, is_alone=is_alone)
            if (control.kind, control.name) != (Kind.COMMIT, "END") or not _OPENS_BODY.search(text, 0, at):
                found.append(control)
        if whole is None:
            return found
        at = whole.end()


def _control(dialect: str, match: re.Match[str], *, is_alone: bool) -> Control:
    groups = match.groupdict()
    kind = next(each for each in Kind if groups.get(each.name))
    if match["quoted"] and dialect == "postgresql":
        return Control(kind, match["quoted"], is_alone)
    name = match["quoted"] or match["name"]
    return Control(kind, name.lower() if name else match[kind.name].upper(), is_alone)


def ending_in(controls: list[Control]) -> str:
    """Return the first words of a statement that would end the transaction, or "" if there is none."""
    return next((each.name for each in controls if each.kind in ENDINGS), "")


def early_end(what: str) -> ConfigurationError:
    """Return the error for a statement or a call that is refused because it would end the transaction."""
    return ConfigurationError(
        f"{what} would end the database transaction early, so it was not run, and nothing commits.",
        hint="Remove it, or move it out of the transaction.",
    )

"""Splits the application's SQL into statements, and recognises those that control the transaction.

Only what is recognised for certain is reported as transaction control or as a read. Any other statement counts as a
write.
"""

import enum
import functools
import itertools
import re
from typing import NamedTuple

from tallymq._db import lexer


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
    MAY_WRITE = enum.auto()
    """A query that calls a function which the client does not know, or a call that shows no SQL and may only read."""
    WRITE = enum.auto()

    # Each statement is looked up in several sets, and Enum's own hash is a call in Python.
    __hash__ = object.__hash__


COMMITS = frozenset({Kind.COMMIT, Kind.BEGIN})
ENDINGS = COMMITS | {Kind.ROLLBACK, Kind.IMPLICIT_COMMIT}
WRITES = frozenset({Kind.WRITE, Kind.MAY_WRITE, Kind.PROCEDURE})
UNKNOWN_WRITE = "write"
"""Stands for the SQL of a call that writes without showing a statement."""
UNKNOWN_CALL = "read or write"
"""Stands for the SQL of a call that may read or write, such as COPY."""
CACHED_STATEMENTS_MAX = 256
CACHED_CHARACTERS_MAX = 8_192
"""How many statements have their classification cached, and the longest such statement. Programs repeat their
statements, and classifying an ORM's query can take as long as the driver takes to run it.
"""


class Part(NamedTuple):
    """One statement of a text of SQL, which may hold several."""

    kind: Kind
    name: str
    """The name of the statement's savepoint, or else its first words. Empty for a read or a write."""
    text: str
    """The statement with its comments and its semicolon, so that the parts add up to the whole text."""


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
    " | EXPLAIN | DESCRIBE | TABLE"
)
_HARMLESS_BEFORE_BRACKET = """
    select from join on using where and or not in exists any some all as by values when then else over filter union
    intersect except distinct lateral having between like group row array cast extract numeric decimal varchar char
    count sum min max avg coalesce nullif greatest least if ifnull abs round trunc truncate floor ceil ceiling mod
    lower upper length char_length trim ltrim rtrim left right substr substring replace concat concat_ws format md5
    now date year month day date_trunc date_part date_format date_add date_sub to_char to_date to_timestamp age
    string_agg array_agg group_concat bool_and bool_or row_number rank lag lead unnest generate_series random
    json_agg jsonb_agg json_build_object jsonb_build_object json_object json_extract to_json to_jsonb row_to_json
    version database current_database current_setting set_config currval lastval last_insert_id row_count
    pg_backend_pid pg_advisory_xact_lock pg_try_advisory_xact_lock
"""
_READ_CALLS = frozenset(_HARMLESS_BEFORE_BRACKET.split())
"""Keywords, and the common built-in functions that write nothing."""
_CALL = re.compile(r"\b(\w++)\s*+\(")
_WRITING_VERB = re.compile(r"\b(?: INSERT | (?<!FOR\s)(?<!KEY\s)UPDATE | DELETE | MERGE | INTO )\b", _FLAGS)
_OPENS_BODY = re.compile(r"\bCREATE\b.*?\b(?:TRIGGER\b.*?\bBEGIN|BEGIN\s+ATOMIC)\b", _FLAGS)
"""The body of a trigger or a function has statements of its own, and then an END that commits nothing."""
_ROW_CHANGE = re.compile(r"\s*+(?: INSERT | UPDATE | DELETE | REPLACE | MERGE | WITH )\b", _FLAGS)
_PLAIN_WRITE = re.compile(
    r"(?: /\*M!\s+SET\s+STATEMENT\b [^*]*+ \*/ )? \s*+(?: INSERT | UPDATE | DELETE | REPLACE )\b", _FLAGS
)
"""Spares the lexer the statements that may hold megabytes of values. The prefix limits a write's wait on MariaDB."""


def _first_words(commit: str, kinds: str) -> re.Pattern[str]:
    """Return a dialect's pattern for a statement without comments. A tilde stands for the space between two words."""
    pattern = rf"""[\s;]*+ (?:
        (?: (?P<SAVEPOINT> SAVEPOINT )
          | (?P<RELEASE> RELEASE(?:~SAVEPOINT\b)? )
          | (?P<ROLLBACK_TO> ROLLBACK(?:~(?:WORK|TRANSACTION))?~TO(?:~SAVEPOINT\b)? )
        )\b \s*+ (?: ["'`\[](?P<quoted>[^"'`\]]+). | (?P<name>[\w$]+) )
      | (?: (?P<COMMIT> {commit} ) | (?P<ROLLBACK> ROLLBACK | ABORT ) )\b (?!~PREPARED\b)
      | (?: {kinds} | (?P<READ> {_READS} ) )\b )"""
    return re.compile(pattern.replace("~", r"\s++"), _FLAGS)


_FIRST_WORDS = {
    "postgresql": _first_words("COMMIT | END", "(?P<IMPLICIT_COMMIT> PREPARE~TRANSACTION )"),
    "mysql": _first_words("COMMIT", _MYSQL_KINDS),
    "sqlite": _first_words("COMMIT | END", "(?P<BEGIN> BEGIN )"),
}
BACKSLASH_ESCAPES = {
    "postgresql": "SELECT CAST(current_setting('standard_conforming_strings') = 'off' AS integer)",
    "mysql": "SELECT INSTR(@@sql_mode, 'NO_BACKSLASH_ESCAPES') = 0",
}
"""Queries for the session's setting that decides between two `readings`."""


def parts_of(dialect: str, sql: object) -> list[Part]:
    """Return the statements of a text. Of two `readings`, return the reading with fewer control statements."""
    return min(readings(dialect, sql).values(), key=lambda parts: len(_controls(parts)))


def readings(dialect: str, sql: object) -> dict[bool, list[Part]]:
    """Return the possible ways to split a text into statements.

    The key is whether the session lets a backslash escape a quote, which the client does not know without asking.

    There are two readings only if the text is valid either way and the readings differ in their control statements,
    which is rare.
    """
    text = sql.decode(errors="surrogateescape") if isinstance(sql, bytes | bytearray) else sql
    if not isinstance(text, str):
        text = UNKNOWN_WRITE
    usual = lexer.escapes_by_default(dialect)
    found: dict[bool, list[Part]] = {}
    if ";" in text:
        for escapes in (usual, not usual) if "\\" in text and dialect in BACKSLASH_ESCAPES else (usual,):
            parts = _split(dialect, text, escapes)
            if parts and all(_controls(parts) != _controls(other) for other in found.values()):
                found[escapes] = parts
    return found or {usual: [_part(dialect, text)]}


def ending_in(parts: list[Part]) -> str:
    """Return the first words of a statement that would end the transaction, or "" if there is none."""
    return next((each.name for each in parts if each.kind in ENDINGS), "")


def calls_procedure(parts: list[Part]) -> bool:
    """Return whether a statement runs code in the server that may end the transaction unseen."""
    return any(each.kind is Kind.PROCEDURE for each in parts)


def _kind_of_query(dialect: str, query: str, first_word: str) -> Kind:
    """Classify a statement that begins like a read. SQLite's functions cannot write."""
    code = lexer.code_of(dialect, query).lower()
    if _WRITING_VERB.search(code):
        # Elsewhere the word may be a function's name, or belong to MySQL's SELECT ... INTO @variable.
        return Kind.WRITE if first_word.upper() == "WITH" else Kind.MAY_WRITE
    return Kind.READ if dialect == "sqlite" or _READ_CALLS.issuperset(_CALL.findall(code)) else Kind.MAY_WRITE


def _controls(parts: list[Part]) -> list[Part]:
    return [each for each in parts if each.name]


def _boundaries(dialect: str, text: str, escapes: bool) -> list[int]:
    """Return where each statement begins, and where the last one ends. An empty statement joins its neighbour."""
    boundaries = [0]
    start = 0
    for token in lexer.tokens(dialect, text, "[;'\"]", escapes=escapes):
        if token.text == ";":
            if not _is_blank(dialect, text[start : token.start]):
                boundaries.append(token.end)
            start = token.end
        elif token.kind == lexer.CODE:
            return []
    if len(boundaries) > 1 and _is_blank(dialect, text[start:]):
        boundaries.pop()
    return [*boundaries, len(text)]


def _is_blank(dialect: str, text: str) -> bool:
    return not text or lexer.code_start(dialect, text) == len(text)


def _split(dialect: str, text: str, escapes: bool) -> list[Part]:
    """Split a text into statements. Return an empty list if a string literal is unterminated."""
    parts: list[Part] = []
    for start, end in itertools.pairwise(_boundaries(dialect, text, escapes)):
        part = _part(dialect, text[start:end])
        if part.kind is Kind.PROCEDURE and part.name.startswith("BEGIN"):
            return [*parts, part._replace(text=text[start:])]
        if part.name == "END" and _OPENS_BODY.search(lexer.code_of(dialect, text[:start])):
            part = Part(Kind.WRITE, "", part.text)
        parts.append(part)
    return parts


def _part(dialect: str, text: str) -> Part:
    is_cached = type(text) is str and len(text) <= CACHED_CHARACTERS_MAX
    return (_classify_cached if is_cached else _classify)(dialect, text)


def changes_rows(dialect: str, text: str) -> bool:
    """Return whether SQL certainly changes rows. `Kind.WRITE` also covers statements such as SET and VACUUM."""
    writes = (each.text for each in parts_of(dialect, text) if each.kind is Kind.WRITE)
    return any(_ROW_CHANGE.match(lexer.without_comments(dialect, each)) for each in writes)


def _classify(dialect: str, text: str) -> Part:
    if _PLAIN_WRITE.match(text):
        return Part(Kind.WRITE, "", text)
    if (match := _FIRST_WORDS[dialect].match(lexer.without_comments(dialect, text))) is None:
        return Part(Kind.MAY_WRITE if text == UNKNOWN_CALL else Kind.WRITE, "", text)
    if match["READ"]:
        return Part(_kind_of_query(dialect, text, match["READ"]), "", text)
    groups = match.groupdict()
    kind = next(each for each in Kind if groups.get(each.name))
    if match["quoted"] and dialect == "postgresql":
        return Part(kind, match["quoted"], text)
    name = match["quoted"] or match["name"]
    return Part(kind, name.lower() if name else match[kind.name].upper(), text)


_classify_cached = functools.lru_cache(CACHED_STATEMENTS_MAX)(_classify)

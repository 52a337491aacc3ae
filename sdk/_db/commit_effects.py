"""Imitates the side effects of PostgreSQL's COMMIT, for a commit that the guard has replaced by a savepoint.

COMMIT checks deferred constraints, ends `SET LOCAL`, and empties or drops temporary tables. A savepoint does none of
these. PostgreSQL reveals neither a table's ON COMMIT clause nor the value that a local setting hides, so both are
recorded as the application's statements pass. An effect that cannot be imitated is listed in `unknown`, and the guard
then refuses the application's next statement.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from tallymq._base.flows import Flow
from tallymq._db.control import Part, code_of
from tallymq._db.errors import first_line
from tallymq._db.steps import Statement, number, text

_FLAGS = re.IGNORECASE | re.VERBOSE | re.DOTALL
_START = r"(?:\s|/\*.*?\*/|--[^\n]*+)*+"
_SET = re.compile(
    rf"""{_START} (?: SET\s+(?P<local>LOCAL\s+)? | RESET\s+ ) (?:SESSION\s+)?
    (?!TRANSACTION\b|CONSTRAINTS\b) (?P<name>[\w."]+)""",
    _FLAGS,
)
_SET_CONFIG = re.compile(
    r"""\bset_config\s*\(\s* (?: '(?P<name>[\w.]+)'\s*, )?
    (?: (?: '[^']*+' | \([^()]*+\) | [^'()] )*? \b(?P<local>true|false) '?\s*\) )?""",
    _FLAGS,
)
_SETTING_NAMES = {
    "time": "timezone",
    "schema": "search_path",
    "names": "client_encoding",
    "xml": "xmloption",
    "authorization": "session_authorization",
}
_CREATE_TEMPORARY = re.compile(
    rf"""{_START} CREATE\s+ (?:(?:GLOBAL|LOCAL)\s+)? TEMP(?:ORARY)?\s+TABLE\s+ (?:IF\s+NOT\s+EXISTS\s+)? (?:pg_temp\.)?
    (?: "(?P<quoted>[^"]+)" | (?P<name>\w+) ) (?: .*? \bON\s+COMMIT\s+(?P<action>DELETE|DROP) )?""",
    _FLAGS,
)
_SELECT_INTO = re.compile(r"\bINTO\s+TEMP(?:ORARY)?\s+(?:TABLE\s+)?(\w+)", _FLAGS)
_WRITTEN_TEMPORARY_TABLES = Statement(
    "SELECT DISTINCT CAST(relname AS text) FROM pg_locks JOIN pg_class ON pg_class.oid = relation "
    "WHERE pg_my_temp_schema() <> 0 AND pid = pg_backend_pid() AND relnamespace = pg_my_temp_schema() "
    "AND relkind IN ('r', 'p') AND mode <> 'AccessShareLock'"
)
CHECK_CONSTRAINTS = Statement(
    "DO $$DECLARE names text; BEGIN SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED; "
    "SELECT string_agg(concat(CAST(connamespace AS regnamespace), '.', quote_ident(conname)), ',') INTO names "
    "FROM pg_constraint WHERE condeferrable AND NOT condeferred AND NOT pg_is_other_temp_schema(connamespace) "
    "AND has_schema_privilege(connamespace, 'USAGE'); "
    "IF names IS NOT NULL THEN EXECUTE concat('SET CONSTRAINTS ', names, ' IMMEDIATE'); END IF; END$$"
)
"""Runs the deferred checks, and then gives each constraint its initial mode, as in a new transaction."""
_SAVEPOINT = "SAVEPOINT tallymq_effects"
_UNNAMED = "set_config()"
_UNREAD = object()


class CommitEffects:
    """The local settings and the temporary tables of one transaction."""

    def __init__(self, execute: Callable[[Statement], object], *, has_queried: bool) -> None:
        self._execute = execute
        self._has_queried = has_queried
        """Whether the transaction has taken its snapshot. Until it has, the client must run no query, because the
        application could then no longer choose the isolation level.
        """
        self._beneath: dict[str, object] = {}
        """For each local setting, the value that a commit brings back."""
        self._on_commit: dict[str, str] = {}
        """For each temporary table whose CREATE was seen: DELETE, DROP, or "" if it keeps its rows."""
        self.unknown: dict[str, str] = {}
        """The effects that the last commit could not imitate, as error texts by setting or table name."""

    def note(self, part: Part) -> Flow[bool]:
        """Before a statement runs, record what a later commit needs to know. Return whether it changes a setting."""
        if setting := _SET.match(part.text):
            name = setting["name"].replace('"', "").lower()
            yield from self._note_setting(_SETTING_NAMES.get(name, name), is_local=bool(setting["local"]))
            return True
        self._has_queried |= not part.name
        lowered = part.text.lower()
        if table := _CREATE_TEMPORARY.match(part.text):
            self._on_commit[table["quoted"] or table["name"].lower()] = (table["action"] or "").upper()
        elif "temp" in lowered and (table := _SELECT_INTO.search(part.text)):
            self._on_commit[table[1].lower()] = ""
        has_call = "set_config" in lowered and "set_config" in code_of("postgresql", part.text).lower()
        calls = list(_SET_CONFIG.finditer(part.text)) if has_call else []
        for call in calls:
            name = call["name"].lower() if call["name"] and call["local"] else _UNNAMED
            yield from self._note_setting(name, is_local=(call["local"] or "true").lower() == "true")
        return bool(calls)

    def _note_setting(self, name: str, *, is_local: bool) -> Flow[None]:
        self.unknown.pop(name, None)
        if name == "all":
            self._beneath = {each: value for each, value in self._beneath.items() if each == "role"}
        elif not is_local:
            self._beneath.pop(name, None)
        elif name not in self._beneath:
            self._beneath[name] = yield from self._read(name)

    def _read(self, name: str) -> Flow[object]:
        """Return a setting's current value, or _UNREAD if it cannot be read now.

        SHOW takes no snapshot, but fails for a custom setting (a name with a dot) that was never set. Such a setting
        needs a SELECT, which is allowed only once the transaction has its snapshot.
        """
        if name == _UNNAMED or ("." in name and not self._has_queried):
            return _UNREAD
        query = Statement("SELECT current_setting(?, true)", [name]) if "." in name else Statement(f'SHOW "{name}"')
        value = (yield self._execute(query)).rows[0][0]
        return None if value is None else text(value)

    def forget_settings(self) -> None:
        """Record a rollback, which has undone the local settings since the last commit."""
        self._beneath.clear()

    def end(self, *, with_tables: bool) -> Flow[bool]:
        """End the local settings, and clean the temporary tables up. Return whether there was anything to do."""
        statements = (yield from self.cleanups()) if with_tables else []
        while self._beneath:
            name, value = self._beneath.popitem()
            if value is _UNREAD:
                self.unknown[name] = f"A statement follows a commit that should end the local setting of {name}"
            else:
                statements.append(Statement("SELECT set_config(?, ?, true)", [name, value]))
        if statements:
            yield self._execute(Statement(_SAVEPOINT))
            try:
                for statement in statements:
                    yield self._execute(statement)
            except Exception as error:  # noqa: BLE001 - such as a table with an open cursor; no later statement may care
                yield self._execute(Statement(f"ROLLBACK TO {_SAVEPOINT}"))
                self.unknown[""] = f"A statement follows a commit whose cleanup has failed ({first_line(error)})"
            yield self._execute(Statement(f"RELEASE {_SAVEPOINT}"))
        return bool(statements or self.unknown)

    def cleanups(self) -> Flow[list[Statement]]:
        """Return the statements that stand for the ON COMMIT clauses of the temporary tables that were written."""
        found: Any = yield self._execute(_WRITTEN_TEMPORARY_TABLES)
        tables: dict[str, list[str]] = {"DROP": [], "DELETE": [], "": []}
        for name in (text(row[0]) for row in found.rows):
            table = 'pg_temp."{}"'.format(name.replace('"', '""'))
            if name in self._on_commit:
                tables[self._on_commit[name]].append(table)
                continue
            # The table's ON COMMIT clause is unknown. That does not matter if the table is empty. And if it has a row
            # of an earlier transaction, it evidently keeps its rows at a commit.
            age = (yield self._execute(Statement(f"SELECT max(age(xmin)) FROM {table}"))).rows[0][0]  # noqa: S608
            if age is not None and number(age) <= 0:
                self.unknown[name] = (
                    f"A statement follows a commit that may have to empty the temporary table {name}, whose CREATE "
                    "is not in this transaction"
                )
        forms = {"DROP": "DROP TABLE {} CASCADE", "DELETE": "TRUNCATE {}"}
        return [Statement(form.format(", ".join(tables[action]))) for action, form in forms.items() if tables[action]]

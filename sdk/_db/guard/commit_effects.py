"""Imitates the side effects of PostgreSQL's COMMIT, for a commit that the guard has replaced by a savepoint.

COMMIT checks deferred constraints, ends `SET LOCAL`, and empties or drops temporary tables. A savepoint does none of
these. PostgreSQL does not reveal a table's ON COMMIT clause, so it is recorded as the application's statements pass. A
cleanup that cannot be imitated is listed in `unknown`, and the guard then refuses the application's next statement.
"""

import re
from collections.abc import Callable
from typing import Any

from tallymq._base.flows import Flow
from tallymq._db.errors import first_line
from tallymq._db.guard.control import Part
from tallymq._db.guard.local_settings import LocalSettings
from tallymq._db.lexer import code_start
from tallymq._db.steps import Statement, number, text

_FLAGS = re.IGNORECASE | re.VERBOSE | re.DOTALL
_CREATE_TEMPORARY = re.compile(
    r"""CREATE\s+ (?:(?:GLOBAL|LOCAL)\s+)? TEMP(?:ORARY)?\s+TABLE\s+
    (?:IF\s+NOT\s+EXISTS\s+)? (?:pg_temp\.)?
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


class CommitEffects:
    """The local settings and the temporary tables of one transaction."""

    def __init__(self, execute: Callable[[Statement], object], settings: LocalSettings) -> None:
        self._execute = execute
        self.settings = settings
        self._on_commit: dict[str, str] = {}
        """For each temporary table whose CREATE was seen: DELETE, DROP, or "" if it keeps its rows."""
        self.unknown: dict[str, str] = {}
        """The effects that the last commit could not imitate, as error texts by table name."""

    def note(self, parts: list[Part], parameters: object) -> Flow[bool]:
        """Record statements before they run. Return whether they only change settings and control the transaction."""
        for part in parts:
            if table := _CREATE_TEMPORARY.match(part.text, code_start("postgresql", part.text)):
                self._on_commit[table["quoted"] or table["name"].lower()] = (table["action"] or "").upper()
            elif "temp" in part.text.lower() and (table := _SELECT_INTO.search(part.text)):
                self._on_commit[table[1].lower()] = ""
        return self.settings.note(parts, parameters)

    def end(self, *, with_tables: bool, has_work: bool) -> Flow[bool]:
        """End the local settings, and clean the temporary tables up. Return whether there was anything to do."""
        statements = (yield from self.cleanups()) if with_tables else []
        statements += yield from self.settings.end(has_work=has_work)
        if statements:
            yield self._execute(Statement(_SAVEPOINT))
            try:
                for statement in statements:
                    yield self._execute(statement)
            except Exception as error:  # noqa: BLE001 - such as a table with an open cursor; no later statement may care
                yield self._execute(Statement(f"ROLLBACK TO {_SAVEPOINT}"))
                self.unknown[""] = f"A statement follows a commit whose cleanup has failed ({first_line(error)})"
            yield self._execute(Statement(f"RELEASE {_SAVEPOINT}"))
        return bool(statements or self.unknown or self.settings.outlasts_commit)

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

"""Checks the outbox tables of applications that `tallymq relay --table` has drained."""

# ruff: noqa: S608 - the SQL holds only validated names and a plain condition

import re
from collections.abc import Generator

from tallymq._db.errors import first_line
from tallymq._db.reach import require_all_rows
from tallymq._db.source_tables import MESSAGES, quoted, tables
from tallymq._db.steps import Rows, Statement, is_readable, number, text
from tallymq._db.tables import is_forbidden
from tallymq._relay.catalog import columns_of
from tallymq._relay.encoding import time_of
from tallymq._relay.layout import as_time
from tallymq._relay.notes import Registration, find
from tallymq._relay.table import IDENTIFIER, table_of
from tallymq.databases.schema import CLOCK_MS
from tallymq.doctor._backlog import STRANDED_MINUTES, WAITED
from tallymq.doctor._finding import Finding, Findings
from tallymq.exceptions import ConfigurationError

WATCH_S = 3.0
"""How long the doctor watches rows or a snapshot whose age is unknown. An idle relay polls every 250 ms."""

_GROUPING = re.compile(r"(^|\b(and|or|not|in)\b)[\s(]*", re.IGNORECASE)
_CALL_OR_QUERY = re.compile(r"\(|\b(select|table|next)\b", re.IGNORECASE)


class Sources:
    """The check. If `undated` has tables after a run, run it again after WATCH_S."""

    def __init__(self) -> None:
        self.undated: dict[str, int] = {}
        """The token of each table that has rows of unknown age. Every move changes it."""

    def stranded(self, dialect: str) -> Findings:
        """Find rows that no relay sends, and tables that cannot be checked."""
        found: list[Finding] = []
        names = (yield from tables()) if (yield from is_readable(dialect, "tallymq_intake")) else []
        for name in (each for each in names if each != MESSAGES):
            try:
                found += yield from self._of_table(dialect, name)
            except Exception as error:
                if not isinstance(error, ConfigurationError) and not is_forbidden(error):
                    raise
                reason = error.message if isinstance(error, ConfigurationError) else "This role may not read it."
                fix = f"Run `tallymq relay status --table {name}` with the role and the options of its relay."
                found.append(Finding("stranded", "warning", f"The outbox table {name} was not checked. {reason}", fix))
        return found

    def _of_table(self, dialect: str, name: str) -> Findings:
        table, known = quoted(dialect, table_of(name).name), (yield from find(name))
        columns = yield from columns_of(dialect, name)
        if not known or not columns:
            # The application has dropped the table, as it may once it publishes in another way.
            return []
        notes = known.notes
        yield from require_all_rows(dialect, table, allow_filter=bool(notes and notes.allows_row_security))
        if not (yield Statement(f"SELECT 1 FROM {table} LIMIT 1")).rows:
            return []
        wanted = (notes.created_at_column if notes else "created_at").lower()
        dated = [each for each in columns if each.name.lower() == wanted and IDENTIFIER.fullmatch(each.name)]
        times = [as_time(dialect, each) for each in dated if each.type != "date"]
        count, age_ms = yield from _count(dialect, table, _condition(known), times[0] if times else "NULL")
        fix = f"Run `tallymq relay --table {name}` with its usual options. If it runs, read its log."
        if age_ms is not None and age_ms > STRANDED_MINUTES * 60_000:
            return [Finding("stranded", "error", f"Rows of {name} {WAITED}. It has {count:,} waiting.", fix)]
        if count and age_ms is None:
            if self.undated.get(name) == known.token:
                problem = f"No relay has taken a row of {name} for {WATCH_S:g} seconds. It has {count:,} waiting."
                return [Finding("stranded", "error", problem, fix)]
            self.undated[name] = known.token
        return []


def _condition(known: Registration) -> str:
    """Return the relay's --where. Raises ConfigurationError if that is unknown, or would run code.

    The condition is read from the database, and the doctor's role may have more rights than the role that wrote it.
    """
    where = table_of(where=known.notes.where).where if known.notes else ""
    if not where and (known.token < 0 or not (known.token or known.notes)):
        # Stored data: a relay before 0.4.0 left such a row.
        raise ConfigurationError("Its relay may have a --where, which it has not recorded. Upgrade the relay.")
    if _CALL_OR_QUERY.search(_GROUPING.sub(" ", where)):
        raise ConfigurationError("The --where of its relay calls a function or has a query.")
    return where or "1 = 1"


def _count(dialect: str, table: str, condition: str, time: str) -> Generator[Statement, Rows, tuple[int, int | None]]:
    """Return the number of waiting rows, and the age of the oldest if it has one."""
    try:
        found = yield Statement(f"SELECT COUNT(*), MIN({time}), {CLOCK_MS[dialect]} FROM {table} WHERE ({condition})")
    except Exception as error:
        raise ConfigurationError(first_line(error)) from error
    ((count, oldest, clock_ms),) = found.rows
    created = None if oldest is None else time_of(text(oldest))
    return number(count), None if created is None else number(clock_ms) - round(created.timestamp() * 1000)

"""Checks for messages and sagas that wait for an operator."""

from collections.abc import Generator

from tallymq._db.steps import Rows, Statement, number, text
from tallymq.databases.schema import CLOCK_MS
from tallymq.doctor._finding import Finding, Findings
from tallymq.doctor._tables import existing
from tallymq.sagas.progress import STUCK

STRANDED_MINUTES = 5
LISTED_MAX = 100
"""The most groups, topics, sagas or schemas that one query reports."""

_LONG_AGO = {
    "postgresql": f"now() - interval '{STRANDED_MINUTES} minutes'",
    "mysql": f"NOW() - INTERVAL {STRANDED_MINUTES} MINUTE",
    "sqlite": f"datetime('now', '-{STRANDED_MINUTES} minutes')",
}
_OTHER_OUTBOXES = (
    "SELECT oid::regclass::text, (has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT'))"
    "::int FROM pg_class WHERE relname = 'tallymq_outbox' AND NOT pg_table_is_visible(oid) "
    "ORDER BY pg_relation_size(oid) DESC, 1 LIMIT ?"
)
WAITED = f"have waited for over {STRANDED_MINUTES} minutes"


def stranded(dialect: str, group: str) -> Findings:
    """Find rows that no relay sends."""
    present = yield from existing(dialect)
    found = (yield from _other_schemas(group)) if dialect == "postgresql" else []
    if "tallymq_outbox" in present:
        found += yield from _waiting(dialect, "tallymq_outbox", group)
    is_old = f"created_at < {_LONG_AGO[dialect]}"
    if "tallymq_messages" in present and (counts := (yield from _counts("tallymq_messages", "topic", is_old))):
        problem = f"Rows of tallymq_messages {WAITED}, by topic: {counts}."
        found.append(Finding("stranded", "error", problem, "Run `tallymq relay`, or see `tallymq relay status`."))
    for table, of_group in (("tallymq_outbox", group), ("tallymq_rejected", "")):
        if table in present and (counts := (yield from _counts(table, "refusal", "refusal IS NOT NULL", of_group))):
            fix = "See them with `tallymq relay status`, remove the cause, and run `tallymq relay retry`."
            found.append(Finding("stranded", "error", f"Rows of {table} were set aside: {counts}.", fix))
    return found


def stuck_sagas(dialect: str, group: str) -> Findings:
    """Find sagas that go on only after a retry."""
    if "tallymq_saga" not in (yield from existing(dialect)):
        return []
    counts = yield from _counts("tallymq_saga", "saga_name", f"state = '{STUCK}'", group)
    fix = "See them with `tallymq saga list`, remove the cause, and run `tallymq saga retry` or `tallymq saga abort`."
    return [Finding("sagas", "error", f"Sagas are stuck: {counts}.", fix)] if counts else []


def _other_schemas(group: str) -> Findings:
    others = (yield Statement(_OTHER_OUTBOXES, [LISTED_MAX])).rows
    if not others:
        return []
    problem = f"Other schemas have the client's tables too, such as {text(others[0][0])}."
    fix = "Give each of those schemas its own client and group=, or drop their tallymq_ tables once they are empty."
    found = [Finding("stranded", "warning", problem, fix)]
    for table, is_readable in others:
        if number(is_readable):
            found += yield from _waiting("postgresql", text(table), group)
    return found


def _waiting(dialect: str, table: str, group: str) -> Findings:
    is_old = f"refusal IS NULL AND created_ms < {CLOCK_MS[dialect]} - {STRANDED_MINUTES * 60_000}"
    counts = yield from _counts(table, "producer_group", is_old, group)
    fix = 'Run a client of that group with mode="outbox" whose database has this table. If one runs, read its log.'
    return [Finding("stranded", "error", f"Rows of {table} {WAITED}, by group: {counts}.", fix)] if counts else []


def _counts(table: str, column: str, condition: str, group: str = "") -> Generator[Statement, Rows, str]:
    """Return the number of rows for each value of a column, as text. Empty if there are none."""
    condition += " AND producer_group = ?" if group else ""
    sql = f"SELECT {column}, COUNT(*) FROM {table} WHERE {condition} GROUP BY 1 ORDER BY 1 LIMIT {LISTED_MAX}"  # noqa: S608 - constants, or quoted by the server
    found = yield Statement(sql, [group] if group else [])
    return ", ".join(f"{text(value)[:255]!r} ({number(count):,})" for value, count in found.rows)

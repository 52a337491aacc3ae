"""Checks for PostgreSQL sequences that are behind their tables, as after a move by logical replication.

Rows are sent in the order of their ids, so new rows then overtake the waiting rows of their keys.
"""

# ruff: noqa: S608 - the names are quoted by the server

from collections.abc import Generator

from tallymq._db.source_tables import MESSAGES, quoted, tables
from tallymq._db.steps import Rows, Statement, is_readable, number, text
from tallymq.doctor._finding import Finding, Findings

_OWN = ("tallymq_outbox", MESSAGES, "tallymq_rejected")
_SEQUENCES = """\
SELECT attrelid::regclass::text, quote_ident(attname), seqrelid::regclass::text,
  quote_literal(seqrelid::regclass::text), seqstart, has_sequence_privilege(seqrelid, 'SELECT, USAGE')::int
FROM pg_sequence
JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = seqrelid AND refclassid = 'pg_class'::regclass
JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid
JOIN pg_class ON pg_class.oid = attrelid
JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE CAST(? AS text) IN (
    CASE WHEN pg_table_is_visible(attrelid) THEN '"' || relname || '"' END, '"' || nspname || '"."' || relname || '"')
  AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(attrelid, 'SELECT')
  AND atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype) AND seqincrement > 0 AND NOT seqcycle
"""
"""The sequences of a table's serial and identity columns. to_regclass would raise for a schema that is closed."""
_OVERTAKEN = (
    f"SELECT 1 WHERE (SELECT created_at FROM {MESSAGES} ORDER BY id LIMIT 1) > "
    f"(SELECT created_at FROM {MESSAGES} ORDER BY id DESC LIMIT 1) + interval '1 second'"
)


def behind(dialect: str) -> Findings:
    """Find the sequences that would number a new row below a waiting one, also in tables that a relay drains."""
    if dialect != "postgresql":
        return []
    drained = (yield from tables()) if (yield from is_readable(dialect, "tallymq_intake")) else []
    found = []
    for name in dict.fromkeys((*_OWN, *drained)):
        for row in (yield Statement(_SEQUENCES, [quoted(dialect, name)])).rows:
            table, column, sequence, literal = map(text, row[:4])
            start, may_read = map(number, row[4:])
            # Read the table first, so that a row which is inserted meanwhile does not look ahead of the sequence.
            ((highest,),) = (yield Statement(f"SELECT MAX({column}) FROM {table}")).rows
            if highest is None:
                continue
            if may_read:
                is_behind = (yield from _last_value(sequence, start)) < number(highest)
            else:
                # An identity column needs no right on its sequence. Then only the rows can show the fault.
                is_behind = name == MESSAGES and bool((yield Statement(_OVERTAKEN)).rows)
            if is_behind:
                problem = f"The sequence {sequence} is behind {table}, so new rows overtake those that wait."
                fix = f"SELECT setval({literal}, GREATEST({number(highest)}, nextval({literal})))"
                found.append(Finding("sequences", "error", problem, fix))
    return found


def _last_value(sequence: str, start: int) -> Generator[Statement, Rows, int]:
    ((value,),) = (yield Statement("SELECT pg_sequence_last_value(CAST(CAST(? AS text) AS regclass))", [sequence])).rows
    return start - 1 if value is None else number(value)

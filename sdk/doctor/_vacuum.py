"""Checks for a session or a replica that keeps PostgreSQL from removing the deleted rows of the client's tables.

The relay and the outbox shipper begin each read at the oldest row, so they pass over all of those rows each time.
"""

from tallymq._db.steps import Statement, number, text
from tallymq.doctor._finding import Finding, Findings

DEAD_ROWS_MIN = 50_000
"""Fewer deleted rows cost little, and a busy table has some between two runs of autovacuum."""

_DEAD_ROWS = (
    "SELECT relid::regclass::text, n_dead_tup FROM pg_stat_user_tables "
    "WHERE relname ~ '^tallymq_' AND pg_table_is_visible(relid) AND n_dead_tup > 0 ORDER BY 2 DESC"
)
_HOLDERS = """\
SELECT name, remedy, held::text FROM (
  SELECT 'Session ' || pid || ' of the role ' || quote_ident(usename)
      || COALESCE(' (' || NULLIF(application_name, '') || ')', '')
      || COALESCE(', in a transaction since ' || date_trunc('second', xact_start) || ',', ''),
    CASE WHEN datid IS NULL THEN 'End the long query on that replica, or turn its hot_standby_feedback off'
      ELSE 'Let it finish, or end it with SELECT pg_terminate_backend(' || pid || ')' END,
    held, is_snapshot
  FROM pg_stat_activity, LATERAL (VALUES (backend_xid, false), (backend_xmin, true)) AS ids (held, is_snapshot)
  WHERE (datname = current_database() OR datid IS NULL) AND usename IS NOT NULL AND pid <> pg_backend_pid()
    AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
  UNION ALL
  SELECT 'The replication slot ' || slot_name,
    'End the long query on its replica, or drop the slot if the replica is gone', xmin, true
  FROM pg_replication_slots
  UNION ALL
  SELECT 'The prepared transaction ' || quote_literal(gid), 'Commit it or roll it back', transaction, false
  FROM pg_prepared_xacts WHERE database = current_database()
) AS holders (name, remedy, held, is_snapshot)
WHERE held IS NOT NULL ORDER BY age(held) DESC, is_snapshot LIMIT 1
"""
"""The holder of the oldest transaction id. Every snapshot holds the id of the oldest writer, so a writer comes first.
A session without a database serves a replica.
"""


class Vacuum:
    """The check. If it has a `suspect` after a run, run it again after a pause.

    Every query holds a snapshot for a moment, and an ordinary role cannot see when another role's transaction began.
    """

    def __init__(self) -> None:
        self.suspect: tuple[str, str] | None = None
        """The holder that the last run found, and the transaction id that it held."""

    def held_back(self, dialect: str) -> Findings:
        """Find a holder that has not moved since the last run, while deleted rows pile up."""
        if dialect != "postgresql":
            return []
        tables = (yield Statement(_DEAD_ROWS)).rows
        dead = sum(number(count) for _table, count in tables)
        if dead < DEAD_ROWS_MIN or not (holders := (yield Statement(_HOLDERS)).rows):
            return []
        name, remedy, held = map(text, holders[0])
        if self.suspect != (name, held):
            self.suspect = (name, held)
            return []
        problem = f"{name} holds vacuum back. TallyMQ's tables have {dead:,} deleted rows, which slow their readers."
        fix = f"{remedy}. Then run VACUUM {', '.join(text(table) for table, _count in tables)}"
        return [Finding("vacuum", "warning", problem, fix)]

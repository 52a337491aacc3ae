"""The SQL that finds and ends a session which holds the rows of a blocked message."""

from collections.abc import Generator

from tallymq._db.steps import Rows, Statement, number
from tallymq._inbox.bound import IS_MARIADB

_ENDING = {"postgresql": "SELECT pg_terminate_backend({})", "mysql": "KILL {}"}
"""The statement that ends a session."""
_OPEN_TRANSACTIONS = {
    "postgresql": (
        "SELECT pid, client_addr, state, xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL "
        "ORDER BY xact_start"
    ),
    "mysql": "SELECT trx_mysql_thread_id, trx_started FROM information_schema.innodb_trx ORDER BY trx_started",
}
_OWN_TABLES = "'tallymq_(inbox|turn|barrier|saga)'"
_ON_POSTGRESQL = (
    "SELECT DISTINCT blocker FROM pg_stat_activity, unnest(pg_blocking_pids(pid)) AS blocker "  # noqa: S608 - constants
    f"WHERE datname = current_database() AND wait_event_type = 'Lock' AND query ~ {_OWN_TABLES} "
    # A prepared transaction has no process, and a session that waits itself is not the cause.
    "AND blocker <> 0 AND cardinality(pg_blocking_pids(blocker)) = 0"
)
_ON_INNODB = (
    "SELECT DISTINCT b.trx_mysql_thread_id FROM {waits} w "  # noqa: S608 - constants
    "JOIN information_schema.innodb_trx r ON r.trx_id = w.requesting_{id} "
    "JOIN information_schema.innodb_trx b ON b.trx_id = w.blocking_{id} "
    "JOIN information_schema.processlist p ON p.id = r.trx_mysql_thread_id "
    f"WHERE p.db = DATABASE() AND b.trx_state <> 'LOCK WAIT' AND r.trx_query REGEXP {_OWN_TABLES}"
)
_ON_MARIADB = _ON_INNODB.format(waits="information_schema.innodb_lock_waits", id="trx_id")
_ON_MYSQL = _ON_INNODB.format(waits="performance_schema.data_lock_waits", id="engine_transaction_id")


def find(dialect: str) -> Generator[Statement, Rows, frozenset[int]]:
    """Return the sessions for which a statement on the client's tables waits now. The steps need autocommit."""
    if dialect == "postgresql":
        sql = _ON_POSTGRESQL
    else:
        sql = _ON_MARIADB if number((yield IS_MARIADB).rows[0][0]) else _ON_MYSQL
    return frozenset(number(row[0]) for row in (yield Statement(sql)).rows)


def advice(dialect: str, sessions: list[int]) -> str:
    """Return how to end the blocking sessions or, if none is known, how to find them."""
    ending = _ENDING[dialect]
    if not sessions:
        placeholder = "PID" if dialect == "postgresql" else "ID"
        query = _OPEN_TRANSACTIONS[dialect]
        return f"To find the session, an administrator runs: {query}, and ends it with {ending.format(placeholder)}"
    return "; ".join(f"If the client of session {each} is gone, end it: {ending.format(each)}" for each in sessions)

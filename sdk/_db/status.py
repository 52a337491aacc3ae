"""Answers checks with PostgreSQL's pg_xact_status instead of marker rows. Opt-in, since it cannot always decide.

A transaction id is durable only once its first WAL record is synced. After a crash, or the promotion of a lagging
replica, the id of a lost transaction is reused (observed: after kill -9 the next transaction had the same id, and
committed). So the half message carries the id together with the server's incarnation: its system identifier, its
timeline, and its statistics reset time, which changes after a crash. "Aborted" is always reliable, since a commit that
survives keeps its id. "Committed" is trusted only if all three are unchanged.
"""

import logging
from collections.abc import Generator, Mapping

from tallymq._db.background_sql import BackgroundSql
from tallymq._db.steps import Rows, Statement, begin, replicate_reads, text
from tallymq.exceptions import ConfigurationError

log = logging.getLogger("tallymq")

PG_XACT_STATUS = "pg_xact_status"
GROUP_ENDING = ".pg-xact-status"
"""Appended to the producer group, so that clients that check markers are never asked about messages that have none."""

_INCARNATION = (
    "(SELECT system_identifier FROM pg_control_system())::text, "
    # This fails on a replica, which may lag and so must not answer.
    "substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8), "
    "coalesce((SELECT extract(epoch FROM stats_reset)::text FROM pg_stat_bgwriter), '')"
)
_WRITE = Statement("SELECT CAST(pg_logical_emit_message(true, 'tallymq', CAST('' AS text)) AS text)")
"""Writes to the WAL without touching a table."""


def current() -> Generator[Statement, Rows, str]:
    """In the application's transaction, return the server's incarnation and the transaction id."""
    found = yield Statement(f"SELECT {_INCARNATION}, pg_current_xact_id()::text")
    return "/".join(text(each) for each in found.rows[0])


def statuses(headers: Mapping[str, str]) -> Generator[Statement, Rows, dict[str, bool]]:
    """Return whether each transaction has committed, given the header of each half message. Unknown ones are omitted.

    A half message without the header came from prepare(). Its owner is gone and cannot commit it any more.
    """
    found = yield Statement(f"SELECT {_INCARNATION}")
    system, timeline, since = (text(each) for each in found.rows[0])
    outcomes = {identity: False for identity, header in headers.items() if not header}
    for identity, header in headers.items():
        parts = header.split("/")
        if len(parts) != 4 or parts[0] != system:
            continue
        try:
            answer = yield Statement("SELECT pg_xact_status(CAST(CAST(? AS text) AS xid8))", [parts[3]])
        except Exception as error:  # noqa: BLE001 - such as an id from the future; each driver has its own class
            log.info("pg_xact_status of transaction %s: %s: %s", identity, type(error).__name__, error)
            continue
        status = text(answer.rows[0][0])
        if status == "aborted":
            outcomes[identity] = False
        elif status == "committed" and since and parts[1:3] == [timeline, since]:
            outcomes[identity] = True
        elif status == "committed":
            log.warning("Transaction %s: the server crashed or was replaced since; an operator has to decide", identity)
    return outcomes


def durable_statuses(dialect: str, headers: Mapping[str, str]) -> Generator[Statement, Rows, dict[str, bool]]:
    """Like `statuses`, but report a commit only once a synchronous replica has it: see `replicate_reads`.

    This is needed for a transaction whose COMMIT may never have returned to the application.
    """
    outcomes = yield from statuses(headers)
    if committed := {each: headers[each] for each, has_committed in outcomes.items() if has_committed}:
        yield from begin(dialect)
        confirmed = yield from statuses(committed)
        yield from replicate_reads(dialect, _WRITE)
        yield Statement("COMMIT")
        return {each: False for each in outcomes if each not in committed} | confirmed
    return outcomes


def probe(dialect: str) -> Generator[Statement, Rows]:
    """Run the status query once. Raises ConfigurationError unless the database is PostgreSQL."""
    need_postgresql(dialect)
    yield from statuses({})


def need_postgresql(dialect: str) -> None:
    """Raise ConfigurationError unless the dialect is PostgreSQL."""
    if dialect != "postgresql":
        raise ConfigurationError(f'check_by="{PG_XACT_STATUS}" is for PostgreSQL, not for {dialect}.')


class StatusSql(BackgroundSql):
    """Answers checks from the half messages' headers, without a table."""

    async def outcomes_of(self, headers: Mapping[str, str]) -> dict[str, bool]:
        """Like BackgroundSql.outcomes, given the header of each id."""
        known: dict[str, bool] = {}

        async def find_out() -> None:
            try:
                known.update(await self.run(lambda dialect: durable_statuses(dialect, headers)))
                self.streak.succeeded()
            except Exception as error:  # noqa: BLE001 - any driver error means UNKNOWN
                log.warning("The status of transactions cannot be read: %s: %s", type(error).__name__, error)
                self.streak.failed(error)

        await self.in_time(find_out())
        return known

    async def probe(self) -> None:
        """Try the status query. Raises ConfigurationError or a driver error."""
        await self.run(probe)

    async def probe_all(self) -> None:
        """The same as `probe`, since these checks need no table."""
        await self.probe()

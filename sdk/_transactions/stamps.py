"""Keeps checks from rolling back the half messages of other databases.

A half message carries a stamp that names the database in which its transaction runs. Clients of one producer group may
use different databases, for example if a staging system is a copy of production. A missing marker row proves a rollback
only in the stamped database or its successor.
"""

import logging
from collections.abc import Container, Generator, Sequence
from functools import partial

from tallymq._base.clock import monotonic
from tallymq._db import lineage, txn_table
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.identity import Stamp
from tallymq._db.steps import Rows, Statement
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq.databases.schema import IDS_MAX

log = logging.getLogger("tallymq")

REPORT_S = 60.0
"""The shortest interval between two reports of another database."""
REPORTS_MAX = 16
"""The most foreign databases that are reported in one interval. An operator can adopt only a reported database."""


class Ownership:
    """Selects the transactions that a client may decide.

    `former` holds the stamps of servers that this client has seen replaced by a restart or a failover. Producers go on
    using such a stamp until each has noticed the change, so it still counts as this database.
    """

    def __init__(self, background_sql: BackgroundSql, group: str, former: Container[Stamp]) -> None:
        self._former = former
        self._background_sql = background_sql
        self._group = group
        self._report_time = 0.0
        self._reported: set[Stamp] = set()

    async def decidable(self, stamp: Stamp, prepared_ms: int, ids: Sequence[str]) -> list[str]:
        """Return the ids that this client may decide.

        If the stamp names this database, that is all of `ids`. Otherwise it is only the ids that have a marker row
        here, because a marker proves a commit wherever it is found.
        """
        if stamp in self._former:
            return list(ids)
        chosen: list[str] = []

        async def select() -> None:
            try:
                chosen.extend(
                    await self._background_sql.run(lambda dialect: _decidable(dialect, stamp, prepared_ms, ids))
                )
                if foreign := set(ids).difference(chosen):
                    await self._report(min(foreign), stamp)
            except Exception as error:  # noqa: BLE001 - any driver error means UNKNOWN
                log.warning("A check failed in the database and will be repeated: %s: %s", type(error).__name__, error)
                self._background_sql.streak.failed(error)

        await self._background_sql.in_time(select())
        return chosen

    async def _report(self, transaction_id: str, stamp: Stamp) -> None:
        if monotonic() >= self._report_time:
            self._report_time, self._reported = monotonic() + REPORT_S, set()
        if stamp in self._reported or len(self._reported) >= REPORTS_MAX:
            return
        self._reported.add(stamp)
        log.error(
            "Transaction %s of group %s ran in another database than database= (or checker=), and waits for a client "
            "of that database. Give each database and each copy its own group. If this database has replaced the "
            "other, as after a restore or a failback, run `tallymq transaction adopt %s DATABASE_URL`",
            transaction_id,
            self._group,
            stamp.text,
        )
        await self._background_sql.run(partial(lineage.note_foreign, group=self._group, stamp=stamp))


def _decidable(
    dialect: str, stamp: Stamp, prepared_ms: int, ids: Sequence[str]
) -> Generator[Statement, Rows, Sequence[str]]:
    marked: list[str] = []
    for start in range(0, len(ids), IDS_MAX):
        marked += yield from txn_table.committed(dialect, ids[start : start + IDS_MAX])
    try:
        return ids if len(marked) == len(ids) or (yield from lineage.holds(dialect, stamp, prepared_ms)) else marked
    except Exception as error:
        if not marked and not is_missing_table(error) and not is_forbidden(error):
            raise
        return marked

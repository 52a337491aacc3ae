"""Counts the backlog, and renders it as metrics."""

import asyncio
import logging
from collections.abc import Sequence

from tallymq._base.metrics_server import page_of
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.reach import Reach
from tallymq._relay.intake import Intake
from tallymq._relay.status import Backlog, backlogs
from tallymq._relay.table import Table

log = logging.getLogger("tallymq.relay")

COUNT_S = 15.0
"""How often the backlog is counted. Scrapes get the last count, so they put no load on the database."""
WARN_AGE_MS = 60_000
"""A backlog is logged if its oldest row is older than this."""
METRICS = {
    "tallymq_relay_up": ("gauge", "1 if the last poll and the last count of the table succeeded"),
    "tallymq_relay_rows_total": ("counter", "Rows that this relay has moved to the outbox"),
    "tallymq_relay_backlog_rows": ("gauge", "Rows that wait in the table and in the group's outbox"),
    "tallymq_relay_backlog_seconds": ("gauge", "Age of the oldest waiting row"),
    "tallymq_relay_rejected_rows": ("gauge", "Rows that are set aside"),
}
"""The type and help text of each metric."""


class Metrics:
    """The metrics of one relay. Runs on the engine's loop."""

    def __init__(self, intake: Intake, database: BackgroundSql, table: Table, group: str) -> None:
        self._intake = intake
        self._database = database
        self._reach = Reach(database, ())
        self._table = table
        self._group = group
        self._backlogs: Sequence[Backlog] = ()
        self._is_counted = True

    async def run(self) -> None:
        """Count until cancelled."""
        while True:
            await self.count()
            await asyncio.sleep(COUNT_S)

    async def count(self) -> None:
        """Count the backlog. If that fails, the last count stays."""
        try:
            await self._reach.check()
            found = await self._database.run_in_time(lambda dialect: backlogs(dialect, self._table))
        except Exception as error:  # noqa: BLE001 - any driver error is retried
            if self._is_counted:
                log.warning("The backlog cannot be counted now: %s: %s", type(error).__name__, error)
            self._is_counted = False
            return
        self._is_counted = True
        self._backlogs = [each for each in found if each.group in {None, self._group}]
        for each in found:
            if (age_ms := each.oldest_age_ms or 0) > WARN_AGE_MS:
                where = each.table + (f" for group {each.group}" if each.group else "")
                log.warning("%d rows wait in %s, the oldest for %d s", each.waiting, where, age_ms // 1000)

    @property
    def _is_up(self) -> bool:
        return self._intake.is_up and self._is_counted and not self._intake.reach.problem

    def page(self) -> str:
        """Return the metrics in Prometheus's text format."""
        values: list[float] = [int(self._is_up), self._intake.moved]
        if self._backlogs:
            values += [
                sum(each.waiting for each in self._backlogs),
                max(each.oldest_age_ms or 0 for each in self._backlogs) / 1000,
                sum(each.rejected for each in self._backlogs),
            ]
        return page_of(METRICS, {"table": self._table.name, "group": self._group}, values)

    def problem(self) -> str:
        """Return why the relay is unhealthy, or an empty string."""
        return "" if self._is_up else "The table cannot be relayed."

"""Counts a sink's messages and checks its database. The nodes report the group's lag and dead letters."""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable

from tallymq._base.metrics_server import page_of
from tallymq._base.threads import DaemonThreads
from tallymq._consume.spec import Outcome

log = logging.getLogger("tallymq.sink")

CHECK_S = 15.0
"""How often the database is checked. Scrapes get the last result, so they put no load on it."""
CHECK_TIMEOUT_S = 30.0
WARN_S = 60.0
METRICS = {
    "tallymq_sink_up": ("gauge", "1 if the sink may receive and the last check of the database succeeded"),
    "tallymq_sink_applied_total": ("counter", "Messages whose statements this sink has committed"),
    "tallymq_sink_duplicates_total": ("counter", "Messages that the inbox had already"),
    "tallymq_sink_failed_total": ("counter", "Failed attempts that were left to the retry policy"),
    "tallymq_sink_rejected_total": ("counter", "Messages that became dead letters at once"),
}
"""The type and help text of each metric."""


class Metrics:
    """The metrics of one sink. Runs on the engine's loop."""

    def __init__(self, topic: str, group: str) -> None:
        self._labels = {"topic": topic, "group": group}
        self._counts = Counter[Outcome]()
        self._problem = ""
        self._warn_time = 0.0
        self.has_joined = False
        self.must_wait: Callable[[], bool] = lambda: False
        """Returns whether the group runs on another database."""

    def count(self, outcome: Outcome, count: int) -> None:
        """Record what became of messages."""
        self._counts[outcome] += count
        if outcome == "rejected" and time.monotonic() >= self._warn_time:
            self._warn_time = time.monotonic() + WARN_S
            log.warning("Messages were rejected. See why: tallymq dead-letter list %(group)s %(topic)s", self._labels)

    async def watch(self, check: Callable[[], str]) -> None:
        """Until cancelled, repeat a blocking check that returns a problem or an empty string."""
        thread = DaemonThreads(1, "tallymq-sink-check")
        while True:
            await asyncio.sleep(CHECK_S)
            checking = asyncio.get_running_loop().run_in_executor(thread, check)
            await asyncio.wait([checking], timeout=CHECK_TIMEOUT_S)
            if not checking.done():
                self._note("the database does not answer")
            self._note(await checking)

    def _note(self, problem: str) -> None:
        if problem and problem != self._problem:
            log.error("Messages cannot be applied now: %s", problem)
        elif self._problem and not problem:
            log.info("Messages can be applied again")
        self._problem = problem

    def page(self) -> str:
        """Return the metrics in Prometheus's text format."""
        outcomes: tuple[Outcome, ...] = ("applied", "duplicate", "failed", "rejected")
        return page_of(METRICS, self._labels, [int(not self.problem()), *(self._counts[each] for each in outcomes)])

    def problem(self) -> str:
        """Return why the sink is unhealthy, or an empty string."""
        if not self.has_joined:
            return "The sink has not joined its group."
        if self.must_wait():
            return "The sink waits, because its group runs on another database. The log names both databases."
        return "Messages cannot be applied to the database." if self._problem else ""

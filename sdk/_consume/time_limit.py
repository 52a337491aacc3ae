"""What a worker needs to leave a call behind that has exceeded `handler_timeout_s`."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from tallymq._base.threads import DaemonThreads
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.sources import Source, without_sessions
from tallymq._inbox.termination import Terminate

log = logging.getLogger("tallymq")

TERMINATE_S = 5.0

Job = Callable[[], Awaitable[object]]


class HandlerTask:
    """The asyncio counterpart of a worker's thread. Its calls share one task, and so their context variables."""

    def __init__(self) -> None:
        self._jobs: asyncio.Queue[Job | None] = asyncio.Queue()
        self.task = asyncio.create_task(self._run())

    def start(self, job: Job) -> None:
        """Run a job after the earlier ones."""
        self._jobs.put_nowait(job)

    def end(self) -> None:
        """Let the task end after its jobs."""
        self._jobs.put_nowait(None)

    async def _run(self) -> None:
        while job := await self._jobs.get():
            await job()


async def end_transaction(source: Source, terminate: Terminate) -> bool:
    """Return whether the database has ended a hung call's transaction."""
    thread = DaemonThreads(1, "tallymq-terminate")
    try:
        # Hung calls may hold the whole pool.
        background_sql = BackgroundSql(without_sessions(source).unpooled, thread)
        async with asyncio.timeout(TERMINATE_S):
            return await background_sql.run(lambda _dialect: terminate())
    except Exception as error:  # noqa: BLE001 - any driver's
        log.warning(
            "A handler that has timed out keeps its locks until it returns: %s: %s", type(error).__name__, error
        )
        return False
    finally:
        thread.shutdown(wait=False)

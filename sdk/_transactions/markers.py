"""Sends the commits of database transactions, and deletes each marker row only after the broker confirms its commit.

A producer that dies in between leaves its marker behind, so old markers are swept periodically. The sweep asks the
broker about each marker, sends the commit if the transaction is still in doubt, and deletes only the markers of
committed transactions. The broker may not know a marker's transaction, because it forgets decisions after an hour or
because the marker belongs to another cluster. Such a marker is harmless, and stays.
"""

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from functools import partial
from typing import Any

from tallymq._base.failure_streak import FailureStreak
from tallymq._base.tasks import stop_tasks
from tallymq._db import steps, txn_table
from tallymq._db.background_sql import BackgroundSql
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.engine import Engine
from tallymq._produce.lookup import get_transaction
from tallymq.databases.schema import IDS_MAX
from tallymq.exceptions import AlreadyRolledBack, TallyError, UnknownTransaction
from tallymq.proto import admin_pb2
from tallymq.types import jitter

log = logging.getLogger("tallymq")

BATCH = IDS_MAX
PAUSE_S = 10.0
"""The interval between deletions, unless a batch fills sooner. Each deletion opens a connection."""
HELD_MAX = 50_000
"""The most confirmed markers queued for deletion. Further ones stay in the table, where they only take space."""
FENCE_KEPT_MS = 7 * 86_400_000
"""How long fence rows are kept. A fence row must outlive the longest database transaction, which could otherwise commit
after a check has rolled its messages back.
"""
SWEEP_S = 600.0
"""The interval between sweeps. It is shorter than the time for which the broker remembers decisions, so that a
leftover marker is found while the broker still knows its transaction.
"""
SWEEP_DELAY_S = 1.0
"""The delay before the first sweep, to keep it out of the way of startup."""
LEFT_AFTER_MS = 60_000
"""The age at which a marker is swept. If its commit decision is still in flight, the sweep does no harm."""
ASK_TIMEOUT_S = 5.0


class MarkerCleaner:
    """Sends commits and deletes their markers, on the engine's loop. Without a database it only sends the commits."""

    def __init__(self, engine: Engine, background_sql: BackgroundSql | None) -> None:
        self._engine = engine
        self._background_sql = background_sql
        self._confirmed: list[str] = []
        self._swept = ""
        self.has_committed = False
        """Whether this client has sent the commit of a half message."""
        self.streak = FailureStreak("Deleting old markers")
        self._wake = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Start the deletion and sweep tasks."""
        if self._background_sql is not None and not self._tasks:
            self._tasks = [asyncio.create_task(each(self._background_sql)) for each in (self._run, self._sweep)]

    def commit_soon(self, handles: Sequence[HalfHandle]) -> None:
        """Send commits without waiting, and queue each marker for deletion once its commit is confirmed."""
        if self._engine.closed:
            return
        self.has_committed = True
        for handle, future in zip(handles, self._engine.decide_soon(handles, commit=True), strict=True):
            future.add_done_callback(lambda done, handle=handle: self._decided(handle, done))  # type: ignore[misc]

    def _decided(self, handle: HalfHandle, done: asyncio.Future[Any]) -> None:
        if done.cancelled():
            return
        error = done.exception()
        if isinstance(error, AlreadyRolledBack):
            log.error("Transaction %s is committed in the database but was rolled back in the broker", handle.id)
        elif error is None and self._background_sql is not None:
            self.confirmed(handle.id)

    async def close(self, deadline: float) -> None:
        """Stop the tasks and delete the confirmed markers, until `deadline` (loop time)."""
        if self._background_sql is None:
            return
        await stop_tasks(self._tasks)
        try:
            async with asyncio.timeout_at(deadline):
                await self._delete(self._background_sql)
        except TimeoutError:
            log.info("%d confirmed markers were left in the table", len(self._confirmed))

    async def _run(self, background_sql: BackgroundSql) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PAUSE_S):
                    await self._wake.wait()
            # Markers are confirmed during a deletion too. They wait for a full batch, and after a failure for the whole
            # interval. Otherwise a busy client would open one connection after another.
            while not await self._delete(background_sql, next_batch_min=BATCH):  # noqa: ASYNC110 - a retry
                await asyncio.sleep(PAUSE_S)
            self._wake.clear()

    async def _sweep(self, background_sql: BackgroundSql) -> None:
        """Periodically delete old fence rows and markers. A separate task, so that `_run` never waits for it."""
        await asyncio.sleep(SWEEP_DELAY_S)
        while True:
            await self._sweep_fences(background_sql)
            await self.sweep_markers(background_sql)
            # Jitter, because many clients may have started together.
            await asyncio.sleep(jitter(SWEEP_S))

    async def _delete(self, background_sql: BackgroundSql, next_batch_min: int = 1) -> bool:
        """Delete a batch of markers, and further batches of at least `next_batch_min`. Return False after an error."""
        while self._confirmed:
            chunk = self._confirmed[:BATCH]
            try:
                await background_sql.run_in_time(partial(txn_table.clean_markers, ids=chunk))
            except Exception as error:  # noqa: BLE001 - any driver error is retried
                log.info("Markers could not be deleted now: %s: %s", type(error).__name__, error)
                self.streak.failed(error)
                return False
            self.streak.succeeded()
            del self._confirmed[: len(chunk)]
            if len(self._confirmed) < next_batch_min:
                break
        return True

    async def sweep_markers(self, background_sql: BackgroundSql, left_after_ms: int = LEFT_AFTER_MS) -> None:
        """Resolve one page of the markers that dead producers have left. The next call continues with the next page."""
        try:
            before_ms = steps.now_ms() - left_after_ms
            page = await background_sql.run_in_time(
                partial(txn_table.old_markers, after=self._swept, before_ms=before_ms)
            )
            for identity in page:
                await self._ask(background_sql, identity)
                self._swept = identity
            if not page:
                self._swept = ""
        except TallyError as error:
            log.info("Old markers cannot be looked up in the broker now: %s", error)
        except Exception as error:  # noqa: BLE001 - any driver error is retried
            log.info("Old markers cannot be read now: %s: %s", type(error).__name__, error)

    async def _ask(self, background_sql: BackgroundSql, identity: str) -> None:
        try:
            found = await get_transaction(self._engine.cluster, identity, ASK_TIMEOUT_S)
        except UnknownTransaction:
            return
        if found.producer_group != self._engine.settings.group:
            # Another producer group shares the database and cleans up its own markers.
            return
        if found.state == admin_pb2.TRANSACTION_STATE_COMMITTED:
            self.confirmed(identity)
        elif found.state == admin_pb2.TRANSACTION_STATE_IN_DOUBT and not self._engine.is_open(identity):
            if await background_sql.run_in_time(partial(txn_table.durably_committed, ids=[identity])):
                self.commit_soon([handle_of(found, identity)])
        elif found.state == admin_pb2.TRANSACTION_STATE_ROLLED_BACK:
            log.error("Transaction %s is committed in the database but was rolled back in the broker", identity)

    def confirmed(self, identity: str) -> None:
        """Queue a marker for deletion: the broker has confirmed the commit."""
        if len(self._confirmed) < HELD_MAX:
            self._confirmed.append(identity)
            if len(self._confirmed) >= BATCH:
                self._wake.set()

    @staticmethod
    async def _sweep_fences(background_sql: BackgroundSql) -> None:
        try:
            await background_sql.run_in_time(partial(txn_table.clean_fences, kept_ms=FENCE_KEPT_MS))
        except Exception as error:  # noqa: BLE001 - any driver error is retried
            log.info("Old fence rows could not be deleted now: %s: %s", type(error).__name__, error)


def handle_of(found: admin_pb2.Transaction, identity: str) -> HalfHandle:
    """Return the handle of a transaction that the broker knows."""
    half = found.handle
    return HalfHandle(
        identity, half.shard, half.index, half.batch, half.record, half.instance, half.sequence, found.queue
    )

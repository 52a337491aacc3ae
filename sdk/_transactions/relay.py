"""Sends the outbox rows to the service, once each and in order per key, however many relays run.

A relay follows the usual producer protocol. It stores half messages, then in one database transaction writes their
markers and records each row's transaction id, and then sends the decisions. After a crash at any step, the check and
the next relay agree on each row's outcome. A lease (`_db/outbox.py`) lets one relay per group ship at a time.

The rows of one shard form one transaction, with one marker and one decision, and become visible together in order. A
transaction never spans shards: they learn of a decision at different times, so a later shipment could overtake it.

In outbox mode the relay lingers: after a shipment it keeps the lease and polls quickly for a moment. A shipment then
costs one database commit, and the rows of other processes are as prompt as its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Awaitable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

from tallymq._base.records import is_relayed, message_id_bytes, queue_of_key, relayed
from tallymq._base.tasks import stop_tasks
from tallymq._db import outbox as rows
from tallymq._db.checker import Checker
from tallymq._db.outbox import RelayLease, Row
from tallymq._db.reach import Reach
from tallymq._db.tables import is_refusal
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.engine import Engine
from tallymq._transactions.cross_shard import CrossShardPreparer
from tallymq._transactions.markers import MarkerCleaner, handle_of
from tallymq._transactions.outbox import Outbox, holding_topics
from tallymq._transactions.stamps import ShipmentStamps
from tallymq._transport.channel import ADMIN, UNAUTHENTICATED
from tallymq.exceptions import (
    AlreadyCommitted,
    AlreadyRolledBack,
    HandleExpired,
    Refused,
    TallyError,
    Unavailable,
    UnknownTopic,
    UnknownTransaction,
)
from tallymq.proto import admin_pb2
from tallymq.proto.refusals import Error
from tallymq.types import jitter

log = logging.getLogger("tallymq")

PAUSE_S = 1.0
"""The poll interval while rows wait that cannot be shipped yet."""
IDLE_S_MAX = 30.0
"""The longest poll interval of an idle fallback. Every such client polls forever, each time on a new connection."""
LINGER_S = 0.25
"""How long the relay of outbox mode keeps its lease after a shipment."""
LINGER_POLL_S = 0.01
GATHER_S_PER_ROW, GATHER_S_MAX, GATHER_FREE_ROWS = 0.004, 0.1, 6
"""While it lingers, the relay pauses after a shipment for this long for each row beyond the first few. A shipment has a
fixed cost here, in the database and on every node, so at high rates fewer and larger ones leave more CPU for the rest.
"""
STORE_S = 10.0
"""The timeout for storing a half message or a decision."""
ASK_S = 3.0
"""The timeout for looking up a transaction. Short, because nothing is shipped meanwhile."""
SKIP_S = 10.0
"""How long a topic is skipped when it has rows in a transaction whose outcome is not yet known."""
FOREIGN_S = 600.0
"""How long a transaction that this client may not decide is left to its own producer and to checks."""
RELEASE_S = 1.0
"""The timeout for releasing the lease."""


class RelayRuntime(Protocol):
    """The part of the client's runtime that the relay uses."""

    async def rolled_back(self, handles: Sequence[HalfHandle]) -> None:
        """Send rollbacks for these half messages."""

    async def leave_to_check(self, handles: Sequence[HalfHandle]) -> None:
        """Leave these half messages to the check."""


@dataclass(frozen=True, slots=True)
class _KeptLease:
    """The lease after a complete shipment."""

    token: int
    confirmed: Sequence[str]
    """The shipment's transactions. Their rows are still to be deleted."""
    until: float
    """When the relay stops lingering, in loop time."""
    gather_s: float


class Relay:
    """The relay of one client. Runs on the engine's loop."""

    def __init__(
        self, engine: Engine, checker: Checker, outbox: Outbox, halves: RelayRuntime, cleaner: MarkerCleaner
    ) -> None:
        self._engine = engine
        self._checker = checker
        self._outbox = outbox
        self._halves = halves
        self._cleaner = cleaner
        self._reach = Reach(checker, ["tallymq_outbox"])
        self._holding: frozenset[str] = frozenset()
        """The `holding_topics` when this round read its rows."""
        self._owner = secrets.token_hex(16)
        self._stamps = ShipmentStamps(checker)
        self._cross_shard = CrossShardPreparer(engine, self._stamps.mark)
        self._rows_max = rows.ROWS_MAX
        """The shipment size. It is halved after a rejection, to isolate the offending row."""
        self._failed = False
        """Whether the last shipment failed at the service, perhaps on only one of its shards."""
        self._failures = 0
        self._skipped_until: dict[str, float] = {}
        """Skipped topics, each with the loop time at which it is tried again."""
        self._left_until: dict[str, float] = {}
        """Topics with transactions that this client may not decide, each with the loop time until which others may."""
        self._created: set[str] = set()
        """Topics that exist now, and may have rows that were rejected before they did."""
        self._idle_s = 0.0
        """The current poll interval. It doubles while there is nothing to do."""
        self._is_primary = engine.settings.mode == "outbox"
        """Whether the outbox carries all messages, and not only those of an outage."""
        self._linger_s = LINGER_S if self._is_primary else 0.0
        self._kept: _KeptLease | None = None
        self._is_held_elsewhere = False
        self._has_written = False
        self._is_resting = False
        """True while it waits after a round that left nothing to ship."""
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the relay task."""
        if self._task is None:
            self._task = asyncio.create_task(self._run())

    def wake(self) -> None:
        """Poll now: this client has written rows."""
        self._has_written = True
        self._wake.set()

    def retry_topic(self, topic: str) -> None:
        """Ship the rows that were rejected because this topic did not exist yet."""

        def note() -> None:
            self._created.add(topic)
            self._wake.set()

        note()
        # Another relay may have looked for the topic just before it was created, and reject its rows only now.
        self._engine.loop.call_later(STORE_S, note)

    @property
    def is_woken(self) -> bool:
        """Whether it will look for this client's rows again without a further `wake`. Thread-safe."""
        return self._has_written and self._wake.is_set()

    @property
    def is_settled(self) -> bool:
        """False while rows of outbox mode are known to wait. Thread-safe."""
        return not self._is_primary or (self._is_resting and not self._wake.is_set())

    async def close(self, deadline: float) -> None:
        """Stop and release the lease. The next relay or the check completes an interrupted shipment.

        In outbox mode, first wait until the rows that exist now are shipped, at most until `deadline` (loop time).
        """
        if self._task is None:
            return
        self._linger_s = 0.0
        if self._is_primary and self._has_written and not await self._drain(deadline):
            log.warning(
                "Messages of producer group %s wait in tallymq_outbox. They go out once a client of the group with "
                'mode="outbox", or `tallymq relay`, runs and reaches the service',
                self._outbox.group,
            )
        await stop_tasks([self._task])
        try:
            async with asyncio.timeout(RELEASE_S):
                if self._kept is not None:
                    await self._delete(self._kept.confirmed)
                await self._checker.run(lambda _dialect: rows.leave(self._outbox.group, self._owner))
        except Exception as error:  # noqa: BLE001 - the lease also expires by itself
            log.info("The outbox relay's lease could not be released: %s: %s", type(error).__name__, error)

    async def _drain(self, deadline: float) -> bool:
        """Return True once any relay has shipped the rows that exist now, and False if that fails or takes too long."""
        self._wake.set()
        failures = self._failures
        with contextlib.suppress(Exception):
            async with asyncio.timeout_at(deadline + RELEASE_S):
                up_to = await self._checker.run(lambda _dialect: rows.newest())
                while await self._checker.run(lambda _dialect: rows.has_rows(self._outbox.group, up_to, self._holding)):
                    if self._failures > failures or self._engine.loop.time() >= deadline:
                        return False
                    await asyncio.sleep(2 * LINGER_POLL_S)
                return True
        return False

    async def _run(self) -> None:
        has_warned = False
        while True:
            self._is_resting = False
            if self._kept is not None and self._kept.gather_s and self._linger_s:
                await asyncio.sleep(self._kept.gather_s)
            self._wake.clear()
            try:
                has_more, has_warned = await self.step(), False
                if has_more:
                    continue
                self._is_resting = not self._is_held_elsewhere
            except TallyError as error:
                level = logging.WARNING if self._is_primary and not self._failed else logging.INFO
                log.log(level, "The outbox cannot be shipped now; its messages wait: %s", error)
                self._failed = True
                self._failures += 1
            except Exception as error:  # noqa: BLE001 - any driver error is retried
                level = logging.WARNING if is_refusal(error) or (self._is_primary and not has_warned) else logging.INFO
                has_warned = True
                log.log(
                    level, "The outbox cannot be shipped from the database now: %s: %s", type(error).__name__, error
                )
            await self._pause()

    async def _pause(self) -> None:
        """Wait for new rows or the next poll.

        While a topic is unavailable, every commit adds rows for it, so wake-ups are ignored. Rows of other topics then
        wait for up to a second too. They are also ignored while another relay lingers, because that one finds the rows.
        """
        if not self._outbox.is_fully_available or (self._is_primary and self._failed):
            await asyncio.sleep(jitter(PAUSE_S))
        elif self._is_primary and self._is_held_elsewhere:
            await asyncio.sleep(LINGER_S)
        else:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LINGER_POLL_S if self._kept else jitter(self._idle_s or PAUSE_S)):
                    await self._wake.wait()
                    self._idle_s = 0.0

    async def step(self) -> bool:
        """Do one round of work and return whether to continue at once. Raises TallyError or a driver error."""
        await self._reach.check()
        self._holding = holding_topics(self._engine)
        for topic in list(self._created):
            retry = partial(rows.retry_topic, group=self._outbox.group, topic=topic, reason=Error.UNKNOWN_TOPIC.name)
            await self._checker.run_in_time(retry)
            self._created.discard(topic)
        kept, self._kept, self._is_held_elsewhere = self._kept, None, False
        if kept is not None and self._linger_s and self._engine.loop.time() < kept.until:
            found = await self._checker.run_in_time(
                lambda dialect: rows.unshipped(dialect, self._outbox.group, self._holding)
            )
            if found:
                return await self._ship(RelayLease(kept.token, (), found, {}), frozenset(), kept.confirmed)
            self._kept = replace(kept, gather_s=0.0)
            return False
        if kept is not None:
            await self._delete(kept.confirmed)
        return await self._claim_and_ship()

    async def _claim_and_ship(self) -> bool:
        group = self._outbox.group
        must_probe = self._failed or not self._outbox.is_fully_available
        held_back = await self._learn_leaders() if must_probe else frozenset()
        now = self._engine.loop.time()
        self._skipped_until = {topic: until for topic, until in self._skipped_until.items() if until > now}
        skipped = held_back | self._skipped_until.keys()
        lease = await self._checker.run_in_time(
            lambda dialect: rows.claim(dialect, group, self._owner, skipped, self._holding)
        )
        is_idle = lease is None and not self._is_primary
        self._idle_s = min(IDLE_S_MAX, max(PAUSE_S, 2 * self._idle_s)) if is_idle else 0.0
        self._is_held_elsewhere = lease is rows.HELD_ELSEWHERE
        if lease is not None and lease.shipped:
            return await self._settle(lease)
        if not self._skipped_until:
            self._left_until.clear()
        if lease is not None and lease.rows:
            return await self._ship(lease, held_back)
        if must_probe:
            # The outbox is empty or another relay holds the lease, so no shipment will show that the service is back.
            self._failed = False
            self._outbox.mark_available(held_back)
        return False

    async def _learn_leaders(self) -> frozenset[str]:
        """Refresh the leaders and return the known topics that have a leaderless shard.

        Raises TallyError if no shard has a leader: an isolated node answers but cannot store anything. Cached leaders
        prove nothing either, since a partitioned leader keeps its connections open. So this queries with an empty
        routing table. It copies the leaders found into the client's table, which other callers share, and removes none
        from it.
        """
        known = self._engine.routes
        asked = known.cleared()
        try:
            await asked.refresh()
        finally:
            await asked.close()
        if not asked.leaders:
            raise Unavailable("No node leads any shard.")
        for shard, address in asked.leaders.items():
            if known.leaders.get(shard) != address:
                known.learn_leader(shard, address)
        return frozenset(topic for topic, shards in known.topics.items() if not asked.leaders.keys() >= set(shards))

    async def _ship(self, lease: RelayLease, held_back: frozenset[str], confirmed: Sequence[str] = ()) -> bool:
        chosen = lease.rows[: self._rows_max]
        stored: dict[int, HalfHandle] = {}
        await self._stamps.begin()
        renewing = asyncio.create_task(self._renew(lease.token))
        try:
            if not await self._resolve(chosen):
                return True
            await _all([self._store(rows_of_shard, stored) for rows_of_shard in self._by_shard(chosen)])
        except TallyError as error:
            await self._halves.rolled_back(_distinct(stored))
            return await self._on_ship_error(chosen, error)
        except BaseException:
            if stored:
                # With no handles the call would mean "outbox rows were written", and wake this relay in a busy loop.
                await self._halves.leave_to_check(_distinct(stored))
            raise
        finally:
            renewing.cancel()
        self._failed = False
        self._outbox.mark_available(held_back)
        if not _is_in_order(chosen, stored):
            # A retried frame was overtaken by a later one.
            await self._halves.rolled_back(_distinct(stored))
            self._rows_max = len(chosen) // 2
            return True
        self._rows_max = min(rows.ROWS_MAX, 2 * self._rows_max)
        identities = [(row.number, stored[row.number].id) for row in chosen]
        try:
            shipped = await self._checker.run_in_time(
                lambda dialect: self._stamps.record(
                    rows.ship(dialect, self._outbox.group, self._owner, lease.token, identities, confirmed)
                )
            )
            if shipped:
                # Rows of topics that were left out need the full claim.
                linger_s = 0.0 if held_back or self._skipped_until else self._linger_s
                decided = await self._confirm(stored)
                self._kept = _KeptLease(
                    lease.token + 1, decided, self._engine.loop.time() + linger_s, _gather_s(chosen)
                )
                return True
        finally:
            # Until now checks were answered UNKNOWN, since they would commit in arbitrary order. If only the reply to
            # COMMIT was lost, the next round finds the transaction ids in the rows.
            await self._halves.leave_to_check(_distinct(stored))
        await self._halves.rolled_back(_distinct(stored))
        return self._stamps.has_moved

    async def _resolve(self, chosen: Sequence[Row]) -> bool:
        """Resolve all routes first: messages that wait for one resume in any order. False if rows must be reread."""
        ends = self._engine.loop.time() + STORE_S
        topics = dict.fromkeys(row.outgoing.topic for row in chosen)
        for topic in topics:
            try:
                await self._engine.routes.queue_shards(topic, ends)
            except UnknownTopic as error:
                await self._set_topic_aside(topic, error)
                return False
        # The read did not hold back the keys of a topic that only now turns out to be ordered.
        return (holding_topics(self._engine) - self._holding).isdisjoint(topics)

    async def _renew(self, token: int) -> None:
        """Keep the lease while a shipment is stored. Otherwise slow relays would supersede each other forever."""
        group = self._outbox.group
        while True:
            await asyncio.sleep(rows.LEASE_MS / 3_000)
            # If the lease is lost, recording the shipment finds that out.
            with contextlib.suppress(Exception):
                await self._checker.run_in_time(lambda dialect: rows.renew(dialect, group, self._owner, token))

    def _by_shard(self, chosen: Sequence[Row]) -> list[list[Row]]:
        """Group the rows by shard, in order. Rows without a key are grouped by topic, since they go to one queue.

        No group spans shards: it would have to wait for each of them.
        """
        shards: dict[int | str, list[Row]] = {}
        for row in chosen:
            topic, key = row.outgoing.topic, row.outgoing.key
            places = self._engine.routes.topics.get(topic)
            shards.setdefault(places[queue_of_key(key, len(places))] if places and key else topic, []).append(row)
        return list(shards.values())

    async def _store(self, rows_of_shard: Sequence[Row], stored: dict[int, HalfHandle]) -> None:
        """Store the rows as one transaction, or as one each if some node does not support that."""
        deadline = self._engine.loop.time() + STORE_S
        messages = [row.outgoing for row in rows_of_shard]
        # A check sees only the first message, so that one must have space for the outbox header.
        may_combine = len(rows_of_shard) > 1 and is_relayed(relayed(messages[0]))
        cross_shard = await self._cross_shard.prepare(messages, deadline) if may_combine else None
        if cross_shard is not None:
            stored.update((row.number, cross_shard) for row in rows_of_shard)
            return

        async def store(row: Row) -> None:
            stored[row.number] = await self._engine.prepare(self._stamps.mark(row.outgoing), deadline)

        await _all([store(row) for row in rows_of_shard])

    async def _on_ship_error(self, chosen: Sequence[Row], error: TallyError) -> bool:
        """Handle a failed shipment: halve the shipment size, and set a row aside once it is rejected alone."""
        self._rows_max = max(1, len(chosen) // 2)
        if isinstance(error, Refused) and error.topic:
            # The topic is paused, throttled or shed. The rows of other topics go first.
            self._skipped_until[error.topic] = self._engine.loop.time() + max(SKIP_S, error.retry_after_s)
            return True
        if error.retryable or error.name == UNAUTHENTICATED:
            raise error
        if isinstance(error, UnknownTopic):
            # The next round finds the missing topic when it resolves the routes again.
            for row in chosen:
                self._engine.routes.forget_topic(row.outgoing.topic)
        if len(chosen) > 1:
            return True
        log.error(
            "A message of topic %s stays in the outbox because it was refused: %s", chosen[0].outgoing.topic, error
        )
        await self._set_aside([chosen[0].number], error)
        return True

    async def _confirm(self, stored: dict[int, HalfHandle]) -> list[str]:
        """Send the commits, in stored order within each queue, and return the ids of the committed transactions."""
        decided: list[str] = []

        async def decide(batches: Sequence[Sequence[HalfHandle]]) -> None:
            for halves in batches:
                await _all([self._decide(half) for half in halves])
                decided.extend(half.id for half in halves)

        try:
            await _all([decide(batches) for batches in _by_queue(_distinct(stored))])
        except BaseException:
            await self._delete(decided)
            raise
        return decided

    async def _decide(self, handle: HalfHandle) -> None:
        try:
            await self._engine.decide(handle, True, STORE_S)
        except AlreadyCommitted:
            pass
        except HandleExpired:
            # Keep the marker, in case a check still arrives.
            return
        self._cleaner.confirmed(handle.id)

    async def _settle(self, lease: RelayLease) -> bool:
        """Resolve rows that a relay shipped but did not confirm.

        While an outcome is unknown, only later rows of the same topics wait.
        """
        decided: list[str] = []
        try:
            for identity, numbers in rows.by_transaction(lease.shipped).items():
                if not self._skipped_until.keys().isdisjoint(lease.topics[identity]):
                    continue
                try:
                    await self._settle_one(identity)
                except UnknownTransaction:
                    # The service forgets a transaction an hour after its decision. The marker shows that it committed.
                    pass
                except AlreadyRolledBack as error:
                    # An operator rolled it back, or a check that found no marker. The application's work did commit, so
                    # the rows are kept for inspection.
                    log.error("Transaction %s of the outbox was rolled back in the service; its rows stay", identity)
                    await self._set_aside(numbers, error, identity)
                    continue
                except TallyError as error:
                    now, topics = self._engine.loop.time(), lease.topics[identity]
                    is_final = isinstance(error, Refused) and not error.retryable and error.name != UNAUTHENTICATED
                    if is_final and now >= max(self._left_until.setdefault(each, now + FOREIGN_S) for each in topics):
                        log.error("Transaction %s of the outbox cannot be decided here: %s", identity, error)
                        await self._set_aside(numbers, error, identity)
                        continue
                    self._skipped_until |= dict.fromkeys(topics, now + SKIP_S)
                    if not is_final:
                        raise
                    continue
                decided.append(identity)
        finally:
            await self._delete(decided)
        return True

    async def _settle_one(self, identity: str) -> None:
        request = admin_pb2.GetTransactionRequest(transaction_id=message_id_bytes(identity))
        reply = await self._engine.call_any(ADMIN + "GetTransaction", request, admin_pb2.GetTransactionReply, ASK_S)
        if reply.transaction.state == admin_pb2.TRANSACTION_STATE_COMMITTED:
            # Do not send the commit again: that may be rejected if the relay that shipped it had another certificate.
            self._cleaner.confirmed(identity)
        else:
            await self._decide(handle_of(reply.transaction, identity))

    async def _set_aside(self, numbers: Sequence[int], error: TallyError, identity: str = "") -> None:
        await self._checker.run_in_time(lambda dialect: rows.set_aside(dialect, numbers, error.name, identity))

    async def _set_topic_aside(self, topic: str, error: TallyError) -> None:
        group = self._outbox.group
        count = await self._checker.run_in_time(lambda dialect: rows.set_topic_aside(dialect, group, topic, error.name))
        log.error("%d messages of topic %s stay in the outbox because they were refused: %s", count, topic, error)

    async def _delete(self, identities: Sequence[str]) -> None:
        if identities:
            await self._checker.run_in_time(lambda dialect: rows.delete(dialect, self._outbox.group, identities))


def _gather_s(shipped: Sequence[Row]) -> float:
    """Return the pause after a shipment. There is none after a large one, which suggests a backlog."""
    if len(shipped) >= rows.ROWS_MAX // 4 or sum(len(row.outgoing.record) for row in shipped) >= rows.BYTES_MAX // 4:
        return 0.0
    return min(GATHER_S_MAX, GATHER_S_PER_ROW * max(0, len(shipped) - GATHER_FREE_ROWS))


def _is_in_order(chosen: Sequence[Row], stored: Mapping[int, HalfHandle]) -> bool:
    """Return whether the half messages of each key were stored in row order."""
    last: dict[tuple[str, bytes], tuple[int, int, int]] = {}
    for row in chosen:
        half = stored[row.number]
        place = (half.index, half.batch, half.bit)
        if row.outgoing.key:
            before = last.get((row.outgoing.topic, row.outgoing.key))
            if before is not None and place < before:
                return False
            last[row.outgoing.topic, row.outgoing.key] = place
    return True


def _distinct(stored: Mapping[int, HalfHandle]) -> list[HalfHandle]:
    """Return the distinct handles. Several rows may share one."""
    return list({half.id: half for half in stored.values()}.values())


def _by_queue(halves: Sequence[HalfHandle]) -> list[list[list[HalfHandle]]]:
    """Group handles by queue and then by half batch, in stored order. One half batch is decided atomically."""
    queues: dict[tuple[int, int], dict[tuple[int, int], list[HalfHandle]]] = {}
    for half in sorted(halves, key=lambda half: (half.index, half.batch, half.bit)):
        batches = queues.setdefault((half.shard, half.queue), {})
        batches.setdefault((half.index, half.batch), []).append(half)
    return [list(batches.values()) for batches in queues.values()]


async def _all(work: Sequence[Awaitable[None]]) -> None:
    """Wait for all awaitables and only then raise the first error, so that every result is recorded."""
    for result in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result

"""Ships what waits in the outbox, once and in the order of each key, however many relays there are.

A relay is a producer like any other: halves stored, then, in one database transaction, their markers and in each row
the transaction that it goes out as, then the decisions. So whoever dies in between, the check and the next relay agree
on what became of each row. `databases/outbox.py` has the turn by which only one of them ships.

The rows of one shard go out as one transaction: one marker and one decision, however many they are, and all visible at
once, in their order. Not those of several shards: one hears of the decision after the other, and there what is shipped
next could overtake them.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Mapping, Sequence
from typing import Protocol

from tallymq._base.records import is_relayed, message_id_bytes, queue_of_key, relayed
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.engine import Engine
from tallymq._transactions.cross_shard import JointPreparing
from tallymq._transactions.markers import MarkerCleaner, handle_of
from tallymq._transactions.outbox import Outbox
from tallymq._transport.channel import ADMIN
from tallymq.databases import outbox as rows
from tallymq.databases.checker import Checker
from tallymq.databases.outbox import Row, Turn
from tallymq.databases.tables import is_refusal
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
from tallymq.types import jitter

log = logging.getLogger("tallymq")

PAUSE_S = 1.0
"""Between two looks where something waits that cannot be shipped now."""
IDLE_S_MAX = 30.0
"""The same, at last, where nothing is to be done: every client looks for ever, each time over a new connection."""
STORE_S = 10.0
"""For storing a half, and for a decision."""
ASK_S = 3.0
"""For asking what became of a transaction: meanwhile nothing is shipped."""
REST_S = 10.0
"""How long topics are left alone that have rows in a transaction of which nobody can say yet what became of it."""
FOREIGN_S = 600.0
"""How long transactions that may not be decided here are left to their own producers, and to their checks."""
LEAVE_S = 1.0
"""For giving the turn back."""


class Halves(Protocol):
    """What of the client's runtime a relay uses."""

    async def rolled_back(self, handles: Sequence[HalfHandle]) -> None:
        """Say that these certainly do not commit."""

    async def left_to_check(self, handles: Sequence[HalfHandle]) -> None:
        """Nobody here knows whether they commit."""


class Relay:
    """Belongs to the engine's loop."""

    def __init__(
        self, engine: Engine, checker: Checker, outbox: Outbox, halves: Halves, cleaner: MarkerCleaner
    ) -> None:
        self._engine = engine
        self._checker = checker
        self._outbox = outbox
        self._halves = halves
        self._cleaner = cleaner
        self._owner = secrets.token_hex(16)
        self._joint = JointPreparing(engine, relayed)
        self._rows_max = rows.ROWS_MAX
        """So many rows are shipped at once: fewer after a refusal, to find the row that it means."""
        self._failed = False
        """True if the service failed the last shipment: perhaps one shard of several did."""
        self._resting: dict[str, float] = {}
        """Topics that are left alone, and until when (loop time)."""
        self._left_until: dict[str, float] = {}
        """Topics with transactions that may not be decided here, and until when (loop time) others may do it."""
        self._idle_s = 0.0
        """How long to wait for the next look, longer each time that nothing is to be done here."""
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to ship."""
        if self._task is None:
            self._task = asyncio.create_task(self._run())

    def wake(self) -> None:
        """There may be something to ship."""
        self._wake.set()

    async def close(self) -> None:
        """Stop, and let the next have the turn. What was under way is found by it, or by the check."""
        if self._task is None:
            return
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
        try:
            async with asyncio.timeout(LEAVE_S):
                await self._checker.run(lambda _dialect: rows.leave(self._outbox.group, self._owner))
        except Exception as error:  # noqa: BLE001 - whatever a driver raises: the turn ends by itself, too
            log.info("The turn to ship the outbox was not given back: %s: %s", type(error).__name__, error)

    async def _run(self) -> None:
        while True:
            self._wake.clear()
            try:
                goes_on = await self.turn()
            except TallyError as error:
                log.info("The outbox cannot be shipped now: %s", error)
                self._failed = True
                goes_on = False
            except Exception as error:  # noqa: BLE001 - whatever a driver raises, it is tried again
                level = logging.WARNING if is_refusal(error) else logging.INFO
                log.log(level, "The outbox cannot be shipped from now: %s: %s", type(error).__name__, error)
                goes_on = False
            if not goes_on:
                await self._pause()

    async def _pause(self) -> None:
        """Wait until something may have come.

        While a topic cannot be reached its rows come with every commit, and are no reason to hurry: those of the others
        wait with them, for a second.
        """
        if not self._outbox.reaches_all:
            await asyncio.sleep(jitter(PAUSE_S))
            return
        try:
            async with asyncio.timeout(jitter(self._idle_s or PAUSE_S)):
                await self._wake.wait()
                self._idle_s = 0.0
        except TimeoutError:
            pass

    async def turn(self) -> bool:
        """Do one step, and tell whether there may be more at once. Raises TallyError, and the driver's error."""
        group = self._outbox.group
        looks = self._failed or not self._outbox.reaches_all
        held_back = await self._learn_leaders() if looks else frozenset()
        now = self._engine.loop.time()
        self._resting = {topic: until for topic, until in self._resting.items() if until > now}
        left_alone = held_back | self._resting.keys()
        turn = await self._checker.run_in_time(lambda dialect: rows.claim(dialect, group, self._owner, left_alone))
        self._idle_s = min(IDLE_S_MAX, max(PAUSE_S, 2 * self._idle_s)) if turn is None else 0.0
        if turn is not None and turn.shipped:
            return await self._settle(turn)
        if not self._resting:
            self._left_until.clear()
        if turn is not None and turn.rows:
            return await self._ship(turn, held_back)
        if looks:
            # Nothing is shipped here, the outbox being empty or another relay's turn: nothing else will tell.
            self._failed = False
            self._outbox.reached(held_back)
        return False

    async def _learn_leaders(self) -> frozenset[str]:
        """Learn who leads; return the known topics with a shard that nobody leads. Raises TallyError if none is led.

        A node that is left alone answers too and stores nothing. Who led before the service went away says nothing
        either, for a leader that is cut off ends no connection: so this asks with an empty map, and takes over into the
        client's who leads, and not who does not: that one serves others.
        """
        known = self._engine.routes
        asked = known.emptied()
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

    async def _ship(self, turn: Turn, held_back: frozenset[str]) -> bool:
        chosen = turn.rows[: self._rows_max]
        stored: dict[int, HalfHandle] = {}
        try:
            ends = self._engine.loop.time() + STORE_S
            for topic in dict.fromkeys(row.outgoing.topic for row in chosen):
                try:
                    # Those that wait for a route come back in any order.
                    await self._engine.routes.queue_shards(topic, ends)
                except UnknownTopic as error:
                    return await self._set_topic_aside(topic, error)
            await _all([self._store(those, stored) for those in self._by_shard(chosen)])
        except TallyError as error:
            await self._halves.rolled_back(_each_once(stored))
            return await self._refused(chosen, error)
        except BaseException:
            if stored:
                # Of none it would be said that rows were written, and this go on without a pause.
                await self._halves.left_to_check(_each_once(stored))
            raise
        self._failed = False
        self._outbox.reached(held_back)
        if not _is_in_order(chosen, stored):
            # A frame that had to be sent again was overtaken by the one behind it.
            await self._halves.rolled_back(_each_once(stored))
            self._rows_max = len(chosen) // 2
            return True
        self._rows_max = min(rows.ROWS_MAX, 2 * self._rows_max)
        identities = [(row.number, stored[row.number].id) for row in chosen]
        try:
            shipped = await self._checker.run_in_time(
                lambda dialect: rows.ship(dialect, self._outbox.group, self._owner, turn.token, identities)
            )
            if shipped:
                return await self._confirm(stored)
        finally:
            # Until here a check is told that it is not known yet: it would decide in an order of its own. Where only
            # the answer to COMMIT was lost the rows say so, to the next turn.
            await self._halves.left_to_check(_each_once(stored))
        await self._halves.rolled_back(_each_once(stored))
        return False

    def _by_shard(self, chosen: Sequence[Row]) -> list[list[Row]]:
        """Return the rows of each shard, in their order; those without a key by topic, for they go to one queue of it.

        None over several shards: it would wait for each of them.
        """
        shards: dict[int | str, list[Row]] = {}
        for row in chosen:
            topic, key = row.outgoing.topic, row.outgoing.key
            places = self._engine.routes.topics.get(topic)
            shards.setdefault(places[queue_of_key(key, len(places))] if places and key else topic, []).append(row)
        return list(shards.values())

    async def _store(self, those: Sequence[Row], stored: dict[int, HalfHandle]) -> None:
        """Store rows as one transaction, or each as its own where the service does not know such ones everywhere."""
        deadline = self._engine.loop.time() + STORE_S
        messages = [row.outgoing for row in those]
        # The first one stands for all of them when somebody asks: it must have room for the mark.
        may_be_joint = len(those) > 1 and is_relayed(relayed(messages[0]))
        joint = await self._joint.prepare(messages, deadline) if may_be_joint else None
        if joint is not None:
            stored.update((row.number, joint) for row in those)
            return

        async def store(row: Row) -> None:
            stored[row.number] = await self._engine.prepare(relayed(row.outgoing), deadline)

        await _all([store(row) for row in those])

    async def _refused(self, chosen: Sequence[Row], error: TallyError) -> bool:
        """The service said no, or nothing in time: fewer go at once, which finds the row that it means."""
        self._rows_max = max(1, len(chosen) // 2)
        if error.retryable:
            raise error
        if isinstance(error, UnknownTopic):
            # Which one it is, the next turn finds out when it asks where they are.
            for row in chosen:
                self._engine.routes.forget_topic(row.outgoing.topic)
        if len(chosen) > 1:
            return True
        log.error("A message of topic %s stays in the outbox, for it is refused: %s", chosen[0].outgoing.topic, error)
        await self._set_aside([chosen[0].number], error)
        return True

    async def _confirm(self, stored: dict[int, HalfHandle]) -> bool:
        """Send the decisions, of each queue in the order of its halves; rows whose transaction is decided go."""
        decided: list[str] = []

        async def decide(batches: Sequence[Sequence[HalfHandle]]) -> None:
            for halves in batches:
                await _all([self._decide(half) for half in halves])
                decided.extend(half.id for half in halves)

        try:
            await _all([decide(batches) for batches in _by_queue(_each_once(stored))])
        finally:
            await self._delete(decided)
        return True

    async def _decide(self, handle: HalfHandle) -> None:
        try:
            await self._engine.decide(handle, True, STORE_S)
        except AlreadyCommitted:
            pass
        except HandleExpired:
            # Its marker stays, for the sake of a check that may come all the same.
            return
        self._cleaner.confirmed(handle.id)

    async def _settle(self, turn: Turn) -> bool:
        """Find out about rows that somebody shipped and did not see to the end.

        While nobody can say, what is behind them in their topics waits, and nothing else.
        """
        decided: list[str] = []
        try:
            for identity, numbers in rows.by_transaction(turn.shipped).items():
                if not self._resting.keys().isdisjoint(turn.topics[identity]):
                    continue
                try:
                    await self._settle_one(identity)
                except UnknownTransaction:
                    # Forgotten an hour after it was decided; its marker says how.
                    pass
                except AlreadyRolledBack as error:
                    # By an operator, or by a check that found no marker: the business behind its rows is done all the
                    # same, so they stay for somebody to look at.
                    log.error("Transaction %s of the outbox was rolled back in the service; its rows stay", identity)
                    await self._set_aside(numbers, error, identity)
                    continue
                except TallyError as error:
                    now, topics = self._engine.loop.time(), turn.topics[identity]
                    is_final = isinstance(error, Refused) and not error.retryable
                    if is_final and now >= max(self._left_until.setdefault(each, now + FOREIGN_S) for each in topics):
                        log.error("Transaction %s of the outbox cannot be decided here: %s", identity, error)
                        await self._set_aside(numbers, error, identity)
                        continue
                    self._resting |= dict.fromkeys(topics, now + REST_S)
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
            # To decide it again may be refused: it may be of a relay with another certificate.
            self._cleaner.confirmed(identity)
        else:
            await self._decide(handle_of(reply.transaction, identity))

    async def _set_aside(self, numbers: Sequence[int], error: TallyError, identity: str = "") -> None:
        await self._checker.run_in_time(lambda dialect: rows.set_aside(dialect, numbers, error.name, identity))

    async def _set_topic_aside(self, topic: str, error: TallyError) -> bool:
        group = self._outbox.group
        count = await self._checker.run_in_time(lambda dialect: rows.set_topic_aside(dialect, group, topic, error.name))
        log.error("%d messages of topic %s stay in the outbox, for they are refused: %s", count, topic, error)
        return True

    async def _delete(self, identities: Sequence[str]) -> None:
        if identities:
            await self._checker.run_in_time(lambda dialect: rows.delete(dialect, self._outbox.group, identities))


def _is_in_order(chosen: Sequence[Row], stored: Mapping[int, HalfHandle]) -> bool:
    """Tell whether the halves of each key lie in the order of its rows."""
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


def _each_once(stored: Mapping[int, HalfHandle]) -> list[HalfHandle]:
    """Return the halves that rows are stored as, several perhaps as one."""
    return list({half.id: half for half in stored.values()}.values())


def _by_queue(halves: Sequence[HalfHandle]) -> list[list[list[HalfHandle]]]:
    """Return the halves of each half batch, for each queue in the order of its half batches; one is decided at once."""
    queues: dict[tuple[int, int], dict[tuple[int, int], list[HalfHandle]]] = {}
    for half in sorted(halves, key=lambda half: (half.index, half.batch, half.bit)):
        batches = queues.setdefault((half.shard, half.queue), {})
        batches.setdefault((half.index, half.batch), []).append(half)
    return [list(batches.values()) for batches in queues.values()]


async def _all(work: Sequence[Awaitable[None]]) -> None:
    """Let all of it end, then raise the first error: what has begun is to be known."""
    for result in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result

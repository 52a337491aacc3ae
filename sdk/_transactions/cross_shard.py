"""Stores the messages of one database transaction, on any shards, as one transaction of the broker.

The participant frames are stored first, each naming the coordinator frame. The coordinator frame is stored last and
lists the participants. Only the coordinator is decided, checked and given a marker row. Messages that fit one frame on
one shard need only the coordinator. If the client stops before it has stored the coordinator, the broker rolls the
participants back.
"""

import asyncio
from collections.abc import Callable, Container, Sequence
from dataclasses import replace

from tallymq._base.records import Outgoing
from tallymq._produce.batcher import CrossShardRole, HalfHandle, Item, OpenIds, cut_frames
from tallymq._produce.dispatch import RESIZED
from tallymq._produce.engine import Engine
from tallymq._produce.ownership import Ownership
from tallymq.exceptions import TallyError, refusal_error
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error
from tallymq.types import jitter

PARTICIPANTS_MAX = 1_024
"""The broker's limit on half batches outside the coordinator frame."""
COST_MAX = 16_384
"""The broker's limit on the cost of deciding the participants on the coordinator's shard: see `_check_cost`."""
HALF_COST = 2
RETRY_S = 0.1
STALE_ROUTE = RESIZED | {Error.SEVERAL_SHARDS}
"""Errors that mean the cached routes of a frame's topics are stale."""
RETRIED = STALE_ROUTE | {Error.FENCED, Error.DEADLINE_PASSED, Error.DEADLINE_TOO_FAR}
"""Errors after which the whole transaction is retried under a new identity."""


class CrossShardPreparer:
    """Prepares cross-shard transactions on the engine's loop. `mark` transforms the message that checks will see."""

    def __init__(self, engine: Engine, mark: Callable[[Outgoing], Outgoing] | None = None) -> None:
        self._engine = engine
        self._mark = mark

    async def prepare(
        self, outgoing: Sequence[Outgoing], deadline: float, ownership: Ownership | None = None
    ) -> HalfHandle:
        """Store the messages as one transaction and return its handle.

        The transaction counts as open, for checks, from before its coordinator frame is sent. `deadline` is in loop
        time and covers all frames. Raises TallyError; TooManyItems is raised before anything is sent.
        """
        loop = self._engine.loop
        if len(outgoing) + HALF_COST * PARTICIPANTS_MAX > COST_MAX:
            # `_check_cost` must not refuse the transaction by a route that is out of date.
            for topic in {each.topic for each in outgoing}:
                await self._engine.routes.confirm_key_order(topic, deadline)
        while True:
            try:
                return await self._attempt_in_task(outgoing, deadline, ownership)
            except TallyError as error:
                if error.name not in RETRIED or loop.time() + RETRY_S >= deadline:
                    raise
                if error.name in STALE_ROUTE:
                    for topic in {each.topic for each in outgoing}:
                        self._engine.routes.forget_topic(topic)
            await asyncio.sleep(jitter(RETRY_S))

    async def _attempt_in_task(
        self, outgoing: Sequence[Outgoing], deadline: float, ownership: Ownership | None
    ) -> HalfHandle:
        """Make an attempt that outlives a cancellation, because only a stored coordinator can be rolled back."""
        engine = self._engine
        waiting = Ownership(is_brief=ownership is None or ownership.is_brief)
        attempt = engine.loop.create_task(self._attempt(outgoing, deadline, engine.open_ids_for(waiting)))
        try:
            await asyncio.wait([attempt])
            handle = attempt.result()
            engine.open_ids_for(ownership).add(handle.id)
        except asyncio.CancelledError:
            attempt.add_done_callback(self._roll_back)
            raise
        finally:
            waiting.is_released = True
        return handle

    def _roll_back(self, attempt: asyncio.Task[HalfHandle]) -> None:
        if not attempt.cancelled() and attempt.exception() is None and not self._engine.closed:
            self._engine.decide_soon([attempt.result()], commit=False)

    async def _attempt(self, outgoing: Sequence[Outgoing], deadline: float, open_ids: OpenIds) -> HalfHandle:
        engine = self._engine
        items: list[Item] = []
        by_shard: dict[int, list[Item]] = {}
        for each in outgoing:
            shard, item = await engine.make_item(each, deadline)
            items.append(item)
            by_shard.setdefault(shard, []).append(item)
        frames = {shard: cut_frames(shard_items) for shard, shard_items in by_shard.items()}
        home = next(iter(frames))
        # The coordinator is the last frame of its shard, so that the messages on that shard keep their order.
        last = frames[home].pop()
        _check_count(frames)
        if engine.settings.transport.has_nodes:
            # The in-memory broker has no such limit.
            _check_cost(frames[home], engine.routes.ordered_by_key, len(by_shard[home]))
        whole = CrossShardRole(engine.deadline_ms(deadline), identity=engine.next_identity())
        assert whole.identity is not None
        instance, sequence = whole.identity
        named = messaging_pb2.Coordinator(
            shard=home, instance=instance, sequence=sequence, deadline_ms=whole.deadline_ms
        )
        part = CrossShardRole(whole.deadline_ms, coordinator=named)
        handles = await self._store_parts(frames, part)
        last[0].open_ids = open_ids
        if self._mark is not None:
            last[0].outgoing = self._mark(last[0].outgoing)
        stored = await engine.send_cross_shard(home, last, replace(whole, participants=_listed(handles)))
        if handles and stored[0].shard != home:
            # The topic was recreated on another shard, so the participants name the wrong coordinator shard.
            engine.decide_soon(stored[:1], commit=False)
            raise refusal_error(Error.QUEUE_COUNT_CHANGED, "A topic of the transaction was recreated on another shard.")
        return replace(stored[0], ids=tuple(item.future.result().id for item in items))

    async def _store_parts(self, frames: dict[int, list[list[Item]]], part: CrossShardRole) -> list[HalfHandle]:
        """Store the participant frames: shards concurrently, the frames of one shard in order."""

        async def store(shard: int) -> list[HalfHandle]:
            found: list[HalfHandle] = []
            for items in frames[shard]:
                found += await self._engine.send_cross_shard(shard, items, part)
            return found

        results = await asyncio.gather(*(store(shard) for shard in frames), return_exceptions=True)
        handles: list[HalfHandle] = []
        for result in results:
            if isinstance(result, BaseException):
                raise result
            handles += result
        return handles


def may_pass_delayed(outgoing: Sequence[Outgoing]) -> bool:
    """Return whether a message follows a delayed one of its key, which it could pass if they were decided separately.

    A delayed message does not hold up its key while it is in doubt.
    """
    delayed_keys = set()
    for each in outgoing:
        if (each.topic, each.key) in delayed_keys:
            return True
        if each.key and each.delivery_time_ms:
            delayed_keys.add((each.topic, each.key))
    return False


def _check_count(parts: dict[int, list[list[Item]]]) -> None:
    """Raise TooManyItems for more half batches than a coordinator may list."""
    count = sum(len({(item.outgoing.topic, item.queue) for item in items}) for each in parts.values() for items in each)
    if count > PARTICIPANTS_MAX:
        raise refusal_error(
            Error.TOO_MANY_ITEMS,
            f"The messages of this transaction make {count} half batches outside its coordinator frame; the limit"
            f" is {PARTICIPANTS_MAX:,}.",
            "Publish fewer messages, or to fewer topics and queues, in one database transaction.",
        )


def _check_cost(frames: list[list[Item]], ordered_topics: Container[str], message_count: int) -> None:
    """Raise TooManyItems if the broker would refuse the coordinator of these participant frames of its own shard.

    It would do so only after they are stored, and they would then hold up their keys until they time out.
    """
    cost = 0
    for items in frames:
        batches: dict[tuple[str, int], list[Item]] = {}
        for item in items:
            batches.setdefault((item.outgoing.topic, item.queue), []).append(item)
        for (topic, _queue), batch in batches.items():
            cost += HALF_COST
            if topic in ordered_topics or any(item.outgoing.delivery_time_ms for item in batch):
                cost += len(batch)
    if cost > COST_MAX:
        raise refusal_error(
            Error.TOO_MANY_ITEMS,
            f"This transaction has {message_count:,} messages on one shard, where the limit is about {COST_MAX:,} that "
            "are key-ordered or delayed. Nothing was sent.",
            'Publish fewer messages in one database transaction, or use mode="outbox".',
        )


def _listed(handles: Sequence[HalfHandle]) -> tuple[messaging_pb2.Participant, ...]:
    """Return the distinct half batches of these handles."""
    names = dict.fromkeys((each.shard, each.index, each.batch) for each in handles)
    return tuple(messaging_pb2.Participant(shard=shard, index=index, batch=batch) for shard, index, batch in names)

"""A consumer's Subscribe streams, one to each node. They follow the topic if it is deleted and created again."""

import asyncio
import logging
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from tallymq._consume.conflict_log import ConflictLog
from tallymq._consume.credit import KEY_RECORDS_MAX, RUN_RECORDS_MAX, Credit, Prefetch
from tallymq._consume.spec import ConsumerSpec
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import MESSAGING, OpenStream
from tallymq._transport.errors import BROKEN
from tallymq._transport.nodes import PerNode
from tallymq.exceptions import TallyError, UnknownTopic
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error
from tallymq.types import jitter

log = logging.getLogger("tallymq")

DELIVERY_RECORDS_MAX = 1_024
DRAIN_S = 2.0
"""How long a node may take to end a half-closed stream. Leases that it never delivered then expire."""
TOPIC_POLL_S = 1.0
WARNING_PAUSE_S = 60.0


class Receiver(Protocol):
    """The consumer, as its subscription sees it."""

    def wanted(self) -> int:
        """Return how many more messages the consumer would take."""

    def receive(self, delivery: messaging_pb2.Delivery, shard: int, credit: Credit) -> None:
        """Take a delivery, which counts against `credit`."""

    def release_missing(self, leased: messaging_pb2.LeasedRange, shard: int) -> None:
        """Release the messages of this range that are leased to the consumer, but that it does not hold."""

    def topic_deleted(self, credit: Credit) -> None:
        """Forget the messages that count against `credit`: their topic is gone."""


class Subscription:
    """The Subscribe streams of one consumer. Use it only on the engine's loop."""

    def __init__(self, cluster: ClusterAccess, spec: ConsumerSpec, prefetch: Prefetch, receiver: Receiver) -> None:
        self._cluster = cluster
        self._spec = spec
        self._topic = spec.topic
        self._prefetch = prefetch
        self._receiver = receiver
        self._next_warning_s = 0.0
        self._start = messaging_pb2.SubscribeStart(
            consumer_group=spec.group,
            topic=spec.topic,
            consumer=secrets.randbelow(2**64 - 1) + 1,
            lease_ms=spec.lease_ms,
            start_at=messaging_pb2.START_AT_EARLIEST,
            delivery_records_max=min(max(prefetch.node_max, RUN_RECORDS_MAX), DELIVERY_RECORDS_MAX),
            key_records_max=KEY_RECORDS_MAX if spec.ordered == "key" else 0,
            refund_expired=True,
            tags=spec.tags,
            where=spec.where,
            accepts_more_deliveries=True,
            accepts_open_leases=True,
            handler=spec.identify() if spec.identify else None,
        )
        self._identify = spec.identify
        self._conflicts = ConflictLog()
        self._credits: dict[str, Credit] = {}
        self._streams: dict[Credit, asyncio.Timeout] = {}
        """The open streams, each with the timeout that `pause` sets."""
        self._no_streams = asyncio.Event()
        self._draining: dict[Credit, asyncio.Event] = {}
        self._resumed = asyncio.Event()
        self._was_paused = True
        self.is_barred = False
        """Whether the streams stay closed, whatever `pause` and `resume` ask for."""
        self._topic_is_missing = False
        self._per_node = PerNode(cluster.leaders, self._serve, f"Subscription to {spec.topic}", self._drain)

    def start(self) -> None:
        """Open the streams. Call this after `join_group`."""
        if not self._spec.from_start:
            # The group has a position on every queue. A queue without one is newer than the consumer, or a restore
            # has lost the group. In both cases the group wants what follows this time, and nothing older.
            now_ms = self._cluster.routes.clock.deadline_ms(0)
            self._start.start_at = messaging_pb2.START_AT_TIME
            self._start.start_at_time_ms = self._spec.starting_by(now_ms).start_at_ms
        self.resume()
        self._per_node.start()

    def update(self) -> None:
        """Grant credit for the room that the consumer has now."""
        wanted = self._receiver.wanted()
        for credit in self._streams:
            credit.update(wanted)

    @property
    def is_settled(self) -> bool:
        """Whether every grant was sent."""
        return not any(credit.is_due for credit in self._streams)

    @property
    def is_paused(self) -> bool:
        """Whether the streams are closed on purpose."""
        return not self._resumed.is_set()

    def reaches_leaders(self) -> bool:
        """Return whether a stream is open to the leader of each of the topic's queues, as far as the routes know."""
        routes = self._cluster.routes
        leaders = {routes.leaders.get(shard, "") for shard in routes.topics.get(self._topic, ())}
        return bool(leaders) and all(self._credits.get(address) in self._streams for address in leaders)

    async def is_at_end(self) -> bool:
        """Return True: the leaders push what they have, so silence on open streams needs no confirmation."""
        return True

    async def pause(self) -> None:
        """End the streams, and with them their unused credit. Return once the deliveries in flight have arrived."""
        self._was_paused = True
        self._open_or_close()
        if self._streams:
            await self._no_streams.wait()

    def set_barred(self, *, is_barred: bool) -> None:
        """End the streams because the group's claim says so, or allow them again."""
        self.is_barred = is_barred
        self._open_or_close()

    def set_filter_mark(self, mark: str) -> None:
        """Replace the streams if they state another mark. A stream to a gateway can outlast a restore."""
        if mark != self._start.filter_mark:
            self._start.filter_mark = mark
            for credit in self._streams:
                self._half_close(credit)

    def _open_or_close(self) -> None:
        if not (self._was_paused or self.is_barred):
            self._resumed.set()
        elif self._resumed.is_set():
            self._resumed.clear()
            for credit in self._streams:
                self._half_close(credit)

    def _half_close(self, credit: Credit) -> None:
        credit.stop()
        if (timeout := self._streams[credit]).when() is None:
            timeout.reschedule(self._cluster.loop.time() + DRAIN_S)

    async def _drain(self, address: str) -> None:
        """End the stream to an address that is no longer used, without losing the deliveries in flight."""
        credit = self._credits.get(address)
        if credit is not None and credit in self._streams:
            ended = self._draining[credit] = asyncio.Event()
            self._half_close(credit)
            await ended.wait()

    def resume(self) -> None:
        """Open the streams again."""
        self._was_paused = False
        self._open_or_close()

    async def close(self) -> None:
        """Pause for good."""
        await self.pause()
        await self._per_node.close()

    async def _serve(self, address: str, opened: Callable[[], None]) -> None:
        """Keep a stream to one node across pauses. When this ends, PerNode calls it again after a back-off."""
        credit = self._credits.setdefault(address, Credit(self._prefetch, self._receiver.wanted))
        try:
            while True:
                await self._resumed.wait()
                await self._wait_for_topic()
                if not await self._stream(address, credit, opened):
                    return
        except UnknownTopic:
            self._receiver.topic_deleted(credit)
            self._cluster.routes.forget_topic(self._topic)
            self._expect_new_topic()
            raise
        except (TallyError, *BROKEN) as error:
            if isinstance(error, TallyError) and error.name == Error.NOT_LEADER and self._cluster.routes.is_forwarding:
                # No poll follows. With one before each new stream, a proxy that alternates between two gateways would
                # give every stream to the same one.
                self._note_missed_leader(address, error)
            elif not self._streams:
                # The topic may be replaced while no node can report that.
                self._cluster.routes.refresh_soon([self._topic])
            raise

    def _expect_new_topic(self) -> None:
        """Everything in a topic that is created from now on was published after the consumer started."""
        self._start.start_at = messaging_pb2.START_AT_EARLIEST
        self._start.start_at_time_ms = 0

    def _note_missed_leader(self, address: str, error: TallyError) -> None:
        """Report that the forwarder cannot reach a leader of the topic. It says so every few seconds."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._next_warning_s:
            self._next_warning_s = now_s + WARNING_PAUSE_S
            log.warning("Some messages of %s may wait. %s", self._topic, error.message)
        self._cluster.routes.note_missed_leader(address)

    async def _wait_for_topic(self) -> None:
        while True:
            try:
                await self._queue_shards()
            except UnknownTopic:
                if not self._topic_is_missing:
                    log.warning("Topic %s was deleted; its consumer resumes when it is created again", self._topic)
                self._topic_is_missing = True
                self._expect_new_topic()
                await asyncio.sleep(jitter(TOPIC_POLL_S))
            else:
                self._topic_is_missing = False
                return

    async def _queue_shards(self) -> tuple[int, ...]:
        deadline = self._cluster.loop.time() + self._cluster.settings.timeout_s
        return await self._cluster.routes.queue_shards(self._topic, deadline)

    async def _stream(self, address: str, credit: Credit, opened: Callable[[], None]) -> bool:
        """Serve one stream until it ends. Return whether the client ended it and wants another."""
        channel = self._cluster.channels.of(address)
        async with (
            channel.stream(MESSAGING + "Subscribe", messaging_pb2.SubscribeReply) as stream,
            asyncio.timeout(None) as timeout,
        ):
            await stream.write(messaging_pb2.SubscribeRequest(start=self._start))
            if not self._resumed.is_set():
                return True
            credit.reset()
            self._streams[credit] = timeout
            self._no_streams.clear()
            writer = asyncio.create_task(_write(stream, credit))
            try:
                await self._read(stream, credit, opened)
                is_half_closed = writer.done() and writer.result()
            finally:
                writer.cancel()
                del self._streams[credit]
                if not self._streams:
                    self._no_streams.set()
                if (drained := self._draining.pop(credit, None)) is not None:
                    drained.set()
            return (timeout.when() is not None or is_half_closed) and drained is None

    async def _read(
        self, stream: OpenStream[messaging_pb2.SubscribeReply], credit: Credit, opened: Callable[[], None]
    ) -> None:
        while (reply := await stream.read()) is not None:
            opened()
            if reply.HasField("delivery"):
                for delivery in (reply.delivery, *reply.more_deliveries):
                    self._receiver.receive(delivery, await self._shard_of(delivery.queue), credit)
            elif reply.HasField("refusal"):
                log.warning("%s refused: %s", self._topic, reply.refusal.message)
            elif reply.HasField("handler_conflict"):
                self._on_conflict(reply.handler_conflict)
            for leased in reply.open_leases:
                self._receiver.release_missing(leased, await self._shard_of(leased.queue))

    def _on_conflict(self, conflict: messaging_pb2.HandlerConflict) -> None:
        if self._identify is None or (handler := self._identify()) == self._start.handler:
            self._conflicts.note(conflict, self._cluster.loop.time())
            return
        # The handler name that the streams reported is outdated, as a sink's name is after a failover of its database.
        # Replace the streams, so that they report the new name.
        self._start.handler.CopyFrom(handler)
        for credit in self._streams:
            self._half_close(credit)

    async def _shard_of(self, queue: int) -> int:
        shards = self._cluster.routes.topics.get(self._topic, ())
        if queue >= len(shards):
            self._cluster.routes.forget_topic(self._topic)
            while queue >= len(shards := await self._queue_shards()):
                # The node that answered has not yet heard of the new topic.
                await asyncio.sleep(jitter(TOPIC_POLL_S))
                self._cluster.routes.forget_topic(self._topic)
        return shards[queue]


async def _write(stream: OpenStream[messaging_pb2.SubscribeReply], credit: Credit) -> bool:
    """Grant credit, then half-close. Return False if the stream broke, which the reader reports."""
    with suppress(TallyError, *BROKEN):
        await credit.grant(stream)
        await stream.end()
        return True
    return False

"""Routes frames to their shard leaders, and retries the same bytes until a reply or the deadline."""

import asyncio
from collections.abc import Callable, Collection
from functools import partial

from tallymq._base.backoff import at_least_s
from tallymq._base.tasks import stop_tasks
from tallymq._produce import answers
from tallymq._produce.batcher import RETRY_MARGIN_S, Frame, Hold
from tallymq._produce.connection import ProduceLink
from tallymq._transport.attempts import after_unknown_outcome, copy_of
from tallymq._transport.channel import FORWARDING
from tallymq._transport.errors import DENIED
from tallymq._transport.leaders import Leaders
from tallymq._transport.watch import STUCK_S
from tallymq.exceptions import OutcomeUnknown, TallyError, Unavailable, UnknownTopic, error_of_refusal, refusal_error
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error

LEADERLESS_S_MIN = 5.0
LEADERLESS_SHARE = 1 / 6
"""A frame fails once its shard is leaderless for this share of its timeout, but at least LEADERLESS_S_MIN."""
IMMEDIATE_REDIRECTS = 3
"""Redirects that are followed without backoff. Two nodes that name each other must not cause a busy loop."""
TOPIC_ERRORS = frozenset(
    (Error.TOPIC_DELETING, Error.METADATA_BEHIND, Error.TOPIC_NOT_READY, Error.TOPIC_ORDER_CHANGED)
)
"""Errors that concern one topic. The shard still accepts other topics, whose messages must not wait."""
RESIZED = frozenset((Error.QUEUE_COUNT_CHANGED, Error.UNKNOWN_QUEUE))
"""Errors that mean the topic was recreated with another queue count since its route was fetched."""


class Dispatcher:
    """Runs on the engine's loop. `reroute(frame, name, error)` takes frames whose items must be routed again."""

    def __init__(self, leaders: Leaders, reroute: Callable[[Frame, str, TallyError], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._leaders, self._routes, self._channels = leaders, leaders.routes, leaders.channels
        self._reroute = reroute
        self._links: dict[str, ProduceLink] = {}
        self._frames: dict[int, Frame] = {}
        self._searches: set[asyncio.Task[None]] = set()

    def send(self, frame: Frame) -> None:
        """Take over a frame. Each of its items eventually gets a result or an error."""
        self._frames[frame.correlation] = frame
        frame.created_time = self._loop.time()
        known = self._routes.leaderless.get(frame.accumulator.shard)
        frame.leaderless_lookups = known.asks if known else 0
        self._dispatch(frame)

    def _dispatch(self, frame: Frame) -> None:
        if frame.correlation not in self._frames:
            return
        if frame.wait is not None:
            self._end_wait(frame)
        frame.sent_time = self._loop.time()
        address = self._routes.leaders.get(frame.accumulator.shard)
        if address is None:
            self._retry_without_leader(frame)
            return
        link = self._links.get(address)
        if link is None:
            link = ProduceLink(
                self._channels.of(address),
                self._answered,
                self._routes.forget_node,
                self._failed,
                lambda: self._routes.watch.spread_s,
            )
            self._links[address] = link
        link.send(frame)

    def _retry_without_leader(self, frame: Frame, *, is_redirect: bool = False) -> None:
        """Retry a frame whose shard has no known leader, or fail it if that has lasted too long."""
        # No caller waits for a decision, and it can still arrive once the credential is mended.
        if frame.kind != "decide" and (rejection := self._routes.rejection_since(frame.created_time)):
            self._reject(frame, copy_of(rejection))
            return
        problem = Unavailable(
            f"No node leads shard {frame.accumulator.shard}: most of its nodes are down or cut off from each other, "
            f"or an election is in progress.{self._routes.connect_error}"
        )
        if self._is_leaderless(frame):
            unknown = OutcomeUnknown(f"It may have been stored before its shard lost its leader. {problem.message}")
            answers.fail(frame.items, unknown if frame.maybe_stored else problem)
            self._finish(frame)
            return
        # The shard may have a leader by now, or a topic of the frame may have been recreated on another shard.
        self._retry_later(frame, problem, frame.topics, is_redirect=is_redirect)

    def _is_leaderless(self, frame: Frame) -> bool:
        """Return whether the shard has been without a leader for too long.

        Since the frame was created, there must also have been as many "no leader" replies as there are known nodes.
        """
        known = self._routes.leaderless.get(frame.accumulator.shard)
        if known is None:
            return False
        if known.asks < frame.leaderless_lookups:
            # The shard had a leader in between, which reset the count.
            frame.leaderless_lookups = 0
        patience_s = max(LEADERLESS_S_MIN, LEADERLESS_SHARE * (frame.deadline - frame.created_time))
        asked_all = known.asks - frame.leaderless_lookups >= len(self._routes.known())
        return asked_all and self._loop.time() - known.since >= patience_s

    def _unassign(self, frame: Frame, problem: TallyError) -> None:
        """Mark the frame as not assigned to any node."""
        self._end_wait(frame)
        frame.problem = problem
        frame.sent = False
        frame.address = ""

    def _end_wait(self, frame: Frame) -> None:
        if frame.wait is not None:
            self._leaders.cancel(frame.wait)
            frame.wait = None

    def _retry_later(
        self, frame: Frame, problem: TallyError, topics: Collection[str] = (), *, is_redirect: bool = False
    ) -> None:
        shard = None if is_redirect else frame.accumulator.shard
        tried = frame.address or self._routes.leaders.get(frame.accumulator.shard, "")
        self._unassign(frame, problem)
        frame.attempts += 1
        frame.wait = self._leaders.retry(shard, tried, problem, frame.attempts, partial(self._dispatch, frame), topics)

    def _failed(self, frame: Frame, problem: TallyError) -> None:
        """Retry a frame whose stream broke. If it was sent, it may have been stored."""
        if frame.correlation not in self._frames:
            return
        if problem.name == Error.BATCH_TOO_LARGE and not frame.sent:
            self._on_oversize(frame, problem)
            return
        # In two cases a frame that was sent is certainly not stored. A node of another cluster rejects the stream
        # before it reads any frame. And a node that ends a stream because access is denied first answers every frame
        # that it has read.
        is_denied = problem.name in DENIED
        frame.maybe_stored |= (
            frame.sent and problem.name != Error.OTHER_CLUSTER and not (is_denied and problem.definite)
        )
        if is_denied:
            self._reject(frame, problem)
            return
        self._retry_later(frame, problem)

    def _on_oversize(self, frame: Frame, error: TallyError) -> None:
        """Fail a frame that exceeds a proxy's size limit, or split it so that only messages that are too large fail."""
        self._finish(frame)
        if frame.maybe_stored:
            answers.fail(frame.items, after_unknown_outcome(copy_of(error)))
        elif len(frame.items) > 1 and frame.kind != "decide" and frame.is_divisible:
            frame.accumulator.split(frame)
        else:
            answers.fail(frame.items, error)

    def _answered(self, reply: messaging_pb2.ProduceReply) -> None:
        frame = self._frames.get(reply.correlation)
        if frame is None:
            return
        if reply.WhichOneof("reply") == "refusal":
            self._on_error(frame, reply.refusal)
            return
        answers.settle(frame, reply)
        self._finish(frame)

    def _finish(self, frame: Frame) -> None:
        self._frames.pop(frame.correlation, None)
        if frame.wait is not None:
            self._end_wait(frame)
        frame.accumulator.finished(frame)

    def _on_error(self, frame: Frame, rejection: messaging_pb2.Refusal) -> None:
        error = error_of_refusal(rejection)
        self._routes.clock.reported(rejection.time_ms, by_leader=True)
        frame.maybe_stored |= not rejection.definite
        if rejection.name == Error.NOT_LEADER:
            self._follow_redirect(frame, rejection.leader_address)
        elif rejection.name in TOPIC_ERRORS and frame.kind != "decide":
            self._on_topic_error(frame, rejection.name, error)
        elif rejection.retry_after_ms and frame.kind != "decide":
            self._retry_after(frame, rejection, error)
        elif rejection.retryable:
            self._retry_later(frame, error)
        elif (
            frame.kind != "decide"
            and not frame.maybe_stored
            and frame.is_divisible
            and (
                rejection.name in RESIZED
                or len(frame.topics) > 1
                or (rejection.name == Error.SEVERAL_SHARDS and len(frame.batches) > 1)
                or (rejection.time_ms and self._routes.clock.differs(frame.clock_ahead_ms))
            )
        ):
            self._finish(frame)
            self._reroute(frame, rejection.name, error)
        else:
            self._reject(frame, error)

    def _reject(self, frame: Frame, error: TallyError) -> None:
        if frame.maybe_stored:
            error = OutcomeUnknown(f"It may have been stored before it was refused: {error}")
        answers.fail(frame.items, error)
        self._finish(frame)

    def _retry_after(self, frame: Frame, rejection: messaging_pb2.Refusal, error: TallyError) -> None:
        """Make a topic wait as long as the broker asked, without blocking the messages of other topics."""
        until = self._loop.time() + at_least_s(rejection.retry_after_ms / 1_000)
        is_batched = frame.is_divisible and frame.kind != "idempotent"
        if is_batched and not frame.maybe_stored and rejection.topic in frame.topics:
            frame.accumulator.hold(rejection.topic, Hold(until, error, answers.fail), frame.items)
            self._finish(frame)
        elif len(frame.topics) > 1 and is_batched and not frame.maybe_stored:
            self._finish(frame)
            self._reroute(frame, rejection.name, error)
        elif frame.deadline <= until + RETRY_MARGIN_S or (frame.shipment is not None and not frame.maybe_stored):
            # Fail the frame instead of waiting. An outbox shipper then goes on with its other topics.
            self._reject(frame, error)
        else:
            # The frame must keep its identity, so it is parked and sent again unchanged.
            frame.accumulator.park(frame)
            self._unassign(frame, error)
            self._loop.call_at(until, self._dispatch, frame)

    def _on_topic_error(self, frame: Frame, name: str, error: TallyError) -> None:
        """Isolate the rejected topic and check that it exists, without blocking the messages of other topics."""
        self._routes.refresh_soon(frame.topics)
        if len(frame.topics) > 1 and frame.is_divisible and not frame.maybe_stored:
            self._finish(frame)
            self._reroute(frame, name, error)
            return
        frame.accumulator.park(frame)
        self._unassign(frame, error)
        search = asyncio.create_task(self._recheck_topics(frame, error))
        self._searches.add(search)
        search.add_done_callback(self._searches.discard)

    async def _recheck_topics(self, frame: Frame, error: TallyError) -> None:
        """Retry the frame if its topics exist. Otherwise fail it and the queued messages of the missing topic."""
        for topic in frame.topics:
            try:
                await self._routes.queue_shards(topic, frame.deadline)
            except UnknownTopic as problem:
                answers.fail(frame.accumulator.take_topic(topic), problem)
                self._reject(frame, problem)
                return
            except TallyError:
                # The deadline passed or the client closed. The timeout sweep or close() fails the items.
                return
        self._retry_later(frame, error)

    def _follow_redirect(self, frame: Frame, address: str) -> None:
        moved = bool(address) and self._routes.reachable(address) != frame.address
        self._routes.learn_leader(frame.accumulator.shard, address if moved else "")
        if moved and frame.attempts < IMMEDIATE_REDIRECTS:
            frame.attempts += 1
            frame.sent = False
            self._dispatch(frame)
            return
        if frame.kind != "decide" and not frame.maybe_stored and self._has_moved(frame):
            self._reroute_moved(frame)
            return
        self._retry_without_leader(frame, is_redirect=moved)

    def _has_moved(self, frame: Frame) -> bool:
        """Return whether one of the frame's queues is now known to be on another shard."""
        shard, topics = frame.accumulator.shard, self._routes.topics
        places = ((topics.get(batch[0].outgoing.topic), batch[0].queue) for batch in frame.batches)
        return any(shards is not None and shards[queue : queue + 1] != (shard,) for shards, queue in places)

    def _reroute_moved(self, frame: Frame) -> None:
        """Reroute messages whose topic was recreated on other shards, and the messages queued behind them.

        A plain retry would bounce until the deadline: the old shard's leader redirects to the topic's leader, and a
        route refresh points back at the old shard's leader.
        """
        error = refusal_error(Error.QUEUE_COUNT_CHANGED)
        self._finish(frame)
        if not frame.is_divisible:
            answers.fail(frame.items, error)
            return
        topics = frame.topics
        # Queued messages must not overtake other in-flight frames. A frame with several topics is first split by topic,
        # and the queued messages wait behind the parts.
        if len(topics) == 1 and all(topics.isdisjoint(other.topics) for other in frame.accumulator.in_flight):
            frame.items += frame.accumulator.take_topic(*topics)
        self._reroute(frame, error.name, error)

    def check_timeouts(self, frame: Frame, now: float) -> None:
        """Fail the items whose deadline has passed, and watch for a new leader while the frame is unanswered."""
        if now >= frame.first_deadline:
            late = [item for item in frame.items if item.deadline <= now]
            left = [item.deadline for item in frame.items if item.deadline > now]
            # The same bytes are still retried for the other items, so the expired ones may yet be stored.
            answers.fail(late, OutcomeUnknown("No answer came in time.") if left else self._timeout_error(frame))
            if not left:
                self._forget(frame)
                return
            frame.first_deadline = min(left)
        if frame.address and frame.wait is None and now - frame.sent_time > STUCK_S:
            moved = partial(self._leave_former_leader, frame)
            frame.wait = self._leaders.watch(frame.accumulator.shard, frame.address, frame.sent_time, moved)

    def _leave_former_leader(self, frame: Frame) -> None:
        self._links[frame.address].forget(frame)
        frame.maybe_stored |= frame.sent
        self._unassign(frame, Unavailable(f"{frame.address} does not answer."))
        self._dispatch(frame)

    def _timeout_error(self, frame: Frame) -> TallyError:
        if (
            frame.address
            and not frame.sent
            and (connect_error := self._channels.connect_errors().get(frame.address.removesuffix(FORWARDING)))
        ):
            # The frame is still waiting for the connection to its leader.
            frame.problem = Unavailable(f"It could not be sent in time. {connect_error}")
        return _unanswered_error(frame, "No answer came in time.", "It could not be sent in time.")

    def _forget(self, frame: Frame) -> None:
        if frame.address:
            self._links[frame.address].forget(frame)
            frame.address = ""
        self._finish(frame)

    async def close(self) -> None:
        """Close all streams. The caller fails the frames that were in flight."""
        for frame in self._frames.values():
            # Stop links from writing their queued frames, whose callers are told that they were not sent.
            frame.address = ""
            self._end_wait(frame)
        self._frames.clear()
        await stop_tasks(self._searches)
        await asyncio.gather(*(link.close() for link in self._links.values()))


def close_error(frame: Frame) -> TallyError:
    """Return the error for a frame that is in flight when the client closes."""
    return _unanswered_error(
        frame, "The client was closed before the answer came.", "The client was closed before this was sent."
    )


def _unanswered_error(frame: Frame, if_sent: str, if_unsent: str) -> TallyError:
    """Return the error for a frame that is given up, with the message that fits how far the frame got."""
    if frame.sent or frame.maybe_stored:
        return OutcomeUnknown(if_sent)
    if frame.problem is not None and frame.problem.definite:
        return frame.problem
    return Unavailable(f"{if_unsent} {frame.problem.message if frame.problem else ''}".strip())

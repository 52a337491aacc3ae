"""The in-memory broker's produce stream: it applies frames and replies to them."""

from typing import Any

from msgspec.structs import replace

from tallymq.exceptions import MemoryFull
from tallymq.memory.state import PRINCIPAL, State
from tallymq.memory.streams import ReplyQueue
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic import decoding, encoding
from tallymq.proto.broker_logic.batches import describe_batch, hashes_of_keys
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.layout import adapt
from tallymq.proto.broker_logic.model import Accepted, Frame
from tallymq.proto.broker_logic.requests import with_window
from tallymq.proto.broker_logic.translation import with_role
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Decide, FenceSource, Prepare, Publish, PublishOnce, Ship
from tallymq.txn.model.outcomes import Decided, Prepared, RequestRepeated, SourceFenced, Stored
from tallymq.txn.model.types import Batch
from tallymq.txn.queries import lookup


class ProduceStream:
    """One client's stream of frames."""

    is_open = True

    def __init__(self, state: State, replies: ReplyQueue) -> None:
        self._state = state
        self._replies = replies
        self._told: set[tuple[int, int]] = set()
        """The topic ids and earlier queue counts that this client was told are out of date."""

    def received(self, raw: bytes) -> None:
        """Apply a frame and reply, unless a test has armed a lost reply."""
        request = frames_pb2.ProduceRequest.FromString(raw)
        try:
            reply = self._apply(request)
        except Refused as refused:
            reply = messaging_pb2.ProduceReply(refusal=encoding.to_message(refused))
        except MemoryFull as full:
            error = messaging_pb2.Refusal(
                code=full.code,
                name=full.name,
                message=full.message,
                hint=full.hint,
                definite=full.definite,
                retryable=full.retryable,
            )
            reply = messaging_pb2.ProduceReply(refusal=error)
        reply.correlation = request.correlation
        if self._state.faults.take(_kind(request)):
            self._state.disconnect(self)
            return
        self._replies.send(reply)

    def left(self) -> None:
        """Do nothing: a produce stream has no state."""

    def _apply(self, request: frames_pb2.ProduceRequest) -> messaging_pb2.ProduceReply:
        """Apply a frame. It comes from this package's own encoder, so it is not validated again."""
        kind = request.WhichOneof("request")
        if kind == "publish":
            frame = decoding.frame_of(request.publish, 0)
            publish = Publish(frame.identity, frame.producer_group, PRINCIPAL, self._describe(frame))
            topic = lookup.topic(self._state.shard.view, frame.batches[0].topic)
            if frame.shipment is not None and topic:
                home = topic.topic_id, 0
                publish = Ship(frame.identity, frame.producer_group, PRINCIPAL, publish.batches, *home, frame.shipment)
            elif frame.request is not None and topic:
                named = with_window(frame.request, [topic])
                publish = PublishOnce(frame.identity, frame.producer_group, PRINCIPAL, publish.batches, named)
            return messaging_pb2.ProduceReply(publish=encoding.publish_reply(self._store(publish, frame)))
        if kind == "prepare":
            half = decoding.half_frame_of(request.prepare, 0)
            check_after_ms = half.check_after_ms or self._state.check_after_ms
            prepare = Prepare(half.identity, half.producer_group, PRINCIPAL, self._describe(half), check_after_ms)
            accepted = self._store(with_role(prepare, half) if half.is_cross_shard else prepare, half)
            return messaging_pb2.ProduceReply(prepare=encoding.prepare_reply(half.is_cross_shard, accepted))
        decisions = tuple(decision for _, decision in decoding.decisions_of(request.decide))
        result = self._state.require(Decide(request.decide.producer_group, PRINCIPAL, "call", decisions))
        assert isinstance(result, Decided), "the result type of Decide"
        return messaging_pb2.ProduceReply(decide=encoding.decide_reply(result.outcomes))

    def _describe(self, frame: Frame) -> tuple[Batch, ...]:
        described = []
        for batch in frame.batches:
            topic = lookup.topic(self._state.shard.view, batch.topic)
            if topic and batch.queue_count in topic.earlier_counts and not topic.ordered_by_key:
                self._tell_once(topic, batch.queue_count)
            hashes = hashes_of_keys(batch.topic, batch.records) if topic and topic.ordered_by_key else ()
            times_ms = [each and self._state.clock.from_wall_ms(each) for each in batch.delivery_times_ms]
            plain = describe_batch(replace(batch, delivery_times_ms=times_ms), batch.queue, batch.queue_count, hashes)
            described.append(plain if topic is None else adapt(topic, plain, batch.records))
        return tuple(described)

    def _admit(self, frame: Frame) -> None:
        """Apply the topics' pauses and rates to a frame that is not stored yet. Raises Refused."""
        view, limits, now_s = self._state.shard.view, self._state.topic_limits, self._state.now_ms / 1_000
        if lookup.has_frame(view, frame.identity):
            return
        found = [(topic, batch) for batch in frame.batches if (topic := lookup.topic(view, batch.topic))]
        for topic, _ in found:
            if (error := limits.error(topic, now_s)) is not None:
                raise error
        for topic, batch in found:
            limits.count(topic, 1, len(batch.record_lengths), now_s)

    def _tell_once(self, topic: TopicInfo, queue_count: int) -> None:
        """Make the client refresh its route and send the frame again, as a node does."""
        if (topic.topic_id, queue_count) not in self._told:
            self._told.add((topic.topic_id, queue_count))
            raise Refused(Error.QUEUES_ADDED, topic.name)

    def _store(self, command: Publish | Prepare, frame: Frame) -> Accepted[Any]:
        self._admit(frame)
        result = self._state.require(command, [batch.records for batch in frame.batches])
        if isinstance(result, RequestRepeated):
            return Accepted(result.identity, self._state.shard.number, result.result.batches, repeated=True)
        assert isinstance(result, Stored | Prepared), "the result types of these commands"
        return Accepted(frame.identity, self._state.shard.number, result.batches, result.repeated)


def fence_source(state: State, raw: bytes) -> messaging_pb2.FenceSourceReply:
    """Answer a FenceSource call."""
    request = messaging_pb2.FenceSourceRequest.FromString(raw)
    topic = state.topic(request.topic)
    result = state.require(FenceSource(topic.name, topic.topic_id, 0, request.source, request.token))
    assert isinstance(result, SourceFenced), "the result type of FenceSource"
    return messaging_pb2.FenceSourceReply(token=result.token_min, rows=[result.rows])


def find_data_end(state: State, raw: bytes) -> messaging_pb2.FindDataEndReply:
    """Answer a FindDataEnd call. This broker is never restored, and has none of the rows that a cluster got."""
    request = messaging_pb2.FindDataEndRequest.FromString(raw)
    lacks_rows = request.topic and request.cluster != state.node
    return messaging_pb2.FindDataEndReply(cluster=state.node, end_time_ms=0 if lacks_rows else None)


def _kind(request: frames_pb2.ProduceRequest) -> str:
    """Return the frame's kind, as lose_reply() names it."""
    kind = request.WhichOneof("request")
    if kind != "decide":
        return str(kind)
    decisions = request.decide.decisions
    commits = any(each.commit_bits for each in decisions)
    return "commit" if commits else "rollback"

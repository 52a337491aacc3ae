"""The in-memory broker's produce stream: it applies frames and replies to them."""

from __future__ import annotations

from tallymq.exceptions import TallyError
from tallymq.memory import wire
from tallymq.memory.state import State
from tallymq.memory.streams import ReplyQueue
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.txn.model.outcomes import Result


class ProduceStream:
    """One client's stream of frames."""

    is_open = True

    def __init__(self, state: State, replies: ReplyQueue) -> None:
        self._state = state
        self._replies = replies

    def received(self, raw: bytes) -> None:
        """Apply a frame and reply, unless a test has armed a lost reply."""
        request = frames_pb2.ProduceRequest.FromString(raw)
        try:
            reply = wire.produce_reply(request.correlation, self._do(request), self._state.now_ms)
            if request.WhichOneof("request") == "prepare" and reply.HasField("prepare"):
                reply.prepare.joint = request.prepare.WhichOneof("joint") is not None
        except TallyError as error:
            reply = messaging_pb2.ProduceReply(correlation=request.correlation, refusal=wire.refusal_of(error))
        if self._state.faults.take(_kind(request)):
            self._state.disconnect(self)
            return
        self._replies.send(reply)

    def left(self) -> None:
        """Do nothing: a produce stream has no state."""

    def _do(self, request: frames_pb2.ProduceRequest) -> Result:
        kind = request.WhichOneof("request")
        if kind == "publish":
            published = wire.publish_of(request.publish, self._state.is_ordered_by_key)
            return self._state.apply(published, _bodies(request.publish))
        if kind == "prepare":
            command = wire.prepare_of(request.prepare, self._state.check_after_ms, self._state.is_ordered_by_key)
            return self._state.apply(command, _bodies(request.prepare))
        return self._state.apply(wire.decide_of(request.decide))


def _bodies(request: frames_pb2.PublishRequest | frames_pb2.PrepareRequest) -> list[bytes]:
    return [batch.records for batch in request.batches]


def _kind(request: frames_pb2.ProduceRequest) -> str:
    """Return the frame's kind, as lose_reply() names it."""
    kind = request.WhichOneof("request")
    if kind != "decide":
        return str(kind)
    decisions = request.decide.decisions
    commits = any(each.commit_bits for each in decisions)
    return "commit" if commits else "rollback"

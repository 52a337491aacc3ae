"""The in-memory broker's `ClaimGroup`. A call that waits is a stream with one request and one reply."""

import math

from tallymq.exceptions import error_of_refusal
from tallymq.memory.state import State
from tallymq.memory.streams import ReplyQueue
from tallymq.proto import broker_pb2
from tallymq.proto.broker_logic.encoding import to_message
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.group_claims import GroupClaims, OpenClaim, claim_of, verdict_message


def store_exclusions(state: State, claims: GroupClaims, group: str, topic: str) -> None:
    """Store a group's changed exclusions. If the group has no room for them, only `claims` keeps them."""
    if (update := claims.update(group, topic, state.now_ms)) is not None:
        state.apply(update)


class Claiming:
    """One call. Unless its group has several databases, it waits for news: the connection cannot fail unnoticed."""

    def __init__(self, state: State, claims: GroupClaims, replies: ReplyQueue) -> None:
        self._state = state
        self._claims = claims
        self._replies = replies
        self._call: OpenClaim | None = None
        self._has_news = False
        self.due_ms = 0
        """When the call is answered without news; 0 for never."""

    @property
    def is_open(self) -> bool:
        """Whether it waits for news."""
        return self._call is not None

    def received(self, raw: bytes) -> None:
        """Take the request. The broker calls `serve` before it releases its lock."""
        request = broker_pb2.ClaimGroupRequest.FromString(raw)
        now_ms = self._state.now_ms
        try:
            self._call = self._claims.open(request.consumer_group, request.topic, claim_of(request), now_ms, self._wake)
        except Refused as refused:
            self._state.fail_stream(self, error_of_refusal(to_message(refused)))
            return
        store_exclusions(self._state, self._claims, request.consumer_group, request.topic)
        wait_ms = self._call.patience_ms(now_ms) if request.wait_ms else 0
        self._has_news = not wait_ms
        self.due_ms = 0 if wait_ms == math.inf else now_ms + int(wait_ms)

    def _wake(self) -> None:
        self._has_news = True

    def left(self) -> None:
        """End the call."""
        if self._call is not None:
            self._call.close(self._state.now_ms)
        self._call = None
        self.due_ms = 0

    def serve(self) -> bool:
        """Reply if there is news or the call is due, and return whether it did."""
        now_ms = self._state.now_ms
        if self._call is None or not (self._has_news or 0 < self.due_ms <= now_ms):
            return False
        self._replies.send(verdict_message(self._call.answer(now_ms, has_timed_out=not self._has_news)))
        self.left()
        return True

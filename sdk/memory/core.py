"""The in-memory broker's core: its lock, timers, clients, streams and calls.

It has no thread or loop. The calling thread runs each request and everything that becomes due as a result. The clients'
loops run the timers.
"""

import contextlib
import os
import threading
from collections.abc import Callable, Iterator
from typing import Protocol

from google.protobuf.message import Message as Protobuf

from tallymq._base.records import check_name
from tallymq._transport.channel import ADMIN, CLAIM_GROUP, MESSAGING
from tallymq.exceptions import ConfigurationError, Unavailable, error_of_refusal
from tallymq.memory import cross_shard, groups
from tallymq.memory.admin import Admin
from tallymq.memory.broadcast import Reading
from tallymq.memory.checks import Checks, Session
from tallymq.memory.claims import Claiming
from tallymq.memory.consumers import Consumers, Subscription
from tallymq.memory.leases import acknowledge, extend, negative_acknowledge, postpone, release
from tallymq.memory.produce import ProduceStream, fence_source, find_data_end
from tallymq.memory.state import State
from tallymq.memory.streams import ReplyQueue, StreamHandler
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.decoding import claimed_filter
from tallymq.proto.broker_logic.encoding import route_reply, to_message
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.group_claims import GroupClaims
from tallymq.proto.broker_logic.model import NodeAddress, Route, ShardLeader
from tallymq.txn.model.commands import Expire
from tallymq.txn.model.outcomes import Expired
from tallymq.txn.model.types import NO_TIMER
from tallymq.txn.queries import lookup

TIMERS_AT_ONCE = 1_000
KEPT_MS = 100 * 365 * 86_400_000
"""The retention of topics: effectively forever."""


class Client(Protocol):
    """A connected client. Its event loop runs the broker's timers."""

    @property
    def is_current_loop(self) -> bool:
        """Whether the caller runs on this client's event loop."""

    def is_settled(self) -> bool:
        """Return whether the client has no work in progress."""

    def wake_in(self, delay_ms: int) -> None:
        """Call `Core.run_timers` after a delay."""


class Core:
    """See Broker for the arguments."""

    def __init__(self, address: str, state: State, *, queues: int, make_topics: bool) -> None:
        self.address = address
        self._queues = queues
        self._make_topics = make_topics
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._reachable = True
        self._clients: list[Client] = []
        self.state = state
        self.consumers = Consumers(self.state)
        self.checks = Checks(self.state)
        self.claims = GroupClaims(lambda name: lookup.group(state.shard.view, name))
        self.admin = Admin(self.state, self.consumers, self.checks, self.claims)

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the lock for the block, then run all that is due. Raises ConfigurationError in a forked child."""
        if os.getpid() != self._pid:
            raise ConfigurationError(
                "A broker in memory belongs to the process it was made in.", hint="Make one after the fork."
            )
        with self._lock:
            try:
                yield
            finally:
                self._run_due()

    def _run_due(self) -> None:
        while self._expire() or cross_shard.resolve(self.state) or self.checks.ask_due():
            pass
        self.admin.expire_groups()
        self.consumers.report_conflicts()
        self.consumers.deliver()
        for reading in [each for each in self.state.streams if isinstance(each, Reading)]:
            reading.serve()
        claims = [each for each in self.state.streams if isinstance(each, Claiming)]
        # One reply may be news for the other calls.
        while any(each.serve() for each in claims):
            pass
        view = self.state.shard.view
        times = [lookup.next_timer_ms(view), lookup.next_check_ms(view), cross_shard.next_ms(self.state)]
        times += [each.due_ms for each in claims]
        due_ms = min((each for each in (*times, *self.state.throttled.values()) if each), default=0)
        if due_ms and (self.state.armed_ms == 0 or due_ms < self.state.armed_ms):
            self.state.armed_ms = due_ms
            for client in self._clients:
                self._wake(client)

    def _expire(self) -> bool:
        due_ms = lookup.next_timer_ms(self.state.shard.view)
        if due_ms == NO_TIMER or due_ms > self.state.now_ms:
            return False
        result = self.state.apply(Expire(TIMERS_AT_ONCE))
        return isinstance(result, Expired) and result.handled > 0

    def _wake(self, client: Client) -> None:
        # One millisecond late, so that the timer is certainly due.
        client.wake_in(max(0, self.state.armed_ms - self.state.now_ms) + 1)

    def run_timers(self) -> None:
        """Run what is due. A client's loop calls this when its timer fires."""
        with self.locked():
            self.state.armed_ms = 0

    # Clients and their streams.

    def attach(self, client: Client) -> None:
        """Add a client."""
        with self.locked():
            self._clients.append(client)
            if self.state.armed_ms:
                self._wake(client)

    def detach(self, client: Client) -> None:
        """Remove a client. The remaining clients run the timers."""
        with self.locked():
            self._clients.remove(client)

    def crashes_after(self, step: str) -> bool:
        """Return whether a crash is armed for this step, and use it up."""
        with self._lock:
            return self.state.faults.take(step)

    def join(self, path: str, replies: ReplyQueue) -> StreamHandler:
        """Open a stream. Raises ConnectionRefusedError while the broker is unreachable."""
        with self.locked():
            if not self._reachable:
                raise ConnectionRefusedError("the broker in memory is out of reach, as the test asked")
            handler = _HANDLERS[path](self, replies)
            self.state.streams[handler] = replies
            return handler

    def received(self, handler: StreamHandler, raw: bytes) -> None:
        """Pass a client's message to its stream's handler."""
        with self.locked():
            if handler in self.state.streams:
                handler.received(raw)

    def leave(self, handler: StreamHandler) -> None:
        """Close a stream. Idempotent."""
        with self.locked():
            if self.state.streams.pop(handler, None) is not None:
                handler.left()

    def set_reachable(self, *, reachable: bool) -> None:
        """Break all connections and refuse new ones, or accept them again."""
        with self.locked():
            self._reachable = reachable
            if not reachable:
                for handler in list(self.state.streams):
                    self.state.disconnect(handler)

    def is_idle(self) -> bool:
        """Return whether no work is in progress, apart from timers."""
        with self._lock:
            clients = list(self._clients)
            index = self.state.shard.index
        # Check again at the end: a client that has answered may have got work since.
        return (
            not self._has_pending_replies()
            and all(client.is_settled() for client in clients)
            and not self._has_pending_replies()
            and self.state.shard.index == index
        )

    def _has_pending_replies(self) -> bool:
        with self._lock:
            return bool(self.checks.asked or self.consumers.leased())

    def is_listening(self, handler: StreamHandler) -> bool:
        """Return whether checks or messages can be sent on this stream."""
        with self._lock:
            return handler in self.state.streams and handler.is_open and not isinstance(handler, ProduceStream)

    def is_own_loop(self) -> bool:
        """Return whether the caller runs on a client's event loop, where blocking would deadlock."""
        with self._lock:
            return any(client.is_current_loop for client in self._clients)

    # Topics.

    def create_topic(self, name: str, queues: int, *, ordered_by_key: bool = False) -> None:
        """Create a topic, unless an identical one exists. Raises IllegalName or TopicExists."""
        check_name(name, "Topic")
        order = admin_pb2.TOPIC_ORDER_KEY if ordered_by_key else admin_pb2.TOPIC_ORDER_NONE
        settings = admin_pb2.TopicSettings(retention_ms=KEPT_MS, order=order)
        with self.locked(), _as_client_errors():
            self.admin.create_topic(admin_pb2.CreateTopicRequest(name=name, queue_count=queues, settings=settings))

    def delete_topic(self, name: str) -> None:
        """Delete a topic and end its subscriptions. Raises UnknownTopic, TallyError (TOPIC_IN_DOUBT)."""
        with self.locked(), _as_client_errors():
            self.admin.delete_topic(admin_pb2.DeleteTopicRequest(name=name))

    # Calls.

    def answer(self, path: str, raw: bytes) -> Protobuf:
        """Answer a call. Raises TallyError."""
        with self.locked():
            if not self._reachable:
                raise Unavailable("The broker in memory is out of reach, as the test asked.")
            with _as_client_errors():
                if path.startswith(ADMIN):
                    return self.admin.answer(path.removeprefix(ADMIN), raw)
                if path == MESSAGING + "ClaimFilter":
                    request = messaging_pb2.ClaimFilterRequest.FromString(raw)
                    self.consumers.claim_filter(request.consumer_group, request.topic, claimed_filter(request))
                    return messaging_pb2.ClaimFilterReply()
                return _route(self, raw) if path == MESSAGING + "Route" else _CALLS[path](self.state, raw)


@contextlib.contextmanager
def _as_client_errors() -> Iterator[None]:
    try:
        yield
    except Refused as refused:
        raise error_of_refusal(to_message(refused)) from None


def _route(core: Core, raw: bytes) -> messaging_pb2.RouteReply:
    request = messaging_pb2.RouteRequest.FromString(raw)
    for name in request.topics:
        if core._make_topics and not core.state.queue_count(name):
            core.create_topic(name, core._queues)
    state = core.state
    topics = [topic for name in request.topics if (topic := lookup.topic(state.shard.view, name)) is not None]
    nodes, leaders = [NodeAddress(state.node, core.address, "")], [ShardLeader(state.shard.number, state.node, 1)]
    reply = route_reply(Route(state.node, nodes, leaders, topics, state.now_ms))
    reply.node = state.node
    return reply


_HANDLERS: dict[str, Callable[[Core, ReplyQueue], StreamHandler]] = {
    MESSAGING + "Produce": lambda core, replies: ProduceStream(core.state, replies),
    MESSAGING + "Session": lambda core, replies: Session(core.state, core.checks, replies),
    MESSAGING + "Subscribe": lambda core, replies: Subscription(core.state, core.consumers, replies),
    MESSAGING + "Read": lambda core, replies: Reading(core.state, replies),
    CLAIM_GROUP: lambda core, replies: Claiming(core.state, core.claims, replies),
}
_CALLS: dict[str, Callable[[State, bytes], Protobuf]] = {
    MESSAGING + "FenceSource": fence_source,
    MESSAGING + "FindDataEnd": find_data_end,
    MESSAGING + "Acknowledge": acknowledge,
    MESSAGING + "NegativeAcknowledge": negative_acknowledge,
    MESSAGING + "Extend": extend,
    MESSAGING + "Release": release,
    MESSAGING + "Postpone": postpone,
    MESSAGING + "JoinGroup": groups.join_group,
}

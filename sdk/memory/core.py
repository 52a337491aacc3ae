"""A broker in memory from within: one lock, one shard, a clock, and everybody who has something open.

It has no thread and no loop. Whatever is asked is done by the asking thread, and then all that follows from it; what
becomes due with time alone is done by the loops of its clients.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Protocol

from google.protobuf.message import Message as Protobuf

from tallymq._base.records import check_name
from tallymq._transport.channel import ADMIN, MESSAGING
from tallymq.exceptions import ConfigurationError, TallyError, Unavailable, refusal_error
from tallymq.memory import groups, joint, words
from tallymq.memory.checks import Checks, Session
from tallymq.memory.consumers import Consumers, Subscription
from tallymq.memory.faults import Faults
from tallymq.memory.leases import acknowledge, extend, negative_acknowledge, release
from tallymq.memory.produce import Producing
from tallymq.memory.shard import Shard
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.txn.model.commands import (
    Command,
    ConfirmDelete,
    CreateTopic,
    DeleteTopic,
    DropQueue,
    EnsureQueue,
    Expire,
    RaiseRules,
    RemoveTopic,
)
from tallymq.txn.model.outcomes import Expired, QueueDropped, Refusal, Result, TopicMade
from tallymq.txn.model.types import RULES_VERSION, QueueGrew
from tallymq.txn.queries import lookup

if TYPE_CHECKING:
    from tallymq.memory.channel import Line, MemoryChannels

TIMERS_AT_ONCE = 1_000
REMOVED_AT_ONCE = 1_000
KEPT_MS = 100 * 365 * 86_400_000
"""Messages are kept as long as the broker is."""


class Party(Protocol):
    """One open stream, from the broker's side."""

    def received(self, raw: bytes) -> None:
        """The client said something."""

    def left(self) -> None:
        """The client is gone."""

    @property
    def is_open(self) -> bool:
        """Whether it has begun."""


class Core:
    """See Broker for what the arguments mean."""

    node = "memory"

    def __init__(
        self,
        address: str,
        *,
        bytes_max: int,
        queues: int,
        make_topics: bool,
        check_after_ms: int,
        orphan_after_ms: int,
    ) -> None:
        self.address = address
        self.check_after_ms = check_after_ms
        self.orphan_after_ms = orphan_after_ms
        self._queues = queues
        self._make_topics = make_topics
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._ahead_ms = time.time_ns() // 1_000_000 - time.monotonic_ns() // 1_000_000
        self._reachable = True
        self._armed_ms = 0
        self._clients: list[MemoryChannels] = []
        self._parties: dict[Party, Line] = {}
        self.shard = Shard(bytes_max)
        self.faults = Faults()
        self.consumers = Consumers(self)
        self.checks = Checks(self)

    @property
    def now_ms(self) -> int:
        """Unix milliseconds: steady, and as far ahead as the test moved it."""
        return time.monotonic_ns() // 1_000_000 + self._ahead_ms

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Do something to the broker, then all that follows from it. Raises ConfigurationError in a forked child."""
        if os.getpid() != self._pid:
            raise ConfigurationError(
                "A broker in memory belongs to the process it was made in.", hint="Make one after the fork."
            )
        with self._lock:
            try:
                yield
            finally:
                self._follow()

    def _follow(self) -> None:
        while self._expire() or joint.carry(self) or self.checks.ask_due():
            pass
        self.consumers.deliver()
        view = self.shard.view
        times = (lookup.next_timer_ms(view), lookup.next_check_ms(view), joint.next_ms(self))
        due_ms = min((each for each in times if each), default=0)
        if due_ms and (self._armed_ms == 0 or due_ms < self._armed_ms):
            self._armed_ms = due_ms
            for client in self._clients:
                self._wake(client)

    def _expire(self) -> bool:
        due_ms = lookup.next_timer_ms(self.shard.view)
        if due_ms == 0 or due_ms > self.now_ms:
            return False
        result = self.apply(Expire(TIMERS_AT_ONCE))
        return isinstance(result, Expired) and result.handled > 0

    def _wake(self, client: MemoryChannels) -> None:
        # A millisecond later, so that it is due when it is looked at.
        client.wake_in(max(0, self._armed_ms - self.now_ms) + 1)

    def look_at_timers(self) -> None:
        """Called by a client's loop when something should be due."""
        with self.turn():
            self._armed_ms = 0

    def skip_ms(self, ms: int) -> None:
        """Move the clock ahead within a turn, which does what is due by then."""
        self._ahead_ms += ms
        self._armed_ms = 0

    def advance(self, seconds: float) -> None:
        """Move the clock ahead, and do all that is due by then."""
        with self.turn():
            self.skip_ms(round(seconds * 1_000))

    def apply(self, command: Command, bodies: Sequence[bytes] = ()) -> Result:
        """Let the rules answer. Called within a turn. Raises MemoryFull."""
        result, notices = self.shard.apply(command, self.now_ms, bodies)
        for notice in notices:
            if isinstance(notice, QueueGrew):
                self.consumers.wake(notice.topic)
        return result

    # What clients are attached by.

    def attach(self, client: MemoryChannels) -> None:
        """A client has begun."""
        with self.turn():
            self._clients.append(client)
            if self._armed_ms:
                self._wake(client)

    def detach(self, client: MemoryChannels) -> None:
        """A client is closed. Its timers are another's from now on."""
        with self.turn():
            self._clients.remove(client)

    def crashes_after(self, step: str) -> bool:
        """Return whether the program shall crash here."""
        with self._lock:
            return self.faults.take(step)

    def join(self, path: str, line: Line) -> Party:
        """Open a stream. Raises ConnectionRefusedError while nobody can reach the broker."""
        with self.turn():
            if not self._reachable:
                raise ConnectionRefusedError("the broker in memory is out of reach, as the test asked")
            party = _PARTIES[path](self, line)
            self._parties[party] = line
            return party

    def received(self, party: Party, raw: bytes) -> None:
        """Hear what a client says on a stream."""
        with self.turn():
            if party in self._parties:
                party.received(raw)

    def leave(self, party: Party) -> None:
        """Close a stream; one that is closed stays so."""
        with self.turn():
            if self._parties.pop(party, None) is not None:
                party.left()

    def break_off(self, party: Party) -> None:
        """Lose the connection of a stream, with all that was not yet read from it."""
        line = self._parties.pop(party, None)
        if line is not None:
            party.left()
            line.fail(ConnectionResetError("the broker in memory lost the connection, as the test asked"))

    def refuse(self, party: Party, error: TallyError) -> None:
        """End a stream with an error, as a node does. Called within a turn."""
        line = self._parties.pop(party, None)
        if line is not None:
            party.left()
            line.fail(error)

    def set_reachable(self, *, reachable: bool) -> None:
        """Break all connections and take none, or take them again."""
        with self.turn():
            self._reachable = reachable
            if not reachable:
                for party in list(self._parties):
                    self.break_off(party)

    def is_idle(self) -> bool:
        """Return whether nothing is under way but what waits for its time."""
        with self._lock:
            clients = list(self._clients)
        # Asked again at the end: a client may just have begun to listen, and been given what waited for it.
        return (
            not self._is_waited_for() and all(client.is_settled() for client in clients) and not self._is_waited_for()
        )

    def _is_waited_for(self) -> bool:
        with self._lock:
            return bool(self.checks.asked or self.consumers.leased())

    def is_listening(self, party: Party) -> bool:
        """Return whether checks or messages can be sent on this stream."""
        with self._lock:
            return party in self._parties and party.is_open and not isinstance(party, Producing)

    def is_own_loop(self) -> bool:
        """Return whether a client's loop is what asks: waiting there would wait for ever."""
        with self._lock:
            return any(client.is_mine for client in self._clients)

    # Topics.

    def queue_count(self, topic: str) -> int:
        """Return how many queues a topic has; 0 if there is none."""
        info = lookup.topic(self.shard.view, topic)
        return 0 if info is None else len(info.queue_shards)

    def is_ordered_by_key(self, topic: str) -> bool:
        """Return whether a topic is there and ordered by key."""
        info = lookup.topic(self.shard.view, topic)
        return info is not None and info.ordered_by_key

    def create_topic(self, name: str, queues: int, *, ordered_by_key: bool = False) -> None:
        """Make a topic; one that exists with as many queues is left. Raises IllegalName, TopicExists."""
        check_name(name, "Topic")
        with self.turn():
            shards = (self.shard.number,) * queues
            made = self.apply(CreateTopic(name, shards, KEPT_MS, 0, ordered_by_key))
            if not isinstance(made, TopicMade):
                raise refusal_error(made.value if isinstance(made, Refusal) else "INTERNAL_ERROR")
            for queue in range(queues):
                place = (name, made.topic_id, queue, queues)
                self.apply(EnsureQueue(*place, KEPT_MS, 0, self.shard.index, ordered_by_key))

    def delete_topic(self, name: str) -> None:
        """Delete a topic and end its subscriptions. Raises UnknownTopic, TallyError (TOPIC_IN_DOUBT)."""
        with self.turn():
            topic = lookup.topic(self.shard.view, name)
            if topic is None:
                raise refusal_error("UNKNOWN_TOPIC")
            queues = range(len(topic.queue_shards))
            if any((info := lookup.queue(self.shard.view, name, queue)) and info.in_doubt for queue in queues):
                raise refusal_error("TOPIC_IN_DOUBT")
            self.apply(DeleteTopic(name))
            self.apply(ConfirmDelete(name, topic.topic_id, self.shard.index))
            for queue in queues:
                drop = DropQueue(name, topic.topic_id, queue, REMOVED_AT_ONCE, self.shard.index)
                while self.apply(drop) == QueueDropped(complete=False):
                    pass
            self.apply(RemoveTopic(name, topic.topic_id))
            # From now on lease tokens start from the time, so no token of this topic is valid for its successor.
            self.apply(RaiseRules(RULES_VERSION))
            self.skip_ms(1)
            self.consumers.end_all(name)

    def has_messages(self, start: messaging_pb2.SubscribeStart, queue: int) -> bool:
        """Return whether a consumer's group would find something in a queue."""
        return lookup.has_something(self.shard.view, start.consumer_group, start.topic, queue, self.now_ms)

    # Calls.

    def answer(self, path: str, raw: bytes) -> Protobuf:
        """Answer a call. Raises TallyError."""
        with self.turn():
            if not self._reachable:
                raise Unavailable("The broker in memory is out of reach, as the test asked.")
            return _CALLS[path](self, raw)


def _route(core: Core, raw: bytes) -> messaging_pb2.RouteReply:
    request = messaging_pb2.RouteRequest.FromString(raw)
    for name in request.topics:
        if core._make_topics and not core.queue_count(name):
            core.create_topic(name, core._queues)
    found = [lookup.topic(core.shard.view, name) for name in request.topics]
    return messaging_pb2.RouteReply(
        cluster=core.node,
        nodes=[messaging_pb2.RouteNode(node=core.node, client_address=core.address)],
        shards=[messaging_pb2.RouteShard(shard=core.shard.number, leader=core.node, term=1)],
        topics=[
            messaging_pb2.RouteTopic(
                topic=topic.name, queue_shards=topic.queue_shards, ordered_by_key=topic.ordered_by_key
            )
            for topic in found
            if topic is not None
        ],
        time_ms=core.now_ms,
    )


def _get_transaction(core: Core, raw: bytes) -> admin_pb2.GetTransactionReply:
    identity = admin_pb2.GetTransactionRequest.FromString(raw).transaction_id
    found = lookup.transaction(core.shard.view, identity)
    if found is None:
        raise refusal_error("UNKNOWN_TRANSACTION")
    return admin_pb2.GetTransactionReply(transaction=words.transaction(*found, identity))


_PARTIES: dict[str, Callable[[Core, Line], Party]] = {
    MESSAGING + "Produce": Producing,
    MESSAGING + "Session": Session,
    MESSAGING + "Subscribe": Subscription,
}
_CALLS: dict[str, Callable[[Core, bytes], Protobuf]] = {
    MESSAGING + "Route": _route,
    MESSAGING + "Acknowledge": acknowledge,
    MESSAGING + "NegativeAcknowledge": negative_acknowledge,
    MESSAGING + "Extend": extend,
    MESSAGING + "Release": release,
    MESSAGING + "JoinGroup": groups.join_group,
    ADMIN + "PutGroup": groups.put_group,
    ADMIN + "GetTransaction": _get_transaction,
}

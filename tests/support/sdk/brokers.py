"""One interface to a real node and to the in-memory broker, so that the same test runs on both."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Literal

import grpc

from tallymq.memory import Broker
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.sdk.transactions import transactions

Letter = tuple[int, int, int, str]
"""Queue, offset, attempts and reason of a dead letter."""
State = tuple[str, str]
"""A transaction's outcome, and who decided it."""

STATES = {
    admin_pb2.TRANSACTION_STATE_IN_DOUBT: "in doubt",
    admin_pb2.TRANSACTION_STATE_COMMITTED: "committed",
    admin_pb2.TRANSACTION_STATE_ROLLED_BACK: "rolled back",
}


Order = Literal["key"] | None


class Place(ABC):
    """A broker under test."""

    name: str
    url: str

    @abstractmethod
    def create_topic(self, topic: str, *, order: Order = None) -> None:
        """Create a topic with four queues."""

    @abstractmethod
    def states(self, topic: str) -> list[State]:
        """Return the states of the topic's transactions, unordered because they may be on several shards."""

    @abstractmethod
    def dead_letters(self, topic: str, group: str) -> list[Letter]:
        """Return the dead letters, sorted by queue and offset."""

    @abstractmethod
    def pass_time(self, seconds: float) -> None:
        """Advance the clock if it is movable. The caller must still wait for the effect."""

    @abstractmethod
    def nobody(self) -> contextlib.AbstractContextManager[str]:
        """Provide the address of an unreachable broker."""


class RealNode(Place):
    """A node process with its log on disk."""

    name = "node"

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.url = cluster.url

    @contextlib.contextmanager
    def _admin(self) -> Iterator[admin_pb2_grpc.AdminStub]:
        with grpc.insecure_channel(self._cluster.nodes[0].client_address) as channel:
            yield admin_pb2_grpc.AdminStub(channel)

    def create_topic(self, topic: str, *, order: Order = None) -> None:
        self._cluster.create_topic(topic, order=order)

    def states(self, topic: str) -> list[State]:
        return [(STATES[each.state], each.decided_by) for each in transactions(self._cluster, topic)]

    def dead_letters(self, topic: str, group: str) -> list[Letter]:
        with self._admin() as admin:
            found = admin.ListDeadLetters(admin_pb2.ListDeadLettersRequest(group=group, topic=topic), timeout=30)
        return [(each.queue, each.offset, each.attempts, each.reason) for each in found.dead_letters]

    def pass_time(self, seconds: float) -> None:
        pass

    @contextlib.contextmanager
    def nobody(self) -> Iterator[str]:
        yield f"tally://127.0.0.1:{free_port()}"


class Memory(Place):
    """The in-memory broker."""

    name = "memory"

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.url = broker.url

    def create_topic(self, topic: str, *, order: Order = None) -> None:
        self._broker.create_topic(topic, order=order)

    def states(self, topic: str) -> list[State]:
        return [(each.state, each.decided_by) for each in self._broker.transactions() if each.topic == topic]

    def dead_letters(self, topic: str, group: str) -> list[Letter]:
        found = self._broker.dead_letters(topic, group)
        return [(each.message.queue, each.message.offset, each.attempts, each.reason) for each in found]

    def pass_time(self, seconds: float) -> None:
        self._broker.advance(seconds)

    @contextlib.contextmanager
    def nobody(self) -> Iterator[str]:
        with self._broker.unreachable():
            yield self.url

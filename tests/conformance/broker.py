"""The broker as the runner sees it: directly, and not through the client's proxy."""

import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tallymq import Retry, Tally
from tallymq.admin import GroupQueue, Transaction
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import DEADLINE_S

QUEUES = 2
NEVER_MS = 3_600_000
"""A lease or a delay that outlasts any scenario."""


@dataclass(frozen=True)
class ProxiedNode:
    """A node that advertises its proxy's address, so that a client cannot go around the proxy."""

    proxy: TcpProxy
    tally: Tally
    stub: broker_pb2_grpc.BrokerStub


@contextmanager
def proxied_node() -> Iterator[ProxiedNode]:
    port = free_port()
    settings = {"advertise": f"127.0.0.1:{port}", "shards": QUEUES, "orphan_after_ms": 500}
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="tallymq-node-"))
        cluster = stack.enter_context(Cluster.create(Path(folder), node_count=1, settings=settings))
        (node,) = cluster.nodes
        node.program = ("-P", str(Path(__file__).with_name("broker_program.py")))
        cluster.start()
        yield ProxiedNode(
            proxy=stack.enter_context(TcpProxy(node.client_address, port=port)),
            tally=stack.enter_context(Tally(cluster.url, forwarding="always", compression="zstd")),
            stub=broker_pb2_grpc.BrokerStub(stack.enter_context(node.channel())),
        )


def label_of(message: broker_pb2.ReceivedMessage) -> str:
    return json.loads(message.body)["label"]


class Broker:
    """A scenario's group and its two topics. The client consumes `incoming`, and publishes to `outgoing`."""

    def __init__(self, tally: Tally, stub: broker_pb2_grpc.BrokerStub, group: str, incoming: str = "") -> None:
        self.group = group
        self.incoming = incoming or f"{group}-in"
        self.outgoing = f"{group}-out"
        self.tally = tally
        self.admin = tally.admin
        self.stub = stub
        for topic in (self.incoming, self.outgoing):
            self.admin.create_topic(topic, queues=QUEUES, order="key")
        self.admin.create_group(group, topic=self.incoming)
        self.allow_attempts(10)

    def allow_attempts(self, count: int) -> None:
        self.admin.update_group(self.group, topic=self.incoming, retry=Retry(count, "50ms..100ms"))

    def send(self, *labels: str, key: str = "", topic: str = "") -> None:
        for label in labels:
            self.tally.publish(topic or self.incoming, {"label": label}, key=key or label)

    def send_together(self, labels: Sequence[str], key: str = "") -> None:
        """Send messages in one call. Those of one key become visible at the same instant."""
        request = broker_pb2.SendRequest()
        for label in labels:
            request.messages.add(topic=self.incoming, key=key or label, body=json.dumps({"label": label}).encode())
        self.stub.Send(request, timeout=DEADLINE_S)

    def stored(self, topic: str) -> list[broker_pb2.ReceivedMessage]:
        """Return the visible messages of a topic."""
        request = broker_pb2.BroadcastRequest(topic=topic, start_at_earliest=True, max_messages=1_000, decompress=True)
        messages = []
        while True:
            reply = self.stub.Read(request, timeout=DEADLINE_S, wait_for_ready=True)
            messages += reply.messages
            if not reply.more:
                return messages
            request.cursor = reply.cursor

    def transactions(self, state: str) -> list[Transaction]:
        listed = self.admin.list_transactions(producer_group=self.group, in_doubt=state == "in_doubt", limit=1_000)
        return [each for each in listed.transactions if each.state == state]

    def is_drained(self, topic: str) -> bool:
        """Return whether each message of the topic is acknowledged or a dead letter."""
        queues = self._queues(topic)
        return len(queues) == QUEUES and all(queue.ack_offset == queue.end_offset for queue in queues)

    def leased(self, topic: str) -> int:
        return sum(queue.leased for queue in self._queues(topic))

    def lag(self) -> int:
        return sum(queue.lag for queue in self._queues(self.incoming))

    def undelivered(self) -> int:
        """Return how many unfinished messages no consumer holds."""
        return sum(queue.lag - queue.leased for queue in self._queues(self.incoming))

    def _queues(self, topic: str) -> list[GroupQueue]:
        return [queue for queue in self.admin.describe_group(self.group).queues if queue.topic == topic]

    def dead_letters(self) -> dict[str, str]:
        """Return the reason of each dead letter, by label."""
        letters = self.admin.list_dead_letters(self.group, self.incoming)
        return {letter.message.json()["label"]: letter.reason for letter in letters}

    def lease(self, wait_ms: int = 30_000) -> broker_pb2.ReceivedMessage | None:
        """Take a message, as another consumer of the group."""
        return next(iter(self.lease_many(1, wait_ms)), None)

    def lease_many(self, count_max: int, wait_ms: int = 30_000) -> Sequence[broker_pb2.ReceivedMessage]:
        request = broker_pb2.ReceiveRequest(
            topic=self.incoming, consumer_group=self.group, max_messages=count_max, wait_ms=wait_ms, lease_ms=NEVER_MS
        )
        return self.stub.Receive(request, timeout=DEADLINE_S).messages

    def abandon(self, *messages: broker_pb2.ReceivedMessage) -> None:
        """Let leases expire, as if their consumer had died. The messages come again as suspects."""
        request = broker_pb2.ExtendLeaseRequest(receipts=[message.receipt for message in messages], lease_ms=1_000)
        self.stub.Extend(request, timeout=DEADLINE_S)

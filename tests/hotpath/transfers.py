"""Counts the steps that three nodes take for one transfer: a half message, its commit, delivery and acknowledgement.

The clients are models with fixed timing, so the counts are exact and change only with the nodes. The steps are:

- entries: Raft entries of the topic's shard.
- syncs: syncs of the log (including seals) and of its high mark, on all nodes.
- peer messages: Raft messages and replies. The merged heartbeats of idle shards are sent anyway, and do not count.
- hand-offs: two between the event loop and a worker thread for each sync, and one from gRPC's polling thread for each
  message that the leader reads or writes.
"""

import asyncio
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import cast
from unittest.mock import patch

from benchmarks.frames import DEADLINE_MS, FrameMaker
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.fronts.grpc.intake import END, Context
from tallymq.service.fronts.native.messaging import Messaging
from tallymq.txn.messages import transaction
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import HotNode, running, wall_ms
from tests.hotpath.work import SETTINGS, TOPIC, create_topic

GROUP = "hot-consumers"
DATABASE_S = 0.01
"""The duration of a database transaction, for the sender and for the handler."""
ACK_INTERVAL_S = 0.05
"""On an unordered topic, the consumer sends its acknowledgements at most this often, like the SDK."""
APART_S = 0.002
"""The time between the first transfers of two callers."""
KEYS = 8
"""The keys of each caller, which it uses in turn."""


@dataclass(frozen=True)
class Load:
    """Callers that each make `rounds` transfers to warm up and as many that count, with `pause_s` after each one.

    `kept_ms` replaces the hour for which a decided transaction is kept, so that a short run includes the cleanup.
    With `is_busy`, the nodes report that they wait for a CPU.
    """

    name: str
    callers: int
    pause_s: float
    rounds: int
    kept_ms: int
    is_ordered: bool = False
    is_busy: bool = False


LOADS = (
    Load("isolated transfer, first hour", 1, 4.0, 1, transaction.DECIDED_KEPT_MS),
    Load("isolated transfer", 1, 4.0, 1, 1_000),
    Load("isolated transfer, ordered by key", 1, 4.0, 1, 1_000, is_ordered=True),
    Load("lone caller, first hour", 1, 0.0, 25, transaction.DECIDED_KEPT_MS),
    Load("lone caller", 1, 0.0, 64, 100),
    Load("lone caller, ordered by key", 1, 0.0, 64, 100, is_ordered=True),
    Load("16 callers, busy nodes", 16, 0.05, 8, 100, is_busy=True),
    Load("16 callers, busy nodes, ordered by key", 16, 0.05, 8, 100, is_ordered=True, is_busy=True),
)


class Client:
    """A stream as the service sees it. `on_reply` gets each message that the service writes."""

    def __init__(
        self, node: HotNode, serve: Callable[[Context, Principal], Awaitable[None]], on_reply: Callable[[bytes], None]
    ) -> None:
        self.messages = 0
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self.send = self._requests.put_nowait
        self._on_reply = on_reply
        self.served = node.links.context.run(asyncio.ensure_future, serve(cast("Context", self), Principal()))

    def peer(self) -> str:
        return "ipv4:127.0.0.1:1"

    async def read(self) -> bytes:
        request = await self._requests.get()
        self.messages += 1
        return request

    async def write(self, encoded: bytes) -> None:
        self.messages += 1
        self._on_reply(encoded)


class Producer:
    """Callers that share a stream. Like the SDK's, they wait for the prepare but not for the commit."""

    def __init__(self, node: HotNode, service: Messaging) -> None:
        self.client = Client(node, service.produce, self._replied)
        self._prepares: dict[int, asyncio.Future[messaging_pb2.PrepareReply]] = {}

    async def transfer(self, caller: int, maker: FrameMaker) -> None:
        """Prepare a message, run the database transaction and send the commit."""
        prepared = self._prepares[caller] = asyncio.get_running_loop().create_future()
        self.client.send(maker.prepare(caller))
        await asyncio.wait((prepared, self.client.served), return_when=asyncio.FIRST_COMPLETED)
        # Timers keep the virtual loop running, so a caller of a failed stream would otherwise wait forever.
        assert prepared.done(), self.client.served.exception()
        reply = prepared.result()
        await asyncio.sleep(DATABASE_S)
        self.client.send(maker.commit_all(caller, reply))

    def _replied(self, encoded: bytes) -> None:
        reply = messaging_pb2.ProduceReply.FromString(encoded)
        assert not reply.HasField("refusal"), reply.refusal
        if reply.HasField("prepare"):
            self._prepares.pop(reply.correlation).set_result(reply.prepare)


class Consumer:
    """A subscriber with ample credit, which acknowledges in batches on its stream."""

    def __init__(self, node: HotNode, service: Messaging, *, is_ordered: bool) -> None:
        self.client = Client(node, service.subscribe, self._received)
        self.acknowledged = 0
        self._is_ordered = is_ordered
        self._handled: list[messaging_pb2.LeasedRange] = []
        self._next_request_s = 0.0
        self._loop = asyncio.get_running_loop()
        start = messaging_pb2.SubscribeStart(
            consumer_group=GROUP, topic=TOPIC, consumer=1, accepts_more_deliveries=True
        )
        credit = messaging_pb2.Credit(records=10_000, record_bytes=16 << 20)
        self.client.send(messaging_pb2.SubscribeRequest(start=start).SerializeToString())
        self.client.send(messaging_pb2.SubscribeRequest(credit=credit).SerializeToString())

    def _received(self, encoded: bytes) -> None:
        reply = messaging_pb2.SubscribeReply.FromString(encoded)
        assert not reply.HasField("refusal"), reply.refusal
        if reply.HasField("delivery"):
            self._loop.call_later(DATABASE_S, self._handle, [reply.delivery, *reply.more_deliveries])

    def _handle(self, deliveries: list[messaging_pb2.Delivery]) -> None:
        if not self._handled:
            self._loop.call_at(self._next_request_s, self._acknowledge)
        self._handled += [
            messaging_pb2.LeasedRange(topic=TOPIC, lease=each.lease, first_offset=each.first_offset, count=each.count)
            for each in deliveries
        ]

    def _acknowledge(self) -> None:
        ranges, self._handled = self._handled, []
        count = sum(each.count for each in ranges)
        self.acknowledged += count
        if not self._is_ordered:
            self._next_request_s = self._loop.time() + ACK_INTERVAL_S
        may_linger = count > 1 and not self._is_ordered
        request = messaging_pb2.AcknowledgeRequest(consumer_group=GROUP, ranges=ranges, may_linger=may_linger)
        self.client.send(messaging_pb2.SubscribeRequest(acknowledge=request).SerializeToString())


def run(load: Load) -> dict[str, float]:
    """Return the steps of one transfer, by kind."""
    with (
        tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder,
        patch.object(transaction, "DECIDED_KEPT_MS", load.kept_ms),
        asyncio.Runner(loop_factory=VirtualLoop) as loop,
    ):
        return loop.run(_run(load, Path(folder)))


async def _run(load: Load, folder: Path) -> dict[str, float]:
    with running(folder) as nodes:
        settings = admin_pb2.TopicSettings(order=admin_pb2.TOPIC_ORDER_KEY if load.is_ordered else None)
        topic = await create_topic(nodes, admin_pb2.CreateTopicRequest(name=TOPIC, queue_count=1, settings=settings))
        (shard,) = topic.queue_shards
        leader = next(node for node in nodes if node.host.shards[shard].is_leader)
        assert leader.parts is not None
        for node in nodes:
            node.processor.is_busy = node.processor.is_contended = load.is_busy
        service = Messaging(leader.parts.broker, leader.parts.core, SETTINGS)
        producer, consumer = Producer(leader, service), Consumer(leader, service, is_ordered=load.is_ordered)

        def steps_so_far() -> Counter[str]:
            syncs = sum(node.syncer.finished[0] + node.mark_syncer.finished[0] for node in nodes)
            return Counter(
                {
                    "entries": leader.host.shards[shard].last_index,
                    "syncs": syncs,
                    "peer messages": sum(node.links.raft_messages for node in nodes),
                    "hand-offs": 2 * syncs + producer.client.messages + consumer.client.messages,
                }
            )

        makers = [[_maker(load, caller, key) for key in range(KEYS)] for caller in range(load.callers)]
        await _transfers(load, producer, makers)
        before = steps_so_far()
        await _transfers(load, producer, makers)
        steps, count = steps_so_far() - before, load.callers * load.rounds
        await asyncio.sleep(1)
        assert consumer.acknowledged == 2 * count, "the transfers were not all delivered once"
        for client in (producer.client, consumer.client):
            client.send(END)
            await client.served
    return {step: total / count for step, total in steps.items()}


def _maker(load: Load, caller: int, key: int) -> FrameMaker:
    """Return a maker of frames whose deadlines pass before their transactions are forgotten, as real ones do."""

    def clock_ms() -> int:
        return wall_ms() - max(DEADLINE_MS - load.kept_ms, 0)

    return FrameMaker(TOPIC, 0, 1, [b'{"to": 7}'], "hot-producers", clock_ms, key=b"%d.%d" % (caller, key))


async def _transfers(load: Load, producer: Producer, makers: list[list[FrameMaker]]) -> None:
    async def call(caller: int) -> None:
        await asyncio.sleep(caller * APART_S)
        for number in range(load.rounds):
            await producer.transfer(caller + 1, makers[caller][number % KEYS])
            if load.pause_s:
                await asyncio.sleep(load.pause_s)

    await asyncio.gather(*map(call, range(load.callers)))

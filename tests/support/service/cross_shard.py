"""Cross-shard transactions at the wire level."""

from tallymq.proto import messaging_pb2
from tallymq.service.server.node import now_ms
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, Running, batch, bodies

GROUP = "bank-a"
INSTANCE = 7
HOME = 0
AWAY = 1


def frame(node_ms: int, queue: int, sequence: int, *texts: str) -> messaging_pb2.PrepareRequest:
    identity = messaging_pb2.FrameIdentity(instance=INSTANCE, sequence=sequence, deadline_ms=node_ms + 60_000)
    return messaging_pb2.PrepareRequest(
        identity=identity, producer_group=GROUP, batches=[batch("transfers", bodies(*texts), queue, 4)]
    )


class Transaction:
    """Two messages on one shard, two on another."""

    def __init__(self, node: Running, route: messaging_pb2.RouteTopic) -> None:
        self.node = node
        self.now_ms = now_ms()
        self.home, self.away = route.queue_shards[HOME], route.queue_shards[AWAY]

    def view(self, queue: int) -> View:
        """Return a view of the queue's shard."""
        view: View = self.node.host.shards[self.home if queue == HOME else self.away].view
        return view

    def visible(self) -> list[int]:
        """Return the number of visible messages in each queue."""
        found = [lookup.queue(self.view(queue), "transfers", queue) for queue in (HOME, AWAY)]
        return [0 if info is None else info.next_offset for info in found]

    async def take_part(self) -> messaging_pb2.PrepareReply:
        request = frame(self.now_ms, AWAY, 1, "c", "d")
        request.coordinator.CopyFrom(
            messaging_pb2.Coordinator(shard=self.home, instance=INSTANCE, sequence=2, deadline_ms=self.now_ms + 60_000)
        )
        return await self.node.messaging.Prepare(request, timeout=SECONDS)

    async def coordinate(self, *participants: messaging_pb2.HalfBatch) -> messaging_pb2.PrepareReply:
        request = frame(self.now_ms, HOME, 2, "a", "b")
        request.participants.SetInParent()
        for half in participants:
            request.participants.halves.add(shard=half.shard, index=half.index, batch=half.batch)
        return await self.node.messaging.Prepare(request, timeout=SECONDS)


def handle(half: messaging_pb2.HalfBatch, sequence: int, record: int = 0) -> messaging_pb2.Handle:
    return messaging_pb2.Handle(
        shard=half.shard, index=half.index, batch=half.batch, record=record, instance=INSTANCE, sequence=sequence
    )


async def commit(node: Running, *handles: messaging_pb2.Handle) -> None:
    await node.messaging.Commit(messaging_pb2.CommitRequest(producer_group=GROUP, handles=handles), timeout=SECONDS)

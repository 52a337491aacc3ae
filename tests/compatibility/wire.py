"""A small client of the public gRPC API, for putting a cluster into exact states and reading them back."""

import contextlib
import secrets

import grpc
from google.protobuf import message_factory

from tallymq.proto import admin_pb2, messaging_pb2
from tests.support.nodes import CALL_S, Cluster
from tests.support.waiting import wait_for

METHODS = {
    method.name: method
    for module in (admin_pb2, messaging_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
HOUR_MS = 3_600_000


class Wire:
    """Calls whichever node can answer. It uses the service's clock, never this process's."""

    def __init__(self, cluster: Cluster) -> None:
        self.channels = [node.channel() for node in cluster.nodes]

    def __enter__(self) -> Wire:
        return self

    def __exit__(self, *_: object) -> None:
        for channel in self.channels:
            channel.close()

    def ask(self, channel: grpc.Channel, name: str, /, **fields):
        """Return one node's reply, or None if it is unavailable or not the leader."""
        method = METHODS[name]
        request = message_factory.GetMessageClass(method.input_type)(**fields)
        call = channel.unary_unary(f"/{method.containing_service.full_name}/{name}")
        try:
            reply = call(request.SerializeToString(), timeout=CALL_S)
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.UNAVAILABLE:
                return None
            raise
        return message_factory.GetMessageClass(method.output_type).FromString(reply)

    def call(self, name: str, /, **fields):
        """Return the first complete reply of any node."""

        def attempt():
            replies = (self.ask(channel, name, **fields) for channel in self.channels)
            return next(([each] for each in replies if each and not getattr(each, "missing_shards", ())), None)

        return wait_for(name, attempt)[0]

    def try_call(self, name: str, /, **fields) -> None:
        """Ask each node once and ignore refusals. The caller checks the effect."""
        for channel in self.channels:
            with contextlib.suppress(grpc.RpcError):
                self.ask(channel, name, **fields)

    def identity(self) -> dict:
        return {"instance": secrets.randbits(63) + 1, "sequence": 1, "deadline_ms": self.now_ms() + 120_000}

    def now_ms(self) -> int:
        return self.call("Route").time_ms

    def batch(self, topic: str, queue: int, body: str, key: str = "k", **header) -> dict:
        """Return a batch of one record that has every optional part."""
        headers = [{"name": "origin", "value": b"\x00\xff"}]
        record = messaging_pb2.Record(key=key.encode(), tag="tag", keys=["a"], headers=headers, body=body.encode())
        queue_count = len(self.call("GetTopic", name=topic).topic.queue_shards)
        header |= {"topic": topic, "queue": queue, "queue_count": queue_count, "record_lengths": [record.ByteSize()]}
        return {"header": header, "records": {"records": [record]}}

    def publish(self, *batch, **header) -> None:
        self.call("Publish", identity=self.identity(), batches=[self.batch(*batch, **header)])

    def prepare(self, group: str, *batch, **fields) -> dict:
        """Store a half message whose first check is due in a day, and return its handle."""
        fields = {"identity": self.identity(), "check_after_ms": 24 * HOUR_MS} | fields
        reply = self.call("Prepare", producer_group=group, batches=[self.batch(*batch)], **fields)
        (half,), identity = reply.batches, reply.identity
        place = {"shard": half.shard, "index": half.index, "batch": half.batch}
        return place | {"instance": identity.instance, "sequence": identity.sequence}

    def prepare_across_shards(self, group: str, topic: str, body: str) -> dict:
        """Store one transaction with a message on each of the queues 0 and 1, and return the coordinator's handle."""
        shards = self.call("GetTopic", name=topic).topic.queue_shards
        assert shards[0] != shards[1]
        identity = self.identity()
        other = self.prepare(group, topic, 1, f"{body} 1", coordinator={"shard": shards[0], **identity})
        halves = [{name: other[name] for name in ("shard", "index", "batch")}]
        return self.prepare(group, topic, 0, f"{body} 0", identity=identity, participants={"halves": halves})

    def fetch(self, group: str, topic: str, records_max: int = 0) -> list:
        """Lease what one node has ready now, and return the deliveries."""
        fields = {"consumer_group": group, "topic": topic, "consumer": 1, "records_max": records_max}
        replies = (self.ask(channel, "Fetch", **fields) for channel in self.channels)
        return next((list(reply.deliveries) for reply in replies if reply and reply.deliveries), [])

    def lease(self, group: str, topic: str) -> dict:
        """Lease the next message and return its range."""
        (delivery,) = wait_for(f"a message of {topic}", lambda: self.fetch(group, topic, 1))
        return leased_range(delivery)

    def settle(self, name: str, group: str, leased: dict, **fields) -> None:
        """Acknowledge, negatively acknowledge or extend a lease, which must still be valid."""
        reply = self.call(name, consumer_group=group, ranges=[leased], **fields)
        assert list(reply.results) == [messaging_pb2.LEASE_RESULT_OK]


def leased_range(delivery) -> dict:
    return {name: getattr(delivery, name) for name in ("topic", "queue", "lease", "first_offset", "count")}

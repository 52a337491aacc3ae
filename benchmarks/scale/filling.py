"""Fills a cluster to a multiple of the usual size."""

import itertools
import random
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

import grpc

from benchmarks.frames import DEADLINE_MS, unix_ms
from tallymq.proto import admin_pb2
from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.admin_pb2_grpc import AdminStub
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

QUEUES, BODY_BYTES, RECORDS, FRAME_TOPICS = 4, 100, 250, 5
CALLERS, FRAMES_IN_FLIGHT, CALL_S = 64, 8, 300
DAY_MS = 86_400_000

Frame = tuple[int, list[pb.Batch]]
"""A shard, and batches for its queues."""


class Size(NamedTuple):
    """What a cluster holds. The default is the usual size."""

    topics: int = 100
    groups: int = 100
    backlog: int = 100_000
    delayed: int = 10_000
    in_doubt: int = 1_000

    def times(self, factor: int) -> Size:
        return Size(*(each * factor for each in self))


def topic_name(number: int) -> str:
    return f"topic-{number:05}"


def group_name(number: int) -> str:
    return f"group-{number:05}"


class Filler:
    """Fills a cluster through the leaders of its shards."""

    def __init__(self, cluster: Cluster, size: Size) -> None:
        self._cluster, self._size = cluster, size
        self._channels = {node.name: node.channel() for node in cluster.nodes}
        self._leaders = cluster.wait_leaders(CALL_S)
        self._shards: dict[int, int] = {}
        self._sequences = itertools.count(1)

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()

    def add_topics_and_groups(self) -> None:
        """Create the topics, and groups that each have a position on the queues of one."""
        _each(self._create_topic, range(self._size.topics), CALLERS)
        _each(self._create_group, range(self._size.groups), CALLERS)
        _each(self._join, range(self._size.groups), CALLERS)

    def add_messages(self) -> None:
        """Put half of the backlog into the first topic, and spread the rest and the delayed messages over all."""
        size, queues = self._size, self._size.topics * QUEUES
        first = [[_batch(0, queue, RECORDS) for queue in range(QUEUES)]] * (size.backlog // 2 // QUEUES // RECORDS)
        _each(self._publish, [(self._shards[0], batches) for batches in first])
        _each(self._publish, self._frames(size.backlog // 2 // queues))
        delayed = list(self._frames(size.delayed // queues))
        for batch in (batch for _, batches in delayed for batch in batches):
            times_ms = (unix_ms() + random.randrange(DAY_MS, 300 * DAY_MS) for _ in batch.records.records)
            batch.header.delivery_times_ms.extend(times_ms)
        _each(self._publish, delayed)

    def add_transactions(self, check_after_ms: int) -> None:
        """Spread the transactions over all topics. Each is a half batch, and each frame has its own producer group."""
        frames = (frame for _ in itertools.count() for frame in self._frames(1))
        left, taken = self._size.in_doubt, list[Frame]()
        while left:
            shard, batches = next(frames)
            taken.append((shard, batches[:left]))
            left -= len(taken[-1][1])
        _each(partial(self._prepare, check_after_ms), taken)

    def _frames(self, records: int) -> Iterator[Frame]:
        """Yield frames that together have a batch for every queue."""
        for shard in set(self._shards.values()):
            topics = [topic for topic, own in self._shards.items() if own == shard]
            for first in range(0, len(topics), FRAME_TOPICS):
                some = topics[first : first + FRAME_TOPICS]
                yield shard, [_batch(topic, queue, records) for topic in some for queue in range(QUEUES)]

    def _create_topic(self, number: int) -> None:
        request = admin_pb2.CreateTopicRequest(name=topic_name(number), queue_count=QUEUES)
        (self._shards[number],) = set(self._call(0, AdminStub, "CreateTopic", request).topic.queue_shards)

    def _create_group(self, number: int) -> None:
        self._call(0, AdminStub, "PutGroup", admin_pb2.PutGroupRequest(name=group_name(number)))

    def _join(self, number: int) -> None:
        name, topic = group_name(number), number % self._size.topics
        request = pb.JoinGroupRequest(consumer_group=name, topic=topic_name(topic), shard=self._shards[topic])
        self._call(request.shard, MessagingStub, "JoinGroup", request)

    def _publish(self, frame: Frame) -> None:
        self._call(frame[0], MessagingStub, "Publish", pb.PublishRequest(identity=self._identity(), batches=frame[1]))

    def _prepare(self, check_after_ms: int, frame: Frame) -> None:
        identity = self._identity()
        group = f"producer-{identity.sequence}"
        request = pb.PrepareRequest(
            identity=identity, producer_group=group, batches=frame[1], check_after_ms=check_after_ms
        )
        self._call(frame[0], MessagingStub, "Prepare", request)

    def _identity(self) -> pb.FrameIdentity:
        return pb.FrameIdentity(instance=1, sequence=next(self._sequences), deadline_ms=unix_ms() + DEADLINE_MS)

    def _call(self, shard: int, stub: type, method: str, request: object) -> Any:  # noqa: ANN401 - its reply
        """Call a shard's leader. On a busy machine it may change."""

        def attempt() -> list[Any]:
            try:
                return [getattr(stub(self._channels[self._leaders[shard]]), method)(request, timeout=CALL_S)]
            except grpc.RpcError as error:
                if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                    raise
                self._leaders = self._cluster.wait_leaders(CALL_S)
                return []

        return wait_for(method, attempt, CALL_S)[0]


def _batch(topic: int, queue: int, records: int) -> pb.Batch:
    record = pb.Record(body=bytes(BODY_BYTES))
    lengths = [record.ByteSize()] * records
    header = pb.BatchHeader(topic=topic_name(topic), queue=queue, queue_count=QUEUES, record_lengths=lengths)
    return pb.Batch(header=header, records=pb.RecordBatch(records=[record] * records))


def _each(call: Callable[[Any], None], items: Iterable[object], callers: int = FRAMES_IN_FLIGHT) -> None:
    with ThreadPoolExecutor(callers) as pool:
        list(pool.map(call, items))

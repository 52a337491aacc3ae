"""Checks reach a producer that is connected to only one of three real nodes, whichever node leads."""

import queue
import threading
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2, messaging_pb2, messaging_pb2_grpc
from tests.support.nodes import Cluster, Node
from tests.support.waiting import wait_for

M, A = messaging_pb2, admin_pb2
TOPIC, QUEUES, GROUP, INSTANCE = "elsewhere", 4, "bank", 77
PATIENCE_S = 120.0


class LonelyProducer:
    """A producer with one session on one node, which answers every check with commit."""

    def __init__(self, node: Node) -> None:
        self._channel = grpc.insecure_channel(node.client_address)
        self._said: queue.SimpleQueue[messaging_pb2.SessionRequest | None] = queue.SimpleQueue()
        self._said.put(M.SessionRequest(hello=M.SessionHello(producer_group=GROUP, instance=INSTANCE)))
        self.asked: list[tuple[int, int]] = []
        self.welcome = threading.Event()
        replies = messaging_pb2_grpc.MessagingStub(self._channel).Session(iter(self._said.get, None))
        self._thread = threading.Thread(target=self._answer, args=(replies,), daemon=True)
        self._thread.start()
        assert self.welcome.wait(PATIENCE_S)

    def _answer(self, replies: Iterator[messaging_pb2.SessionReply]) -> None:
        try:
            for reply in replies:
                if reply.HasField("welcome"):
                    self.welcome.set()
                    continue
                check = reply.check
                self.asked.append((check.half.shard, check.sequence))
                answer = M.CheckAnswer(check=check.check, commit_bits=check.in_doubt_bits)
                self._said.put(M.SessionRequest(answer=answer))
        except grpc.RpcError:
            return

    def close(self) -> None:
        self._said.put(None)
        self._channel.close()
        self._thread.join(PATIENCE_S)


def prepare(cluster: Cluster, sequence: int) -> None:
    """Prepare a half on every queue, at its leader, and leave it undecided."""
    for number in range(QUEUES):
        wait_for(f"a half on queue {number}", lambda number=number: _prepared(cluster, sequence + number, number))


def _prepared(cluster: Cluster, sequence: int, number: int) -> bool:
    record = M.Record(body=b"half")
    header = M.BatchHeader(topic=TOPIC, queue=number, queue_count=QUEUES, record_lengths=[record.ByteSize()])
    request = M.PrepareRequest(
        identity=M.FrameIdentity(instance=INSTANCE, sequence=sequence),
        producer_group=GROUP,
        batches=[M.Batch(header=header, records=M.RecordBatch(records=[record]))],
        check_after_ms=1_000,
    )
    for node in [each for each in cluster.nodes if each.is_running]:
        with grpc.insecure_channel(node.client_address) as channel:
            try:
                messaging_pb2_grpc.MessagingStub(channel).Prepare(request, timeout=10)
            except grpc.RpcError:
                continue
            return True
    return False


@pytest.mark.long
def test_any_leader_checks_a_producer_connected_to_one_node_even_after_a_failover(tmp_path: Path) -> None:
    settings = {"check_after_ms": 1_000, "orphan_after_ms": 500}
    with Cluster.create(tmp_path / "cluster", settings=settings) as cluster:
        cluster.start()
        topic = cluster.create_topic(TOPIC, QUEUES)
        home = cluster.node(cluster.wait_leaders()[topic.queue_shards[0]])
        producer = LonelyProducer(home)
        try:
            prepare(cluster, 100)
            wait_for("every shard's check", lambda: {each for _, each in producer.asked} >= set(range(100, 104)))
            prepare(cluster, 200)
            leaders = set(cluster.wait_leaders().values()) - {home.name}
            victim = cluster.node(min(leaders or {each.name for each in cluster.nodes} - {home.name}))
            victim.kill()
            prepare(cluster, 300)
            wanted = {*range(200, 204), *range(300, 304)}
            wait_for("checks by who leads now", lambda: {each for _, each in producer.asked} >= wanted, PATIENCE_S)
        finally:
            producer.close()

"""Slows or hangs the syncs of a running node from outside, and finds out whether a cluster still accepts writes."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import grpc

from tallymq.proto import messaging_pb2 as messaging
from tallymq.proto import messaging_pb2_grpc
from tests.support.nodes import Cluster, Node
from tests.support.waiting import DEADLINE_S, wait_for

HUNG_S = 1_800.0
TOPIC = "survival"
CALL_S = 3.0


@contextmanager
def syncs_delayed(node: Node, delay_s: float) -> Iterator[None]:
    """Delay each sync of the node. The end of the block also releases a sync that is waiting."""
    assert node.process is not None
    rule = f"inject=fsync,fdatasync:delay_enter={round(delay_s * 1e6)}"
    command = ["strace", "-f", "-o", os.devnull, "-e", "trace=fsync,fdatasync", "-e", rule, "-p", str(node.process.pid)]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert tracer.stderr is not None
            assert "attached" in (said := tracer.stderr.readline()), said
            yield
        finally:
            tracer.kill()


def wait_for_writes(cluster: Cluster, timeout_s: float = DEADLINE_S) -> None:
    """Store a message on every shard that takes queues. Raises TimeoutError."""
    count = len(cluster.wait_leaders())
    for queue, shard in enumerate(cluster.create_topic(TOPIC, count).queue_shards):
        wait_for(f"a write to shard {shard}", lambda: _is_stored(cluster, shard, queue, count), timeout_s)  # noqa: B023


def _is_stored(cluster: Cluster, shard: int, queue: int, queue_count: int) -> bool:
    record = messaging.Record(body=b"alive")
    header = messaging.BatchHeader(
        topic=TOPIC, queue=queue, queue_count=queue_count, record_lengths=[record.ByteSize()]
    )
    request = messaging.PublishRequest(batches=[{"header": header, "records": {"records": [record]}}])
    if not (leader := cluster.leaders().get(shard)):
        return False
    try:
        with cluster.node(leader).channel() as channel:
            messaging_pb2_grpc.MessagingStub(channel).Publish(request, timeout=CALL_S)
    except grpc.RpcError:
        return False
    return True

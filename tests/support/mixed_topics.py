"""Stores messages of several topics in one Raft entry, and searches a node's files for them."""

from contextlib import suppress

from tallymq.proto import FORWARD_KEY, messaging_pb2_grpc
from tallymq.proto import messaging_pb2 as pb
from tests.support.nodes import Node


def publish_together(node: Node, **bodies: bytes) -> None:
    """Publish one frame with a message for each topic. The topics need one queue each, on the same shard."""
    request = pb.PublishRequest()
    for topic, body in bodies.items():
        record = pb.Record(body=body)
        header = pb.BatchHeader(topic=topic, queue_count=1, record_lengths=[record.ByteSize()])
        request.batches.add(header=header, records=pb.RecordBatch(records=[record]))
    with node.channel() as channel:
        messaging_pb2_grpc.MessagingStub(channel).Publish(request, timeout=60, metadata=((FORWARD_KEY, "leader"),))


def files_with(node: Node, text: bytes) -> list[str]:
    """Return the files of a data directory that contain a text."""
    found = []
    for path in node.data.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            if text in path.read_bytes():
                found.append(str(path.relative_to(node.data)))
    return found

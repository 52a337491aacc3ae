"""Calls the simple gRPC API directly, so that a scenario decides each lease itself."""

import contextlib
from collections.abc import Callable, Iterator

import grpc

from tallymq.proto import broker_pb2 as pb
from tallymq.proto import broker_pb2_grpc
from tests.compatibility.cli import Cli
from tests.support.waiting import wait_for

CALL_S = 60

Call = Callable[[str, object], object]


@contextlib.contextmanager
def calls(administrator: Cli, stub_class: type = broker_pb2_grpc.BrokerStub) -> Iterator[Call]:
    metadata = [("authorization", f"Bearer {administrator.credential}")]
    with grpc.insecure_channel(administrator.server) as channel:
        stub = stub_class(channel)
        yield lambda method, request: getattr(stub, method)(request, metadata=metadata, timeout=CALL_S)


def _receive(call: Call, topic: str, group: str, **options: int) -> list[pb.ReceivedMessage]:
    options = {"max_messages": 10, "wait_ms": 1_000} | options
    request = pb.ReceiveRequest(topic=topic, consumer_group=group, **options)
    return list(call("Receive", request).messages)


def next_lease(call: Call, topic: str, group: str, **options: int) -> list[pb.ReceivedMessage]:
    return wait_for(f"messages of {topic}", lambda: _receive(call, topic, group, **options))


def send(call: Call, topic: str, bodies: list[bytes], key: str = "") -> None:
    call("Send", pb.SendRequest(messages=[pb.Message(topic=topic, key=key, body=body) for body in bodies]))

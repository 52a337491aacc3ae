"""Demand progress while a fault lasts: transactions sent through each server must reach a consumer at each server."""

import asyncio
import itertools
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

import grpc

from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support.nodes import Cluster, Node

QUEUES = 12
CALL_S = 8.0
POLL_MS = 2_000
PAUSE_S = 0.2
SEND_EVERY_S = 1.0
STRANDED_S = 90.0
"""A message that waits this long is stranded. It is far above the promised time, so that a busy machine passes."""


class Progress:
    """A topic on all shards, with a producer and a consumer group at each of `servers`.

    A client stays at its server, unless `may_move` lets it try the next one after an error. A transaction has `size`
    messages, which are usually on several shards.
    """

    def __init__(self, cluster: Cluster, servers: Sequence[Node], *, size: int = 3, may_move: bool = False) -> None:
        self._topic = f"progress-{os.urandom(4).hex()}"
        self._servers = servers
        self._size = size
        self._may_move = may_move
        self._waiting: dict[tuple[str, bytes], float] = {}
        """When each message was first sent, by the group that has not received it and its body."""
        self._longest_s = 0.0
        self._is_over = False
        cluster.create_topic(self._topic, QUEUES)

    def longest_wait_s(self, sending_s: float) -> float:
        """Send for so long, and return the longest time from a first attempt to a delivery. Raises TimeoutError."""
        with ExitStack() as channels:
            stubs = [broker_pb2_grpc.BrokerStub(channels.enter_context(each.channel())) for each in self._servers]
            asyncio.run(self._run(stubs, sending_s))
        return self._longest_s

    async def _run(self, stubs: Sequence[broker_pb2_grpc.BrokerStub], sending_s: float) -> None:
        def route(place: int) -> Iterator[broker_pb2_grpc.BrokerStub]:
            return itertools.cycle([*stubs[place:], *stubs[:place]] if self._may_move else [stubs[place]])

        try:
            async with asyncio.timeout(sending_s + STRANDED_S), asyncio.TaskGroup() as tasks:
                for place, server in enumerate(self._servers):
                    tasks.create_task(self._consume(_Client(route(place)), server.name))
                await asyncio.gather(*(self._produce(_Client(route(place)), sending_s) for place in range(len(stubs))))
                self._is_over = True
        except TimeoutError:
            groups = sorted({group for group, _ in self._waiting})
            raise TimeoutError(f"stranded: {len(self._waiting)} deliveries to the consumers at {groups}") from None

    async def _produce(self, client: _Client, sending_s: float) -> None:
        until_s = time.monotonic() + sending_s
        while (began_s := time.monotonic()) < until_s:
            keys = [os.urandom(8).hex() for _ in range(self._size)]
            messages = [broker_pb2.Message(topic=self._topic, key=key, body=key.encode()) for key in keys]
            self._waiting |= {(server.name, each.body): began_s for server in self._servers for each in messages}
            request = broker_pb2.PrepareTransactionRequest(
                producer_group=self._topic, messages=messages, request_id=keys[0]
            )
            prepared = await client.call("Prepare", request)
            await client.call("Commit", broker_pb2.EndTransactionRequest(transaction_id=prepared.transaction_id))
            await asyncio.sleep(began_s + SEND_EVERY_S - time.monotonic())

    async def _consume(self, client: _Client, name: str) -> None:
        request = broker_pb2.ReceiveRequest(
            topic=self._topic, consumer_group=f"{self._topic}-{name}", max_messages=100, wait_ms=POLL_MS
        )
        while not self._is_over or any(group == name for group, _ in self._waiting):
            messages = (await client.call("Receive", request)).messages
            for message in messages:
                if sent_s := self._waiting.pop((name, message.body), None):
                    self._longest_s = max(self._longest_s, time.monotonic() - sent_s)
            if messages:
                await client.call("Ack", broker_pb2.AckRequest(receipts=[each.receipt for each in messages]))


class _Client:
    """Repeats a call until it succeeds, each time at the next of `stubs`."""

    def __init__(self, stubs: Iterator[broker_pb2_grpc.BrokerStub]) -> None:
        self._stubs = stubs
        self._stub = next(stubs)

    async def call(self, method: str, request: object):
        loop = asyncio.get_running_loop()
        while True:
            ended = asyncio.Event()
            call = getattr(self._stub, method).future(request, timeout=CALL_S)
            call.add_done_callback(lambda _, ended=ended: loop.is_closed() or loop.call_soon_threadsafe(ended.set))
            await ended.wait()
            # A transaction is fenced if its coordinator's shard was out of reach for long. That error is retryable.
            is_fenced = " FENCED: " in (call.details() or "")
            if not is_fenced and call.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                return call.result()
            self._stub = next(self._stubs)
            await asyncio.sleep(PAUSE_S)

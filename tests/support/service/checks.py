"""Transactions in doubt on a node in this process, the producers that answer their checks, and its clock."""

import asyncio
from typing import Any

import grpc

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.core.transactions.check_forwarder import CheckForwarder
from tallymq.service.core.transactions.sessions import Session
from tallymq.service.server.node import now_ms
from tallymq.txn.model.commands import RecordChecks
from tests.support.service.running import SECONDS, Running, batch, bodies
from tests.support.waiting import until

IN_DOUBT = admin_pb2.TRANSACTION_STATE_IN_DOUBT
COMMITTED = admin_pb2.TRANSACTION_STATE_COMMITTED
ROLLED_BACK = admin_pb2.TRANSACTION_STATE_ROLLED_BACK
DAY_MS = 86_400_000
PROMISED_MS = 10_000


class Producer:
    """A session stream."""

    def __init__(self, node: Running, instance: int = 7, group: str = "bank-a", wants_records: bool = False) -> None:
        self._hello = messaging_pb2.SessionHello(producer_group=group, instance=instance, wants_records=wants_records)
        self.stream = node.messaging.Session()

    async def start(self) -> Producer:
        await self.stream.write(messaging_pb2.SessionRequest(hello=self._hello))
        welcome = await self.read()
        assert welcome.welcome.node == "node-1"
        return self

    async def read(self) -> messaging_pb2.SessionReply:
        return await asyncio.wait_for(self.stream.read(), SECONDS)

    async def check(self) -> messaging_pb2.Check:
        reply = await self.read()
        assert reply.HasField("check")
        return reply.check

    async def answer(self, check: messaging_pb2.Check, commit: bytes = b"", roll_back: bytes = b"") -> None:
        answer = messaging_pb2.CheckAnswer(check=check.check, commit_bits=commit, roll_back_bits=roll_back)
        await self.stream.write(messaging_pb2.SessionRequest(answer=answer))

    async def leave(self) -> None:
        await self.stream.done_writing()
        assert await self.read() is grpc.aio.EOF


async def prepare(
    node: Running, *texts: str, instance: int = 7, sequence: int = 1, group: str = "bank-a"
) -> messaging_pb2.HalfBatch:
    reply = await node.messaging.Prepare(
        messaging_pb2.PrepareRequest(
            identity=messaging_pb2.FrameIdentity(instance=instance, sequence=sequence),
            producer_group=group,
            batches=[batch("transfers", bodies(*texts), 0, 1)],
            check_after_ms=1_000,
        )
    )
    return reply.batches[0]


def id_of(position: int, instance: int = 7, sequence: int = 1) -> bytes:
    return instance.to_bytes(8, "big") + sequence.to_bytes(4, "big") + position.to_bytes(4, "big")


async def transaction(node: Running, transaction_id: bytes) -> admin_pb2.Transaction:
    reply = await node.admin.GetTransaction(admin_pb2.GetTransactionRequest(transaction_id=transaction_id))
    return reply.transaction


async def wait_for_state(node: Running, transaction_id: bytes, state: int) -> admin_pb2.Transaction:
    async with asyncio.timeout(SECONDS):
        while (found := await transaction(node, transaction_id)).state != state:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return found


async def moved(node: Running, at_least: int) -> None:
    """Wait until the check scheduler has recorded its progress `at_least` times."""
    await until(lambda: len(recorded(node)) >= at_least)


def recorded(node: Running) -> list[RecordChecks]:
    return [c for shard in node.host.shards.values() for c in shard.commands if isinstance(c, RecordChecks)]


class Clock:
    """A node's clock, moved by the test."""

    def __init__(self, node: Running) -> None:
        self.begun_ms = now_ms()
        self._node = node
        self.put(0)

    def put(self, after_ms: int) -> int:
        """Set the clock to `after_ms` past its start, wake the sleepers, and return the time."""
        clock_ms = self.begun_ms + after_ms
        self._node.host.now_ms = lambda: clock_ms
        for shard in self._node.host.shards:
            self._node.node.parts.data.checks.began_to_lead(shard)
        return clock_ms


def half_a_minute_passes(node: Running) -> None:
    """Time out all open checks, on this node and on others."""
    parts = node.node.parts.data.checks
    for session in [parts.sessions.get(number) for number in parts.sessions.numbers()]:
        waited(session, session._open)
    waited(parts.forwarder, parts.forwarder._questions)


def waited(owner: Session | CheckForwarder, checks_open: dict[int, Any]) -> None:
    for number, check in list(checks_open.items()):
        check.timer.cancel()
        owner._timed_out(number)

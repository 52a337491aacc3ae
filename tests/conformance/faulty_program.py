"""A client on the simple API that works while nothing goes wrong. Each of its mistakes has a comment."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc

from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.conformance.python_program import Command, Service, handler_ids, obey, serve


class FaultyClient:
    def __init__(self, settings: Command, pool: Any, channel: grpc.aio.Channel) -> None:
        self._settings = settings
        self._group = settings["service"]
        self._pool = pool
        self._broker = broker_pb2_grpc.BrokerStub(channel)

    async def transact(self, event: Command, message: broker_pb2.ReceivedMessage | None = None) -> None:
        prepared = []

        async def publish(topic: str, key: str, body: dict[str, str]) -> None:
            # It names no database, and derives no id in a handler.
            request = broker_pb2.PrepareTransactionRequest(
                producer_group=self._group,
                messages=[{"topic": topic, "key": key, "body": json.dumps(body).encode()}],
                check_after_ms=self._settings["check_after_ms"],
            )
            reply = await self._broker.Prepare(request)
            prepared.append(reply.transaction_id)
            # It ignores a fence row.
            await db.execute("INSERT INTO tallymq_txn VALUES (%s, 1, 0) ON CONFLICT DO NOTHING", [reply.id])

        # It takes any error for a rollback, and any COMMIT without an error for a commit.
        decide = self._broker.Rollback
        try:
            async with self._pool.connection() as db:
                if message is None or await self._record(db, message):
                    await obey(event, self._pool, db, publish)
            decide = self._broker.Commit
        finally:
            for transaction_id in prepared:
                await decide(broker_pb2.EndTransactionRequest(transaction_id=transaction_id))

    async def _record(self, db: Any, message: broker_pb2.ReceivedMessage) -> bool:
        # It renews no row, locks no key, and checks no horizon.
        insert = "INSERT INTO tallymq_inbox VALUES (%s, %s, %s, %s, %s, 0) ON CONFLICT DO NOTHING"
        cursor = await db.execute(insert, [self._group, message.id, message.topic, message.queue, message.offset])
        return cursor.rowcount == 1

    async def answer_checks(self) -> None:
        async for check in self._broker.Checks(broker_pb2.ChecksRequest(producer_group=self._group)):
            async with self._pool.connection() as db:
                # It inserts no fence row.
                cursor = await db.execute("SELECT 1 FROM tallymq_txn WHERE txn_id = %s AND state = 1", [check.id])
            decide = self._broker.Commit if cursor.rowcount else self._broker.Rollback
            with suppress(grpc.RpcError):
                await decide(broker_pb2.EndTransactionRequest(transaction_id=check.transaction_id))

    async def consume(self) -> None:
        # It renews no lease, and knows no suspects.
        request = broker_pb2.ReceiveRequest(consumer_group=self._group, wait_ms=10_000, decompress=True)
        request.topic = self._settings["topic"]
        request.lease_ms = self._settings["lease_ms"]
        while request.topic:
            for message in (await self._broker.Receive(request)).messages:
                event = {"event": "handling", "id": next(handler_ids), "attempt": message.attempt}
                try:
                    await self.transact(event | json.loads(message.body), message)
                except Exception:  # noqa: BLE001
                    # It treats an outage and a rejection as ordinary failures.
                    await self._broker.Nack(broker_pb2.NackRequest(receipts=[message.receipt]))
                else:
                    await self._broker.Ack(broker_pb2.AckRequest(receipts=[message.receipt]))


@asynccontextmanager
async def faulty_service(settings: Command, pool: Any) -> AsyncIterator[Service]:
    # It sends no pings, and does not wait for its handlers at the end.
    async with grpc.aio.insecure_channel(settings["node"], [("grpc.enable_http_proxy", 0)]) as channel:
        client = FaultyClient(settings, pool, channel)
        tasks = [
            asyncio.create_task(loop()) for loop in [client.answer_checks, *[client.consume] * settings["workers"]]
        ]
        yield {"begin": lambda command: client.transact({"event": "ready", "id": command["id"]})}
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(serve(faulty_service, lacks=[]))

"""A client that follows the steps of clients/writing-a-client.md on PostgreSQL, and has no code for checks.

Its service starts `tallymq relay` for them. Its receiver has only the steps that concern its read-only connection.
"""

import asyncio
import json
import logging
import secrets
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import psycopg
import xxhash

from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.conformance.python_program import Command, Publish, Service, handler_ids, obey, serve
from tests.support.contract import NAMING, STATEMENTS

BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE"
TIMEOUT_S = 30


async def run(db: psycopg.AsyncConnection, name: str, *values: object) -> tuple | None:
    """Run the manual's statement of this name, and return its first row."""
    cursor = await psycopg.AsyncRawCursor(db).execute((STATEMENTS | NAMING)[name], values)
    return await cursor.fetchone() if cursor.description else None


@asynccontextmanager
async def own_transaction(db: psycopg.AsyncConnection) -> AsyncIterator[None]:
    """Run statements of the client, and only log their errors."""
    try:
        await db.execute(BEGIN)
        try:
            yield
        finally:
            await db.execute("COMMIT")  # After a failed statement, this rolls back.
    except psycopg.Error, grpc.RpcError:
        logging.getLogger(__name__).exception("A step after the application's transaction has failed")


async def require_mark(db: psycopg.AsyncConnection) -> None:
    if not await run(db, "select_mark"):
        raise RuntimeError("the transaction has ended early, and a part of it may have committed")


class Client:
    def __init__(self, settings: Command, pool: Any, channel: grpc.aio.Channel) -> None:
        self._settings = settings
        self._pool = pool
        self._broker = broker_pb2_grpc.BrokerStub(channel)

    async def send(self, identifier: str) -> None:
        async with self._pool.connection() as db:
            await db.set_autocommit(True)
            async with self._transaction(db) as publish:

                async def publish_if_intact(topic: str, key: str, body: dict[str, str]) -> None:
                    await require_mark(db)
                    await publish(topic, key, body)

                await run(db, "leave_mark")
                await obey({"event": "ready", "id": identifier}, self._pool, db, publish_if_intact)
                await require_mark(db)

    @asynccontextmanager
    async def _transaction(self, db: psycopg.AsyncConnection) -> AsyncIterator[Publish]:
        prepared = []

        async def publish(topic: str, key: str, body: dict[str, str]) -> None:
            request = broker_pb2.PrepareTransactionRequest(
                producer_group=self._settings["service"],
                request_id=secrets.token_hex(16),
                messages=[{"topic": topic, "key": key, "body": json.dumps(body).encode()}],
                database="".join(xxhash.xxh64_hexdigest(part.encode()) for part in await run(db, "identify")),
                check_after_ms=self._settings["check_after_ms"],
            )
            prepared.append(await self._broker.Prepare(request, timeout=TIMEOUT_S))
            await run(db, "insert_marker", prepared[-1].id)

        await db.execute(BEGIN)
        try:
            yield publish
        except Exception as error:
            await db.execute("ROLLBACK")
            await self._decide(db, prepared)
            # Only a RuntimeError is reported as certain, and the application may have committed before this one.
            raise ExceptionGroup("the application has failed", [error]) from error
        await db.execute("COMMIT")
        await self._decide(db, prepared)

    async def _decide(self, db: psycopg.AsyncConnection, prepared: list[broker_pb2.PrepareTransactionReply]) -> None:
        for each in prepared:
            request = broker_pb2.EndTransactionRequest(transaction_id=each.transaction_id)
            async with own_transaction(db):
                if await run(db, "select_state", each.id) == (1,):
                    await self._broker.Commit(request, timeout=TIMEOUT_S)
                    await run(db, "delete_marker", each.id)
                else:
                    await self._broker.Rollback(request, timeout=TIMEOUT_S)

    async def receive(self, url: str) -> None:
        request = broker_pb2.ReceiveRequest(
            topic=self._settings["topic"],
            consumer_group=self._settings["service"],
            max_messages=1,
            wait_ms=10_000,
            lease_ms=self._settings["lease_ms"],
        )
        async with await psycopg.AsyncConnection.connect(url, autocommit=True) as db:
            await db.execute("SET default_transaction_read_only = on")
            while True:
                for message in (await self._broker.Receive(request)).messages:
                    try:
                        await self._handle(db, message)
                    except ExceptionGroup:
                        async with own_transaction(db):
                            await run(db, "lock_key", *self._key_lock(message))
                        await self._broker.Nack(broker_pb2.NackRequest(receipts=[message.receipt]))
                    else:
                        await self._broker.Ack(broker_pb2.AckRequest(receipts=[message.receipt]))

    def _key_lock(self, message: broker_pb2.ReceivedMessage) -> tuple[object, ...]:
        return self._settings["service"], message.topic, message.key_hash, message.queue, message.fencing_token

    async def _handle(self, db: psycopg.AsyncConnection, message: broker_pb2.ReceivedMessage) -> None:
        row = (self._settings["service"], message.inbox_id, message.topic, message.queue, message.offset)
        event = {"event": "handling", "id": next(handler_ids), "attempt": message.attempt, **json.loads(message.body)}
        async with self._transaction(db) as publish:
            if await run(db, "insert_inbox", *row):
                await run(db, "forbid_commit")
                await obey(event, self._pool, db, publish)
                await run(db, "allow_commit")


@asynccontextmanager
async def service(settings: Command, pool: Any) -> AsyncIterator[Service]:
    url = "postgresql://{user}@{host}:{port}/{name}".format(**settings["database"])
    command = ["--server", settings["node"], "relay", url, "--group", settings["service"]]
    relay = await asyncio.create_subprocess_exec(sys.executable, "-m", "tallymq.cli", *command, stdout=sys.stderr)
    async with grpc.aio.insecure_channel(settings["node"], [("grpc.enable_http_proxy", 0)]) as channel:
        client = Client(settings, pool, channel)
        receivers = [asyncio.create_task(client.receive(url))] if settings["topic"] else []
        yield {"begin": lambda command: client.send(command["id"])}
        for receiver in receivers:
            receiver.cancel()
    relay.kill()
    await relay.wait()


if __name__ == "__main__":
    asyncio.run(serve(service, lacks=["cancel", "pool"]))

"""The conformance program of the Python SDK, under asyncio with a pool of psycopg or aiomysql."""

import asyncio
import itertools
import json
import logging
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import aiomysql
from psycopg_pool import AsyncConnectionPool

from tallymq import AsyncTally, Message, Reject, TallyError

Command = dict[str, Any]
Publish = Callable[[str, str, dict[str, str]], Awaitable[None]]
"""Publishes a topic, a key and a body in the transaction."""

queues: dict[str, asyncio.Queue[Command]] = {}
handler_ids = (f"h{number}" for number in itertools.count(1))


class Fatal(BaseException):
    """What `except Exception` misses."""


def emit(event: str, **fields: object) -> None:
    print(json.dumps({"event": event, **fields}), flush=True)


def open_pool(settings: Command) -> AbstractAsyncContextManager:
    database = settings["database"]
    place = {name: database[name] for name in ("host", "port", "user")}
    if database["kind"] == "mysql":
        return aiomysql.create_pool(db=database["name"], maxsize=settings["pool_size"], autocommit=True, **place)
    place["dbname"] = database["name"]
    return AsyncConnectionPool(kwargs=place, min_size=1, max_size=settings["pool_size"], open=False)


def borrow(pool: Any) -> AbstractAsyncContextManager:
    return pool.connection() if isinstance(pool, AsyncConnectionPool) else pool.acquire()


async def obey(first_event: Command, pool: Any, db: Any, publish: Publish) -> None:
    """Run a transaction's commands, until one of them ends it."""
    queue = queues[first_event["id"]] = asyncio.Queue()
    emit(**first_event)
    last_error: Exception = RuntimeError("the application failed")
    while (command := await queue.get())["command"] in {"sql", "pool_sql", "publish"}:
        try:
            await run_step(command, pool, db, publish)
        except Exception as error:  # noqa: BLE001 - the runner judges it
            last_error = error
            emit("ready", id=command["id"], error=repr(error))
        else:
            emit("ready", id=command["id"])
    if command["command"] != "return":
        raise {"throw": last_error, "fatal": Fatal(), "reject": Reject("rejected")}[command["command"]]


async def run_step(command: Command, pool: Any, db: Any, publish: Publish) -> None:
    match command["command"]:
        case "sql":
            async with db.cursor() as cursor:
                await cursor.execute(command["sql"])
        case "pool_sql":
            async with borrow(pool) as other, other.cursor() as cursor:
                await cursor.execute(command["sql"])
        case "publish":
            await publish(command["topic"], command["key"], {"label": command["label"]})


@asynccontextmanager
async def sdk_service(settings: Command, pool: Any) -> AsyncIterator[Callable[[str], Awaitable[None]]]:
    """Run a service, and yield the function that runs a sender's transaction."""
    url = f"tally://{settings['node']}"
    tally = AsyncTally(url, service=settings["service"], database=pool, check_after_s=settings["check_after_ms"] / 1000)

    async def transact(identifier: str) -> None:
        async with borrow(pool) as db, tally.transaction(db) as tx:

            async def publish(topic: str, key: str, body: dict[str, str]) -> None:
                tx.publish(topic, body, key=key)

            await obey({"event": "ready", "id": identifier}, pool, db, publish)

    async def handle(message: Message, db: Any) -> None:
        event = {"event": "handling", "id": next(handler_ids), "attempt": message.attempt, **message.json()}
        await obey(event, pool, db, lambda topic, key, body: tally.publish(db, topic, body, key=key))

    if settings["topic"]:
        options = {"concurrency": settings["workers"], "lease_s": settings["lease_ms"] / 1000}
        tally.consumer(settings["topic"], ordered="key", **options)(handle)
    async with tally:
        await tally.start()
        yield transact


async def report(identifier: str, transaction: Awaitable[None]) -> None:
    try:
        await transaction
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the runner judges it
        is_definite = error.definite if isinstance(error, TallyError) else isinstance(error, RuntimeError)
        emit("ended", id=identifier, outcome="failed" if is_definite else "unknown", error=repr(error))
    else:
        emit("ended", id=identifier, outcome="committed")


async def read_commands(control: asyncio.Queue[Command]) -> None:
    stdin = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin)
    async for line in stdin:
        command = json.loads(line)
        is_control = command["command"] in {"start", "stop", "begin", "cancel"}
        (control if is_control else queues[command["id"]]).put_nowait(command)
    os._exit(0)


async def serve(service: Callable[[Command, Any], AbstractAsyncContextManager], lacks: list[str]) -> None:
    control: asyncio.Queue[Command] = asyncio.Queue()
    tasks = {"stdin": asyncio.create_task(read_commands(control))}
    emit("hello", lacks=lacks)
    while settings := await control.get():
        async with open_pool(settings) as pool, service(settings, pool) as transact:
            emit("started")
            while (command := await control.get())["command"] != "stop":
                if command["command"] == "begin":
                    tasks[command["id"]] = asyncio.create_task(report(command["id"], transact(command["id"])))
                else:
                    tasks[command["id"]].cancel()
        emit("stopped")


if __name__ == "__main__":
    logging.basicConfig()
    asyncio.run(serve(sdk_service, lacks=["pool"]))

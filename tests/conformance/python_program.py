"""The conformance program of the Python SDK, under asyncio with a pool of psycopg or aiomysql."""

import asyncio
import itertools
import json
import logging
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import aiomysql
from opentelemetry import context, propagate, trace
from psycopg_pool import AsyncConnectionPool

from tallymq import AsyncTally, Decline, Health, Message, Postpone, Reject, Retry, TallyError, Tls
from tallymq.sagas import command_of

Command = dict[str, Any]
Publish = Callable[..., Awaitable[None]]
"""Publishes a topic, a key and a body in the transaction. A sender's may get further fields as keywords."""
Service = dict[str, Callable[[Command], Any]]
"""The functions of a running service, by command."""

STEPS = {"sql", "pool_sql", "publish", "plain_publish"}

running_service: Service = {}
queues: dict[str, asyncio.Queue[Command]] = {}
handler_ids = (f"h{number}" for number in itertools.count(1))


class Fatal(BaseException):
    """What `except Exception` misses."""


@dataclass
class Values:
    name: str
    id: int
    amount: Decimal
    time: datetime


def emit(event: str, **fields: object) -> None:
    # One write, because other threads may log.
    sys.stdout.write(json.dumps({"event": event, **fields}) + "\n")
    sys.stdout.flush()


def trace_id() -> str:
    span = trace.get_current_span().get_span_context()
    return trace.format_trace_id(span.trace_id) if span.is_valid else ""


class LogEvents(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        level = "warning" if record.levelno == logging.WARNING else "error"
        emit("log", level=level, text=self.format(record), trace_id=trace_id())


@contextmanager
def tracing() -> Iterator[None]:
    """Report spans, also those of psycopg. OpenTelemetry has no instrumentation of aiomysql."""
    from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
    from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider

    class SpanEvents(SpanProcessor):
        def on_end(self, span: ReadableSpan) -> None:
            emit("span", name=span.name, trace_id=trace.format_trace_id(span.context.trace_id))

    # A process can set its provider only once.
    if not isinstance(trace.get_tracer_provider(), TracerProvider):
        provider = TracerProvider()
        provider.add_span_processor(SpanEvents())
        trace.set_tracer_provider(provider)
    PsycopgInstrumentor().instrument()
    yield
    PsycopgInstrumentor().uninstrument()


def open_pool(settings: Command) -> AbstractAsyncContextManager:
    database = settings["database"]
    if database is None:
        return nullcontext()
    place = {name: database[name] for name in ("host", "port", "user")}
    if database["kind"] == "mysql":
        return aiomysql.create_pool(db=database["name"], maxsize=settings["pool_size"], autocommit=True, **place)
    place["dbname"] = database["name"]
    return AsyncConnectionPool(kwargs=place, min_size=1, max_size=settings["pool_size"], open=False)


@asynccontextmanager
async def resource(opening_ms: int | None) -> AsyncIterator[None]:
    if opening_ms:
        await asyncio.sleep(opening_ms / 1000)
        emit("resource", open=True)
    yield
    if opening_ms:
        emit("resource", open=False)


def borrow(pool: Any) -> AbstractAsyncContextManager:
    return pool.connection() if isinstance(pool, AsyncConnectionPool) else pool.acquire()


async def run_in_pool(pool: Any, sql: str) -> None:
    async with borrow(pool) as db, db.cursor() as cursor:
        await cursor.execute(sql)


async def next_command(queue: asyncio.Queue[Command], ignores_cancel: bool) -> Command:
    while ignores_cancel:
        with suppress(asyncio.CancelledError):
            return await queue.get()
    return await queue.get()


async def obey(first_event: Command, pool: Any, db: Any, publish: Publish, ignores_cancel: bool = False) -> object:
    """Run a transaction's commands, until one of them ends it. Return the result of a saga's action."""
    queue = queues[first_event["id"]] = asyncio.Queue()
    emit(**first_event)
    last_error: Exception = RuntimeError("the application failed")
    while (command := await next_command(queue, ignores_cancel))["command"] in STEPS:
        try:
            await run_step(command, pool, db, publish)
        except Exception as error:  # noqa: BLE001 - the runner judges it
            last_error = error
            emit("ready", id=command["id"], error=f"{type(error).__name__}: {error}")
        else:
            emit("ready", id=command["id"])
    match command["command"]:
        case "return":
            return command.get("result")
        case "return_reject":
            return Reject("rejected")
        case "postpone":
            raise Postpone(command["delay_ms"] / 1000)
        case "decline":
            raise Decline(command["reason"])
        case failure:
            raise {"throw": last_error, "fatal": Fatal(), "reject": Reject("rejected")}[failure]


def options_of(command: Command) -> dict[str, Any]:
    if "fields" not in command:
        return {}
    fields = command["fields"]
    same_names = {name: fields[name] for name in ("tag", "headers", "priority")}
    deliver_at = datetime.fromtimestamp(fields["deliver_at_ms"] / 1000, UTC)
    return same_names | {"keys": fields["search_keys"], "deliver_at": deliver_at}


async def run_step(command: Command, pool: Any, db: Any, publish: Publish) -> None:
    match command["command"]:
        case "sql":
            async with db.cursor() as cursor:
                await cursor.execute(command["sql"])
        case "pool_sql":
            await run_in_pool(pool, command["sql"])
        case "publish":
            await publish(command["topic"], command["key"], {"label": command["label"]}, **options_of(command))
        case "plain_publish":
            await running_service["send"](command)


def client_options(settings: Command) -> dict[str, Any]:
    same_names = ("service", "circuit_breaker", "fail_fast", "independent_halves", "database_keepalive")
    options = {name: settings[name] for name in same_names if name in settings}
    options["check_after_s"] = settings["check_after_ms"] / 1000
    if settings.get("tls"):
        options["tls"] = Tls(**settings["tls"])
    if settings.get("token_file"):
        options["credential_file"] = settings["token_file"]
    if settings.get("timeout_ms"):
        options["timeout_s"] = settings["timeout_ms"] / 1000
    if settings.get("database_tcp_timeout_ms"):
        options["database_tcp_timeout_s"] = settings["database_tcp_timeout_ms"] / 1000
    if settings.get("shutdown_timeout_ms"):
        options["shutdown_timeout_s"] = settings["shutdown_timeout_ms"] / 1000
    if settings.get("mode") == "relay":
        options["mode"] = "outbox"
    if settings.get("every_option"):
        options["inbox_keep"] = "30d"
    return options


def consumer_options(settings: Command) -> dict[str, Any]:
    options = {"concurrency": settings["workers"], "lease_s": settings["lease_ms"] / 1000}
    if settings.get("group"):
        options["group"] = settings["group"]
    if settings.get("key_runs"):
        options["ordered"] = "key"
    if settings.get("max_attempts"):
        options["retry"] = Retry(settings["max_attempts"], "100ms..100ms")
    if settings.get("handler_timeout_ms"):
        options["handler_timeout_s"] = settings["handler_timeout_ms"] / 1000
        options["abandon_after_s"] = 0.1
    if settings.get("every_option"):
        options["where"] = "absent IS NULL"
    return options


def body_of(command: Command) -> object:
    if values := command.get("values"):
        time = datetime.fromisoformat(values["time"])
        return Values(values["name"], int(values["id"]), Decimal(values["amount"]), time)
    return command["text"] if "text" in command else {"label": command["label"]}


def read_payload(message: Message, kind: str | None) -> Command:
    if kind == "text":
        return {"label": message.key, "text": message.text()}
    if kind == "values":
        values = message.as_(Values)
        time = values.time.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        strings = {"name": values.name, "id": str(values.id), "amount": str(values.amount), "time": time}
        return {"label": message.key, "values": strings}
    return message.json()


def describe_delivery(message: Message) -> Command:
    fields: Command = {
        "attempt": message.attempt,
        "last_attempt": message.last_attempt,
        "fencing_token": str(message.attempt_token),
    }
    if command := command_of(message):
        fields["saga"] = {"id": command.id, "phase": command.phase, "results": command.results}
    return fields


def report_health(health: Health) -> None:
    oldest = health.oldest_handler
    handler = oldest and {"topic": oldest.topic, "running_ms": round(oldest.running_s * 1000)}
    emit("health", live=health.is_live, ready=health.is_ready, problems=health.problems, oldest_handler=handler)


@asynccontextmanager
async def sdk_service(settings: Command, pool: Any) -> AsyncIterator[Service]:
    tally = AsyncTally(f"tally://{settings['node']}", database=pool, **client_options(settings))

    async def begin(command: Command) -> None:
        async with borrow(pool) as db, tally.transaction(db) as tx:

            async def publish(topic: str, key: str, body: dict[str, str], **options: Any) -> None:
                tx.publish(topic, body, key=key, **options)

            await obey({"event": "ready", "id": command["id"]}, pool, db, publish)

    async def handle(message: Message, db: Any) -> object:
        event = {"event": "handling", "id": next(handler_ids), "trace_id": trace_id()}
        event |= describe_delivery(message)
        event |= read_payload(message, settings.get("payload"))
        hangs = bool(settings.get("handler_timeout_ms"))
        return await obey(event, pool, db, lambda topic, key, body: tally.publish(db, topic, body, key=key), hangs)

    async def send(command: Command) -> None:
        is_immediate = command.get("immediate", False)
        await tally.publish(command["topic"], body_of(command), key=command["key"], immediate=is_immediate)

    async def flush(command: Command) -> None:
        emit("flushed", id=command["id"], finished=await tally.flush(command["timeout_ms"] / 1000))

    async def handle_without_database(message: Message) -> None:
        await handle(message, None)

    async def handle_typed(_values: Values, message: Message, db: Any) -> None:
        await handle(message, db)

    handler = handle_typed if settings.get("payload") == "values" else handle
    for topic in settings.get("topics") or ():
        tally.declare_topic(topic, order="key", queues=2)
    # In Python, every handler with a database is a participant.
    saga_topics = settings.get("saga_topics") or ()
    for topic in filter(None, (settings["topic"], settings.get("other_topic"), *saga_topics)):
        tally.consumer(topic, **consumer_options(settings))(handle_without_database if pool is None else handler)
    async with resource(settings.get("resource_ms")), tally:
        await tally.start()
        yield {
            "begin": begin,
            "flush": flush,
            "send": send,
            "read": lambda _: run_in_pool(pool, "SELECT 1"),
            "health": lambda _: report_health(tally.health()),
        }


async def report(service: Service, command: Command) -> None:
    identifier = command["id"]
    if command.get("traceparent"):
        context.attach(propagate.extract(command))
    try:
        await service[command["command"]](command)
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the runner judges it
        is_definite = error.definite if isinstance(error, TallyError) else isinstance(error, RuntimeError)
        emit("ended", id=identifier, outcome="failed" if is_definite else "unknown", error=repr(error))
    else:
        emit("ended", id=identifier, outcome="committed")


async def read_commands(control: asyncio.Queue[Command]) -> None:
    # A command may carry the largest message.
    stdin = asyncio.StreamReader(limit=8 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin)
    async for line in stdin:
        command = json.loads(line)
        is_control = command["command"] in {"start", "stop", "begin", "cancel", "send", "read", "flush", "health"}
        (control if is_control else queues[command["id"]]).put_nowait(command)
    os._exit(0)


async def serve(open_service: Callable[[Command, Any], AbstractAsyncContextManager], lacks: list[str]) -> None:
    control: asyncio.Queue[Command] = asyncio.Queue()
    tasks = {"stdin": asyncio.create_task(read_commands(control))}
    emit("hello", lacks=lacks)
    while settings := await control.get():
        async with AsyncExitStack() as resources:
            if settings.get("tracing"):
                resources.enter_context(tracing())
            pool = await resources.enter_async_context(open_pool(settings))
            async with AsyncExitStack() as running:
                try:
                    service = await running.enter_async_context(open_service(settings, pool))
                except TallyError as error:
                    emit("start_failed", error=str(error))
                    continue
                running_service.update(service)
                emit("started")
                while (command := await control.get())["command"] != "stop":
                    if command["command"] == "cancel":
                        tasks[command["id"]].cancel()
                    elif command["command"] == "health":
                        service["health"](command)
                    elif command["command"] == "flush":
                        tasks[command["id"]] = asyncio.create_task(service["flush"](command))
                    else:
                        tasks[command["id"]] = asyncio.create_task(report(service, command))
            if settings.get("shutdown_timeout_ms"):
                # The pool may wait for a silent database, which is not the client's doing.
                tasks["pool"] = asyncio.create_task(resources.pop_all().aclose())
        emit("stopped")


if __name__ == "__main__":
    logging.basicConfig()
    logging.getLogger("tallymq").addHandler(LogEvents(logging.WARNING))
    asyncio.run(serve(sdk_service, lacks=["pool", "relay"]))

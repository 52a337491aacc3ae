"""Assembles and runs a sink: a client with one consumer, and the metrics."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import threading
from dataclasses import replace
from functools import partial

from tallymq._base.metrics_server import MetricsServer
from tallymq._base.tasks import stop_tasks
from tallymq._db.reach import require_primary
from tallymq._db.steps import Plain, Statement
from tallymq._inbox.claim import probe_inbox
from tallymq._runtime.signals import on_sigterm
from tallymq.client import Tally
from tallymq.exceptions import ConfigurationError, TallyError
from tallymq.relay.database import Database
from tallymq.sink.handler import Sink
from tallymq.sink.metrics import Metrics

log = logging.getLogger("tallymq.sink")

JOIN_PAUSE_S = 1.0
_GRANTS = "Grant SELECT, INSERT, UPDATE and DELETE on tallymq_*."


def check(database: Database, sink: Sink) -> None:
    """Raise ConfigurationError or Unavailable unless messages can be applied."""
    database.ask(_probe, _GRANTS)
    if problem := sink.problem():
        raise ConfigurationError(f"The statement cannot run: {database.redacted(problem)}")


def _probe(dialect: str) -> Plain:
    yield from require_primary(dialect)
    yield from probe_inbox(dialect)
    if dialect != "sqlite":
        # It needs the right to insert, and inserts nothing.
        yield Statement("INSERT INTO tallymq_inbox SELECT * FROM tallymq_inbox WHERE 1 = 0")


def _problem(database: Database, sink: Sink) -> str:
    try:
        check(database, sink)
    except TallyError as error:
        return error.message
    return ""


def run_sink(client: Tally, database: Database, sink: Sink, listener: socket.socket | None) -> None:
    """Consume until SIGTERM or Ctrl-C, and then close the client, whose only consumer is the sink.

    It waits for a service that is unavailable. Raises TallyError if the service refuses the consumer.
    """
    (spec,) = client.consumers
    metrics = Metrics(spec.topic, spec.group)
    client.consumers[0] = replace(spec, on_outcome=metrics.count)
    end, stack = threading.Event(), contextlib.AsyncExitStack()

    async def monitor(_runtime: object) -> None:
        if listener is not None:
            stack.callback((await MetricsServer(metrics.page, metrics.problem).start(listener)).close)
        stack.push_async_callback(stop_tasks, [asyncio.create_task(metrics.watch(partial(_problem, database, sink)))])

    with on_sigterm(end.set), client, contextlib.suppress(KeyboardInterrupt):
        client._host.run(monitor)
        try:
            while not end.is_set():
                if not metrics.has_joined and _join(client):
                    metrics.has_joined = True
                    log.info("Applying %s as group %s", spec.topic, spec.group)
                end.wait(JOIN_PAUSE_S)
        finally:
            client._host.run(lambda _runtime: stack.aclose())


def _join(client: Tally) -> bool:
    try:
        client.start()
    except TallyError as error:
        if not error.retryable:
            raise
        log.warning("Waiting for the service: %s", error)
        return False
    return True

"""Assembles and runs the relay: a client with its outbox shipper, the intake that feeds it, and the metrics."""

import asyncio
import contextlib
import logging
import socket
import threading
from collections.abc import Generator

from tallymq._base.metrics_server import MetricsServer
from tallymq._base.tasks import stop_tasks
from tallymq._db.steps import Rows, Statement
from tallymq._relay import moving, registration
from tallymq._relay.database import Database
from tallymq._relay.intake import Intake
from tallymq._relay.layout import layout_of
from tallymq._relay.metrics import Metrics
from tallymq._relay.table import Table
from tallymq._runtime.health import remarks
from tallymq._runtime.runtime import Runtime
from tallymq._runtime.signals import on_sigterm
from tallymq.client import Tally

log = logging.getLogger("tallymq.relay")

CLOSE_S = 2.0
"""How long a stopping relay waits for its database connections to close."""


def prepare(dialect: str, table: Table) -> Generator[Statement, Rows, str]:
    """Check that the table can be relayed, and return its default producer group."""
    layout = yield from layout_of(dialect, table)
    yield from moving.probe(layout)
    return (yield from registration.register(layout))


def run_relay(client: Tally, database: Database, table: Table, listener: socket.socket | None) -> None:
    """Relay until SIGTERM or Ctrl-C, and then close the client, which must have an outbox in `database`.

    The broker need not be available. Raises ConfigurationError if the client's own tables are missing.
    """
    end = threading.Event()
    stack = contextlib.AsyncExitStack()
    with on_sigterm(end.set), client, contextlib.suppress(KeyboardInterrupt):
        client._host.run(lambda runtime: _start(stack, runtime, client.settings.group, database, table, listener))
        try:
            while not end.wait(0.5):
                pass
        finally:
            client._host.run(lambda _runtime: stack.aclose())


async def _start(
    stack: contextlib.AsyncExitStack,
    runtime: Runtime,
    group: str,
    database: Database,
    table: Table,
    listener: socket.socket | None,
) -> None:
    # Counting a large backlog is slow, so it has a connection of its own.
    polling, counting = database.background_sql(), database.background_sql()
    intake = Intake(runtime.engine, polling, table, group, runtime.wake_shipper)
    metrics = Metrics(intake, counting, table, group)
    if listener is not None:
        pages = MetricsServer(metrics.page, metrics.problem, remarks=lambda: remarks(runtime.health()))
        server = await pages.start(listener)
        stack.callback(server.close)
    tasks = [asyncio.create_task(intake.run()), asyncio.create_task(metrics.run())]

    async def stop() -> None:
        await stop_tasks(tasks)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await asyncio.gather(polling.close(), counting.close(), return_exceptions=True)

    stack.push_async_callback(stop)
    log.info("Relaying %s as producer group %s", table.name, group)

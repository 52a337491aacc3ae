"""Assembles and runs a sink: a client with one consumer, and the metrics."""

import asyncio
import contextlib
import logging
import socket
import threading
from collections.abc import Generator
from dataclasses import replace
from functools import partial

from tallymq._base.metrics_server import MetricsServer
from tallymq._base.tasks import stop_tasks
from tallymq._db.reach import require_primary
from tallymq._db.steps import Plain, Rows, Statement
from tallymq._inbox.rows import probe_inbox
from tallymq._inbox.sql.pruning import horizons_for_consumer
from tallymq._relay.database import Database
from tallymq._runtime.runtime import Runtime
from tallymq._runtime.signals import on_sigterm
from tallymq._sink.handler import Sink
from tallymq._sink.identity import SinkIdentity
from tallymq._sink.metrics import Metrics
from tallymq.client import Tally
from tallymq.exceptions import ConfigurationError, TallyError

log = logging.getLogger("tallymq.sink")

JOIN_PAUSE_S = 1.0
DESCRIBE_S = 2.0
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


def _problem(database: Database, sink: Sink, identity: SinkIdentity) -> str:
    try:
        check(database, sink)
    except TallyError as error:
        return error.message
    identity.refresh()
    return ""


def run_sink(client: Tally, database: Database, sink: Sink, listener: socket.socket | None) -> None:
    """Consume until SIGTERM or Ctrl-C, and then close the client, whose only consumer is the sink.

    It waits for a broker that is unavailable. Raises TallyError if the broker refuses the consumer.
    """
    (spec,) = client.consumers
    metrics = Metrics(spec.topic, spec.group)
    identity = SinkIdentity(database, sink.work)
    client.consumers[0] = replace(
        spec, on_outcome=metrics.count, identify=identity, bisects=True, takes_unordered_topic=True
    )
    end, stack = threading.Event(), contextlib.AsyncExitStack()

    async def monitor(runtime: Runtime) -> None:
        metrics.must_wait = lambda: runtime.group_claims.is_any_waiting
        if listener is not None:
            stack.callback((await MetricsServer(metrics.page, metrics.problem).start(listener)).close)
        watching = asyncio.create_task(metrics.watch(partial(_problem, database, sink, identity)))
        stack.push_async_callback(stop_tasks, [watching])

    with on_sigterm(end.set), client, contextlib.suppress(KeyboardInterrupt):
        client._host.run(monitor)
        try:
            while not end.is_set():
                if not metrics.has_joined and _join(client, database):
                    metrics.has_joined = True
                    log.info("Applying %s as group %s", spec.topic, spec.group)
                end.wait(JOIN_PAUSE_S)
        finally:
            client._host.run(lambda _runtime: stack.aclose())


def warn_of_another_database(client: Tally, database: Database, group: str, topic: str) -> None:
    """Warn if the group has finished messages, but none here. It may have skipped them all, so this cannot refuse."""

    def knows_group(dialect: str) -> Generator[Statement, Rows, bool]:
        found = yield Statement("SELECT 1 FROM tallymq_inbox WHERE consumer_group = ? LIMIT 1", [group])
        return bool(found.rows or (yield from horizons_for_consumer(dialect, group, topic)))

    # The group may be new, or the sink may lack the right to describe it.
    with contextlib.suppress(TallyError):
        queues = client.admin.describe_group(group, timeout_s=DESCRIBE_S).queues
        has_finished = any(each.topic == topic and each.ack_offset > each.dead_letters for each in queues)
        if has_finished and not database.ask(knows_group):
            log.warning(
                "Group %s has finished messages of %s, but none in this database. Unless it skipped them, another "
                "database uses the group, and each gets only some messages. Give each database its own --group",
                group,
                topic,
            )


def _join(client: Tally, database: Database) -> bool:
    (spec,) = client.consumers
    warn_of_another_database(client, database, spec.group, spec.topic)
    try:
        client.start()
    except TallyError as error:
        if not error.retryable:
            raise
        log.warning("Waiting for the broker: %s", error)
        return False
    return True

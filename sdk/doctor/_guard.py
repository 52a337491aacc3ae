"""Tries commits in a guarded transaction, which finds a driver whose hooks no longer fire. It writes nothing."""

import asyncio
import inspect
from concurrent.futures import Executor
from typing import Any

from tallymq._base import flows
from tallymq._base.flows import Flow
from tallymq._db.adapter import Adapter, adapter_of, packages_of
from tallymq._db.guard import Guard, Policy
from tallymq._db.sources import Source
from tallymq._db.steps import Statement
from tallymq.doctor._finding import Finding


async def try_commits(source: Source, thread: Executor) -> list[Finding]:
    """Open a connection, and report each way to commit that passes its guard."""

    def on_thread() -> object:
        connection = source.open()
        if inspect.isawaitable(connection) or adapter_of(connection).is_async:
            return connection
        return flows.run(_try_all(source, connection))

    result: Any = await asyncio.wrap_future(thread.submit(on_thread))
    if isinstance(result, list):
        return result
    return await flows.run_async(_try_all(source, await result if inspect.isawaitable(result) else result))


def _try_all(source: Source, opened: Any) -> Flow[list[Finding]]:  # noqa: ANN401 - any driver's
    connection = opened
    if "django" in packages_of(opened):
        # Django's blocks need the thread's own connection, so its driver is tried instead.
        opened.ensure_connection()
        connection = opened.connection
    adapter = adapter_of(connection)
    ways = ["A COMMIT statement", *(["commit()"] if hasattr(connection, "commit") else [])]
    findings = []
    try:
        for way in ways:
            if not (yield from _is_guarded(adapter, connection, way)):
                driver = connection.__class__.__module__.partition(".")[0]
                problem = f"{way} on {driver} is not intercepted, so it can separate a change from its message."
                findings.append(
                    Finding("guard", "error", problem, f"Upgrade TallyMQ, or go back to an earlier {driver}.")
                )
    finally:
        yield source.give_back(adapter_of(opened), opened)
    return findings


def _is_guarded(adapter: Adapter, connection: Any, way: str) -> Flow[bool]:  # noqa: ANN401 - any driver's
    """Return whether the guard has seen the commit, and the transaction has outlasted it."""
    # On SQLite, `begin` would wait for the write lock.
    is_lazy = adapter.dialect == "sqlite" and adapter.needs_mark
    yield adapter.execute(connection, Statement("SAVEPOINT tallymq_doctor")) if is_lazy else adapter.begin(connection)
    try:
        yield adapter.execute(connection, Statement("SELECT 1"))
        guard = Guard(adapter, connection, [], Policy())
        try:
            yield connection.commit() if way == "commit()" else adapter.execute(connection, Statement("COMMIT"))
        finally:
            guard.stop()
        return guard.history.has_committed and not guard.state.is_rolled_back
    finally:
        yield adapter.rollback(connection)

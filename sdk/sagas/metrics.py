"""Counts the unfinished sagas of a database for Prometheus. The broker cannot: it knows nothing of sagas."""

import asyncio
import logging
import socket
from collections.abc import Mapping

from tallymq._base.metrics_server import MetricsServer
from tallymq._db.background_sql import BackgroundSql
from tallymq.sagas import store

log = logging.getLogger("tallymq")

COUNT_S = 15.0
METRICS = {
    "tallymq_saga_up": "1 if the last count of the sagas succeeded",
    "tallymq_sagas": "Unfinished sagas",
}
"""The help text of each gauge."""
Counts = Mapping[tuple[str, str, str], int]


def page(counts: Counts, *, is_up: bool = True) -> str:
    """Return the metrics in Prometheus's text format."""
    samples = {
        "tallymq_saga_up": {"": int(is_up)},
        "tallymq_sagas": {
            f'{{group="{group}",saga="{name}",state="{state}"}}': count
            for (group, name, state), count in counts.items()
        },
    }
    return "".join(
        f"# HELP {name} {meaning}\n# TYPE {name} gauge\n"
        + "".join(f"{name}{labels} {value}\n" for labels, value in sorted(samples[name].items()))
        for name, meaning in METRICS.items()
    )


async def serve(database: BackgroundSql, listener: socket.socket, counts: Counts) -> None:
    """Serve the counts until cancelled. If the database is away the last ones stay, so that an alert does not end."""
    problem = ""
    async with await MetricsServer(lambda: page(counts, is_up=not problem), lambda: problem).start(listener):
        while True:
            await asyncio.sleep(COUNT_S)
            try:
                counts, problem = await database.run_in_time(lambda _dialect: store.count_unfinished()), ""
            except Exception as error:  # noqa: BLE001 - any driver error is retried
                if not problem:
                    log.warning("The sagas cannot be counted now: %s", type(error).__name__)
                problem = "The sagas cannot be counted."

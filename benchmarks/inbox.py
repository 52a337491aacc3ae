"""The speed of `tallymq reconcile`, and how much `tallymq inbox prune` holds up a consumer.

`python -m benchmarks.inbox reconcile|prune [COUNT] [--database postgresql|sqlite] [--batch 100]`. The target of
reconcile is 50,000 messages/s in memory that does not grow. Times include the start of each program.
"""

import argparse
import json
import os
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg

from benchmarks.backup import TOPIC, measured, publish
from tallymq import Tally
from tallymq.databases.schema import statements
from tests.support.nodes import Cluster
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

GROUP = "bank-b"
BASELINE_S, SEND_PAUSE_S = 5.0, 0.005
IDS = {
    "postgresql": "md5(CAST(n / 100000 AS text))::varchar(16) || lpad(to_hex(n), 16, '0')",
    "sqlite": "printf('%016x%016x', n / 100000 * 91827364554637281, n)",
}
"""Like real ids: those of one producer, here 100,000 messages, are consecutive."""


def command(cluster: Cluster, *words: str) -> list[str]:
    return [sys.executable, "-m", "tallymq.cli", "--server", cluster.addresses, "-o", "json", *words]


def reconcile(cluster: Cluster, url: str, count: int, batch: int) -> None:
    publish(cluster, batch, lambda number: number < count // batch)
    with Tally(cluster.url, inbox=url) as tally:
        tally.consumer(TOPIC, group=GROUP, batch=1_000, concurrency=2)(lambda _messages, _db: None)
        tally.start()
        wait_for("the consumer", lambda: not tally.admin.describe_group(GROUP).lag, timeout_s=3_600, pause_s=0.5)
    before, node_before_s = os.times(), cluster.nodes[0].cpu_s()
    output, seconds, peak, _ = measured(command(cluster, "reconcile", GROUP, TOPIC, "--inbox", url), cluster)
    cpu_s, checked = sum(os.times()[2:4]) - sum(before[2:4]), json.loads(output)["checked"]
    node_s = cluster.nodes[0].cpu_s() - node_before_s
    print(f"reconcile: {checked:,} messages in {seconds:.1f} s, {checked / seconds:,.0f}/s")
    print(f"the command used {cpu_s:.1f} s of CPU and {peak} MiB; the node {node_s:.1f} s of CPU")


def prune(cluster: Cluster, url: str, count: int, execute: Callable[[str], None]) -> None:
    execute(
        f"WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {count}) INSERT INTO tallymq_inbox "
        f"SELECT '{GROUP}', {IDS[url.partition(':')[0]]}, '{TOPIC}', n % 4, n + 1000000000, 1 FROM s"
    )
    execute("ANALYZE")
    delays: list[float] = []
    with Tally(cluster.url, inbox=url) as tally:

        @tally.consumer(TOPIC, group=GROUP, concurrency=1)
        def note(message: Any, _db: object) -> None:  # noqa: ANN401 - a Message
            delays.append(time.monotonic() - message.json())

        def send_while(goes_on: Callable[[], bool], name: str) -> None:
            delays.clear()
            while goes_on():
                tally.publish(TOPIC, time.monotonic())
                threading.Event().wait(SEND_PAUSE_S)
            wait_for("the consumer", lambda: not tally.admin.describe_group(GROUP).lag)
            p50, p99, most = (sorted(delays)[round(share * (len(delays) - 1))] * 1e3 for share in (0.5, 0.99, 1))
            print(f"{name}: from publish to handler p50 {p50:.1f} ms, p99 {p99:.1f} ms, at most {most:.0f} ms")

        tally.start()
        end_s = time.monotonic() + BASELINE_S
        send_while(lambda: time.monotonic() < end_s, "before")
        began_s = time.monotonic()
        with subprocess.Popen(command(cluster, "inbox", "prune", url, "--keep", "1d"), stdout=subprocess.PIPE) as run:
            send_while(lambda: run.poll() is None, "while pruning")
            seconds, deleted = time.monotonic() - began_s, json.loads(run.communicate()[0])[0]["deleted"]
    print(f"prune: {deleted:,} rows in {seconds:.0f} s, {deleted / seconds:,.0f}/s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=("reconcile", "prune"))
    parser.add_argument("count", type=int, nargs="?", default=500_000, help="messages or rows")
    parser.add_argument("--database", choices=("postgresql", "sqlite"), default="postgresql")
    parser.add_argument("--batch", type=int, default=100, help="messages per published batch")
    given = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        connection: Any
        if given.database == "sqlite":
            url, connection = f"sqlite:///{folder}/b.db", sqlite3.connect(folder / "b.db", isolation_level=None)
            connection.execute("PRAGMA journal_mode = WAL")
        else:
            server: Any = stack.enter_context(Postgres())
            url, connection = server.url, psycopg.connect(server.url, autocommit=True)
        execute = stack.enter_context(closing(connection)).execute
        for sql in statements(given.database):
            execute(sql)
        cluster = stack.enter_context(Cluster.create(folder, node_count=1))
        cluster.start()
        cluster.create_topic(TOPIC)
        if given.what == "reconcile":
            reconcile(cluster, url, given.count, given.batch)
        else:
            prune(cluster, url, given.count, execute)


if __name__ == "__main__":
    main()

"""How fast, and in how much memory, `tallymq relay` drains a backlog: `python -m benchmarks.relay [ROWS]`."""

import argparse
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.measure import module
from benchmarks.sink import TOPIC, usage
from tallymq import Tally
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import postgres_bank
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

FILL = (
    "INSERT INTO tallymq_messages (topic, message_key, body) "
    "SELECT %s, mod(n, 10000), json_build_object('to', mod(n, 10000), 'number', n) FROM generate_series(1, %s) AS n"
)
LEFT = "SELECT 1 FROM tallymq_messages UNION ALL SELECT 1 FROM tallymq_outbox LIMIT 1"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", type=int, nargs="?", default=1_000_000)
    rows = parser.parse_args().rows
    with ExitStack() as stack:
        bank = postgres_bank(stack.enter_context(Postgres()))
        bank.prepare()
        with bank.connect() as db:
            db.execute(FILL, (TOPIC, rows))
        cluster = stack.enter_context(Cluster.create(Path(stack.enter_context(TemporaryDirectory())), node_count=3))
        cluster.start()
        cluster.create_topic(TOPIC)
        admin = stack.enter_context(Tally(cluster.url)).admin
        relay = stack.enter_context(
            subprocess.Popen(module("tallymq.cli", "--server", cluster.url, "relay", bank.url()))
        )
        stack.callback(relay.terminate)
        began = time.monotonic()
        for goal in (rows * fifth // 5 for fifth in range(1, 6)):
            wait_for("the relay", lambda goal=goal: admin.describe_topic(TOPIC).messages >= goal, 3_600, pause_s=0.5)
            cpu_s, memory_mib = usage(relay.pid)
            print(
                f"{goal:,} rows: {time.monotonic() - began:.0f} s, {cpu_s:.0f} s of CPU, {memory_mib} MiB", flush=True
            )
        wait_for("empty tables", lambda: not bank.ask(LEFT))
        if (stored := admin.describe_topic(TOPIC).messages) != rows:
            raise RuntimeError(f"{rows} rows became {stored} messages")


if __name__ == "__main__":
    main()

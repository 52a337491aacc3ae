"""How fast `tallymq sink` applies a backlog, beside a Python handler with group commit.

`python -m benchmarks.sink [COUNT] [--database postgresql|mysql|sqlite] [--order key|none]`. Both run the same UPDATE,
check its row count, and have the same batch size and concurrency. The first tenth of the backlog is a warm-up.
"""

import argparse
import asyncio
import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tallymq import AsyncTally
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import Bank, mariadb_bank, postgres_bank, sqlite_bank
from tests.support.servers import MariaDb, Postgres
from tests.support.waiting import wait_for

TOPIC, ACCOUNTS = "transfers", 1_000
SQL = "UPDATE wallet SET balance = balance + :amount WHERE id = :to"
HANDLER = """
import sys
from tallymq import Reject, Tally

server, url, sql, group, batch, concurrency, order = sys.argv[1:]
tally = Tally(server, inbox=url)
ordered = "key" if order == "key" else None

@tally.consumer("transfers", group=group, ordered=ordered, group_commit=int(batch), concurrency=int(concurrency))
def credit(message, db):
    transfer, cursor = message.json(), db.cursor()
    cursor.execute(sql, (transfer["amount"], transfer["to"]))
    if cursor.rowcount != 1:
        raise Reject("no account")

tally.run()
"""


async def publish(cluster: Cluster, count: int) -> None:
    async with AsyncTally(cluster.url) as tally:
        for start in range(0, count, ACCOUNTS):
            accounts = range(min(ACCOUNTS, count - start))
            await asyncio.gather(*(tally.publish(TOPIC, {"to": n, "amount": 1}, key=str(n)) for n in accounts))


def usage(pid: int) -> tuple[float, int]:
    """Return a process's CPU seconds and resident MiB."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK"), int(fields[21]) * os.sysconf("SC_PAGESIZE") >> 20


def measure(name: str, command: list[str], cluster: Cluster, db: Any, count: int) -> float:  # noqa: ANN401 - a connection
    """Run a consumer through the backlog, and print and return its rate."""
    cursor = db.cursor()
    cursor.execute("DROP TABLE IF EXISTS wallet")
    cursor.execute("CREATE TABLE wallet (id INTEGER PRIMARY KEY, balance BIGINT NOT NULL)")
    cursor.execute("INSERT INTO wallet VALUES " + ", ".join(f"({n}, 0)" for n in range(ACCOUNTS)))
    db.commit()

    def applied() -> int:
        cursor.execute("SELECT SUM(balance) FROM wallet")
        ((total,),) = cursor.fetchall()
        db.commit()
        return int(total)

    def reach(total: int) -> tuple[float, ...]:
        wait_for(
            name, lambda: process.poll() is not None or applied() >= total, timeout_s=60 + count / 100, pause_s=0.05
        )
        return applied(), time.monotonic(), cluster.nodes[0].cpu_s(), *usage(process.pid)

    with subprocess.Popen([sys.executable, *command]) as process:
        try:
            first, last = reach(count // 10), reach(count)
        finally:
            process.terminate()
    if applied() != count:
        raise RuntimeError(f"{name} applied {applied()} of {count} messages")
    done, seconds, node_s, cpu_s, _ = (end - start for start, end in zip(first, last, strict=True))
    print(
        f"{name}: {done / seconds:,.0f}/s; CPU per message {cpu_s / done * 1e6:.0f} us, and {node_s / done * 1e6:.0f} "
        f"us on the node; {first[-1]} MiB after the warm-up, {last[-1]} MiB at the end"
    )
    return done / seconds


def open_bank(stack: ExitStack, folder: Path, dialect: str) -> Bank:
    if dialect == "postgresql":
        return postgres_bank(stack.enter_context(Postgres()))
    if dialect == "mysql":
        return mariadb_bank(stack.enter_context(MariaDb()))
    bank = sqlite_bank(folder / "bank.db")
    bank.ask("PRAGMA journal_mode = WAL")
    return bank


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("count", type=int, nargs="?", default=60_000, help="messages")
    parser.add_argument("--database", choices=("postgresql", "mysql", "sqlite"), default="postgresql")
    parser.add_argument("--order", choices=("key", "none"), default="key", help="of the topic")
    parser.add_argument("--batch", default="500")
    parser.add_argument("--concurrency", default="1")
    given = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        bank = open_bank(stack, folder, given.database)
        bank.prepare()
        db = stack.enter_context(closing(bank.connect()))
        cluster = stack.enter_context(Cluster.create(folder, node_count=1))
        cluster.start()
        cluster.create_topic(TOPIC, order="key" if given.order == "key" else None)
        asyncio.run(publish(cluster, given.count))
        sql = re.sub(r":\w+", "?" if given.database == "sqlite" else "%s", SQL)
        handler = ["-c", HANDLER, cluster.url, bank.url(), sql, "handler", given.batch, given.concurrency, given.order]
        sink = ["-m", "tallymq.cli", "--server", cluster.addresses, "sink", TOPIC, bank.url(), "--group", "sink"]
        sink += ["--sql", SQL, "--expect-rows", "1", "--batch", given.batch, "--concurrency", given.concurrency]
        handler_rate = measure("handler", handler, cluster, db, given.count)
        bank.prepare()
        print(f"ratio: {measure('sink', sink, cluster, db, given.count) / handler_rate:.2f}")


if __name__ == "__main__":
    main()

"""What `keep_sent` costs the outbox shipper: `python -m benchmarks.keeping [--kept ROWS] [--databases NAME...]`.

Rounds with and without the option take turns. Each drains a backlog into three nodes. The target is 0.85 of the rate.
"""

import argparse
import contextlib
import functools
import os
import statistics
import time
from collections.abc import Iterator
from itertools import batched
from pathlib import Path
from tempfile import TemporaryDirectory

from tallymq import Tally
from tallymq._base.records import Outgoing, numbered, outgoing
from tallymq._db.steps import Plain, Statement, begin, now_ms
from tallymq._outbox import kept_rows
from tallymq._outbox import rows as outbox
from tallymq._outbox.reading import ROWS_MAX
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import mariadb_bank, postgres_bank, sqlite_bank
from tests.support.sdk.relay import Db
from tests.support.servers import MariaDb, Postgres
from tests.support.waiting import wait_for

DATABASES = ("postgresql", "mysql", "sqlite")
TOPIC = "transfers"
KEYS = 10_000
DAY_MS = 86_400_000
COPY_STEP_MS = 60_000
WAIT_S = 3_600


@contextlib.contextmanager
def database(name: str, folder: Path) -> Iterator[Db]:
    with contextlib.ExitStack() as stack:
        if name == "sqlite":
            bank = sqlite_bank(folder / "bank.db")
            bank.ask("PRAGMA journal_mode = WAL")
        elif name == "postgresql":
            bank = postgres_bank(stack.enter_context(Postgres()))
        else:
            bank = mariadb_bank(stack.enter_context(MariaDb()))
        bank.prepare()
        yield Db(bank)


@functools.cache
def messages(count: int) -> list[Outgoing]:
    bodies = ({"to": number % KEYS, "number": number} for number in range(count))
    return [numbered(outgoing(TOPIC, body, key=str(body["to"]))) for body in bodies]


def backlog(dialect: str, group: str, count: int) -> Plain:
    yield from begin(dialect)
    for chunk in batched(messages(count), ROWS_MAX, strict=False):
        yield from outbox.defer_many(dialect, group, chunk)
    yield Statement("COMMIT")
    if dialect == "postgresql":
        # Otherwise a round would scan the dead rows of however many rounds have run since the last autovacuum.
        yield Statement("VACUUM ANALYZE tallymq_outbox")


def drain(cluster: Cluster, db: Db, count: int, keep_sent: str | None) -> float:
    """Return the rows that a shipper sends each second, from its first shipment on."""
    group = "keeping" if keep_sent else "plain"
    db.run(backlog(db.dialect, group, count))
    with Tally(cluster.url) as operator:
        before = operator.admin.describe_topic(TOPIC).messages
    with Tally(cluster.url, group=group, database=db.url, mode="outbox", keep_sent=keep_sent) as tally:

        def stored() -> int:
            return tally.admin.describe_topic(TOPIC).messages - before

        tally.start()
        first = wait_for("the first shipment", stored, WAIT_S, pause_s=0.02)
        began = time.monotonic()
        wait_for("the last shipment", lambda: stored() >= count, WAIT_S, pause_s=0.02)
        return (count - first) / (time.monotonic() - began)


def copy_kept(db: Db, since_ms: int, copies: int, age_ms: int) -> None:
    """Add copies of the rows that were kept since a time, as if they had been shipped so long before."""
    for copy in range(copies):
        earlier_ms = age_ms + copy * COPY_STEP_MS
        db.do(
            "INSERT INTO tallymq_sent (producer_group, topic, visible_ms, sent_ms, first_id, size_bytes, messages) "
            f"SELECT producer_group, topic, visible_ms - {earlier_ms}, sent_ms - {earlier_ms}, first_id, size_bytes, "
            "messages FROM tallymq_sent "
            f"WHERE producer_group = 'keeping' AND topic = '{TOPIC}' AND visible_ms >= {since_ms}"
        )


def measure(cluster: Cluster, db: Db, options: argparse.Namespace) -> None:
    began_ms = now_ms()
    drain(cluster, db, options.rows, "2d")
    copy_kept(db, began_ms, options.kept // options.rows, DAY_MS // 2)
    os.sync()
    rates: dict[str, list[float]] = {"without": [], "keeping": [], "keeping and pruning": []}
    names = list(rates)
    for turn in range(options.rounds):
        first = turn % len(names)
        for name in names[first:] + names[:first]:
            if name == "keeping and pruning":
                # In a steady state, as many rows expire as are shipped.
                copy_kept(db, began_ms, 1, 3 * DAY_MS)
            if name != "without":
                began_ms = now_ms()
            rates[name].append(drain(cluster, db, options.rows, None if name == "without" else "2d"))
    for name, found in rates.items():
        shares = [rate / plain for rate, plain in zip(found, rates["without"], strict=True)]
        share = f"{statistics.median(shares):.2f} ({min(shares):.2f} to {max(shares):.2f})"
        print(f"| {db.dialect} | {name} | {statistics.median(found):,.0f} | {share} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=200_000, help="the backlog of a round")
    parser.add_argument("--kept", type=int, default=0, help="how many messages are kept before the rounds")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--databases", nargs="+", choices=DATABASES, default=DATABASES)
    options = parser.parse_args()
    # With its usual 16 MiB, the first deletion would take most old rows, before the round's clock starts.
    kept_rows.DELETED_BYTES_MAX = 1024 * 1024
    print("| database | shipper | rows/s | share |\n| --- | --- | --- | --- |")
    with TemporaryDirectory() as folder, Cluster.create(Path(folder, "cluster"), node_count=options.nodes) as cluster:
        cluster.start()
        cluster.create_topic(TOPIC, order="key")
        for name in options.databases:
            with database(name, Path(folder)) as db:
                measure(cluster, db, options)


if __name__ == "__main__":
    main()

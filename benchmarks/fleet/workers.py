"""`python -m benchmarks.fleet.workers`: the connections and statements that idle worker processes add to PostgreSQL.

Each process sends one transaction, closes its own connection, and idles. In half of the rows it also has a consumer.
"""

import argparse
import multiprocessing
import re
import signal
import tempfile
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import psycopg

from tallymq import Tally
from tests.support.nodes import Cluster
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

START_S = 300.0
SETTLE_S = 10.0
CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE datname = %s AND backend_type = 'client backend'"
STATEMENT = re.compile(rb"LOG:  (?:statement:|execute )")


class RoomyPostgres(Postgres):
    """Has room for more connections than the workers could open."""

    def command(self) -> list[str]:
        return [*super().command(), "-c", "max_connections=1000"]


def work(url: str, database: str, topic: str, mode: str, consumes: bool) -> None:
    """Be one worker until the process is killed."""
    tally = Tally(url, service=topic, database=database, mode=mode, timeout_s=START_S)
    if consumes:
        tally.consumer(topic)(lambda _message, db: db.execute("SELECT 1"))
        tally.start()
    with psycopg.connect(database) as db, tally.transaction(db) as tx:
        tx.publish(topic, b"")
    signal.pause()


def measure(cluster: Cluster, server: Postgres, mode: str, consumes: bool, given: argparse.Namespace) -> str:
    """Return a line of the table."""
    name = f"{mode}_{consumes}".lower()
    database = server.url.replace("/postgres?connect_timeout=5", f"/{name}")
    log = server.folder / "log.txt"
    processes = multiprocessing.get_context("forkserver")
    with server.connect() as db, Tally(cluster.url) as tally, ExitStack() as stack:
        db.execute(f"CREATE DATABASE {name}")
        db.execute(f"ALTER DATABASE {name} SET log_statement = 'all'")
        with Tally(cluster.url, service=name, database=database) as migrating:
            migrating.migrate()
        tally.admin.create_topic(name)
        for _ in range(given.workers):
            worker = processes.Process(target=work, args=(cluster.url, database, name, mode, consumes))
            worker.start()
            stack.callback(worker.kill)
        wait_for("all messages", lambda: tally.admin.describe_topic(name).messages == given.workers, START_S, 1.0)
        time.sleep(SETTLE_S)
        logged = log.stat().st_size
        time.sleep(given.seconds)
        statements = len(STATEMENT.findall(log.read_bytes(), logged))
        (connections,) = db.execute(CONNECTIONS, [name]).fetchone()
    return (
        f"| {mode} | {'yes' if consumes else 'no'} | {connections / given.workers:.1f} "
        f"| {statements / given.workers * 60 / given.seconds:.0f} |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, default=64, help="the number of processes (64)")
    parser.add_argument("--seconds", type=float, default=60.0, help="how long they idle (60)")
    given = parser.parse_args()
    multiprocessing.set_forkserver_preload([each.__module__ for each in (Tally, Cluster, Postgres)])
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder), 1) as cluster, RoomyPostgres() as server:
        cluster.start()
        print("| mode | with a consumer | connections of each | statements a minute of each |\n|" + " --- |" * 4)
        for mode, consumes in product(("half", "outbox"), (False, True)):
            print(measure(cluster, server, mode, consumes, given), flush=True)


if __name__ == "__main__":
    main()

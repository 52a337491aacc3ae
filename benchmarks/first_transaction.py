"""What its first transaction costs a worker that was forked from a process with a large heap. Linux only.

python -m benchmarks.first_transaction [POSTGRESQL_URL]
"""

import multiprocessing
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial

import psutil
import psycopg
import psycopg2

from tallymq import Tally

OBJECTS = 5_000_000
ROUNDS = 3


class Item:
    def __init__(self, number: int) -> None:
        self.number = number


def work(name: str, connect: Callable[[], object]) -> None:
    with Tally("memory://", service="bench", database=connect) as tally:
        tally.migrate()
        tally.start()
        db = connect()
        private_bytes = psutil.Process().memory_full_info().uss
        began = time.thread_time()
        with tally.transaction(db) as tx:
            tx.publish("orders", 1)
        cpu_s = time.thread_time() - began
        copied_bytes = psutil.Process().memory_full_info().uss - private_bytes
    print(f"{name}: {cpu_s:.2f} s of CPU, {copied_bytes / 1e6:.0f} MB copied", flush=True)


def main() -> None:
    heap = [Item(number) for number in range(OBJECTS)]
    print(f"{len(heap):,} objects, {psutil.Process().memory_info().rss / 1e6:.0f} MB", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        drivers: dict[str, Callable[[], object]] = {"sqlite3": partial(sqlite3.connect, f"{folder}/bench.db")}
        for url in sys.argv[1:]:
            drivers |= {each.__name__: partial(each.connect, url) for each in (psycopg, psycopg2)}
        for name, connect in [*drivers.items()] * ROUNDS:
            worker = multiprocessing.get_context("fork").Process(target=work, args=(name, connect))
            worker.start()
            worker.join()


if __name__ == "__main__":
    main()

"""Transfer money from PostgreSQL to MariaDB over three nodes while every component is repeatedly killed.

Run `make demo-cluster`, or `make demo-cluster LONG=1` for 20,000 transfers and more than 100 kills.
"""

import argparse
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import psycopg
import pymysql

from tallymq.databases.schema import statements
from tests.support.nodes import Node
from tests.support.programs import need_databases
from tests.support.restartable import Restartable
from tests.support.servers import Server
from tests.support.waiting import wait_for
from tests.workloads.bank_a import ACCOUNTS
from tests.workloads.between_banks import BetweenBanks, between_banks
from tests.workloads.transaction_states import decided, is_anything_in_doubt

PARTS = ("producer", "consumer", "leader", "follower", "PostgreSQL", "MariaDB")
START_YUAN = 1_000_000
WORKERS = 32
IN_FLIGHT_MIN = 20
PROMISED_S = 60.0
"""No transaction may be in doubt this long after the last fault."""
PROGRESS_S = 300.0
SPARE_SHARE = 10
"""One transfer in this many is held in reserve, because those planned for a kill may finish before it happens."""


@dataclass
class Outcome:
    """The final state of a run."""

    transfers: int
    left: int
    arrived: int
    receipts: int
    distinct: int
    decided: Counter[str]
    kills: Counter[str] = field(default_factory=Counter)
    in_flight_min: int = 0
    settled_s: float = 0.0

    @property
    def is_exact(self) -> bool:
        """Whether both balances are exact and each transfer was applied once."""
        moved = 100 * self.transfers
        once = self.receipts == self.distinct == self.transfers
        return once and self.left == ACCOUNTS * START_YUAN - moved and self.arrived == ACCOUNTS * START_YUAN + moved


class Bank:
    """Controls the two banks and the cluster, and injects the faults."""

    def __init__(self, place: BetweenBanks, transfers: int) -> None:
        self.cluster = place.cluster
        self.postgres = place.postgres
        self.mariadb = place.mariadb
        self.transfers = transfers
        self.allowed = 0
        self.made = 0
        """The first bank's transfer count at the last call of `in_flight`."""
        self.kills: Counter[str] = Counter()
        self.in_flight_min = sys.maxsize
        self.last_fault = time.monotonic()
        self._producer = Restartable(
            "tests.workloads.bank_a", [self.cluster.url, self.postgres.url, str(WORKERS)], place.log
        )
        self._consumer = Restartable("tests.workloads.bank_b", [self.cluster.url, str(self.mariadb.port)], place.log)

    def set_up(self) -> None:
        """Create the tables and the topic, and start both programs."""
        with self.postgres.connect() as bank:
            for sql in statements("postgresql"):
                bank.execute(sql.encode())
            bank.execute("CREATE TABLE account (id integer PRIMARY KEY, balance bigint NOT NULL)")
            bank.execute("CREATE TABLE transfer (number integer PRIMARY KEY)")
            rows = f"SELECT id, {START_YUAN} FROM generate_series(0, {ACCOUNTS - 1}) AS id"
            bank.execute(f"INSERT INTO account {rows}".encode())
        with self.mariadb.connect() as other, other.cursor() as cursor:
            for sql in statements("mysql"):
                cursor.execute(sql)
            cursor.execute("CREATE TABLE account (id integer PRIMARY KEY, balance bigint NOT NULL)")
            # No unique constraint on the transfer number, so that a duplicate credit is visible.
            cursor.execute(
                "CREATE TABLE receipt (id integer PRIMARY KEY AUTO_INCREMENT, number integer, message_id text)"
            )
            cursor.executemany("INSERT INTO account VALUES (%s, %s)", [(id_, START_YUAN) for id_ in range(ACCOUNTS)])
        self.cluster.create_topic("transfers", 8)
        self.start_producer()
        self._consumer.start()

    def start_producer(self) -> None:
        """Starts the first bank's program."""
        self._producer.start()
        self.allow(self.allowed)

    def allow(self, transfers: int) -> None:
        """Lets the first bank make all transfers up to this number."""
        self.allowed = max(self.allowed, min(transfers, self.transfers))
        self._producer.tell(str(self.allowed))

    def end(self) -> None:
        """Ends both programs."""
        self._producer.kill()
        self._consumer.kill()

    def _expect_alive(self) -> None:
        self._producer.expect_alive()
        self._consumer.expect_alive()

    def sent(self) -> int:
        """Transfers made at the first bank, or -1 while it is down."""
        self._expect_alive()
        try:
            with self.postgres.connect() as bank:
                row = bank.execute("SELECT count(*) FROM transfer").fetchone()
            return int(str(row[0])) if row else -1
        except psycopg.Error:
            return -1

    def credited(self) -> int:
        """Transfers credited at the second bank, or -1 while it is down."""
        self._expect_alive()
        try:
            with self.mariadb.connect() as bank, bank.cursor() as cursor:
                cursor.execute("SELECT count(*) FROM receipt")
                row = cursor.fetchone()
            return int(row[0]) if row else -1
        except pymysql.Error, OSError:
            return -1

    def in_flight(self) -> int:
        """Count open transactions plus transfers made but not yet credited. Return 0 if a database is down."""
        try:
            with self.postgres.connect() as bank:
                query = "SELECT count(*) FROM pg_stat_activity WHERE xact_start IS NOT NULL AND pid <> pg_backend_pid()"
                row = bank.execute(query).fetchone()
            begun = int(str(row[0])) if row else 0
        except psycopg.Error:
            return 0
        sent, credited = self.sent(), self.credited()
        self.made = max(self.made, sent)
        return begun + sent - credited if min(sent, credited) >= 0 else 0

    def kill_when_busy(self, part: str, allowed: int) -> Callable[[], None]:
        """Allow `allowed` transfers and kill a component while enough are in flight. Return its restart function."""
        # Choose the victim first: finding the leader may take longer than the transfers.
        kill, restart = self._mortal(part)
        self.allow(allowed)
        try:
            busy = wait_for(f"{IN_FLIGHT_MIN} transfers in flight", self._busy, PROGRESS_S)
        except TimeoutError as error:
            error.add_note(f"{self.allowed} allowed, {self.sent()} made, {self.credited()} credited")
            raise
        kill()
        self.in_flight_min = min(self.in_flight_min, busy)
        self.kills[part] += 1
        self.last_fault = time.monotonic()
        return restart

    def _mortal(self, part: str) -> tuple[Callable[[], None], Callable[[], None]]:
        """Return functions that kill a component and that restart it."""
        if part == "producer":
            return self._producer.kill, self.start_producer
        if part == "consumer":
            return self._consumer.kill, self._consumer.start
        mortal: Node | Server = self.postgres if part == "PostgreSQL" else self.mariadb
        if part in ("leader", "follower"):
            mortal = self._node(part == "leader")

        def restart() -> None:
            mortal.start()
            mortal.wait_ready()

        return mortal.kill, restart

    def _busy(self) -> int | None:
        count = self.in_flight()
        if count >= IN_FLIGHT_MIN:
            return count
        if self.made >= self.allowed:
            # A burst can pass between two looks, so the reserve may not be enough either.
            self.transfers = max(self.transfers, self.allowed + 4 * WORKERS)
            self.allow(self.allowed + 4 * WORKERS)
        return None

    def _node(self, leader: bool) -> Node:
        """Return the node that leads most shards, or the one that leads fewest."""
        counts = Counter({node.name: 0 for node in self.cluster.nodes})
        counts.update(self.cluster.wait_leaders().values())
        ordered = [name for name, _ in counts.most_common() if name]
        return self.cluster.node(ordered[0] if leader else ordered[-1])

    def settle(self, timeout_s: float) -> float:
        """Wait until all transfers are made, credited and decided. Return the seconds since the last kill."""
        deadline = self.last_fault + timeout_s

        def wait(what: str, condition: Callable[[], bool]) -> None:
            def look() -> bool:
                self._expect_alive()
                return condition()

            wait_for(what, look, max(1.0, deadline - time.monotonic()))

        wait("all transfers made", lambda: self.sent() == self.transfers)
        wait("all transfers credited", lambda: self.credited() >= self.transfers)
        wait("nothing in doubt", lambda: not is_anything_in_doubt(self.cluster))
        return time.monotonic() - self.last_fault

    def outcome(self, settled_s: float) -> Outcome:
        """Read the final state from both banks."""
        with self.postgres.connect() as bank:
            row = bank.execute("SELECT sum(balance), (SELECT count(*) FROM transfer) FROM account").fetchone()
        assert row is not None
        with self.mariadb.connect() as other, other.cursor() as cursor:
            cursor.execute("SELECT sum(balance) FROM account")
            arrived = cursor.fetchone()
            cursor.execute("SELECT count(*), count(DISTINCT number) FROM receipt")
            receipts = cursor.fetchone()
        assert arrived is not None
        assert receipts is not None
        return Outcome(
            transfers=int(str(row[1])),
            left=int(str(row[0])),
            arrived=int(arrived[0]),
            receipts=int(receipts[0]),
            distinct=int(receipts[1]),
            decided=decided(self.cluster),
            kills=self.kills,
            in_flight_min=self.in_flight_min,
            settled_s=settled_s,
        )


def schedule(kills: int, chooser: random.Random) -> list[str]:
    """Return `kills` components in random order, each about equally often."""
    parts: list[str] = []
    while len(parts) < kills:
        round_of_all = list(PARTS)
        chooser.shuffle(round_of_all)
        parts += round_of_all
    return parts[:kills]


def leave_alone(_bank: Bank) -> None:
    """Does nothing to the banks."""


def run(
    folder: Path,
    transfers: int,
    parts: list[str],
    settle_s: float,
    tell: bool,
    meddle: Callable[[Bank], None] = leave_alone,
) -> Outcome:
    """Run the workload. `meddle` is called just before the final state is read. Raises TimeoutError."""
    began = time.monotonic()

    def say(text: str) -> None:
        if tell:
            print(f"{time.monotonic() - began:6.1f} s  {text}", flush=True)

    with between_banks(folder) as place:
        bank = Bank(place, transfers)
        try:
            bank.set_up()
            say(f"three nodes, PostgreSQL and MariaDB; {transfers} transfers of 100 yuan by {WORKERS} workers")
            planned = transfers - transfers // SPARE_SHARE
            bank.allow(planned // (len(parts) + 1))
            for number, part in enumerate(parts, start=1):
                before, after = (planned * at // (len(parts) + 1) for at in (number, number + 1))
                # Release transfers in stages, so that some remain for each kill however long restarts take.
                wait_for(f"{before} transfers", lambda before=before: bank.sent() >= before, PROGRESS_S)
                restart = bank.kill_when_busy(part, after)
                say(f"kill -9 no. {number}: {part}, at {bank.made} of {bank.transfers} made")
                restart()
            bank.allow(bank.transfers)
            settled_s = bank.settle(settle_s)
            meddle(bank)
            return bank.outcome(settled_s)
        finally:
            bank.end()


def report(outcome: Outcome) -> int:
    """Print the outcome and return the exit code, which is 1 unless the outcome is exact."""
    print(f"\n  {outcome.transfers} transfers made, {outcome.receipts} credited, {outcome.distinct} of them different")
    print(f"  first bank {outcome.left} yuan, second bank {outcome.arrived}, together {outcome.left + outcome.arrived}")
    for name, count in sorted(outcome.decided.items()):
        print(f"  {count:6} {name}")
    if outcome.kills:
        print(f"  kills: {dict(outcome.kills)}, each with at least {outcome.in_flight_min} transfers in flight")
    print(f"  all settled {outcome.settled_s:.1f} s after the last fault")
    print("  Every yuan is where it belongs." if outcome.is_exact else "  THIS IS WRONG.")
    return 0 if outcome.is_exact else 1


def main() -> int:
    """Return exit code 1 if money is missing, or a transfer was applied twice, too late or not at all."""
    parser = argparse.ArgumentParser(prog="make demo-cluster")
    parser.add_argument("--long", action="store_true", help="20,000 transfers, 102 kills")
    parser.add_argument("--seed", type=int, default=None)
    options = parser.parse_args()
    need_databases()
    seed = options.seed if options.seed is not None else random.SystemRandom().randrange(1 << 32)
    chooser = random.Random(seed)
    transfers, parts = (20_000, schedule(102, chooser)) if options.long else (1_000, ["leader"])
    print(f"seed {seed}")
    with tempfile.TemporaryDirectory(prefix="tallymq-cluster-") as folder:
        outcome = run(Path(folder), transfers, parts, settle_s=10 * PROMISED_S, tell=True)
    code = report(outcome)
    if outcome.settled_s > PROMISED_S:
        print(f"  That is later than the {PROMISED_S:.0f} s that are promised.")
        code = 1
    return code


if __name__ == "__main__":
    sys.exit(main())

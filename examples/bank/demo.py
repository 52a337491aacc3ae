"""Transfer money between two banks while the banks and the node are killed with SIGKILL. Run it with `make demo`.

The later transfers are sagas, and every second one goes to a closed account. Exits with 0 only if the balances are
exact, each transfer was credited or refunded once, and transaction checks resolved the interrupted ones.
"""

import contextlib
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import grpc
from node import DemoNode, environment

from tallymq.proto import admin_pb2, admin_pb2_grpc

HERE = Path(__file__).resolve().parent
TRANSFERS = 120
SAGAS = range(TRANSFERS + 1, TRANSFERS + 21)
"""The numbers of the transfers that are sagas. The even ones go to a closed account."""
START_YUAN = 20_000
DEADLINE_S = 180.0

LILEI_TABLES = """
CREATE TABLE account (owner TEXT PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE transfer (number INTEGER PRIMARY KEY);
CREATE TABLE refund (number INTEGER NOT NULL, reason TEXT NOT NULL);
INSERT INTO account VALUES ('lilei', 20000);
"""
HANMEIMEI_TABLES = """
CREATE TABLE account (owner TEXT PRIMARY KEY, balance INTEGER NOT NULL, closed INTEGER NOT NULL);
CREATE TABLE receipt (number INTEGER PRIMARY KEY, message_id TEXT NOT NULL);
INSERT INTO account VALUES ('hanmeimei', 0, 0), ('lintao', 0, 1);
"""

BEGAN = time.monotonic()


def say(text: str) -> None:
    """Print a line with the elapsed time."""
    print(f"{time.monotonic() - BEGAN:5.1f} s  {text}", flush=True)


def ask(database: Path, sql: str) -> int:
    """Run a query that returns one integer."""
    with contextlib.closing(sqlite3.connect(database, timeout=30)) as connection:
        return int(connection.execute(sql).fetchone()[0])


def wait(what: str, reached: Callable[[], bool]) -> None:
    """Poll until `reached` returns true. Raises TimeoutError after the demo's overall deadline."""
    while not reached():
        if time.monotonic() - BEGAN > DEADLINE_S:
            raise TimeoutError(f"waited too long: {what}")
        time.sleep(0.02)


class Demo:
    """The processes and databases of the two banks and the node."""

    def __init__(self, folder: Path, node: DemoNode | None = None) -> None:
        self.lilei = folder / "lilei.db"
        self.hanmeimei = folder / "hanmeimei.db"
        self.node = node or DemoNode(folder / "node")
        self.programs: list[subprocess.Popen[bytes]] = []
        self.said = folder / "programs.txt"
        self.log = self.said.open("ab")

    def end(self) -> None:
        """Kill every process that the demo started."""
        for program in self.programs:
            if program.poll() is None:
                program.kill()
            program.wait()
        self.node.kill()
        self.log.close()

    def make_banks(self) -> None:
        """Create each bank's own tables and those that `tallymq migrate` prints."""
        command = [sys.executable, "-m", "tallymq.cli", "migrate", "sqlite"]
        printed = subprocess.run(command, check=True, capture_output=True, text=True, timeout=60, env=environment())
        for database, tables in ((self.lilei, LILEI_TABLES), (self.hanmeimei, HANMEIMEI_TABLES)):
            with contextlib.closing(sqlite3.connect(database)) as connection:
                connection.executescript(tables + printed.stdout)

    def make_topic(self, name: str) -> None:
        """Create a topic."""
        command = ["--server", self.node.address, "topic", "create", name, "--queues", "4"]
        subprocess.run(
            [sys.executable, "-m", "tallymq.cli", *command],
            check=True,
            capture_output=True,
            timeout=60,
            env=environment(),
        )

    def run_lilei(self, death: str = "", transfers: int = TRANSFERS) -> subprocess.Popen[bytes]:
        """Starts Li Lei's bank; `death` says when it is killed."""
        return self.run("lilei.py", str(self.lilei), str(transfers), death)

    def run_sagas(self, death: str = "") -> subprocess.Popen[bytes]:
        """Starts the program of Li Lei's bank that sends sagas."""
        return self.run("refunds.py", str(self.lilei), str(SAGAS[-1]), death)

    def run_hanmeimei(self, death: str = "") -> subprocess.Popen[bytes]:
        """Starts Han Meimei's bank."""
        return self.run("hanmeimei.py", str(self.hanmeimei), death)

    def run(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a program of this folder, and give it the node's URL."""
        command = [sys.executable, str(HERE / program), f"tally://{self.node.address}", *arguments]
        variables = {**environment(), "PYTHONPATH": str(HERE)}
        started = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=self.log, stderr=self.log, env=variables)
        self.programs.append(started)
        return started

    def wait_death(self, program: subprocess.Popen[bytes], what: str) -> None:
        """Wait until the program exits. Raises RuntimeError unless SIGKILL ended it."""
        wait(what, lambda: program.poll() is not None)
        if program.returncode != -9:
            raise RuntimeError(f"{what}: it ended with {program.returncode} instead")

    def sent(self) -> int:
        """Count the transfers that Li Lei's bank has committed."""
        return ask(self.lilei, "SELECT count(*) FROM transfer")

    def was_delivered_twice(self, number: int) -> bool:
        """Return whether the client has logged that it skipped a duplicate of this transfer's message."""
        with contextlib.closing(sqlite3.connect(self.hanmeimei)) as connection:
            row = connection.execute("SELECT message_id FROM receipt WHERE number = ?", (number,)).fetchone()
        return row is not None and f"Message {row[0]} of transfers was done before" in self.said.read_text("utf-8")

    def received(self) -> int:
        """Count the transfers that Han Meimei's bank has credited."""
        return ask(self.hanmeimei, "SELECT count(*) FROM receipt")


def tell(demo: Demo) -> None:
    """Run and narrate the transfers and the crashes."""
    demo.make_banks()
    say(f"Two banks, two databases. Li Lei has {START_YUAN} yuan, Han Meimei has none.")
    say(f"A node is ready after {demo.node.start():.1f} s. {TRANSFERS} transfers of 100 yuan begin.")
    demo.make_topic("transfers")
    receiver = demo.run_hanmeimei("after:70")

    sender = demo.run_lilei("after:25")
    demo.wait_death(sender, "Li Lei's bank dies after the COMMIT of transfer 25")
    say("kill -9: Li Lei's bank, after its database committed transfer 25, before it could say so.")
    sender = demo.run_lilei("before:50")
    say("Li Lei's bank is back and goes on. It has no code for what was lost.")
    demo.wait_death(sender, "Li Lei's bank dies before the COMMIT of transfer 50")
    say("kill -9: Li Lei's bank, right before its database could commit transfer 50. Its half message is stored.")
    demo.run_lilei()
    say("Li Lei's bank is back, and does transfer 50 again from the start.")

    demo.wait_death(receiver, "Han Meimei's bank dies after the COMMIT of transfer 70")
    say("kill -9: Han Meimei's bank, after it credited transfer 70, before it could acknowledge.")
    demo.run_hanmeimei(f"after:{SAGAS[4]}")
    say("Han Meimei's bank is back. Transfer 70 will be delivered to it a second time.")

    wait("transfer 90", lambda: demo.sent() >= 90)
    demo.node.kill()
    say("kill -9: the node.")
    say(f"The node is back after {demo.node.start():.1f} s, with all it had promised.")
    wait("all transfers made", lambda: demo.sent() == TRANSFERS)
    say("All transfers are made. Whatever is open is being asked about.")
    wait("all transfers credited", lambda: demo.received() == TRANSFERS)
    wait("the second delivery of transfer 70", lambda: demo.was_delivered_twice(70))
    say("Transfer 70 was delivered twice. The second time it was recognised, acknowledged and not run.")


def tell_sagas(demo: Demo) -> None:
    """Run and narrate the transfers that may be declined. Han Meimei's bank is the last program that was started."""
    receiver = demo.programs[-1]
    demo.make_topic("bank-a.transfer.replies")
    say(f"{len(SAGAS)} more transfers begin, as sagas. Every second one goes to Lin Tao, whose account is closed.")
    sender = demo.run_sagas(f"after:{SAGAS[7]}")
    demo.wait_death(receiver, f"Han Meimei's bank dies after the COMMIT of transfer {SAGAS[4]}")
    say(f"kill -9: Han Meimei's bank, after it credited transfer {SAGAS[4]}, before its reply was visible.")
    demo.run_hanmeimei()
    demo.wait_death(sender, f"Li Lei's bank dies after the refund of transfer {SAGAS[7]}")
    say(f"kill -9: Li Lei's bank, after it refunded transfer {SAGAS[7]}, before it could acknowledge the reply.")
    demo.run_sagas()
    ended = "SELECT count(*) FROM tallymq_saga WHERE state IN ('done', 'failed')"
    wait("all sagas to end", lambda: ask(demo.lilei, ended) == len(SAGAS))
    refunds = ask(demo.lilei, "SELECT count(*) FROM refund")
    say(f"Both are back. {demo.received() - TRANSFERS} sagas were credited, and {refunds} declined and refunded.")


def transactions(address: str) -> list[admin_pb2.Transaction]:
    """List every transaction on the node."""
    found: list[admin_pb2.Transaction] = []
    after = b""
    with grpc.insecure_channel(address) as channel:
        admin = admin_pb2_grpc.AdminStub(channel)
        while True:
            request = admin_pb2.ListTransactionsRequest(limit=1000, after=after)
            reply = admin.ListTransactions(request, timeout=20)
            found += reply.transactions
            after = reply.next
            if not after:
                return found


def none_in_doubt(address: str) -> bool:
    """Return whether every transaction is decided."""
    return all(one.state != admin_pb2.TRANSACTION_STATE_IN_DOUBT for one in transactions(address))


def balances(lilei: Path, hanmeimei: Path) -> tuple[int, int]:
    """Return the yuan in each bank."""
    return ask(lilei, "SELECT sum(balance) FROM account"), ask(hanmeimei, "SELECT sum(balance) FROM account")


def numbers(database: Path, table: str) -> list[int]:
    """Return the transfers that a table lists."""
    with contextlib.closing(sqlite3.connect(database, timeout=30)) as connection:
        return sorted(number for (number,) in connection.execute(f"SELECT number FROM {table}"))


def is_exact(lilei: Path, hanmeimei: Path) -> bool:
    """Return whether both balances are exact, and each transfer was made, and credited or refunded, once."""
    made, refunded = list(range(1, SAGAS.stop)), list(SAGAS[1::2])
    credited = [number for number in made if number not in refunded]
    found = numbers(lilei, "transfer"), numbers(lilei, "refund"), numbers(hanmeimei, "receipt")
    moved = 100 * len(credited)
    return balances(lilei, hanmeimei) == (START_YUAN - moved, moved) and found == (made, refunded, credited)


def ranges(numbers: list[int]) -> str:
    """Format numbers as ranges, such as "1-24, 26-120"."""
    parts: list[list[int]] = []
    for number in sorted(numbers):
        if parts and number == parts[-1][-1] + 1:
            parts[-1][1:] = [number]
        else:
            parts.append([number])
    return ", ".join("-".join(map(str, part)) for part in parts)


def tell_decisions(demo: Demo) -> int:
    """Print how each transaction was decided. Return how many were decided by a check."""
    wait("nothing in doubt", lambda: none_in_doubt(demo.node.address))
    with contextlib.closing(sqlite3.connect(demo.hanmeimei)) as connection:
        number_of = {
            message: number for number, message in connection.execute("SELECT number, message_id FROM receipt")
        }
    decided: dict[tuple[str, str], list[int]] = {}
    for one in transactions(demo.node.address):
        state = "committed" if one.state == admin_pb2.TRANSACTION_STATE_COMMITTED else "rolled back"
        # A rolled-back transaction has no receipt, so it is listed as transfer 0.
        decided.setdefault((state, one.decided_by), []).append(number_of.get(one.transaction_id.hex(), 0))
    print("\n  Who decided each transaction:")
    for (state, by), those in sorted(decided.items()):
        which = f"transfers {ranges(those)}" if any(those) else "what never was a transfer"
        print(f"  {len(those):4} {state} by {by}: {which}")
    print()
    return sum(len(those) for (_, by), those in decided.items() if by == "check")


def judge(demo: Demo, checked: int) -> bool:
    """Print the final balances. Return whether the result is correct."""
    lilei, hanmeimei = balances(demo.lilei, demo.hanmeimei)
    print(f"\n  Li Lei has {lilei} yuan, Han Meimei has {hanmeimei}, together {lilei + hanmeimei}.")
    good = is_exact(demo.lilei, demo.hanmeimei) and checked >= 2
    print("  Every yuan is where it belongs.\n" if good else "  THIS IS WRONG.\n")
    return good


def main() -> int:
    """Run the demo and return its exit code."""
    with tempfile.TemporaryDirectory(prefix="tallymq-demo-") as folder:
        demo = Demo(Path(folder))
        try:
            tell(demo)
            checked = tell_decisions(demo)
            tell_sagas(demo)
            good = judge(demo, checked)
        except (TimeoutError, RuntimeError) as error:
            print(f"{error}\n{demo.said.read_text(encoding='utf-8', errors='replace')}")
            return 1
        finally:
            demo.end()
        say("done.")
        return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())

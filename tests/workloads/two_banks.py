"""Two banks on PostgreSQL and MariaDB exchange money while every component is killed and an auditor checks both.

`make bank` runs 10,000 transfers; `make bank LONG=1` runs 100,000 with 504 kills. MODE=outbox or MODE=relay makes
both banks send in that way and receive with group commit. Except with the relay, a quarter of the transfers are sagas,
which are refunded if the account is closed or the credit times out. GO=teller, GO=clerk or GO=both puts the Go
library at that end of both banks, and leaves out the sagas. JAVA and NODE do the same with their libraries.
"""

import argparse
import random
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from tallymq import Tally
from tallymq.cli.exits import Exit
from tests.support import java, nodejs
from tests.support.programs import need_databases
from tests.support.restartable import Restartable
from tests.support.toolchains import GO_LIBRARY, go
from tests.support.waiting import wait_for
from tests.workloads.bank_books import ACCOUNTS, CLOSED_EVERY, ERRORS, START_YUAN, Books, Totals, move
from tests.workloads.between_banks import BetweenBanks, between_banks
from tests.workloads.transaction_states import decided, is_anything_in_doubt

NODES = ("node-1", "node-2", "node-3")
PARTS = (*NODES, "producer", "consumer", "PostgreSQL", "MariaDB", "everything")
MODES = ("half", "outbox", "relay")
"""How a bank sends. In any mode but the first, it also receives with group commit."""
ROLES = {"teller": ("teller",), "clerk": ("clerk",), "both": ("teller", "clerk")}
"""The programs of a bank that each value of GO, JAVA or NODE replaces."""
GROUP_COMMIT = 50
RELAYS_EACH = 2
WORKERS_EACH = 4
PROGRESS_S = 300.0
LOOK_PAUSE_S = 0.2


@dataclass
class Outcome:
    """The final state of a run. `wrong` has one line per violation."""

    made: int
    refused: int
    decided: Counter[str]
    looks: int
    wrong: list[str]
    kills: Counter[str] = field(default_factory=Counter)
    settled_s: float = 0.0
    refunded: int = 0
    undone: int = 0
    """The refunded transfers that had been credited."""


class Bank:
    """One bank: its database, and its sending and receiving programs."""

    def __init__(self, books: Books, url: str, log: IO[bytes], programs: str = "bank", mode: str = "half") -> None:
        """Use the modules `programs`_teller and `programs`_clerk, which reach the broker at `url`."""
        self.books = books
        other = "mysql" if books.kind == "postgresql" else "postgresql"
        topics = f"to-{other}", f"to-{books.kind}"
        teller = [url, topics[0], *books.arguments, str(WORKERS_EACH)]
        self.teller = Restartable(f"tests.workloads.{programs}_teller", teller, log)
        self.clerk = Restartable(f"tests.workloads.{programs}_clerk", [url, topics[1], *books.arguments], log)
        self.teller.environment["BANK_MODE"] = mode
        self.clerk.environment["BANK_GROUP_COMMIT"] = str(0 if mode == "half" else GROUP_COMMIT)
        self.relays = [
            Restartable("tallymq.cli", ["relay", books.url, "--server", url], log)
            for _ in range(RELAYS_EACH if mode == "relay" else 0)
        ]
        self.programs = [self.teller, self.clerk, *self.relays]
        self.allowed = 0

    def allow(self, transfers: int) -> None:
        """Let the bank process all transfers up to this number."""
        self.allowed = transfers
        self.teller.tell(str(transfers))

    def start_teller(self) -> None:
        """Start the sending program and repeat its transfer limit."""
        self.teller.start()
        self.allow(self.allowed)

    def start(self) -> None:
        """Start all of the bank's programs."""
        for program in self.programs:
            program.start()
        self.allow(self.allowed)

    def kill(self) -> None:
        """Kill all of the bank's programs."""
        for program in self.programs:
            program.kill()

    def expect_alive(self) -> None:
        """Raise RuntimeError if one of the bank's programs has exited, except a relay that started in an outage."""
        for relay in self.relays:
            relay.restart_after(Exit.UNAVAILABLE)
        for program in self.programs:
            program.expect_alive()

    def done(self) -> int:
        """Count the transfers made or declined, or return -1 while the database is down."""
        self.expect_alive()
        try:
            return self.books.done()
        except ERRORS:
            return -1


class Watch(threading.Thread):
    """Audits both banks throughout the run: the balances plus the money in flight must stay constant."""

    def __init__(self, first: Books, second: Books) -> None:
        super().__init__(daemon=True)
        self.looks = 0
        self.pause_s = LOOK_PAUSE_S
        self.wrong: list[str] = []
        self._banks = first, second
        self._ended = threading.Event()

    def run(self) -> None:
        """Audit until `end` is called."""
        while not self._ended.wait(self.pause_s):
            try:
                self.look()
            except ERRORS:
                continue  # A database is down: skip this audit.

    def look(self) -> None:
        """Audit once, reading the first bank before and after the second: no money may arrive before it is sent."""
        first, second = self._banks
        before, other, after = first.totals(), second.totals(), first.totals()
        self.looks += 1
        self.wrong += [f"{bank} is not sound" for bank in (before, other, after) if not bank.is_sound]
        kept_by_first, kept_by_second = before.received - after.undone, other.received - other.undone
        if kept_by_first > other.sent - other.refunded or kept_by_second > after.sent - before.refunded:
            self.wrong.append(f"money arrived that was not sent: {before}, {other}, {after}")

    def end(self) -> None:
        """Stop auditing."""
        self._ended.set()
        self.join()


class Run:
    """Controls the two banks and the cluster, and injects the faults."""

    def __init__(self, place: BetweenBanks, modes: Sequence[str] = ("half", "half"), sagas: bool = False) -> None:
        self.has_sagas = sagas
        self.cluster = place.cluster
        self.servers = {"PostgreSQL": place.postgres, "MariaDB": place.mariadb}
        books = Books("postgresql", place.postgres.url), Books("mysql", str(place.mariadb.port))
        self.banks = tuple(
            Bank(one, place.cluster.url, place.log, mode=mode) for one, mode in zip(books, modes, strict=True)
        )
        self.watch = Watch(*books)
        self.kills: Counter[str] = Counter()
        self.last_fault = time.monotonic()

    def use_go(self, roles: Sequence[str], folder: Path) -> None:
        """Build the bank in Go, and let it take these roles at both banks."""
        program = str(folder / "bank")
        go(GO_LIBRARY / "integration", "build", "-o", program, "./bank")
        self.use_program(roles, [program])

    def use_program(self, roles: Sequence[str], command: Sequence[str]) -> None:
        """Let a program take these roles at both banks."""
        for bank in self.banks:
            for role in roles:
                getattr(bank, role).run_instead(*command, role)

    def set_up(self) -> None:
        """Create the tables and topics, and start the programs and the auditor."""
        for bank in self.banks:
            bank.books.make()
            self.cluster.create_topic(f"to-{bank.books.kind}", 8)
            if self.has_sagas:
                self._set_up_sagas(bank)
        for bank in self.banks:
            bank.start()
        self.watch.start()

    def _set_up_sagas(self, bank: Bank) -> None:
        bank.books.close_accounts()
        for topic in (f"to-{bank.books.kind}.undo", f"teller-{bank.books.kind}.transfer.replies"):
            self.cluster.create_topic(topic, 8)
        bank.teller.environment["BANK_SAGAS"] = bank.clerk.environment["BANK_SAGAS"] = "1"

    def end(self) -> None:
        """Stop the programs and the auditor."""
        if self.watch.is_alive():
            self.watch.end()
        for bank in self.banks:
            bank.kill()

    def allow(self, transfers: int) -> None:
        """Let the banks process this many transfers in total."""
        for bank in self.banks:
            bank.allow(transfers // 2)

    def done(self) -> int:
        """Count the transfers made or declined at both banks, or return -1 while one is down."""
        counts = [bank.done() for bank in self.banks]
        return sum(counts) if min(counts) >= 0 else -1

    def kill(self, part: str, chooser: random.Random) -> None:
        """Kill a component with SIGKILL and restart it."""
        self.kills[part] += 1
        self.last_fault = time.monotonic()
        if part == "everything":
            self._kill_everything()
        elif part in NODES:
            self._kill_nodes(part)
        elif part in self.servers:
            self._kill_servers(part)
        elif part == "relay":
            for relay in [chooser.choice(bank.relays) for bank in self.banks if bank.relays]:
                relay.kill()
                relay.start()
        else:
            bank = chooser.choice(self.banks)
            (bank.teller if part == "producer" else bank.clerk).kill()
            (bank.start_teller if part == "producer" else bank.clerk.start)()

    def _kill_everything(self) -> None:
        for bank in self.banks:
            bank.kill()
        for node in self.cluster.nodes:
            node.kill()
        self._kill_servers(*self.servers)
        self._kill_nodes(*NODES)
        for bank in self.banks:
            bank.start()

    def _kill_servers(self, *names: str) -> None:
        for name in names:
            self.servers[name].kill()
        for name in names:
            self.servers[name].start()
            self.servers[name].wait_ready()

    def _kill_nodes(self, *names: str) -> None:
        nodes = [self.cluster.node(name) for name in names]
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()

    def settle(self, transfers: int, timeout_s: float) -> float:
        """Wait until all transfers are processed, credited and decided. Return the seconds since the last kill.

        Raises RuntimeError as soon as a bank's program has exited.
        """
        deadline = self.last_fault + timeout_s

        def wait(what: str, condition: Callable[[], bool]) -> None:
            def look() -> bool:
                for bank in self.banks:
                    bank.expect_alive()
                return condition()

            wait_for(what, look, max(1.0, deadline - time.monotonic()))

        wait("all transfers made or refused", lambda: self.done() == transfers // 2 * 2)
        wait("all money to arrive or come back", self._has_all_arrived)
        wait("nothing in doubt", lambda: not is_anything_in_doubt(self.cluster))
        return time.monotonic() - self.last_fault

    def _has_all_arrived(self) -> bool:
        totals: list[Totals] = [bank.books.totals() for bank in self.banks]
        in_flight = sum(bank.sent - bank.refunded - bank.received + bank.undone for bank in totals)
        return in_flight == 0 and not any(bank.open_sagas for bank in totals)

    def _stored(self, topic: str) -> int:
        certificates = self.cluster.nodes[0].certificates
        with Tally(self.cluster.url, tls=certificates and certificates.tls) as tally:
            return tally.admin.describe_topic(topic).messages

    def outcome(self, settled_s: float) -> Outcome:
        """Compares the books, transfer by transfer."""
        wrong = [] if self.watch.is_alive() else ["the looks at both banks ended before the run did"]
        self.watch.end()
        wrong += self.watch.wrong
        here, there = (bank.books for bank in self.banks)
        made = 0
        for sender, receiver in ((here, there), (there, here)):
            sent, received = sender.transfers(), receiver.receipts()
            made += len(sent)
            # The inbox would hide a message that a relay sent twice.
            if (stored := self._stored(f"to-{receiver.kind}")) != len(sent):
                wrong.append(f"{stored} messages for {len(sent)} transfers to {receiver.kind}")
            wrong += [f"{number} credited twice at {receiver.kind}" for number in twice(received)]
            wrong += self._not_ended_once(sender, receiver)
            wrong += [
                f"{one} credited at {receiver.kind}, not sent so" for one in received if sent.get(one[0]) != one[1]
            ]
        together = sum(bank.books.totals().balance for bank in self.banks)
        if together != 2 * ACCOUNTS * START_YUAN:
            wrong.append(f"{together} yuan in both banks together")
        done = sum(bank.books.totals().done for bank in self.banks)
        outcome = Outcome(made, done - made, decided(self.cluster), self.watch.looks, wrong, self.kills, settled_s)
        outcome.refunded, outcome.undone = len(here.refunds() + there.refunds()), len(here.undone() + there.undone())
        return outcome

    def _not_ended_once(self, sender: Books, receiver: Books) -> list[str]:
        """Name the transfers that were not either credited or refunded, once, and the credits to closed accounts."""
        received, refunds, undone = Counter(receiver.receipts()), Counter(sender.refunds()), Counter(receiver.undone())
        wrong = [f"{one} undone at {receiver.kind}, but not credited" for one in undone - received]
        for one in sender.transfers().items():
            if (kept := received[one] - undone[one]) + refunds[one] != 1:
                wrong.append(f"{one} credited {kept} times at {receiver.kind}, and refunded {refunds[one]} times")
            if self.has_sagas and received[one] and move(one[0]).payee % CLOSED_EVERY == 0:
                wrong.append(f"{one} credited to a closed account at {receiver.kind}")
        return wrong


def twice(received: list[tuple[int, int]]) -> list[int]:
    """Transfers that were credited more than once."""
    return [number for number, count in Counter(number for number, _ in received).items() if count > 1]


def parts_of(modes: Sequence[str]) -> tuple[str, ...]:
    """Return the components that run in these modes."""
    return (*PARTS, "relay") if "relay" in modes else PARTS


def schedule(parts: Sequence[str], rounds: int, chooser: random.Random) -> list[str]:
    """Return each component `rounds` times, in random order."""
    return [part for _ in range(rounds) for part in chooser.sample(parts, len(parts))]


def leave_alone(_run: Run) -> None:
    """Does nothing to the banks."""


def run(
    folder: Path,
    transfers: int,
    rounds: int,
    seed: int,
    settle_s: float,
    meddle: Callable[[Run], None] = leave_alone,
    modes: Sequence[str] = ("half", "half"),
    in_go: Sequence[str] = (),
    in_java: Sequence[str] = (),
    in_node: Sequence[str] = (),
) -> Outcome:
    """Run the workload, in one mode per bank. `meddle` is called once all has settled. Raises TimeoutError."""
    chooser = random.Random(seed)
    with between_banks(folder) as place:
        banks = Run(place, modes, sagas="relay" not in modes and not (in_go or in_java or in_node))
        if in_go:
            banks.use_go(in_go, folder)
        if in_java:
            banks.use_program(in_java, java.program("programs.Bank"))
        if in_node:
            banks.use_program(in_node, nodejs.program("bank"))
        # An audit reads every row, and would take the CPU from a large run.
        banks.watch.pause_s *= max(1, transfers / 10_000)
        return drive(banks, transfers, schedule(parts_of(modes), rounds, chooser), chooser, settle_s, meddle)


def drive(
    banks: Run,
    transfers: int,
    parts: Sequence[str],
    chooser: random.Random,
    settle_s: float,
    meddle: Callable[[Run], None] = leave_alone,
) -> Outcome:
    """Make the transfers while killing the parts in order. Raises TimeoutError."""
    began = time.monotonic()
    try:
        banks.set_up()
        for number, part in enumerate(parts, start=1):
            before, after = (transfers * at // (len(parts) + 1) for at in (number, number + 1))
            # Release transfers in stages, so that some remain for each kill however long restarts take.
            banks.allow(after)
            wait_for(
                f"{before} transfers", lambda before=before: banks.done() >= before // 2 * 2, PROGRESS_S, LOOK_PAUSE_S
            )
            banks.kill(part, chooser)
            print(
                f"{time.monotonic() - began:6.1f} s  kill -9 no. {number}: {part}, at {before} transfers",
                flush=True,
            )
        banks.allow(transfers)
        settled_s = banks.settle(transfers, settle_s)
        meddle(banks)
        return banks.outcome(settled_s)
    finally:
        banks.end()


def report(outcome: Outcome) -> int:
    """Print the outcome and return the exit code, which is 1 on a violation."""
    print(f"\n  {outcome.made} transfers made, {outcome.refused} refused and rolled back")
    print(f"  {outcome.refunded} were refunded, {outcome.undone} of them after their credit was undone")
    for name, count in sorted(outcome.decided.items()):
        print(f"  {count:6} {name}")
    print(f"  kills: {dict(outcome.kills)}")
    print(
        f"  all settled {outcome.settled_s:.1f} s after the last fault; {outcome.looks} looks at both banks meanwhile"
    )
    for line in outcome.wrong[:20]:
        print(f"  WRONG: {line}")
    print("  THIS IS WRONG." if outcome.wrong else "  Every yuan is where it belongs, and was all the time.")
    return 1 if outcome.wrong else 0


def main() -> int:
    """Return exit code 1 if money is missing, or a transfer was applied twice or not at all."""
    parser = argparse.ArgumentParser(prog="make bank")
    parser.add_argument("--long", action="store_true", help="100,000 transfers, 504 kills")
    parser.add_argument("--mode", choices=MODES, default="half", help="how both banks send")
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--go", choices=ROLES, help="which programs use the Go library")
    parser.add_argument("--java", choices=ROLES, help="which programs use the Java library")
    parser.add_argument("--node", choices=ROLES, help="which programs use the Node.js package")
    options = parser.parse_args()
    in_java = ROLES.get(options.java, ())
    in_node = ROLES.get(options.node, ())
    if "teller" in (*in_java, *in_node) and options.mode == "outbox":
        parser.error("the tellers in Java and Node.js have no outbox shipper")
    in_go = ROLES.get(options.go, ())
    if "teller" in in_go and options.mode != "half":
        parser.error("the teller in Go sends only half messages")
    need_databases()
    seed = options.seed if options.seed is not None else random.SystemRandom().randrange(1 << 32)
    transfers, rounds = (100_000, 63) if options.long else (10_000, 7)
    print(f"seed {seed}")
    with tempfile.TemporaryDirectory(prefix="tallymq-bank-") as folder:
        outcome = run(
            Path(folder),
            transfers,
            rounds,
            seed,
            settle_s=600.0,
            modes=[options.mode] * 2,
            in_go=in_go,
            in_java=in_java,
            in_node=in_node,
        )
    return report(outcome)


if __name__ == "__main__":
    sys.exit(main())

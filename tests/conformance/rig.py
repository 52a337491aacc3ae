"""What a scenario works with: the client's program, its broker and database, and the links between them."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tests.conformance.broker import NEVER_MS, Broker, label_of
from tests.conformance.database import Database
from tests.conformance.faults import AFTER_COMMIT, Breakpoint, Link
from tests.conformance.program import Program, Transaction

CHECK_AFTER_MS = 2_000
"""For scenarios that need checks. On a busy machine a check may then abort any transaction, which they tolerate."""
STEPS_MAX = 32
POLL_S = 0.15
UNSHIPPED = "SELECT id FROM tallymq_messages UNION ALL SELECT row_id FROM tallymq_outbox"


@dataclass
class Rig:
    program: Program
    broker: Broker
    database: Database
    broker_link: Link
    database_link: Link
    is_serving: bool = False
    bypasses_database_link: bool = False
    is_relayed: bool = False
    """Whether the service starts in relay mode."""

    def start(self, database: Database | None = None, *, has_database: bool = True, **settings: object) -> None:
        """Start the service. By default no check comes and no lease ends, so neither can cover for the client."""
        expect("the error of the start", self.try_start(database, has_database=has_database, **settings), "")

    def try_start(self, database: Database | None = None, *, has_database: bool = True, **settings: object) -> str:
        """Like `start`, but return the error of a start that fails."""
        database = database or self.database
        defaults = {
            "node": self.broker_link.proxy.address,
            "database": {
                "kind": database.dialect.kind,
                "host": "127.0.0.1",
                "port": database.server.port if self.bypasses_database_link else self.database_link.proxy.port,
                "user": database.user,
                "name": database.name,
            },
            "service": self.broker.group,
            "topic": self.broker.incoming,
            "workers": 4,
            "pool_size": 8,
            "lease_ms": NEVER_MS,
            "check_after_ms": NEVER_MS,
            "heartbeat_ms": 10_000,
        }
        if not has_database:
            defaults["database"] = None
        if self.is_relayed:
            defaults["mode"] = "relay"
        self.program.launch()
        self.program.forget(event="log")
        self.program.send("start", **defaults | settings)
        take = self.program.take
        result = self.program.wait_for("the start", lambda: take(event="started") or take(event="start_failed"))
        self.is_serving = result["event"] == "started"
        return "" if self.is_serving else result["error"]

    def stop(self) -> None:
        self.program.send("stop")
        self.wait_stopped()

    def wait_stopped(self, handle: Callable[[Transaction], None] | None = None) -> None:
        self.handle_until("the service to stop", lambda: self.program.take(event="stopped"), handle or self.forward)
        self.is_serving = False

    def wait_for(self, what: str, look: Callable[[], object]) -> None:
        """Wait for a state of the broker or the database."""
        self.program.wait_for(what, look, POLL_S)

    def transfer(self, label: str, key: str = "") -> Transaction:
        """Run a sender's whole transaction, with one row and one message."""
        sender = self.program.begin(label)
        sender.apply(self.broker.outgoing, key=key)
        sender.outcome()
        return sender

    def deliver(self, label: str) -> Transaction:
        """Send a message to the client, and return its handler's transaction."""
        self.broker.send(label)
        return self.program.handler(label=label)

    def forward(self, handler: Transaction) -> None:
        handler.apply(self.broker.outgoing)

    def handle_until(self, what: str, look: Callable[[], object], handle: Callable[[Transaction], None]) -> None:
        def handle_and_look() -> object:
            if handler := self.program.take_handler():
                handle(handler)
                return False
            return look()

        self.program.wait_for(what, handle_and_look, POLL_S / 2)

    def drain(self, handle: Callable[[Transaction], None] = Transaction.apply, topic: str = "") -> None:
        """Drive each call of the handler with `handle`, until the group has finished all messages."""
        topic = topic or self.broker.incoming
        self.handle_until("the group to finish its messages", lambda: self.broker.is_drained(topic), handle)

    def run_to(self, step: float, transaction: Transaction, key: str = "") -> Breakpoint:
        """Write, publish and return, but hold the database connection at this step after the write."""
        label = transaction.label
        self.database_link.look_for(f"'{label}'")
        expect("the error of an INSERT", transaction.write(), None)
        point = Breakpoint(step, has_committed=lambda: label in self.database.effects())
        self.database_link.set_breakpoint(point)
        transaction.send("publish", topic=self.broker.outgoing, key=key or label, label=label)
        self.program.wait_for(f"step {step} of {label}", lambda: self._advance(transaction) or point.is_reached)
        if not point.is_reached:
            point.release()
        return point

    def run_to_next_request(self, held: Breakpoint, transaction: Transaction) -> Breakpoint:
        """Release the request at which a transaction is held, and hold its next one, unless it ends first."""
        point = Breakpoint(1, has_committed=lambda: False)
        self.database_link.set_breakpoint(point)
        held.release()
        self.program.wait_for("the next request", lambda: self._advance(transaction) or point.is_reached)
        return point

    def finish(self, sender: Transaction) -> None:
        """Let a sender from `run_to` end, once its breakpoint is released."""
        self.program.wait_for(f"the end of {sender.label}", lambda: self._advance(sender))

    def _advance(self, transaction: Transaction) -> bool:
        if ready := transaction.take_ready():
            transaction.send("throw" if ready.get("error") else "return")
        return transaction.is_over()

    def at_each_step(self, begin: Callable[[str], Transaction]) -> Iterator[tuple[Transaction, Breakpoint]]:
        """Yield a transaction that is held at step 1, another at step 2, and so on up to the reply to COMMIT."""
        self.transfer("warm-up")  # A client may serialize its first transactions while it identifies the database.
        for step in range(1, STEPS_MAX):
            transaction = begin(f"step-{step}")
            point = self.run_to(step, transaction)
            yield transaction, point
            if point.is_after_commit:
                return
        raise AssertionError(f"no transaction has committed within {STEPS_MAX} requests and replies")

    def commit_unawares(self, begin: Callable[[str], Transaction], label: str) -> tuple[Transaction, Breakpoint]:
        """Return a transaction that has committed, while the reply to its COMMIT is held."""
        for number in range(3):
            transaction = begin(f"{label}-{number}")
            point = self.run_to(AFTER_COMMIT, transaction)
            if point.is_reached:
                return transaction, point
        raise AssertionError("three ordinary transactions have failed")

    def published(self) -> list[str]:
        """Wait until nothing is in doubt or unshipped, and return the labels of the client's visible messages."""
        if self.is_relayed:
            self.wait_for("the relay to ship all rows", lambda: not self.database.run(UNSHIPPED))
        self.wait_for("a decision of each transaction", lambda: not self.broker.transactions("in_doubt"))
        return [label_of(message) for message in self.broker.stored(self.broker.outgoing)]

    def expect_agreement(self, *senders: Transaction) -> None:
        """Check that there is one message for each row and no other, and that these senders were told the truth."""
        outcomes = {sender.label: sender.outcome() for sender in senders}
        messages = sorted(self.published())
        rows = sorted(self.database.effects())
        assert messages == rows, f"the rows are {rows}, but the messages are {messages}"
        for label, outcome in outcomes.items():
            truth = "committed" if label in rows else "failed"
            assert outcome in {truth, "unknown"}, f"{label} has {truth}, but its outcome is {outcome}"

    def expect_handled(self, *labels: str, dead: tuple[str, ...] = ()) -> None:
        """Check that exactly these rows and these dead letters exist."""
        letters = self.broker.dead_letters()
        assert sorted(letters) == sorted(dead), f"the dead letters are {letters}, but should be {list(dead)}"
        expect("the rows", sorted(self.database.effects()), sorted(labels))


def expect(what: str, found: object, wanted: object) -> None:
    assert found == wanted, f"{what}: expected {wanted}, found {found}"


@dataclass(frozen=True)
class Scenario:
    play: Callable[[Rig], str | None]
    """May return a measurement, which the verdict shows."""
    rule: str
    """An anchor in the page of its level."""
    feature: str = ""
    """An optional feature of the client that the scenario needs."""
    database: str = ""
    """The only database on which the scenario has a meaning, if there is one."""
    is_slow: bool = False
    """Whether this repository's CI leaves the scenario to the soak."""

    @property
    def name(self) -> str:
        return self.play.__name__


def scenario(
    rule: str, feature: str = "", *, database: str = "", is_slow: bool = False
) -> Callable[[Callable[[Rig], str | None]], Scenario]:
    return lambda play: Scenario(play, rule, feature, database, is_slow)

"""Steps that several scenarios of this level share."""

import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from tests.conformance.broker import NEVER_MS
from tests.conformance.program import Event, Transaction
from tests.conformance.rig import Rig, expect

LEASE_MS = 10_000
"""For scenarios that break connections: a delivery that is lost on its way comes again when its lease ends."""
TIMEOUT_MS = NEVER_MS // 12
"""Outlasts the runner's patience, so no timeout can cover for the client."""


def expect_committed(*senders: Transaction) -> None:
    for sender in senders:
        expect(f"the outcome of {sender.label}", sender.outcome(), "committed")


def apply_in_first_attempt(handler: Transaction) -> None:
    expect(f"the attempt of {handler.label}", handler.attempt, 1)
    handler.apply()


def publish_at_once(rig: Rig, senders: Sequence[Transaction]) -> None:
    """Let open transactions write, publish and return, without waiting for any of them."""
    for sender in senders:
        expect("the error of an INSERT", sender.write(), None)
    for sender in senders:
        sender.send("publish", topic=rig.broker.outgoing, key=sender.label, label=sender.label)
        sender.send("return")


def logged_texts(rig: Rig, **fields: object) -> list[str]:
    return [event["text"] for event in rig.program.peek_all(event="log", **fields)]


def wait_health(rig: Rig, what: str, holds: Callable[[Event], object]) -> None:
    """Wait for a state of the client's health. The client must be live all the while."""

    def look() -> object:
        health = rig.program.health()
        assert health["live"], f"the client is not live, although no restart would help: {health}"
        return holds(health)

    rig.wait_for(f"health to show {what}", look)


def wait_ready(rig: Rig) -> None:
    wait_health(rig, "readiness", lambda health: health["ready"] and not health["problems"])


def wait_problem(rig: Rig, cause: str) -> None:
    def names_cause(health: Event) -> bool:
        return not health["ready"] and any(cause in problem.lower() for problem in health["problems"])

    wait_health(rig, f"a problem with the {cause}", names_cause)


@contextmanager
def relay(rig: Rig, arguments: Sequence[str] = ()) -> Iterator[None]:
    """Run the service's relay, or else `tallymq` with these arguments."""
    usual = ["--server", rig.broker_link.proxy.address, "relay", rig.database.url, "--group", rig.broker.group]
    words = arguments or usual
    with (
        rig.program.log.open("ab") as log,
        subprocess.Popen([sys.executable, "-P", "-m", "tallymq.cli", *words], stdout=log, stderr=log) as process,
    ):
        try:
            yield
        finally:
            process.kill()

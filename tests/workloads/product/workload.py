"""The interface of a workload, and the threads that its clients run on."""

import logging
import random
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from typing import ClassVar

from tallymq import Message
from tests.cluster.deployment import Deployment
from tests.support.waiting import wait_for
from tests.workloads.product.ledger import Ledger, check

SETTLE_S = 300.0
POLL_S = 1.0
ROLL_BACK_EVERY = 5

log = logging.getLogger("workload")


def verdicts() -> Iterator[tuple[int, str]]:
    """Number a sender's transactions, and say how each is to end. A body starts with that word, for the checks."""
    return ((number, "commit" if number % ROLL_BACK_EVERY else "rollback") for number in count(1))


class Threads:
    """Threads that each repeat a step."""

    def __init__(self) -> None:
        self.stopping = threading.Event()
        self._threads: list[threading.Thread] = []
        self._failure: Exception | None = None

    def repeat(self, step: Callable[[], object], pause_s: float = 0.0) -> None:
        """Call `step` until `stop`, with random pauses that average `pause_s`."""

        def run() -> None:
            try:
                while not self.stopping.wait(random.uniform(0, 2 * pause_s)):
                    step()
            except Exception as error:
                log.exception("a client failed")
                self._failure = error

        self._threads.append(threading.Thread(target=run, daemon=True))
        self._threads[-1].start()

    def expect_running(self) -> None:
        """Raise what a step has raised."""
        if self._failure is not None:
            raise self._failure

    def stop(self) -> None:
        """Wait for the steps in progress. Raises TimeoutError."""
        self.stopping.set()
        wait_for("the clients' last calls", lambda: not any(each.is_alive() for each in self._threads), SETTLE_S)
        self.expect_running()


class Workload(ABC):
    """The clients of one feature. A run calls `start`, injects its faults, and calls `stop`, `settle` and `check`."""

    name: ClassVar[str]
    remark = ""
    """Further figures for the report."""

    def __init__(self, deployment: Deployment, resources: ExitStack, rate: float) -> None:
        """`resources` is closed after the check. `rate` is the number of sends per second, at most."""
        self.deployment = deployment
        self.site = deployment.site
        self.folder = deployment.field.folder / self.name
        self.folder.mkdir()
        self.resources = resources
        self.pause_s = 1 / rate
        self.ledgers: list[Ledger] = []
        self.senders, self.receivers = Threads(), Threads()
        resources.callback(self.senders.stopping.set)
        resources.callback(self.receivers.stopping.set)

    @abstractmethod
    def start(self) -> None:
        """Create the topics and the user, and start sending and receiving."""

    def stop(self) -> None:
        """Stop sending. Consumers and the answers to checks go on."""
        self.senders.stop()

    def settle(self) -> None:
        """Wait until all is delivered, or for so long that `check` may call it lost, and read the topics."""
        for ledger in self.ledgers:
            try:
                wait_for(ledger.topic, lambda ledger=ledger: self._is_delivered(ledger), SETTLE_S, POLL_S)
            except TimeoutError:
                ledger.stored = self.read(ledger)
        self.receivers.stop()

    def check(self) -> list[str]:
        """Return one line for each violation."""
        return [line for ledger in self.ledgers for line in check(ledger)]

    def expect_running(self) -> None:
        """Raise an exception if a client has failed."""
        self.senders.expect_running()
        self.receivers.expect_running()

    def read(self, ledger: Ledger) -> list[str]:
        """Return the bodies in the topic that the consumer reads."""
        return [self.body_of(message) for message in self.site.read(ledger.topic)]

    def body_of(self, message: Message) -> str:
        """Return what the ledger calls a message."""
        return message.body.decode(errors="replace")

    def add_topic(self, ledger: Ledger, order: str | None = None) -> Ledger:
        """Create the topic of a ledger, with a queue on each shard."""
        self.site.admin.create_topic(ledger.topic, queues=4, order=order, spread=True)
        self.ledgers.append(ledger)
        return ledger

    def _is_delivered(self, ledger: Ledger) -> bool:
        self.expect_running()
        if not ledger.undelivered():
            ledger.stored = self.read(ledger)
        return not ledger.undelivered()

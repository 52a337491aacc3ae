"""A producer that publishes and runs transactions at a steady rate, recording the outcomes in a history.

`python -m tests.workloads.producing --url URL --topic NAME --queues N --rate R --name NAME --history FILE
[--certificates FOLDER/NAME]`
"""

import argparse
import asyncio
import random
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from tallymq import AlreadyCommitted, AlreadyRolledBack, AsyncHalf, AsyncTally, HalfMessage, TallyError
from tallymq import Decision as Answer
from tallymq._base.records import queue_of_key
from tests.support.secure import parse
from tests.workloads.bodies import digest, id_of, make_body, now_us, verdict
from tests.workloads.generator import REAL, RECENT_MAX, Fate, Steps, Work
from tests.workloads.history import Check, Decide, Decision, Message, Outcome, Prepare, Publish
from tests.workloads.orders import Orders
from tests.workloads.recorder import Recorder

BURSTS_PER_S = 10
IN_FLIGHT_MAX = 400
TIMEOUT_S = 8.0
REPEATS_MAX = 3
CLIENTS = 8
"""Each has its own streams, like the workers of one service, so that the leaders join their frames."""
MIXED_EVERY = 4
"""One burst in so many has all kinds of work and all queues. Each of the others has one kind of work for one queue,
because a leader joins only such frames, and only if at least three of them arrive together."""

OTHER = {Decision.COMMITTED: Decision.ROLLED_BACK, Decision.ROLLED_BACK: Decision.COMMITTED}


@dataclass(frozen=True)
class Options:
    """The command-line options. `rate` is in operations per second."""

    url: str
    topic: str
    queues: int
    rate: float
    name: str
    history: Path
    certificates: str


def outcome_of(error: TallyError) -> Outcome:
    """Return REFUSED for a definite error and UNKNOWN otherwise."""
    return Outcome.REFUSED if error.definite else Outcome.UNKNOWN


class Producer:
    """One producer process. Its name is also its producer group."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.recorder = Recorder(options.history)
        self.steps = Steps(REAL, random.Random(options.name))
        self.decided: list[tuple[AsyncHalf, str]] = []
        """The latest decided halves and their transaction names. None is in doubt: checks do not decide a held half."""
        self.sequence = 0
        self.bursts = 0
        self.tasks: set[asyncio.Task[None]] = set()
        known = parse(options.certificates)
        tls = known.tls if known else None
        self.clients = [
            AsyncTally(options.url, group=options.name, timeout_s=TIMEOUT_S, tls=tls) for _ in range(CLIENTS)
        ]
        for client in self.clients:
            client.check(options.topic)(self.asked)

    @property
    def tally(self) -> AsyncTally:
        """The client for the latest message."""
        return self.clients[self.sequence % CLIENTS]

    @property
    def is_burst_mixed(self) -> bool:
        """Whether each operation of the latest burst has its own kind and key."""
        return self.bursts % MIXED_EVERY == 0

    async def asked(self, half: HalfMessage) -> Answer:
        """Answer a transaction check. The client cannot know whether the answer took effect."""
        message_id, at = id_of(half.body), now_us()
        wanted = verdict(message_id)
        self.recorder.note(Check(self.options.name, at, at, message_id))
        self.recorder.note(Decide(self.options.name, at, at, Outcome.UNKNOWN, message_id, wanted))
        return Answer.COMMIT if wanted is Decision.COMMITTED else Answer.ROLLBACK

    def message(self) -> tuple[bytes, str, Message]:
        """Return a new body, its key and its description for the history."""
        self.sequence += 1
        message_id = f"{self.options.name}-{self.sequence}"
        body = make_body(message_id)
        key = message_id if self.is_burst_mixed else f"burst-{self.bursts}"
        queue = queue_of_key(key.encode(), self.options.queues)
        return body, key, Message(message_id, digest(body), self.options.topic, queue)

    async def publish(self) -> None:
        """Publish one message."""
        body, key, message = self.message()
        began = now_us()
        offsets: tuple[int, ...] = ()
        try:
            receipt = await self.tally.publish(self.options.topic, body, key=key)
        except TallyError as error:
            outcome = outcome_of(error)
        else:
            outcome = Outcome.OK
            assert receipt.queue == message.queue, "a key is on another queue than its hash says"
            offsets = () if receipt.offset is None else (receipt.offset,)
        self.recorder.note(Publish(self.options.name, began, now_us(), outcome, (message,), offsets))

    async def transact(self) -> None:
        """Prepare one half message, then decide, contest or abandon it."""
        body, key, message = self.message()
        began = now_us()
        half: AsyncHalf | None = None
        try:
            half = await self.tally.prepare(self.options.topic, body, key=key)
            outcome = Outcome.OK
        except TallyError as error:
            outcome = outcome_of(error)
        group = self.options.name
        self.recorder.note(Prepare(self.options.name, began, now_us(), outcome, message.id, group, (message,)))
        fate = self.steps.fate()
        if half is None or fate is Fate.FORGOTTEN:
            return
        wanted = verdict(message.id)
        if fate is Fate.CONTESTED:
            await asyncio.gather(
                self.decide(half, message.id, wanted, "-a"), self.decide(half, message.id, OTHER[wanted], "-b")
            )
        else:
            await self.decide(half, message.id, wanted)

    async def contradict(self) -> None:
        """Send another decision for a transaction that is already decided."""
        if self.decided:
            await self.decide(*self.steps.contradicted(self.decided), self.steps.contradiction(), "-late")

    async def decide(self, half: AsyncHalf, transaction: str, wanted: Decision, caller: str = "") -> None:
        """Send a decision, trying up to REPEATS_MAX times. After that, a check must resolve the transaction."""
        for _ in range(REPEATS_MAX):
            began = now_us()
            found: Decision | None = None
            try:
                await (half.commit() if wanted is Decision.COMMITTED else half.rollback())
                outcome = Outcome.OK
            except AlreadyCommitted:
                outcome, found = Outcome.REFUSED, Decision.COMMITTED
            except AlreadyRolledBack:
                outcome, found = Outcome.REFUSED, Decision.ROLLED_BACK
            except TallyError as error:
                outcome = outcome_of(error)
            client = self.options.name + caller
            self.recorder.note(Decide(client, began, now_us(), outcome, transaction, wanted, found))
            if outcome is Outcome.OK or found is not None:
                if (half, transaction) not in self.decided:
                    self.decided = [*self.decided, (half, transaction)][-RECENT_MAX:]
                return

    async def run(self) -> None:
        """Produce until told to stop, then answer checks until told to exit."""
        orders = Orders()
        works = {Work.PUBLISH: self.publish, Work.TRANSACT: self.transact, Work.CONTRADICT: self.contradict}
        async with AsyncExitStack() as clients:
            for client in self.clients:
                await clients.enter_async_context(client)
                await client.start()
            telling = asyncio.create_task(orders.tell(self.says))
            loop = asyncio.get_running_loop()
            due, debt = loop.time(), 0.0
            while not orders.stopped.is_set():
                self.bursts += 1
                debt += self.options.rate / BURSTS_PER_S
                common = self.steps.work()
                for _ in range(min(int(debt), IN_FLIGHT_MAX - len(self.tasks))):
                    self.begin(works[self.steps.work() if self.is_burst_mixed else common]())
                debt -= int(debt)
                due = max(due + 1 / BURSTS_PER_S, loop.time())
                await asyncio.sleep(due - loop.time())
            if self.tasks:
                await asyncio.wait(self.tasks)
            self.recorder.flush()
            print("stopped", flush=True)
            await orders.ended.wait()
            await telling
        self.recorder.close()

    def begin(self, work: Coroutine[None, None, None]) -> None:
        """Start one operation as a task."""
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.finished)

    def finished(self, task: asyncio.Task[None]) -> None:
        """Forget a finished task and re-raise its exception."""
        self.tasks.discard(task)
        task.result()

    def says(self) -> str:
        """Flush the history and return a progress line with the count of successful calls."""
        self.recorder.flush()
        return f"succeeded {self.recorder.succeeded}"


def main() -> None:
    """Parse the arguments and run the workload."""
    parser = argparse.ArgumentParser(prog="python -m tests.workloads.producing")
    for name in ("--url", "--topic", "--name"):
        parser.add_argument(name, required=True)
    parser.add_argument("--queues", type=int, required=True)
    parser.add_argument("--rate", type=float, required=True)
    parser.add_argument("--history", type=Path, required=True)
    parser.add_argument("--certificates", default="")
    options = Options(**vars(parser.parse_args()))

    async def work() -> None:
        await Producer(options).run()

    asyncio.run(work())


if __name__ == "__main__":
    main()

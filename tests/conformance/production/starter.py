"""The starter of a saga: the Python library's coordinator, on a database of its own."""

import sqlite3
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

from tallymq import SagaResult, Step, Tally
from tallymq.sagas.progress import Progress
from tallymq.sagas.protocol import reply_topic
from tests.conformance.broker import QUEUES, Broker


def create_step(broker: Broker, name: str, timeout: str | None = None) -> Step:
    """Create the topics of a step that the broker's group answers."""
    topic = f"{broker.group}-{name}"
    step = Step(topic, group=broker.group, compensate=f"{topic}-undo", confirm=f"{topic}-confirm", timeout=timeout)
    for each in topics_of(step):
        broker.admin.create_topic(each, queues=QUEUES)
    return step


def topics_of(*steps: Step) -> list[str]:
    return [topic for step in steps for topic in (step.topic, step.compensate, step.confirm) if topic]


class Starter:
    """Starts sagas whose id is their label. `ended` has the result of each that has ended, by that label."""

    def __init__(self, tally: Tally, service: str, connection: sqlite3.Connection, steps: Sequence[Step]) -> None:
        self.ended: dict[str, SagaResult] = {}
        self._tally = tally
        self._connection = connection
        self._saga = tally.saga("order", steps)
        self.reply_topic = reply_topic(service, "order")
        self._saga.on_done(self._record)
        self._saga.on_failed(self._record)

    def start(self, label: str) -> None:
        with self._tally.transaction(self._connection) as tx:
            self._saga.start(tx, {"label": label}, id=label, key=label)

    def progress(self, label: str) -> Progress:
        ((text,),) = self._connection.execute("SELECT progress FROM tallymq_saga WHERE saga_id = ?", [label])
        return Progress.loads(text)

    def _record(self, saga: SagaResult, _db: sqlite3.Connection) -> None:
        self.ended[saga.id] = saga


@contextmanager
def starter_of(address: str, *steps: Step) -> Iterator[Starter]:
    service = f"{steps[0].topic}-starter"
    with (
        tempfile.TemporaryDirectory(prefix="tallymq-starter-") as folder,
        closing(sqlite3.connect(f"{folder}/shop.db", timeout=30)) as connection,
        Tally(f"tally://{address}", service=service, database=f"sqlite:///{folder}/shop.db") as tally,
    ):
        tally.migrate()
        starter = Starter(tally, service, connection, steps)
        tally.start()
        yield starter

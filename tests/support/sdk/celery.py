"""A shop whose Celery tasks run in this process, and a consumer of its queues."""

from celery import Celery
from celery.app.trace import build_tracer
from kombu import Queue
from sqlalchemy import text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from tallymq.celery import InboxTask
from tallymq.celery.sqlalchemy import Sessions
from tests.support.waiting import DEADLINE_S

DEBIT = text("UPDATE account SET balance = balance - 1")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    paid: Mapped[bool] = mapped_column(default=False)


class Shop:
    def __init__(self, place, tally, sessions):
        self.sessions = sessions
        self.app = Celery(broker=f"tally+{place.url}", set_as_current=False)
        self.app.conf.broker_transport_options = {"transactional": Sessions(tally, sessions)}
        self.connection = self.app.connection()
        self.take = consume(self.connection)

    def sent(self):
        """Return the names of the tasks that were sent. The last goes the way of a transaction, behind the others."""
        with self.sessions.begin():
            self.app.send_task("end")
        return sorted(iter(lambda: self.take().headers["task"], "end"))

    def run(self, message):
        """Run a task as a worker's pool does."""
        task, (arguments, named, canvas) = self.app.tasks[message.headers["task"]], message.decode()
        request = {
            **message.headers,
            **canvas,
            "properties": message.properties,
            "delivery_info": message.delivery_info,
        }
        return build_tracer(task.name, task, app=self.app)(request["id"], arguments, named, request)

    def debit(self):
        """Return an InboxTask that returns the balance, after as many retries as it is told."""

        @self.app.task(base=InboxTask, bind=True, name="debit", shared=False)
        def debit(task, retries=0):
            task.db.execute(DEBIT)
            if task.request.retries < retries:
                raise task.retry(countdown=0)
            return task.db.scalar(text("SELECT balance FROM account"))

        return debit

    def finish(self, count):
        """Run and acknowledge this many messages, and return the last."""
        for _ in range(count):
            self.run(message := self.take())
            message.ack()
        return message


def consume(connection, queue="celery", **options):
    """Start a consumer, and return a function that waits for its next message."""
    received = []
    queue = Queue(queue) if isinstance(queue, str) else queue
    connection.Consumer([queue], on_message=received.append, accept=["json", "pickle"], **options).consume()

    def take():
        while not received:
            connection.drain_events(timeout=DEADLINE_S)
        return received.pop(0)

    return take

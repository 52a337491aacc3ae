"""A receiving bank with an inbox, whose rows can be lost."""

import secrets
import sqlite3
from contextlib import closing, contextmanager

import pytest

from tallymq import Reject, Retry, Tally
from tallymq.txn.model.commands import TrimQueue
from tests.support.faulty_broker import FaultyBroker
from tests.support.sdk.banks import ask
from tests.support.waiting import wait_for


class Receiver:
    """A group that records each number that it gets, on a topic of the same name."""

    def __init__(self, tally, url, path, broker=None):
        self.tally, self.admin, self.path, self.broker = tally, tally.admin, path, broker
        self.url, self.inbox, self.name = url, f"sqlite:///{path}", f"t-{secrets.token_hex(6)}"
        self.rejected = set()
        self.execute("CREATE TABLE effect (n INTEGER, id TEXT)")

    def create(self, queues=1, **options):
        self.admin.create_topic(self.name, queues=queues, **options)
        return self

    def execute(self, sql, *parameters):
        with closing(sqlite3.connect(self.path, timeout=30)) as connection, connection:
            connection.execute(sql, parameters)

    def send(self, *numbers, **options):
        return [self.tally.publish(self.name, n, **{"key": f"k{n}"} | options).id for n in numbers]

    @contextmanager
    def running(self, inbox_keep=None, **options):
        with Tally(self.url, inbox=self.inbox, inbox_keep=inbox_keep) as tally:

            @tally.consumer(self.name, group=self.name, concurrency=1, retry=Retry(1), **options)
            def record(message, db):
                if message.json() in self.rejected:
                    raise Reject("closed")
                db.execute("INSERT INTO effect VALUES (?, ?)", [message.json(), message.id])

            tally.start()
            yield

    def consume(self, **options):
        with self.running(**options):
            self.wait()

    def wait(self):
        def is_finished():
            status = self.admin.describe_group(self.name)
            return status.queues and not status.lag

        wait_for("the group to finish", is_finished, timeout_s=30, pause_s=0.01)

    def effects(self):
        return sorted(n for (n,) in ask(self.path, "SELECT n FROM effect"))

    def rows(self):
        return {each for (each,) in ask(self.path, "SELECT message_id FROM tallymq_inbox")}

    def lose(self, *ids):
        for each in ids:
            self.execute("DELETE FROM effect WHERE id = ?", each)
            self.execute("DELETE FROM tallymq_inbox WHERE message_id = ?", each)

    def reconcile(self, **options):
        return self.admin.reconcile(self.name, self.name, inbox=self.inbox, **options)

    def prune_until(self, rows):
        def is_pruned():
            self.admin.prune_inbox(self.inbox, keep="1ms")
            return self.rows() == set(rows)

        wait_for("the old rows to go", is_pruned, timeout_s=10, pause_s=0.01)

    def expire(self):
        """Do what retention does on a server."""
        with self.broker._core.locked():
            self.broker._core.state.require(TrimQueue(self.name, 1, 0, 100, 100))

    def reset(self, to="earliest", **options):
        self.admin.reset_group(self.name, self.name, to=to, **options)


@pytest.fixture
def receiver(request, path):
    """On a broker in memory, or on a real node if it is parametrized with "node"."""
    with FaultyBroker() as broker:
        url = request.getfixturevalue("cluster").url if getattr(request, "param", "") == "node" else broker.url
        with Tally(url) as tally:
            yield Receiver(tally, url, path, broker)

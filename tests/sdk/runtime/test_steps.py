"""Counts the clients' steps for one transfer: round trips to the database, and wake-ups of the event loop."""

import queue
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from tallymq import Tally
from tallymq._consume import leases
from tests.support.sdk import adapters
from tests.support.sdk.adapters import SUBTRACT
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_postgres]

CALLERS = 8
WAIT_S = 60


@pytest.fixture
def books(postgres):
    made = adapters.postgres_bank(postgres)
    made.prepare()
    return made


@pytest.fixture
def topic(cluster):
    """A topic on one shard, as topics are by default."""
    cluster.create_topic(name := f"t-{secrets.token_hex(6)}", 1)
    return name


def count_wakeups(tally, monkeypatch):
    """Return a list that grows whenever a thread wakes the client's loop for the mailbox."""
    mailbox, wakeups = tally._host.runtime().cluster.mailbox, []
    wake = mailbox._wake
    monkeypatch.setattr(mailbox, "_wake", lambda: (wakeups.append(threading.current_thread()), wake()))
    return wakeups


def round_trips(trace):
    """Return those of each transaction in a trace of libpq. The server's status is I once a transaction has ended."""
    statuses = [line[-1] for line in trace.read_text().splitlines() if "ReadyForQuery" in line]
    return [len(each) + 1 for each in "".join(statuses).split("I") if each]


def test_a_lone_transfer(cluster, topic, books, tmp_path, monkeypatch):
    with (tmp_path / "sender").open("w") as sent, (tmp_path / "receiver").open("w") as received:

        def connect(trace):
            connection = psycopg.connect(books.url())
            connection.pgconn.trace(trace.fileno())
            return connection

        def inbox():
            is_handler = topic in threading.current_thread().name
            return connect(received) if is_handler else psycopg.connect(books.url())

        handled = queue.SimpleQueue()
        with (
            Tally(cluster.url, inbox=inbox) as receiver,
            Tally(cluster.url, group=topic, checker=books.url()) as sender,
        ):
            receiver.consumer(topic, group="b", concurrency=1)(lambda _message, db: handled.put(db.execute(SUBTRACT)))
            receiver.start()
            sender.start()
            wakeups = count_wakeups(sender, monkeypatch)
            monkeypatch.setattr("tallymq._runtime.sending.IDENTITY_AGE_S_MAX", 3_600)
            with closing(connect(sent)) as db:
                for _ in range(3):
                    wakeups.clear()
                    with sender.transaction(db) as tx:
                        db.execute(SUBTRACT)
                        tx.publish(topic, b"")
                    handled.get(timeout=WAIT_S)
            # One for the prepare, and one for the commit.
            assert len(wakeups) == 2
    # BEGIN, the program's statement, the marker or the inbox row, and COMMIT.
    assert (round_trips(tmp_path / "sender")[-1], round_trips(tmp_path / "receiver")[-1]) == (4, 4)


def test_callers_behind_a_frame_in_flight_do_not_wake_the_loop(cluster, topic, books, monkeypatch):
    def send():
        with closing(books.connect()) as db, tally.transaction(db) as tx:
            tx.publish(topic, b"")

    with Tally(cluster.url, group=topic, checker=books.url(), timeout_s=WAIT_S) as tally:
        send()
        engine = tally._host.runtime().engine
        wait_for("the commit", lambda: tally.admin.describe_topic(topic).messages == 1 and engine.idle)
        wakeups, frames_before = count_wakeups(tally, monkeypatch), engine.frames_sent
        with ThreadPoolExecutor(CALLERS) as callers:
            cluster.nodes[0].freeze()
            try:
                sending = [callers.submit(send)]
                wait_for("the first frame", lambda: engine.frames_sent > frames_before)
                sending += [callers.submit(send) for _ in range(CALLERS - 1)]
                wait_for("all prepares", lambda: engine._held_items == CALLERS)
                assert (len(wakeups), engine.frames_sent - frames_before) == (1, 1)
            finally:
                cluster.nodes[0].thaw()
        assert [each.result() for each in sending] == [None] * CALLERS
        wait_for("all messages", lambda: tally.admin.describe_topic(topic).messages == 1 + CALLERS)


def test_handlers_do_not_wake_the_loop_while_acknowledgements_linger(cluster, topic, monkeypatch):
    monkeypatch.setattr(leases, "ACK_INTERVAL_S", 3_600)
    handled = queue.SimpleQueue()
    with Tally(cluster.url) as sender:
        with Tally(cluster.url) as receiver:
            receiver.consumer(topic, group="b", concurrency=8, prefetch=100, lease_s=600)(handled.put)
            receiver.start()
            (consumer,) = receiver._host.runtime()._started.values()

            def transfer():
                sender.publish(topic, b"")
                return handled.get(timeout=WAIT_S)

            wait_for("a lingering acknowledgement", lambda: transfer() and is_lingering(consumer))
            wakeups = count_wakeups(receiver, monkeypatch)
            for _ in range(20):
                transfer()
            assert wakeups == []
        assert sender.admin.describe_group("b").lag == 0


def test_a_batch_that_is_retried_singly_does_not_wait_for_lingering_acknowledgements(cluster, topic, monkeypatch):
    monkeypatch.setattr(leases, "ACK_INTERVAL_S", 3_600)
    handled, may_return = queue.SimpleQueue(), threading.Event()
    with Tally(cluster.url) as sender, Tally(cluster.url) as receiver:

        @receiver.consumer(topic, group="singly", concurrency=1, batch=10, prefetch=100, lease_s=600)
        def handle(messages):
            if len(messages) > 1:
                raise ValueError("One of the messages is bad.")
            handled.put(messages[0].body)
            if messages[0].body == b"slow":
                may_return.wait(WAIT_S)

        def transfer(body):
            sender.publish(topic, body)
            return handled.get(timeout=WAIT_S)

        # A release of the waiting messages would end the linger.
        monkeypatch.setattr("tallymq._consume.buffer.Buffer.waiting", lambda _buffer: [])
        receiver.start()
        (consumer,) = receiver._host.runtime()._started.values()
        wait_for("a lingering acknowledgement", lambda: transfer(b"quick") and is_lingering(consumer))
        transfer(b"slow")
        for body in (b"1", b"2", b"3"):
            sender.publish(topic, body)
        wait_for("a whole batch", lambda: len(consumer._buffer.held) == 4)
        may_return.set()
        assert [handled.get(timeout=WAIT_S) for _ in range(3)] == [b"1", b"2", b"3"]


def is_lingering(consumer):
    return any(each.is_lingering for each in consumer._buffer._batchers.values())

"""The transport under Celery's producer and kombu's consumer, on a broker in memory."""

import subprocess
import sys
import threading
import uuid
from datetime import UTC, datetime, timedelta

import pytest
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

from tallymq import ConfigurationError
from tallymq.celery import mailboxes
from tallymq.celery.window import Window
from tests.support.ports import free_port
from tests.support.sdk.celery import consume
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.long
def test_the_url_alone_selects_the_transport_and_importing_kombu_loads_no_client():
    code = (
        "import sys, kombu.messaging; print('tallymq.client' in sys.modules);"
        "print(kombu.Connection('tally://a:1,b:2').as_uri())"
    )
    ran = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, text=True, timeout=120, check=False)
    assert ran.stdout.split() == ["False", "tally://a:1,b:2"], ran.stderr


@pytest.mark.parametrize(("reverse", "expected"), [(False, [99, 5, 0]), (True, [0, 5, 99])])
def test_tasks_are_delivered_by_priority(connect, reverse, expected):
    app, connection = connect(reverse_priorities=reverse)
    with app.connection() as first:
        # A broker in memory would create the topic by itself, without priorities.
        consume(first)
    for priority in (5, 0, 99):
        app.send_task("add", priority=priority)
    take = consume(connection)
    assert [take().properties["priority"] for _ in range(3)] == expected


@pytest.mark.parametrize("options", [{}, {"serializer": "pickle"}, {"compression": "zlib"}], ids=str)
def test_a_body_and_a_queue_name_survive(connect, options):
    app, connection = connect()
    app.send_task("add", ["\u00e9\n"], queue="mail:eu west", **options)
    assert list(consume(connection, "mail:eu west")().decode()[0]) == ["\u00e9\n"]


def test_an_eta_is_a_delay_in_the_broker_and_a_purge_removes_it(connect, tally):
    app, connection = connect()
    eta = datetime.now(UTC).replace(microsecond=0) + timedelta(days=30)
    app.send_task("add", eta=eta)
    app.send_task("add", eta=eta - timedelta(days=60))
    assert [each.deliver_at for each in tally.admin.list_delayed_messages("celery.celery")] == [eta]
    assert connection.default_channel.queue_declare("celery", passive=True).message_count == 1
    assert app.control.purge() == 2
    assert not tally.admin.list_delayed_messages("celery.celery")
    sent = app.send_task("add")
    assert consume(connection)().headers["id"] == sent.id


def test_requeueing_uses_attempts_and_closing_does_not(connect, tally):
    app, connection = connect(attempts_max=2)
    app.send_task("add")
    for _ in range(3):
        with app.connection() as closed:
            assert not consume(closed)().delivery_info["redelivered"]
    take = consume(connection)
    take().requeue()
    again = take()
    assert again.delivery_info["redelivered"]
    again.requeue()
    (letter,) = wait_for("a dead letter", lambda: tally.admin.list_dead_letters("celery", "celery.celery"))
    assert letter.attempts == 2


@pytest.mark.parametrize("body", [b"\xff", [], {"properties": {}, "body": "", "headers": {}}], ids=str)
def test_a_foreign_message_becomes_a_dead_letter(connect, tally, caplog, body):
    app, connection = connect()
    take = consume(connection)
    tally.publish("celery.celery", body)
    sent = app.send_task("add")
    assert take().headers["id"] == sent.id
    (letter,) = wait_for("a dead letter", lambda: tally.admin.list_dead_letters("celery", "celery.celery"))
    assert "not a message of Celery" in letter.reason
    assert f"becomes a dead letter of group celery after attempt 1: {letter.reason}" in caplog.text


def test_the_prefetch_count_limits_all_queues_together(connect):
    app, connection = connect()
    takes = [consume(connection, queue, prefetch_count=1) for queue in ("celery", "other")]
    app.send_task("add")
    first = takes[0]()
    app.send_task("add", queue="other")
    with pytest.raises(TimeoutError):
        connection.drain_events(timeout=0.1)
    first.ack()
    takes[1]().ack()


def test_a_suspect_runs_alone():
    window = Window(alone_s_max=DEADLINE_S)
    assert window.enter("suspect", alone=True)
    assert not window.enter("another suspect", alone=True)
    assert not window.wait_for_room()
    window.leave("suspect")
    assert window.wait_for_room()


def test_a_task_follows_the_configured_bindings_and_a_stray_one_is_an_error(connect):
    app, connection = connect()
    app.send_task("add", exchange="news", routing_key="feed.a.b")
    assert consume(connection, "feeds")().delivery_info["routing_key"] == "feed.a.b"
    with pytest.raises(ConfigurationError, match="No queue is bound"):
        app.send_task("add", exchange="news", routing_key="weather")


def test_each_temporary_queue_gets_the_broadcasts_that_match_its_binding(connect):
    _app, connection = connect()
    events = Exchange("events", "topic")
    takes = [consume(connection, Queue(key, events, key, exclusive=True, durable=False), no_ack=True) for key in "#b"]
    for key in "ab":
        connection.Producer().publish(key, exchange=events, routing_key=key, delivery_mode=1)
    assert [takes[0]().body, takes[0]().body, takes[1]().body] == [b"a", b"b", b"b"]


@pytest.mark.parametrize(
    "options",
    [{"namespace": "a.b"}, {"attempts_max": 0}, {"lease_s": "1"}, {"transactional": True}, {"client": {}}],
    ids=str,
)
def test_a_bad_option_is_named(connect, options):
    app, _connection = connect(**options)
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        app.send_task("add")


def test_a_client_of_another_cluster_is_rejected(tally):
    with pytest.raises(ConfigurationError, match="same URL"):
        Connection(f"tally://127.0.0.1:{free_port()}", transport_options={"client": tally}).connect()


def test_an_unreachable_service_and_a_refusal_raise_operational_error(connect):
    urls = ";".join(f"tally://127.0.0.1:{free_port()}" for _ in range(2))
    with pytest.raises(OperationalError):
        Connection(urls, connect_timeout=0.1).ensure_connection(max_retries=1, interval_start=0)
    app, _connection = connect()
    with pytest.raises(OperationalError, match="at most"):
        app.send_task("add", ["x" * 5_000_000])


@pytest.mark.parametrize("protocol", [1, 2])
@pytest.mark.parametrize(
    "queue",
    [
        Queue("billing", Exchange("orders", "fanout")),
        Queue("billing", Exchange("orders", "fanout", delivery_mode=1), expires=60),
        Queue("billing", Exchange("orders", "topic", delivery_mode=1), "paid", auto_delete=True),
    ],
    ids=["fanout", "expiring", "auto-delete"],
)
def test_a_task_waits_in_its_queue_and_is_delivered_once(connect, tally, queue, protocol):
    app, connection = connect()
    app.conf.update(task_protocol=protocol, task_queues=[queue])
    sent = [app.send_task("add", exchange="orders", routing_key="paid").id]
    take = consume(connection, queue)
    sent += [app.send_task("add", queue="billing").id for _ in range(2)]
    assert {take().properties["correlation_id"] for _ in sent} == set(sent)
    app.send_task("add", queue="billing", countdown=60)
    assert len(tally.admin.list_delayed_messages("celery.billing")) == 1


def test_a_running_consumer_gets_the_fanout_of_a_sender_that_does_not_know_its_queue(connect, caplog):
    orders = Exchange("orders", "fanout")
    take = consume(connect()[1], Queue("billing", orders))
    # Other options give it bindings of its own, like another process.
    connect(lease_s=9)[1].Producer(exchange=orders).publish("paid")
    assert take().body == b"paid"
    assert "does not know the queue 'billing'" in caplog.text


@pytest.mark.parametrize("no_ack", [False, True])
def test_a_reply_queue_receives_from_senders_that_know_it_and_that_do_not(connect, no_ack):
    own, other = connect()[1], connect(lease_s=9)[1]
    take = consume(own, Queue("replies", exclusive=True, durable=False), no_ack=no_ack)
    for sender in (own, other):
        sender.Producer().publish("done", routing_key="replies")
        assert take().body == b"done"


def test_a_queue_can_be_polled_and_its_length_counts_what_is_unfinished(connect, tally):
    with connect()[1].SimpleQueue("jobs") as jobs:
        assert (jobs.qsize(), jobs.queue.get()) == (0, None)
        jobs.put("expired", expiration=0)
        assert jobs.queue.get() is None
        for body in "abc":
            jobs.put(body)
        slow = jobs.get_nowait()
        for _ in "bc":
            jobs.get_nowait().ack()
        assert (jobs.qsize(), tally.admin.describe_group("celery").lag, jobs.queue.get()) == (1, 1, None)
        slow.requeue()
        assert jobs.get_nowait().body == slow.body


def test_result_queues_share_a_reader_and_their_number_is_limited(connect, monkeypatch):
    monkeypatch.setattr(mailboxes, "OWN_READERS_MAX", 1)
    monkeypatch.setattr(mailboxes, "MAILBOXES_MAX", 5)
    connection, before = connect()[1], set(threading.enumerate())
    queues = [Queue(str(uuid.uuid4()), auto_delete=True)(connection) for _ in range(6)]
    for queue in queues:
        queue.declare()
    assert sum(each.name == "tallymq-celery-mailbox" for each in set(threading.enumerate()) - before) <= 2
    for queue in queues:
        connection.Producer().publish(queue.name, routing_key=queue.name)
    for queue in queues[1:]:
        assert wait_for("its result", queue.get).payload == queue.name
    assert queues[0].get() is None


def test_a_poll_goes_past_a_message_that_it_cannot_decode(connect, tally):
    with connect()[1].SimpleQueue("jobs") as jobs:
        tally.admin.create_topic("celery.jobs", queues=1)
        tally.publish("celery.jobs", b"foreign")
        jobs.put("own")
        assert jobs.get_nowait().body == b"own"


def test_reply_queues_leave_no_topics(connect, tally):
    connection, stranger = connect()[1], connect(lease_s=9)[1]
    for name in ("", "replies"):
        queue = Queue(name, exclusive=True, durable=False)(connection)
        queue.declare()
        stranger.Producer().publish("reply", routing_key=queue.name)
        assert consume(connection, queue, no_ack=True)().body == b"reply"
    queue.delete()
    assert [each.name for each in tally.admin.list_topics()] == ["celery-broadcast"]

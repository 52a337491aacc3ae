"""`service=` and `database=`, declared topics, and a program that starts before its server."""

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session, sessionmaker

from tallymq import AsyncTally, ConfigurationError, Decision, Step, Tally, Unavailable, UnknownTopic
from tallymq.admin import AccessKey, Grant
from tallymq.memory import Broker, SimulatedCrash
from tests.support.nodes import Cluster
from tests.support.sdk.banks import ask, balance
from tests.support.waiting import wait_for


@pytest.fixture
def place():
    with Broker(make_topics=False) as made:
        yield made


def service(url, path, name="bank", **options):
    tally = Tally(url, service=name, database=f"sqlite:///{path}", **options)
    tally.declare_topic("transfers", order="key")
    return tally


def send(tally, path, topic="transfers"):
    with closing(sqlite3.connect(path, timeout=30)) as db, tally.transaction(db) as tx:
        db.execute("UPDATE account SET balance = balance - 100")
        tx.publish(topic, 100, key="it")


def credit(message, db):
    db.execute("UPDATE account SET balance = balance + ?", [message.json()])


def test_two_services_agree_after_a_crash_and_a_repeat(place, bank):
    a, b = bank("a"), bank("b")
    with service(place.url, a, "bank-a") as sender, service(place.url, b, "bank-b") as receiver:
        receiver.consumer("transfers")(credit)
        receiver.start()
        sender.start()
        place.crash_after("database_commit")
        place.deliver_twice()
        with pytest.raises(SimulatedCrash):
            send(sender, a)
        place.advance(7)
        place.wait_until_idle()
    assert (balance(a), balance(b), ask(b, "SELECT consumer_group FROM tallymq_inbox")) == (900, 1100, [("bank-b",)])


def test_the_specific_arguments_override_the_defaults(place, bank):
    a, b = bank("a"), bank("b")
    with service(place.url, bank("c"), group="old", checker=f"sqlite:///{a}", inbox=f"sqlite:///{b}") as tally:
        tally.consumer("transfers", group="older")(credit)
        tally.start()
        send(tally, a)
        place.wait_until_idle()
    assert (tally.settings.group, ask(b, "SELECT consumer_group FROM tallymq_inbox")) == ("old", [("older",)])


def test_a_worker_without_the_check_function_does_not_roll_back(place, path):
    with service(place.url, path) as worker:
        worker.start()
        with service(place.url, path) as web:
            web.check("transfers")(lambda _half: Decision.COMMIT)
            web.prepare("transfers", 100, key="it")
        place.advance(60)
        place.wait_until_idle()
        worker.check("transfers")(lambda _half: Decision.COMMIT)
        place.advance(60)
        place.wait_until_idle()
    assert len(place.messages("transfers")) == 1


def test_a_sagas_callback_gets_a_session_as_handlers_do(place, path):
    sessions, got = sessionmaker(create_engine(f"sqlite:///{path}", poolclass=NullPool)), []
    with Tally(place.url, service="bank", database=sessions) as tally:
        tally.declare_topic("transfers")
        tally.consumer("transfers")(lambda _message, db: got.append(db))
        saga = tally.saga("pay", [Step("transfers", group="bank")])
        saga.on_done(lambda _saga, db: got.append(db))
        tally.start()
        with sessions() as session, tally.transaction(session) as tx:
            saga.start(tx, 100)
        place.wait_until_idle()
    assert [isinstance(each, Session) for each in got] == [True, True]


def test_a_service_without_a_database_receives(caplog):
    with Tally("memory://", service="mailer") as tally:
        tally.declare_topic("mails", order="key")
        tally.consumer("mails", broadcast=True)(lambda _message: None)
        tally.publish("mails", "hello", key="it")
        tally.start()
        for message in tally.receive("mails", limit=1):
            message.ack()
        assert (tally.admin.list_groups(), caplog.text) == (["mailer"], "")


@pytest.mark.parametrize(("first", "second"), [("", ""), ("bank", ""), ("", "bank")])
def test_two_handlers_cannot_share_the_default_group(place, path, first, second):
    with service(place.url, path) as tally:
        tally.consumer("transfers", group=first)(credit)
        with pytest.raises(ConfigurationError, match="group of its own"):
            tally.consumer("transfers", group=second)(lambda _message, _db: None)
        with pytest.raises(ConfigurationError, match="group of its own"):
            tally.receive("transfers", group=second)
        tally.consumer("transfers", group="audit")(lambda _message, _db: None)


@pytest.mark.parametrize("client", [{"service": "bank", "database": "sqlite:///b.db"}, {"inbox": "sqlite:///b.db"}])
def test_with_a_database_a_handler_without_db_must_say_so(client):
    tally = Tally("memory://", **client)
    with pytest.raises(ConfigurationError, match=r"takes no db.*inbox=False"):
        tally.consumer("transfers", group="mail")(lambda _message: None)
    assert not tally.consumers
    tally.consumer("transfers", group="mail", inbox=False)(lambda _message: None)
    tally.consumer("transfers", broadcast=True)(lambda _message: None)
    assert len(tally.consumers) == 2


def test_only_declared_topics_and_reply_topics_are_created(place, path):
    place.create_topic("existing", 2)
    with service(place.url, path) as tally:
        tally.declare_topic("existing", queues=8)
        tally.declare_topic("transfers")
        with pytest.raises(ConfigurationError, match="other options"):
            tally.declare_topic("transfers", queues=1)
        tally.saga("pay", [Step("transfers", group="bank-b")])
        tally.start()
        found = {each.name: (each.queue_count, each.order) for each in tally.admin.list_topics()}
        assert found == {"existing": (2, None), "transfers": (4, "key"), "bank.pay.replies": (4, None)}
        tally.admin.delete_topic("transfers")
        with pytest.raises(UnknownTopic):
            send(tally, path)


@pytest.mark.parametrize("broker", ["place", pytest.param("cluster", marks=pytest.mark.long)])
def test_a_topic_without_the_declared_order_is_refused_before_the_commit(request, broker, path):
    place = request.getfixturevalue(broker)
    place.create_topic("transfers")
    with service(place.url, path) as tally:
        for call in (lambda: send(tally, path), tally.start) * 2:
            with pytest.raises(ConfigurationError, match="exists without it"):
                call()
    assert balance(path) == 1000


def test_a_declaration_outlasts_an_outage(place, path):
    with service(place.url, path) as tally:
        with place.unreachable(), pytest.raises(Unavailable):
            tally.publish("transfers", 1, key="it", timeout_s=0.05)
        send(tally, path)
        assert balance(path) == 900


@pytest.mark.long
def test_rows_that_another_relay_rejected_are_sent_once_their_topic_is_declared(place, path):
    with service(place.url, path, mode="outbox") as old, service(place.url, path, mode="outbox") as new:
        send(old, path, "refunds")
        wait_for("the rejection", lambda: ask(path, "SELECT 1 FROM tallymq_outbox WHERE refusal IS NOT NULL"))
        new.declare_topic("refunds")
        send(new, path)
        wait_for("an empty outbox", lambda: not ask(path, "SELECT 1 FROM tallymq_outbox"))
        assert len(place.messages("refunds")) == 1


@pytest.mark.long
async def test_clients_create_a_topic_at_the_same_time(cluster):
    async def publish(queues):
        async with AsyncTally(cluster.url) as tally:
            tally.declare_topic("raced", queues=queues)
            return await asyncio.gather(*(tally.publish("raced", number) for number in range(5)))

    assert len({each.id for sent in await asyncio.gather(*map(publish, (1, 2, 2, 3))) for each in sent}) == 20


@pytest.mark.long
def test_programs_that_start_before_their_server_say_so_and_go_on(tmp_path, bank, caplog):
    a, b, c = map(bank, "abc")
    with (
        Cluster.create(tmp_path / "node", node_count=1) as cluster,
        ThreadPoolExecutor(1) as threads,
        service(cluster.url, a, "a", mode="outbox") as always,
        service(cluster.url, b, "b", fallback="outbox", fallback_after_s=0.1) as falling_back,
        service(cluster.url, c, "c", timeout_s=120) as receiver,
    ):
        receiver.consumer("transfers")(credit)
        starting = threads.submit(receiver.start)
        send(always, a)
        send(falling_back, b)
        wait_for("the warnings", lambda: caplog.text.count("No TallyMQ server answers") == 3)
        cluster.start()
        starting.result()
        wait_for("both credits", lambda: balance(c) == 1200)
    assert caplog.text.count("No TallyMQ server answers") == 3


@pytest.mark.long
def test_declaring_an_existing_topic_needs_no_further_grant(tmp_path):
    with Cluster.create(tmp_path, node_count=1) as cluster, Tally(cluster.url) as operator:
        cluster.start()
        operator.admin.create_topic("orders")
        operator.admin.create_user("shop", key := AccessKey.generate())
        operator.admin.add_grants("shop", Grant.of_role("producer", "topic", "orders*"))
        operator.admin.set_auth_mode("enforcing", administrator="root", key=AccessKey.generate())
        with Tally(cluster.url, service="shop", credential=key.credential) as tally:
            tally.declare_topic("orders")
            tally.start()
            tally.publish("orders", 1)
            tally.declare_topic("orders-eu")
            with pytest.raises(UnknownTopic, match="cannot create it"):
                tally.start()


def test_a_broker_that_makes_topics_gives_a_relays_topic_its_declared_options(path):
    with service("memory://", path, mode="outbox") as tally:
        tally.start()
        tally.declare_topic("late", order="key")
        send(tally, path, "late")
        wait_for("an empty outbox", lambda: not ask(path, "SELECT 1 FROM tallymq_outbox"))
        assert tally.admin.describe_topic("late").topic.order == "key"

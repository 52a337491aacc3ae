"""`delay()` and `InboxTask` with SQLAlchemy, in both modes, on a broker in memory."""

import asyncio
import contextvars
import gc
import sqlite3
from contextlib import suppress

import pytest
from celery import Celery, chord, states
from kombu.exceptions import OperationalError
from kombu.utils.imports import symbol_by_name
from sqlalchemy import create_engine, event, select, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from tallymq import ConfigurationError, Tally
from tallymq._pruning import upkeep
from tallymq.celery import InboxTask, topics
from tallymq.celery.payloads import PLACE, Place
from tallymq.celery.sqlalchemy import Sessions
from tallymq.memory import Broker
from tests.support.ports import free_port
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.celery import DEBIT, Order, Shop, consume
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


def test_a_task_is_sent_if_and_only_if_its_session_commits(shop):
    with shop.sessions.begin() as session:
        shop.app.send_task("committed")
        with suppress(KeyError), session.begin_nested():
            shop.app.send_task("in a savepoint that rolled back")
            raise KeyError
    with suppress(KeyError), shop.sessions.begin():
        shop.app.send_task("rolled back")
        raise KeyError
    with shop.sessions() as session:
        session.execute(DEBIT)
        shop.app.send_task("closed without a commit")
    assert shop.sent() == ["committed"]


def test_an_immediate_task_survives_the_rollback(shop):
    @shop.app.task(name="alert", shared=False)
    def alert(): ...

    with suppress(KeyError), shop.sessions.begin():
        alert.apply_async(immediate=True)
        raise KeyError
    assert shop.sent() == ["alert"]


def test_a_task_after_the_commit_is_sent_at_once(shop):
    with shop.sessions() as session:
        event.listen(session, "after_commit", lambda _session: shop.app.send_task("from a listener"))
        session.add(order := Order())
        session.commit()
        shop.app.send_task("after a reload", [order.id])
        assert sorted(shop.take().headers["task"] for _ in range(2)) == ["after a reload", "from a listener"]


def test_a_task_after_a_read_waits_for_what_its_transaction_does_next(shop, caplog):
    with shop.sessions.begin() as session:
        session.add(Order())
    for name, *steps in [
        ("committed", lambda: session.execute(DEBIT), lambda: session.commit()),
        ("committed without a write", lambda: session.commit()),
        ("only read",),
        ("rolled back", lambda: session.execute(DEBIT), lambda: session.rollback()),
        ("rolled back without a write", lambda: session.rollback()),
        ("written and closed", lambda: session.execute(DEBIT)),
        ("changed and closed", lambda: setattr(order, "paid", True)),  # noqa: B023 - the latest is meant
        ("added and closed", lambda: session.add(Order())),
        ("deleted and closed", lambda: session.delete(order)),  # noqa: B023 - the latest is meant
    ]:
        with shop.sessions() as session:
            order = session.scalars(select(Order)).one()
            shop.app.send_task(name)
            for step in steps:
                step()
    assert shop.sent() == ["committed", "committed without a write", "only read"]
    assert caplog.text.count("1 tasks were not sent") == 6


def test_the_tasks_of_a_session_that_is_never_closed_are_reported(shop, caplog):
    def forget_to_close():
        session = shop.sessions()
        session.scalars(select(Order)).all()
        shop.app.send_task("forgotten")

    contextvars.copy_context().run(forget_to_close)
    gc.collect()
    assert "1 tasks were not sent" in caplog.text


def test_a_session_that_was_begun_in_another_context_carries_tasks_once_it_is_used(shop):
    with shop.sessions() as session:
        contextvars.copy_context().run(session.begin)
        session.execute(DEBIT)
        shop.app.send_task("rolled back")
    assert shop.sent() == []


def test_a_session_does_not_commit_without_a_task_that_was_refused(shop, path):
    with shop.sessions() as session:
        session.execute(DEBIT)
        with pytest.raises(OperationalError):
            shop.app.send_task("too large", ["x" * 5_000_000])
        with pytest.raises(ConfigurationError, match="does not commit"):
            session.commit()
    assert balance(path) == 1_000


async def test_concurrent_async_sessions_each_carry_their_own_tasks(memory_broker, shop_client, path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    shop, both = Shop(memory_broker, shop_client, async_sessionmaker(engine)), asyncio.Barrier(2)

    async def request(name):
        with suppress(KeyError):
            async with shop.sessions.begin():
                await both.wait()
                shop.app.send_task(name)
                {"committed": None}[name]

    with shop.app, shop.connection:
        await asyncio.gather(request("rolled back"), request("committed"))
        assert shop.take().headers["task"] == "committed"
    await engine.dispose()


def test_an_inbox_task_takes_effect_once_and_its_retry_survives_the_rollback(shop, path):
    @shop.app.task(base=InboxTask, bind=True, name="debit", shared=False)
    def debit(self):
        self.db.execute(DEBIT)
        shop.app.send_task("receipt")
        if not self.request.retries:
            raise self.retry(countdown=0)

    debit.delay()
    shop.run(shop.take())
    assert balance(path) == 1_000
    retried = shop.take()
    shop.run(retried)
    shop.run(retried)
    assert (balance(path), shop.sent()) == (999, ["receipt"])


def test_reconciliation_finds_exactly_the_inbox_tasks_that_were_lost(shop, shop_client, memory_broker, path):
    def reconcile(**options):
        wait_for("the acknowledgements", lambda: not shop_client.admin.describe_group("celery").lag)
        return shop_client.admin.reconcile("celery", "celery.celery", inbox=f"sqlite:///{path}", **options)

    debit = shop.debit()
    debit.apply_async([1], task_id="sent twice")
    shop.finish(2)
    debit.apply_async(task_id="sent twice")
    shop.finish(1)
    assert (reconcile().checked, reconcile().lost, balance(path)) == (3, 0, 999)
    with shop.sessions.begin() as session:
        session.execute(text("DELETE FROM tallymq_inbox"))
    assert reconcile(repair=True).repaired == 3
    wait_for("the repair", lambda: shop.finish(1) and balance(path) == 998)


@pytest.mark.usefixtures("no_waiting")
def test_a_worker_prunes_the_inbox_and_a_task_from_before_that_does_not_run_again(memory_broker, path, monkeypatch):
    monkeypatch.setattr(upkeep, "RETRY_S_MAX", 0.02)
    monkeypatch.setattr(upkeep, "PASS_MS_MIN", 1)
    engine = create_engine(f"sqlite:///{path}")
    with Tally(memory_broker.url, group="shop", checker=engine, inbox_keep="1ms") as tally:
        shop = Shop(memory_broker, tally, sessionmaker(engine))
        with shop.app, shop.connection:
            shop.debit().delay()
            message = shop.finish(1)
            wait_for("the rows to go", lambda: not ask(path, "SELECT 1 FROM tallymq_inbox"))
            assert (shop.run(message).info.state, balance(path)) == (states.REJECTED, 999)
            group, topic = "celery", Place(*message.properties[PLACE]).topic
            tally.admin.reset_group(group, topic, to="earliest")
            task, replayed = shop.app.tasks["debit"], shop.take()
            request = symbol_by_name(task.Request)(replayed, app=shop.app, task=task)
            request.on_failure(shop.run(replayed).retval)
            (letter,) = wait_for("its dead letter", lambda: memory_broker.dead_letters(topic, group))
            assert (letter.reason[:12], tally.admin.redrive_dead_letters(group, topic)) == ("inbox pruned", 0)
    engine.dispose()


def test_a_later_copy_of_a_task_renews_the_row_of_its_message(shop, path):
    shop.debit().delay()
    message = shop.finish(1)
    with shop.sessions.begin() as session:
        session.execute(text("UPDATE tallymq_inbox SET created_ms = 1"))
    shop.run(message)
    renewed = ask(path, "SELECT message_id FROM tallymq_inbox WHERE created_ms > 1")
    assert (renewed, balance(path)) == ([(Place(*message.properties[PLACE]).inbox_id,)], 999)


def test_an_inbox_task_that_cannot_reach_its_database_is_delivered_again(shop, path):
    def fail(*_arguments):
        raise sqlite3.OperationalError("disk I/O error")

    shop.debit().delay()
    message = shop.take()
    event.listen(shop.sessions.kw["bind"], "before_cursor_execute", fail, once=True)
    outcome = shop.run(message).info
    assert (outcome.state, outcome.retval.requeue, balance(path)) == (states.REJECTED, True, 1_000)
    shop.run(message)
    assert balance(path) == 999


def test_an_inbox_task_keeps_its_result_when_the_worker_dies_after_the_commit(shop, path):
    shop.app.conf.result_backend = "cache+memory://"
    result = shop.debit().delay()
    message = shop.finish(1)
    shop.app.backend.forget(result.id)
    shop.run(message)
    assert (result.state, result.result, balance(path)) == (states.SUCCESS, 999, 999)


def test_a_task_that_was_committed_before_its_queue_existed_is_sent_when_a_worker_starts(path, monkeypatch):
    monkeypatch.setattr(topics.Topics, "ensure_for_outbox", lambda *_arguments, **_options: None)
    engine = create_engine(f"sqlite:///{path}")
    with Broker(make_topics=False) as place, Tally(place.url, group="shop", checker=engine, mode="outbox") as tally:
        shop = Shop(place, tally, sessionmaker(engine))
        with shop.app, shop.connection:
            with shop.sessions.begin():
                shop.app.send_task("early", queue="new")
            wait_for("the rejection", lambda: ask(path, "SELECT refusal FROM tallymq_outbox") == [("UNKNOWN_TOPIC",)])
            assert consume(shop.connection, "new")().headers["task"] == "early"
    engine.dispose()


@pytest.mark.long
def test_with_an_outbox_a_task_is_committed_during_an_outage(path, monkeypatch):
    monkeypatch.setattr(topics, "OUTBOX_WAIT_S", 0.05)
    url, engine = f"tally://127.0.0.1:{free_port()}", create_engine(f"sqlite:///{path}")
    sessions = sessionmaker(engine)
    tally = Tally(url, group="shop", checker=engine, mode="outbox", timeout_s=0.2, shutdown_timeout_s=0)
    with tally, Celery(broker=url, set_as_current=False) as app:
        app.conf.broker_transport_options = {"transactional": Sessions(tally, sessions)}
        with sessions.begin():
            app.send_task("add")
    engine.dispose()
    assert ask(path, "SELECT topic FROM tallymq_outbox") == [("celery.celery",)]


def test_what_celery_sends_for_a_task_does_not_join_its_leftover_transaction(shop, caplog):
    shop.app.conf.result_backend = "cache+memory://"
    session, signature = scoped_session(shop.sessions), shop.app.signature

    @shop.app.task(bind=True, name="untidy", shared=False)
    def untidy(self, ending):
        session.execute(DEBIT)
        signature("its own").delay()
        if ending == "replace":
            self.replace(signature("replacement") | signature("second"))
        return {"return": 1}[ending]

    (untidy.s("return").set(link=signature("callback")) | signature("next link")).delay()
    untidy.apply_async(["raise"], link_error=signature("errback"))
    untidy.delay("replace")
    chord([untidy.s("return")], signature("chord body"), app=shop.app).delay()
    for message in [shop.take() for _ in range(4)]:
        shop.run(message)
    session.remove()
    assert shop.sent() == ["callback", "chord body", "errback", "next link", "replacement"]
    assert "has left its session open" in caplog.text
    assert "4 tasks were not sent" in caplog.text


def test_a_worker_on_a_copy_of_the_database_gets_no_task(shop, memory_broker, bank):
    url = f"sqlite:///{bank('staging')}"
    with Tally(memory_broker.url, group="staging", checker=url) as tally:
        memory_broker.wait_until_idle()
        staging = Shop(memory_broker, tally, sessionmaker(engine := create_engine(url)))
        with staging.app, staging.connection:
            wait_for("the copy to wait", lambda: any("another database" in each for each in tally.health().problems))
            for number in range(8):
                shop.app.send_task(str(number))
            assert len(shop.sent()) == 8
    engine.dispose()

"""`delay()` and `InboxTask` with SQLAlchemy, in both modes, on a broker in memory."""

import asyncio
import contextvars
from contextlib import suppress

import pytest
from celery import Celery
from celery.app.trace import build_tracer
from sqlalchemy import create_engine, event, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import Tally
from tallymq.celery import InboxTask, topics
from tallymq.celery.sqlalchemy import Sessions
from tests.sdk.celery.test_transport import consume
from tests.sdk.conftest import ask, balance
from tests.support.ports import free_port

DEBIT = text("UPDATE account SET balance = balance - 1")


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
        task, (arguments, named, _) = self.app.tasks[message.headers["task"]], message.decode()
        request = {**message.headers, "properties": message.properties, "delivery_info": message.delivery_info}
        build_tracer(task.name, task, app=self.app)(request["id"], arguments, named, request)


@pytest.fixture(params=["half", "outbox"])
def tally(request, place, path):
    with Tally(place.url, group="shop", checker=f"sqlite:///{path}", mode=request.param) as made:
        yield made


@pytest.fixture
def shop(place, tally, path):
    engine = create_engine(f"sqlite:///{path}")
    made = Shop(place, tally, sessionmaker(engine))
    with made.app, made.connection:
        yield made
    engine.dispose()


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


def test_a_task_after_the_commit_is_sent_at_once(shop):
    with shop.sessions() as session:
        event.listen(session, "after_commit", lambda _session: shop.app.send_task("from a listener"))
        session.execute(DEBIT)
        session.commit()
        session.execute(text("SELECT balance FROM account"))
        shop.app.send_task("after a read")
    assert shop.sent() == ["after a read", "from a listener"]


def test_a_session_that_was_begun_in_another_context_carries_tasks_once_it_is_used(shop):
    with shop.sessions() as session:
        contextvars.copy_context().run(session.begin)
        session.execute(DEBIT)
        shop.app.send_task("rolled back")
    assert shop.sent() == []


async def test_concurrent_async_sessions_each_carry_their_own_tasks(place, tally, path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    shop, both = Shop(place, tally, async_sessionmaker(engine)), asyncio.Barrier(2)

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

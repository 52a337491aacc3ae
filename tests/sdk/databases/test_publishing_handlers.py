"""A handler's effect, its inbox row and the messages that it publishes on `db` commit together, once."""

import asyncio
import contextlib
import sqlite3
import threading

import psycopg
import pytest

from tallymq import AsyncTally, ConfigurationError, Reject, Retry, Tally
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running, publish
from tests.support.sdk.adapters import ADD, done, entered, raise_if
from tests.support.sdk.banks import balance
from tests.support.waiting import WAIT_S, until, wait_for

ONCE = Retry(1, "1s")


def answers(place):
    return sorted(message.json() for message in place.messages("answers"))


def client(place, path, kind=Tally, **options):
    return kind(place.url, group="bank-b", checker=f"sqlite:///{path}", inbox=f"sqlite:///{path}", **options)


@pytest.mark.sample(12)
@pytest.mark.parametrize("batch", [0, 8])
async def test_a_handlers_messages_commit_with_its_effect(kit, memory_broker, batch):
    tally = kit.client(memory_broker.url, group="bank-b", checker=kit.where, inbox=kit.where)

    async def credit(given, db):
        for amount in (message.json() for message in (given if batch else [given])):
            tally.publish(db, "answers", amount)
            await done(kit.run(db, ADD + str(amount)))
            with contextlib.suppress(KeyError):
                async with entered(tally.transaction(db)) as tx:
                    tx.publish("answers", -amount)
                    await done(kit.run(db, ADD + "100"))
                    raise KeyError
            raise_if(Reject() if amount == 2 else None)

    for amount in (1, 2, 4):
        await publish(kit, tally, amount)
    tally.consumer("transfers", group="bank-b", retry=Retry(2, "1s"), concurrency=1, batch=batch)(
        kit.as_handler(credit)
    )
    memory_broker.deliver_twice()
    async with Running(tally, kit):
        await memory_broker.until_idle(WAIT_S)
    assert (answers(memory_broker), kit.bank.balance()) == ([1, 4], 1_005)
    assert [letter.message.json() for letter in memory_broker.dead_letters("transfers", "bank-b")] == [2]


@pytest.mark.parametrize("step", ["prepared", "database_commit"])
def test_a_crash_around_the_commit_neither_loses_nor_repeats_the_answer(memory_broker, path, step):
    with client(memory_broker, path) as tally:

        @tally.consumer("transfers", group="bank-b", retry=Retry(2, "1s"))
        def credit(message, db):
            db.execute(ADD + "1")
            tally.publish(db, "answers", 1)

        tally.publish("transfers", 1)
        memory_broker.crash_after(step)
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
        memory_broker.advance(6.1)
        memory_broker.wait_until_idle(WAIT_S)
        assert "check" in {each.decided_by for each in memory_broker.transactions()}
    assert (answers(memory_broker), balance(path)) == ([1], 1_001)


async def test_a_blocking_handler_of_an_async_client_publishes(memory_broker, path):
    async with client(memory_broker, path, AsyncTally) as tally:
        tally.consumer("transfers", group="bank-b")(lambda message, db: tally.publish(db, "answers", 1))
        await tally.publish("transfers", 1)
        await tally.start()
        await memory_broker.until_idle(WAIT_S)
    assert answers(memory_broker) == [1]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("fallback", ["", "outbox"])
def test_a_service_that_cannot_store_the_answer_uses_no_attempt(memory_broker, path, caplog, fallback):
    with (
        client(memory_broker, path, fallback=fallback, fallback_after_s=0.1) as tally,
        contextlib.ExitStack() as outage,
    ):
        calls = []

        @tally.consumer("transfers", group="bank-b", retry=ONCE)
        def credit(message, db):
            calls.append(message.attempt)
            if len(calls) == 1:
                outage.enter_context(memory_broker.unreachable())
            db.execute(ADD + "1")
            tally.publish(db, "answers", 1, timeout_s=0.1 if len(calls) == 1 else None)

        tally.publish("transfers", 1)
        tally.start()
        wait_for("the outage", lambda: balance(path) == 1_001 if fallback else "cannot be stored" in caplog.text)
        outage.close()
        wait_for("the answer", lambda: answers(memory_broker))
        memory_broker.wait_until_idle(WAIT_S)
    assert (answers(memory_broker), balance(path), set(calls)) == ([1], 1_001, {1})


def test_publishing_needs_an_open_transaction_and_a_checker(memory_broker, path):
    errors, connections = [], []
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer("transfers", group="bank-b")
        def credit(message, db):
            connections.append(db)
            with pytest.raises(ConfigurationError) as raised:
                tally.publish(db, "answers", 1)
            errors.append(raised.value.message)

        tally.publish("transfers", 1)
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
        assert errors == ["publish() in a handler's transaction needs a producer group."]
        with contextlib.closing(sqlite3.connect(path)) as unrelated:
            for connection in (connections[0], unrelated):
                with pytest.raises(ConfigurationError, match="no transaction open"):
                    tally.publish(connection, "answers", 1)


def handled_once(place, **databases):
    """Run a publishing handler on one message. Return its answers, and the reasons of dead letters."""
    with Tally(place.url, group="bank-b", **databases) as tally:

        @tally.consumer("transfers", group="bank-b", retry=ONCE)
        def credit(message, db):
            db.cursor().execute(ADD + "1")
            tally.publish(db, "answers", 1)

        tally.publish("transfers", 1)
        tally.start()
        place.wait_until_idle(WAIT_S)
    return answers(place), [letter.reason for letter in place.dead_letters("transfers", "bank-b")]


def test_a_handler_cannot_publish_from_a_database_that_no_check_looks_at(memory_broker, path, tmp_path):
    other = adapters.sqlite_bank(tmp_path / "other.db")
    other.prepare()
    sent, (reason,) = handled_once(memory_broker, checker=other.url(), inbox=f"sqlite:///{path}")
    assert "another database or schema than database= (or checker=)" in reason
    assert (sent, balance(path)) == ([], 1_000)


@pytest.mark.needs_postgres
@pytest.mark.parametrize(("check_by", "sent"), [("marker", []), ("pg_xact_status", [1])])
def test_another_schema_matters_only_for_markers(memory_broker, postgres, check_by, sent):
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    with bank.connect() as db:
        db.execute("CREATE SCHEMA IF NOT EXISTS elsewhere")
    url = bank.url() + "?options=-csearch_path%3Delsewhere"
    adapters.Bank("postgresql", lambda: psycopg.connect(url)).prepare()
    assert handled_once(memory_broker, checker=url, inbox=bank.url(), check_by=check_by)[0] == sent


@pytest.mark.sample(6)
async def test_the_inbox_and_the_checker_may_reach_one_database_in_different_ways(kit, memory_broker):
    tally = kit.client(memory_broker.url, group="bank-b", checker=kit.bank.connect, inbox=kit.where)

    async def answer(message, db):
        tally.publish(db, "answers", 1)

    await publish(kit, tally, 1)
    tally.consumer("transfers", group="bank-b", retry=ONCE)(kit.as_handler(answer))
    async with Running(tally, kit):
        await memory_broker.until_idle(WAIT_S)
    assert answers(memory_broker) == [1]


def test_a_handler_that_outlasts_its_client_and_its_loop_releases_its_transaction(memory_broker, path):
    began, closed = threading.Event(), threading.Event()
    tally = client(memory_broker, path, AsyncTally, shutdown_timeout_s=0.01)

    @tally.consumer("transfers", group="bank-b")
    def credit(message, db):
        db.execute(ADD + "1")
        tally.publish(db, "answers", 1)
        began.set()
        closed.wait(WAIT_S)

    async def run():
        async with tally:
            await tally.publish("transfers", 1)
            await tally.start()
            await until(began.is_set)

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(run())
        closed.set()
        with contextlib.closing(sqlite3.connect(path, timeout=WAIT_S)) as db:
            db.execute("BEGIN IMMEDIATE")
    assert (answers(memory_broker), balance(path)) == ([], 1_000)

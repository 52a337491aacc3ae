"""With group_commit=, ordinary handlers share database transactions, and nothing else changes for them."""

import asyncio
import inspect
import sqlite3
import threading
from types import SimpleNamespace

import pytest

from tallymq import ConfigurationError, Retry, Tally
from tallymq._consume.group_commit import GroupCommit
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running, publish
from tests.support.sdk.adapters import ADD, done, raise_if
from tests.support.sdk.driver_params import SQLITE_ADAPTERS
from tests.support.traces import recorded
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.sample(1, rest="long")

ONCE = Retry(1, "1s")


@pytest.mark.sample(7)
async def test_a_group_commits_once_and_a_failing_message_fails_alone(kit, memory_broker):
    memory_broker.create_topic("transfers", 1, order="key")
    tally = kit.client(memory_broker.url, group="bank-b", checker=kit.where, inbox=kit.sessions or kit.where)
    calls = []

    async def credit(message, db):
        calls.append(message.json())
        await done(kit.run(db, ADD + str(message.json())))
        tally.publish(db, "answers", message.json(), key="it")
        raise_if(KeyError() if message.json() == 32 else None)

    for amount in (1, 2, 4, 8, 16, 32, 64):
        await publish(kit, tally, amount)
    tally.consumer("transfers", group="bank-b", retry=ONCE, ordered="key", group_commit=4, prefetch=8)(
        kit.as_handler(credit)
    )
    async with Running(tally, kit):
        await memory_broker.until_idle(WAIT_S)
    assert calls == [1, 2, 4, 8, 16, 32, 16, 32, 64]
    assert [message.json() for message in memory_broker.messages("answers")] == [1, 2, 4, 8, 16, 64]
    assert [letter.message.json() for letter in memory_broker.dead_letters("transfers", "bank-b")] == [32]
    assert (kit.bank.balance(), len(memory_broker.transactions())) == (1_095, 3)


@pytest.mark.parametrize("kit", SQLITE_ADAPTERS, indirect=True)
async def test_a_handler_that_commits_by_itself_loses_no_message_of_its_group(kit, memory_broker, caplog):
    memory_broker.create_topic("transfers", 1)
    tally = kit.client(memory_broker.url, inbox=kit.sessions or kit.where)

    async def credit(message, db):
        raise_if(KeyError() if message.json() == 2 else None)
        await done(kit.run(db, ADD + str(message.json())))
        await done(db.commit())

    for amount in (1, 2, 4):
        await publish(kit, tally, amount)
    tally.consumer("transfers", group="bank-b", retry=ONCE, concurrency=1, group_commit=4, prefetch=8)(
        kit.as_handler(credit)
    )
    async with Running(tally, kit):
        await memory_broker.until_idle(WAIT_S)
    assert [letter.message.json() for letter in memory_broker.dead_letters("transfers", "bank-b")] == [2]
    assert (kit.bank.balance(), caplog.text.count("a transaction for each message")) == (1_005, 0)


@pytest.mark.parametrize("kit", ["sqlalchemy-session-pysqlite"], indirect=True)
async def test_a_handler_that_commits_and_then_fails_loses_no_other_message(kit, memory_broker, caplog):
    memory_broker.create_topic("transfers", 1)
    tally = kit.client(memory_broker.url, inbox=kit.sessions or kit.where)

    async def credit(message, db):
        await done(kit.run(db, ADD + str(message.json())))
        # Out of the guard's sight, like the COMMIT of a stored function.
        inspect.unwrap(sqlite3.Connection.commit)(db.connection().connection.driver_connection)
        raise_if(KeyError() if message.json() == 1 else None)

    for amount in (1, 2, 4):
        await publish(kit, tally, amount)
    tally.consumer("transfers", group="bank-b", retry=ONCE, concurrency=1, group_commit=4, prefetch=8)(
        kit.as_handler(credit)
    )
    async with Running(tally, kit):
        await memory_broker.until_idle(WAIT_S)
    assert (kit.bank.balance(), caplog.text.count("a transaction for each message")) == (1_007, 1)


async def test_a_group_that_hangs_after_a_conflict_holds_up_others_only_for_a_lease():
    groups = GroupCommit(SimpleNamespace(group_commit=True, concurrency=2, lease_ms=10))
    worker = SimpleNamespace(conflicts=0)
    async with groups.run(worker, []):
        worker.conflicts += 1
    async with asyncio.timeout(WAIT_S), groups.run(worker, []), groups.run(worker, []):
        assert groups._turn.locked()
    assert not groups._turn.locked()


@pytest.mark.needs_postgres
def test_groups_that_deadlock_use_no_attempt(postgres, memory_broker):
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    both_locked, locks = threading.Barrier(2), iter([1, 2])
    own = threading.local()

    with Tally(memory_broker.url, inbox=bank.url() + "?options=-c%20deadlock_timeout%3D10") as tally:

        @tally.consumer("transfers", group="bank-b", retry=ONCE, concurrency=2, group_commit=2)
        def credit(message, db):
            if not hasattr(own, "lock"):
                own.lock = next(locks)
                db.execute("SELECT pg_advisory_xact_lock(%s)", [own.lock])
                both_locked.wait(WAIT_S)
                db.execute("SELECT pg_advisory_xact_lock(%s)", [3 - own.lock])
            db.execute(ADD + "1")

        memory_broker.create_topic("transfers", 1)
        for number in range(8):
            tally.publish("transfers", number)
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
    assert (bank.balance(), memory_broker.dead_letters("transfers", "bank-b")) == (1_008, [])


def test_each_message_of_a_group_continues_its_own_trace(memory_broker, path):
    memory_broker.create_topic("transfers", 1)
    with recorded() as traces, Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:
        tally.consumer("transfers", group="bank-b", concurrency=1, group_commit=4)(lambda message, db: None)
        for number in range(3):
            tally.publish("transfers", number)
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
        sent, processed = (
            [span.context.trace_id for span in traces.named(f"{name} transfers")] for name in ("send", "process")
        )
    assert processed == sent
    assert len(set(sent)) == 3


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"group_commit": True}, "number of messages"),
        ({"group_commit": 1_001}, "at most 1,000"),
        ({"group_commit": 2, "batch": 2}, "one transaction already"),
        ({"group_commit": 2}, r"handler of \(message, db\)"),
    ],
)
def test_wrong_uses_are_rejected(memory_broker, options, error):
    with Tally(memory_broker.url) as tally, pytest.raises(ConfigurationError, match=error):
        tally.consumer("transfers", group="bank-b", **options)(lambda message: None)

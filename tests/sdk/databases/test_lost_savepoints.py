"""Rows and messages agree when a program goes on after a rollback has removed its savepoint."""

import asyncio
import contextlib
import sqlite3

import pytest
import sqlalchemy.orm

from tallymq import ConfigurationError, Retry, Tally
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import DUPLICATE, SUBTRACT, done, sqlite_bank
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture
from tests.support.waiting import WAIT_S

kit = kit_fixture([each for each in ALL_ADAPTERS if "session" in each.values[0]])


@pytest.mark.parametrize("steps", ["save method", "save ROLLBACK", "save conflict", "ROLLBACK BEGIN save ROLLBACK"])
def test_a_cached_savepoint_commits_nothing_after_a_rollback(memory_broker, path, steps):
    def save(db):
        for sql in ("SAVEPOINT mine", SUBTRACT, "RELEASE mine"):
            db.execute(sql)

    def program(db):
        with tally.transaction(db) as tx:
            for step in steps.split():
                if step == "save":
                    save(db)
                elif step == "conflict":
                    with contextlib.suppress(sqlite3.IntegrityError):
                        db.execute(DUPLICATE.replace("INSERT", "INSERT OR ROLLBACK"))
                else:
                    db.rollback() if step == "method" else db.execute(step)
            save(db)
            tx.publish("out", b"")

    books = sqlite_bank(path)
    with (
        Tally(memory_broker.url, group="bank", checker=books.url()) as tally,
        contextlib.closing(sqlite3.connect(path)) as db,
    ):
        with pytest.raises(ConfigurationError, match="No message was sent"):
            program(db)
        assert books.balance() == 1_000
        save(db)
    assert books.balance() == 900


@pytest.mark.parametrize("raises", [False, True])
@pytest.mark.parametrize("by_driver", [False, True])
def test_a_session_that_fails_to_end_a_savepoint_cannot_commit(memory_broker, path, raises, by_driver):
    books = sqlite_bank(path)
    sessions = sqlalchemy.orm.sessionmaker(sqlalchemy.create_engine(books.url(), poolclass=sqlalchemy.NullPool))
    with Tally(memory_broker.url, group="bank", checker=books.url()) as tally:
        tally.bind(sessions)
        with sessions() as db:
            db.execute(sqlalchemy.text("SAVEPOINT mine"))
            with contextlib.suppress(sqlalchemy.exc.OperationalError), db.begin_nested():
                db.execute(sqlalchemy.text("ROLLBACK TO mine"))
                db.execute(sqlalchemy.text(SUBTRACT))
                tally.publish(db, "out", b"")
                if by_driver:
                    db.connection().connection.rollback()
                if raises:
                    raise KeyError
            with pytest.raises(ConfigurationError, match="No message was sent"):
                db.commit()
        memory_broker.wait_until_idle()
    assert (books.balance(), memory_broker.messages("out")) == (1_000, [])


@pytest.mark.parametrize("ending", ["rollback", "close"])
@pytest.mark.parametrize("is_rerouted", [False, True])
def test_a_sessions_next_connection_is_guarded_too(memory_broker, path, ending, is_rerouted):
    def program(db):
        with tally.transaction(db) as tx:
            with tx.savepoint():
                getattr(db, ending)()
            if is_rerouted:
                db.bind = engine.execution_options(logging_token=None)
            db.execute(sqlalchemy.text(SUBTRACT))
            tx.publish("out", b"")
            db.execute(sqlalchemy.text("COMMIT"))

    books = sqlite_bank(path)
    engine = sqlalchemy.create_engine(books.url(), poolclass=sqlalchemy.NullPool)
    with Tally(memory_broker.url, group="bank", checker=books.url()) as tally, sqlalchemy.orm.Session(engine) as db:
        with pytest.raises(ConfigurationError, match="No message was sent"):
            program(db)
        assert books.balance() == 1_000
        db.execute(sqlalchemy.text(SUBTRACT))
        db.commit()
    assert books.balance() == 900


@pytest.mark.parametrize("guard", [True, False])
async def test_a_handler_that_fails_inside_removed_savepoints_returns_its_connection(kit, memory_broker, guard):
    pools = []

    async def handle(_message, db):
        pools.append(db.get_bind().pool)
        await done(kit.run(db, SUBTRACT))
        await done(kit.run(db, "SAVEPOINT mine"))
        for _ in range(3):
            await done(db.begin_nested())
            await done(kit.run(db, SUBTRACT))
        await done(kit.run(db, "ROLLBACK TO SAVEPOINT mine"))
        raise KeyError

    tally = kit.client(memory_broker.url, inbox=kit.sessions, guard=guard)
    tally.consumer("in", group="bank", retry=Retry(1))(kit.as_handler(handle))
    await done(tally.publish("in", b""))
    async with Running(tally, kit):
        await asyncio.to_thread(memory_broker.wait_until_idle, WAIT_S)
    assert [pool.checkedout() for pool in pools] == [0]
    assert len(memory_broker.dead_letters("in", "bank")) == 1
    assert kit.bank.balance() == 1_000

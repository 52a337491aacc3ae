"""A session that is closed without a commit sends its tasks only if the database confirms that it has only read."""

import asyncio
import gc
from contextlib import suppress
from itertools import product

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import ConfigurationError, Tally
from tallymq._base.records import RECORD_BYTES_MAX
from tallymq.celery import InboxTask
from tallymq.databases.schema import statements
from tests.support.sdk.celery import Order, Shop

MYSQL = pytest.param("mysql", marks=[pytest.mark.long, pytest.mark.needs_mariadb])
ASYNC_DRIVERS = {"sqlite": "aiosqlite", "postgresql": "asyncpg", "mysql": "aiomysql"}
DEBIT = "UPDATE funds SET amount = amount - 1"
FUNCTIONS = {
    "postgresql": f"CREATE FUNCTION spend() RETURNS int LANGUAGE sql AS '{DEBIT}; SELECT 1'",
    "mysql": f"CREATE FUNCTION spend() RETURNS int BEGIN {DEBIT}; RETURN 1; END",
}
READS = ["/* report */ SELECT amount FROM funds GROUP BY amount", "SELECT 'no UPDATE here'"]
WRITES = ["SELECT spend()", f"{DEBIT} WHERE amount < 0", "UPDATE funds SET amount = NULL"]


@pytest.fixture(
    scope="module",
    params=[
        "sqlite",
        pytest.param("postgresql", marks=[pytest.mark.long, pytest.mark.needs_postgres]),
        MYSQL,
    ],
)
def engine(request, tmp_path_factory):
    if request.param == "sqlite":
        made = create_engine(f"sqlite:///{tmp_path_factory.mktemp('writes')}/funds.db")
        event.listen(made, "connect", lambda db, _: db.create_function("spend", 0, lambda: db.execute(DEBIT).rowcount))
    elif request.param == "mysql":
        made = create_engine(f"mysql+pymysql://root@127.0.0.1:{request.getfixturevalue('mariadb').port}/bank")
    else:
        made = create_engine(f"postgresql+psycopg://bank@127.0.0.1:{request.getfixturevalue('postgres').port}/postgres")
    with made.begin() as connection:
        own = ["CREATE TABLE funds (amount int NOT NULL)", "INSERT INTO funds VALUES (9)", FUNCTIONS.get(request.param)]
        for sql in filter(None, [*statements(request.param), *own]):
            connection.exec_driver_sql(sql)
    yield made
    made.dispose()


@pytest.fixture
def tally(memory_broker, engine):
    with Tally(memory_broker.url, group="shop", checker=engine) as made:
        yield made


@pytest.fixture
def shop(memory_broker, tally, engine):
    made = Shop(memory_broker, tally, sessionmaker(engine))
    with made.app, made.connection:
        yield made


def test_a_write_before_or_after_the_task_withholds_it_with_a_warning(shop, engine, caplog):
    writes = WRITES if engine.name == "sqlite" else [*WRITES, "SELECT amount FROM funds FOR UPDATE"]
    for sql in [*writes, *READS]:
        with shop.sessions() as session:
            with suppress(DBAPIError):
                session.connection().execute(text(sql)).close()
            shop.app.send_task(sql)
        with suppress(DBAPIError), shop.sessions() as session:
            session.scalar(text("SELECT 1"))
            shop.app.send_task(sql)
            session.execute(text(sql)).close()
    assert shop.sent() == sorted(READS * 2)
    assert caplog.text.count("1 tasks were not sent") == 2 * len(writes)


def test_a_task_joins_the_session_that_has_written_although_another_has_read_since(shop):
    endings = list(product(("commit", "rollback", "close"), repeat=2))
    for (of_writer, of_reader), order in product(endings, (1, -1)):
        with shop.sessions() as writer, shop.sessions() as reader:
            writer.scalar(text("SELECT spend()"))
            reader.scalar(text("SELECT 1"))
            shop.app.send_task(of_writer)
            for end in (getattr(writer, of_writer), getattr(reader, of_reader))[::order]:
                end()
    assert shop.sent() == ["commit"] * 6


def test_a_task_joins_a_later_session_that_has_written_rather_than_one_that_was_begun(shop):
    with shop.sessions.begin():
        for sql in ("SELECT spend()", "SELECT 1"):
            with shop.sessions() as inner:
                inner.scalar(text(sql))
                shop.app.send_task(sql)
    assert shop.sent() == ["SELECT 1"]


def test_what_a_session_does_after_a_task_does_not_change_the_choice(shop):
    with shop.sessions() as earlier:
        earlier.scalar(text("SELECT 1"))
        with shop.sessions() as later:
            later.scalar(text("SELECT 1"))
            shop.app.send_task("before a savepoint")
            later.begin_nested().rollback()
            later.commit()
        assert shop.take().headers["task"] == "before a savepoint"
        with shop.sessions() as later:
            later.scalar(text("SELECT 1"))
            shop.app.send_task("before a write")
            earlier.scalar(text("SELECT spend()"))
        assert shop.take().headers["task"] == "before a write"


def test_a_statement_on_a_connection_does_not_change_the_choice(shop):
    with shop.sessions() as earlier, shop.sessions() as later:
        connection = earlier.connection()
        later.scalar(text("SELECT 1"))
        shop.app.send_task("before a write")
        connection.scalar(text("SELECT spend()"))
        earlier.rollback()
        later.commit()
    assert shop.sent() == ["before a write"]


def test_a_task_does_not_overtake_one_whose_session_is_not_chosen(shop):
    with shop.sessions() as reader, shop.sessions() as writer:
        reader.scalar(text("SELECT 1"))
        writer.scalar(text("SELECT 1"))
        shop.app.send_task("first")
        writer.add(order := Order())
        shop.app.send_task("second")
        writer.expunge(order)
        writer.commit()
    assert shop.sent() == ["first", "second"]


@pytest.mark.long
def test_a_commit_takes_its_tasks_although_a_later_reader_was_left_open(shop):
    with shop.sessions.begin():
        shop.sessions().scalar(text("SELECT 1"))
        shop.app.send_task("after a forgotten reader")
        gc.collect()
    gc.collect()
    assert shop.sent() == ["after a forgotten reader"]


def test_a_task_from_a_commit_hook_joins_that_commit_although_the_hook_has_read(memory_broker, tally, engine):
    def hook(_session):
        reader.scalar(text("SELECT 1"))
        shop.app.send_task("from a hook")

    event.listen(sessions := sessionmaker(engine), "before_commit", hook, once=True)
    shop = Shop(memory_broker, tally, sessions)
    with shop.app, shop.connection:
        with sessions() as reader, sessions.begin():
            pass
        assert shop.sent() == ["from a hook"]


def test_sending_a_task_runs_no_statement(shop, path):
    statements_run, engine = [], create_engine(f"sqlite:///{path}")
    event.listen(engine, "connect", lambda db, _: db.set_trace_callback(statements_run.append))
    with shop.sessions(bind=engine) as first, shop.sessions(bind=engine) as second:
        first.scalar(text("SELECT 1"))
        second.scalar(text("SELECT 1"))
        statements_run.clear()
        shop.app.send_task("report")
        with pytest.raises(Exception, match="bytes; at most"):
            shop.app.send_task("too large", ["x" * RECORD_BYTES_MAX], retry=False)
        assert statements_run == []
    engine.dispose()
    assert shop.sent() == ["report"]


def test_tasks_do_not_end_a_streamed_result(shop):
    rows = text(" UNION ALL ".join(f"SELECT {number}" for number in range(5))).execution_options(yield_per=1)
    with shop.sessions() as stream, shop.sessions() as lookup:
        for number in stream.scalars(rows):
            lookup.scalar(text("SELECT 1"))
            shop.app.send_task(str(number))
    assert shop.sent() == [*"01234"]


def test_a_writer_that_could_not_be_asked_is_reported_if_it_does_not_commit(shop, caplog):
    with shop.sessions.begin() as outer, outer.begin_nested():
        for sql, errors in (("SELECT 1", 0), ("SELECT spend()", 1)):
            with shop.sessions() as inner:
                inner.scalar(text(sql))
                shop.app.send_task(sql)
            assert caplog.text.count("have joined another session") == errors


def test_a_database_that_cannot_answer_withholds_the_task(shop, caplog):
    with shop.sessions() as session:
        session.scalar(text("SELECT 1"))
        shop.app.send_task("unknown")
        session.connection().invalidate()
    assert (shop.sent(), caplog.text.count("1 tasks were not sent")) == ([], 1)


async def test_an_async_session_asks_too(memory_broker, tally, engine):
    other = create_async_engine(engine.url.set(drivername=f"{engine.name}+{ASYNC_DRIVERS[engine.name]}"))
    shop = Shop(memory_broker, tally, async_sessionmaker(other))
    with shop.app, shop.connection:
        for sql in (f"{DEBIT} RETURNING amount" if engine.name == "sqlite" else "SELECT spend()", READS[0]):
            async with shop.sessions() as session:
                await session.execute(text(sql))
                shop.app.send_task(sql)
        assert (await asyncio.to_thread(shop.take)).headers["task"] == READS[0]
    await other.dispose()


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
async def test_a_task_among_several_async_sessions_needs_begin(memory_broker, tally, engine):
    other = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
    shop = Shop(memory_broker, tally, async_sessionmaker(other))
    with shop.app, shop.connection:
        async with shop.sessions() as first, shop.sessions() as second:
            for each in (first, second):
                await each.execute(text(READS[0]))
            with pytest.raises(ConfigurationError, match="Several async sessions"):
                shop.app.send_task("ambiguous")
            await first.rollback()
            async with first.begin():
                await second.execute(text(READS[0]))
                shop.app.send_task("begun")
        assert (await asyncio.to_thread(shop.take)).headers["task"] == "begun"
    await other.dispose()


def test_a_serializable_read_is_no_write(shop):
    with shop.sessions() as session:
        session.connection(execution_options={"isolation_level": "SERIALIZABLE"}).execute(text(READS[0])).close()
        shop.app.send_task("report")
    assert shop.sent() == ["report"]


@pytest.mark.usefixtures("no_waiting")
@pytest.mark.parametrize("engine", [MYSQL], indirect=True)
def test_an_old_task_takes_the_snapshot_itself(shop, engine):
    seen = []

    @shop.app.task(base=InboxTask, bind=True, shared=False)
    def read_after_another_commit(task):
        with engine.begin() as other:
            other.execute(text("UPDATE funds SET amount = 77"))
        seen.append(task.db.scalar(text("SELECT amount FROM funds")))

    read_after_another_commit.delay()
    shop.finish(1)
    assert seen == [77]

"""Code that commits, rolls back or closes by itself, in blocks and in handlers, on every driver."""

import asyncio
import contextlib
import functools
import sqlite3
import weakref
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from tallymq import ConfigurationError, Decline, Retry, Step, Tally
from tallymq._db import patches
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running, books, client, consume, end, only
from tests.support.sdk.adapters import ADD, DUPLICATE, done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture

POSTGRES, MARIADB = pytest.mark.needs_postgres, pytest.mark.needs_mariadb


kit = kit_fixture(ALL_ADAPTERS)


async def test_a_commit_in_a_block_waits_for_its_end(kit, memory_broker):
    async def transfer(commit, error=None):
        async with entered(tally.transaction(db)) as tx:
            await done(kit.run(db, ADD + "1"))
            await done(commit())
            tx.publish("out", 1)
            await done(commit())
            adapters.raise_if(error)

    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        commits = [lambda: kit.run(db, "/* done */ commit;"), lambda: end(db, "commit")]
        comment = "/* a /* b */ c */" if kit.bank.dialect == "postgresql" else "/* a /* b */"
        commits.append(lambda: kit.run(db, f"{comment} COMMIT"))
        for commit in commits:
            await transfer(commit)
            with pytest.raises(KeyError):
                await transfer(commit, KeyError())
        assert await books(kit, memory_broker) == (len(commits), len(commits))
        # Afterwards the connection is the program's own again.
        await done(kit.run(db, ADD + "10"))
        await done(commits[0]())
        assert kit.bank.balance() == 1_010 + len(commits)


@pytest.mark.parametrize("group_commit", [0, 10])
async def test_a_handler_keeps_what_it_commits_and_loses_what_it_rolls_back(kit, memory_broker, group_commit):
    async def handle(db, credit):
        await credit(1)
        with contextlib.suppress(Exception):
            await done(kit.run(db, DUPLICATE))
        await end(db, "rollback")
        await credit(2)
        await end(db, "commit")
        await credit(4)
        await end(db, "rollback")
        for amount, error in ((8, None), (16, KeyError())):
            with contextlib.suppress(KeyError):
                async with entered(db if hasattr(db, "commit") else db.transaction()):
                    await credit(amount)
                    adapters.raise_if(error)
        await end(db, "commit")
        await done(getattr(db, "ensure_closed", db.close)())

    assert await consume(kit, memory_broker, handle, 3, group_commit=group_commit) == (30, 30)
    assert kit.bank.ask("SELECT count(*) FROM tallymq_inbox") == [(3,)]


async def test_a_handler_that_fails_after_its_commit_leaves_nothing(kit, memory_broker):
    async def handle(db, credit):
        await credit(1)
        await end(db, "commit")
        raise KeyError(1213)

    assert await consume(kit, memory_broker, handle, 2, group_commit=10) == (0, 0)
    assert (kit.bank.ask("SELECT * FROM tallymq_inbox"), len(memory_broker.dead_letters("in", "bank"))) == ([], 2)


@only("sqlite3")
async def test_a_handlers_own_error_is_not_taken_for_a_deadlock(kit, memory_broker):
    calls = []

    async def handle(db, _credit):
        calls.append(db)
        raise KeyError(1213)

    await consume(kit, memory_broker, handle)
    assert len(calls) == 1


@only("psycopg", "psycopg2", "asyncpg", "sqlalchemy-session-psycopg")
async def test_a_deadlock_that_a_handler_rolls_back_and_swallows_is_retried(kit, memory_broker):
    failures = ["DO $$BEGIN RAISE deadlock_detected; END$$"] * 3

    async def handle(db, credit):
        try:
            await credit(1)
            await done(kit.run(db, failures.pop() if failures else "SELECT 1"))
        except Exception:  # noqa: BLE001 - the slip
            await end(db, "rollback")

    assert await consume(kit, memory_broker, handle) == (1, 1)


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


@only("sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-asyncpg", "sqlalchemy-session-pymysql")
async def test_a_handlers_session_goes_on_after_a_failed_flush(kit, memory_broker):
    async def handle(db, credit):
        for amount in (1, 2):
            db.add(Account(id="it", balance=0))
            with pytest.raises(sqlalchemy.exc.IntegrityError):
                await done(db.commit())
            await done(db.rollback())
            async with entered(db.begin()):
                await credit(amount)

    assert await consume(kit, memory_broker, handle, 2) == (6, 6)


@only("sqlalchemy-session-pysqlite", "sqlalchemy-session-psycopg2")
async def test_commits_beneath_a_session_commit_nothing_early(kit, memory_broker):
    async def handle(db, credit):
        await credit(1)
        db.connection().commit()
        db.connection().connection.commit()
        db.get_transaction().commit()

    assert await consume(kit, memory_broker, handle) == (0, 0)
    assert "transaction object" in memory_broker.dead_letters("in", "bank")[0].reason


@only("sqlite3", "aiosqlite")
async def test_a_script_commits_nothing_early(kit, memory_broker):
    async def handle(db, credit):
        await credit(1)
        await done(db.executescript(f"{ADD}2; {ADD}4;"))
        assert kit.bank.balance() == 1_000

    assert await consume(kit, memory_broker, handle) == (7, 1)


@only("psycopg2", "psycopg")
async def test_a_program_that_catches_the_refusal_of_its_script_cannot_repeat_its_work(kit, memory_broker):
    with client(kit, memory_broker) as tally, contextlib.closing(kit.connect()) as db, db.cursor() as cursor:
        with pytest.raises(ConfigurationError, match="was not run"), tally.transaction(db) as tx:  # noqa: PT012
            for _attempt in range(3):
                with contextlib.suppress(Exception):
                    cursor.execute(ADD + "1")
                    db.commit()
                    cursor.execute("SELECT 1; ROLLBACK")
            tx.publish("out", 1)
        assert await books(kit, memory_broker) == (0, 0)


@only("aiosqlite", "sqlalchemy-asyncsession-aiosqlite")
@pytest.mark.parametrize(
    "script",
    [
        "debit publish ROLLBACK",
        "debit commit publish close",
        "publish commit debit close",
    ],
)
async def test_a_block_fails_if_its_cleanup_would_part_a_debit_from_its_message(kit, memory_broker, script):
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        steps = {"debit": lambda: kit.run(db, ADD + "1"), "publish": lambda: tally.publish(db, "out", 1)}
        steps["ROLLBACK"] = lambda: kit.run(db, "ROLLBACK")
        with pytest.raises(ConfigurationError, match=r"[Nn]o message was sent"):  # noqa: PT012
            async with tally.transaction(db):
                for step in script.split():
                    await (steps.get(step) or getattr(db, step))()
        assert await books(kit, memory_broker) == (0, 0)


@only("aiosqlite", "sqlalchemy-asyncsession-aiosqlite")
@pytest.mark.parametrize(
    ("script", "expected", "warning"),
    [
        ("debit commit publish rollback", (1, 0), "rolls back messages"),
        ("publish commit debit rollback", (0, 1), "rolls back changes"),
    ],
)
async def test_a_rollback_that_may_part_a_debit_from_its_message_warns(
    kit, memory_broker, caplog, monkeypatch, script, expected, warning
):
    monkeypatch.setattr("tallymq._base.call_sites._logged", set())
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        steps = {"debit": lambda: kit.run(db, ADD + "1"), "publish": lambda: tally.publish(db, "out", 1)}
        async with tally.transaction(db):
            for step in script.split():
                await (steps.get(step) or getattr(db, step))()
        assert await books(kit, memory_broker) == expected
    assert warning in caplog.text


@only("psycopg")
async def test_a_setting_that_a_commit_cannot_end_warns_and_never_reaches_the_next_message(kit, memory_broker, caplog):
    seen = set()

    async def handle(db, credit):
        seen.add(db.execute("SELECT concat(current_setting('app.tenant', true))").fetchone())
        db.execute("SELECT set_config('app.' || 'tenant', 'acme', true)")
        db.commit()
        await credit(1)

    assert await consume(kit, memory_broker, handle, 3, group_commit=10) == (3, 3)
    assert seen == {("",)}
    assert "could not end" in caplog.text


@only("psycopg")
@pytest.mark.parametrize(("last_statement", "expected"), [("SELECT 1", "off"), (ADD + "1", "on")])
async def test_a_commit_is_asynchronous_only_if_all_its_work_allows_that(kit, memory_broker, last_statement, expected):
    with client(kit, memory_broker) as tally, kit.connect() as db:
        db.execute("SET synchronous_commit = on; COMMIT")
        with tally.transaction(db):
            db.execute(f"SET LOCAL synchronous_commit = off; {ADD}1")
            # The real COMMIT runs this query.
            db.execute("DECLARE probe CURSOR WITH HOLD FOR SELECT current_setting('synchronous_commit')")
            db.commit()
            db.execute(last_statement)
        assert db.execute("FETCH probe").fetchone() == (expected,)


@only("sqlalchemy-session-pysqlite")
async def test_a_listener_publishes_the_events_that_follow_the_last_commit(kit, memory_broker):
    def publish_events(_session):
        while account.events:
            tx.publish("out", account.events.pop())

    sqlalchemy.event.listen(kit.sessions, "before_commit", publish_events)
    with client(kit, memory_broker) as tally, kit.sessions() as db:
        with tally.transaction(db) as tx:
            account = db.get_one(Account, "it")
            account.events = [1]
            account.balance += 3
            db.commit()
            account.events.append(2)
        assert await books(kit, memory_broker) == (3, 3)


@only("sqlalchemy-session-pysqlite")
async def test_a_listener_that_publishes_at_every_commit_publishes_at_the_real_one_too(kit, memory_broker):
    with client(kit, memory_broker) as tally, kit.sessions() as db:
        with tally.transaction(db) as tx:
            sqlalchemy.event.listen(db, "before_commit", lambda _session: tx.publish("out", 1))
            kit.run(db, ADD + "1")
            db.commit()
        assert await books(kit, memory_broker) == (1, 2)


@only("sqlite3", "sqlalchemy-asyncsession-aiosqlite")
@pytest.mark.parametrize(
    ("sql", "failures"), [(DUPLICATE, 0), ("SELECT * FROM absent", 2), ("UPDATE account SET balance = NULL", 2)]
)
async def test_a_handler_that_rolls_back_and_swallows_an_error_fails_unless_it_is_a_duplicate(
    kit, memory_broker, sql, failures
):
    async def handle(db, credit):
        await done(db.commit())
        try:
            await credit(1)
            await done(kit.run(db, sql))
        except Exception:  # noqa: BLE001 - the slip
            await done(db.rollback())

    assert (await consume(kit, memory_broker, handle, 2), len(memory_broker.dead_letters("in", "bank"))) == (
        (0, 0),
        failures,
    )


@only("sqlite3")
async def test_a_rollback_in_a_batch_undoes_no_other_message(kit, memory_broker):
    tally = client(kit, memory_broker)

    @tally.consumer("in", group="bank", batch=10, concurrency=1)
    def credit(messages, db):
        for message in messages:
            db.rollback()
            db.execute(ADD + message.text())

    for amount in (1, 2, 4):
        tally.publish("in", amount, key="it")
    async with Running(tally, kit):
        assert await books(kit, memory_broker) == (7, 0)


@only("sqlite3")
@pytest.mark.parametrize("on_cursor", [False, True])
async def test_manual_transactions_of_sqlite3_commit_nothing_by_themselves(kit, memory_broker, on_cursor):
    async def handle(db, credit):
        db.isolation_level = None
        for sql in ("BEGIN", ADD + "1", "ROLLBACK"):
            (db.cursor() if on_cursor else db).execute(sql)
        await credit(2)

    assert await consume(kit, memory_broker, handle) == (2, 2)


@only("sqlite3")
async def test_a_step_that_rolls_its_work_back_is_not_done(kit, memory_broker):
    tally = client(kit, memory_broker)
    saga = tally.saga("transfer", [Step("first", group="bank")])
    saga.on_failed(lambda _saga, db: db.execute(ADD + "1"))

    @tally.consumer("first", group="bank", retry=Retry(1))
    def credit(_message, db):
        with contextlib.suppress(sqlite3.IntegrityError), db:
            db.execute(DUPLICATE)

    async with Running(tally, kit), kit.open() as db:
        with tally.transaction(db) as tx:
            saga.start(tx, {})
        assert await books(kit, memory_broker) == (1, 0)


@only("aiosqlite")
async def test_a_block_does_not_commit_while_a_saga_is_starting_in_another_task(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        saga = tally.saga("transfer", [Step("credits", group="other")])
        with pytest.raises(ConfigurationError, match="not awaited"):  # noqa: PT012
            async with tally.transaction(db) as tx:
                starting = asyncio.create_task(saga.start(tx, {}))
                await kit.run(db, ADD + "1")
        await asyncio.gather(starting, return_exceptions=True)
    assert kit.bank.balance() == 1_000


@only("sqlalchemy-session-pysqlite")
async def test_after_commit_listeners_hear_only_of_the_real_commit(kit, memory_broker):
    seen = []
    sqlalchemy.event.listen(kit.sessions, "after_commit", lambda _session: seen.append(kit.bank.balance()))

    async def handle(db, credit):
        await credit(1)
        db.commit()
        db.commit()

    assert (await consume(kit, memory_broker, handle), seen) == ((1, 1), [1_001])


@only("psycopg-async-pool")
async def test_a_commit_is_guarded_while_the_guard_runs_a_statement_for_another_task(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        with contextlib.suppress(KeyError):
            async with tally.transaction(db):
                await asyncio.gather(db.execute("SET LOCAL lock_timeout = 900"), db.execute(f"{ADD}1; COMMIT"))
                raise KeyError
    assert kit.bank.balance() == 1_000


@only("psycopg2", "sqlite3")
async def test_a_cursor_from_before_the_block_is_guarded(kit, memory_broker):
    with client(kit, memory_broker) as tally, contextlib.closing(kit.connect()) as db:
        earlier = db.cursor()
        with tally.transaction(db) as tx:
            tx.publish("out", 1)
            for sql in (ADD + "1", "COMMIT", "SAVEPOINT mine"):
                earlier.execute(sql)
            tx.publish("out", 2)
            earlier.execute("ROLLBACK TO mine")
            assert kit.bank.balance() == 1_000
        assert await books(kit, memory_broker) == (1, 1)


@only("pymysql")
async def test_a_procedure_that_commits_is_reported_and_never_runs_in_a_group(kit, memory_broker):
    kit.bank.ask("CREATE PROCEDURE IF NOT EXISTS finish() COMMIT")
    recorded = []

    async def handle(db, credit):
        await credit(1)
        kit.run(db, "CALL finish()")
        recorded.append(len(kit.bank.ask("SELECT * FROM tallymq_inbox")))

    assert (await consume(kit, memory_broker, handle, 3, group_commit=10), recorded) == ((3, 3), [1, 2, 3])
    with Tally(memory_broker.url, group="bank", checker=kit.where) as tally, kit.connect() as db:
        with pytest.raises(ConfigurationError, match="may have committed") as raised, tally.transaction(db) as tx:  # noqa: PT012
            tx.publish("out", 1)
            kit.run(db, "CALL finish()")
        assert not raised.value.definite


@only("pymysql", "sqlalchemy-session-pymysql")
async def test_a_batch_that_calls_a_procedure_runs_singly(kit, memory_broker, caplog):
    kit.bank.ask(f"CREATE PROCEDURE IF NOT EXISTS credit(amount int) BEGIN {ADD}amount; COMMIT; END")
    tally = client(kit, memory_broker)

    @tally.consumer("in", group="bank", batch=10, concurrency=1, retry=Retry(1))
    def credit(messages, db):
        raw = db.connection().connection if kit.sessions else db
        for message in messages:
            raw.cursor().callproc("credit", [int(message.text())])
            adapters.raise_if(KeyError() if message.text() == "8" else None)

    for amount in ("1", "not a number", "2", "8", "4"):
        tally.publish("in", amount, key="it")
    async with Running(tally, kit):
        assert await books(kit, memory_broker) == (15, 0)
    assert caplog.text.count("by itself, and then failed with KeyError") == 1


@only("pymysql", "sqlalchemy-session-pymysql")
async def test_a_block_reports_a_procedure_that_ends_its_transaction(kit, memory_broker, caplog):
    kit.bank.ask("CREATE PROCEDURE IF NOT EXISTS give_up() ROLLBACK")

    def transfer(error):
        with tally.transaction(db) as tx:
            kit.run(db, ADD + "1")
            tx.publish("out", 1)
            kit.run(db, "CALL give_up()")
            adapters.raise_if(error)

    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        with pytest.raises(ConfigurationError, match="stored procedure"):
            transfer(None)
        with pytest.raises(KeyError):
            transfer(KeyError())
        assert (await books(kit, memory_broker), caplog.text.count("may not be undone")) == ((0, 0), 1)


@only("sqlalchemy-session-pysqlite", "sqlalchemy-session-psycopg2")
async def test_nothing_commits_by_itself_after_a_rollback_beneath_a_session(kit, memory_broker):
    async def handle(db, credit):
        db.connection().connection.cursor().execute("ROLLBACK")
        await credit(1)

    assert await consume(kit, memory_broker, handle) == (0, 0)


@only("sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-asyncpg")
async def test_a_first_write_that_begins_no_transaction_is_undone(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        with contextlib.suppress(KeyError):
            async with entered(tally.transaction(db)):
                if kit.is_async:
                    raw = await (await db.connection()).get_raw_connection()
                    await raw.driver_connection.execute(ADD + "1")
                else:
                    kit.run(db, f"WITH one AS (SELECT 1) {ADD}1")
                raise KeyError
    assert kit.bank.balance() == 1_000


@only("psycopg", "psycopg2")
@pytest.mark.parametrize("step", ["autocommit", "VACUUM"])
async def test_a_drivers_error_for_the_open_transaction_names_the_way_out(kit, memory_broker, step):
    with client(kit, memory_broker) as tally, contextlib.closing(kit.connect()) as db:
        with pytest.raises(Exception, match="guard=False"), tally.transaction(db):  # noqa: PT012
            db.commit()
            setattr(db, step, True) if step == "autocommit" else kit.run(db, step)
        assert not db.autocommit


@only("psycopg", "psycopg2")
async def test_threads_that_share_a_connection_may_commit(kit, memory_broker):
    def credit(_number):
        kit.run(db, ADD + "1")
        db.commit()

    tally, db = client(kit, memory_broker), kit.connect()
    with tally, contextlib.closing(db), tally.transaction(db), ThreadPoolExecutor(4) as threads:
        list(threads.map(credit, range(100)))
    assert kit.bank.balance() == 1_100


@only("psycopg")
async def test_a_handler_that_loses_a_race_for_a_key_runs_again(kit, memory_broker):
    keys = ["free", "second", "first"]
    with kit.bank.connect() as other:
        other.execute("CREATE TABLE IF NOT EXISTS taken (id text PRIMARY KEY); TRUNCATE taken")
        other.execute("INSERT INTO taken VALUES ('first'), ('second')")

    async def handle(db, credit):
        try:
            await credit(1)
            db.execute("INSERT INTO taken VALUES (%s)", [keys.pop()])
        except psycopg.IntegrityError:
            db.rollback()

    assert await consume(kit, memory_broker, handle) == (1, 1)


@only("sqlite3", "psycopg", "sqlalchemy-session-pymysql")
async def test_the_code_of_a_saga_may_commit_and_roll_back(kit, memory_broker):
    tally = client(kit, memory_broker)
    steps = [Step("first", group="bank", compensate="undo"), Step("second", group="bank", compensate="undo")]
    saga = tally.saga("transfer", steps)

    def book(amount, error, _message, db):
        db.rollback()
        kit.run(db, f"{ADD}{amount}")
        db.commit()
        adapters.raise_if(error)

    for topic, amount, error in (("first", 1, None), ("second", 10, Decline("closed")), ("undo", 100, None)):
        tally.consumer(topic, group="bank", concurrency=1)(functools.partial(book, amount, error))
    saga.on_failed(functools.partial(book, 1_000, None))
    async with Running(tally, kit), kit.open() as db:
        with tally.transaction(db) as tx:
            saga.start(tx, {})
        assert await books(kit, memory_broker) == (1_101, 0)
    assert kit.bank.ask("SELECT state FROM tallymq_saga") == [("failed",)]


@only("sqlalchemy-asyncsession-aiosqlite")
async def test_a_bound_session_does_not_commit_without_a_saga_that_was_not_awaited(kit, memory_broker):
    async with Running(client(kit, memory_broker), kit) as tally, kit.sessions() as session:
        saga = tally.saga("transfer", [Step("credits", group="other")])
        await kit.run(session, ADD + "1")
        saga.start(session, {}).close()
        with pytest.raises(ConfigurationError, match="not awaited"):
            await session.commit()
    assert kit.bank.balance() == 1_000


@pytest.mark.usefixtures("without_collector")
@only("psycopg2", "pymysql")
def test_a_block_does_not_keep_a_dropped_connection_open(kit, memory_broker):
    with client(kit, memory_broker) as tally:
        db = kit.connect()
        with tally.transaction(db):
            kit.run(db, "COMMIT")
        reference = weakref.ref(db)
        del db
        assert reference() is None


def test_a_driver_version_that_the_patches_do_not_fit_is_refused(monkeypatch):
    monkeypatch.setattr("psycopg.__version__", "4.0.0.dev1")
    with pytest.raises(ConfigurationError, match=r"psycopg 4\.0\.0\.dev1.*below 4\.0"):
        patches.require("psycopg")
    monkeypatch.delattr("aiosqlite.Connection._execute")
    with pytest.raises(ConfigurationError, match="lacks aiosqlite:Connection"):
        patches.require("aiosqlite")

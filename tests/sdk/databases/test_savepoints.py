"""Rolling back a savepoint withdraws what was published in it, with every driver."""

import contextlib
import sqlite3

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.orm import Session, sessionmaker

from tallymq import ConfigurationError, Tally
from tallymq._db.guard.control import CACHED_CHARACTERS_MAX, parts_of
from tallymq._db.guard.savepoints import Savepoints
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import ADD, DUPLICATE, done, entered
from tests.support.waiting import WAIT_S


@pytest.mark.parametrize(
    ("script", "kept"),
    [
        (["SAVEPOINT a", 1, "ROLLBACK TO SAVEPOINT a", 2], [2]),
        ([1, "savepoint A", 2, "rollback work to a;", 3, "ROLLBACK TO `a`", 4], [1, 4]),
        (["SAVEPOINT a", 1, "SAVEPOINT a", 2, "ROLLBACK TO a"], [1]),
        ([1, "SAVEPOINT a", 2, "SAVEPOINT b", "SAVEPOINT a", "RELEASE b", "ROLLBACK TO a"], [1]),
        ([1, 'SAVEPOINT "a b"', 2, '/* why */ -- so\n ROLLBACK TRANSACTION TO "a b"; RELEASE "a b"'], [1]),
        ([1, "SAVEPOINT savepoint_1", 2, "ROLLBACK TO savepoint_1"], [1]),
        ([1, "SAVEPOINT inner_one", 2, "ROLLBACK TO older_than_all"], []),
        ([1, "SELECT 'ROLLBACK TO a'", "/* ROLLBACK TO a */ SELECT 1", b"bytes"], [1]),
        ([1, "UPDATE t SET a = 'it''s; fine'; SAVEPOINT a", 2, "ROLLBACK TO a"], [1]),
        ([1, "SAVEPOINT a", 2, "DELETE FROM t -- it's empty\n; ROLLBACK TO a; SELECT 1"], [1]),
        ([1, "SELECT '; ROLLBACK TO a', $x$ $$; ROLLBACK TO a $x$, E'\\'; ROLLBACK TO a' /*; ROLLBACK TO a */"], [1]),
        ([1, "SELECT 'it\\'s; ROLLBACK TO a; in MySQL'"], [1]),
    ],
)
def test_statements_move_the_end_of_the_list(script, kept):
    messages = []
    savepoints = Savepoints.over(messages)
    dialect = "mysql" if "MySQL" in str(script) else "postgresql"
    for step in script:
        messages.append(step) if isinstance(step, int) else savepoints.executed(parts_of(dialect, step))
    assert messages == kept


@pytest.mark.parametrize(
    ("dialect", "sql", "kinds"),
    [
        ("postgresql", "SELECT CASE WHEN true THEN 'C:\\' END; end", ["COMMIT"]),
        ("postgresql", "BEGIN; DO $$BEGIN NULL; END$$; ABORT", ["ROLLBACK"]),
        ("postgresql", "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; TRUNCATE t", []),
        ("postgresql", "ROLLBACK /* only */ TO a", ["ROLLBACK_TO"]),
        ("sqlite", "CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT 1; END; COMMIT", ["COMMIT"]),
        ("mysql", "# tidy up\nTRUNCATE t; start transaction", ["IMPLICIT_COMMIT", "BEGIN"]),
        ("mysql", "CREATE OR REPLACE TEMPORARY TABLE t (a int); DROP TEMPORARY TABLE t; SET autocommit = 0", []),
        ("mysql", "/*!40000 ALTER TABLE t DISABLE KEYS */; SET autocommit = @old", ["IMPLICIT_COMMIT"] * 2),
        ("mysql", "INSERT INTO t VALUES ('C:\\', '; DROP TABLE t')", []),
        ("mysql", "UPDATE t SET a = 'it\\'s'; COMMIT", ["COMMIT"]),
        ("mysql", "BEGIN NOT ATOMIC BEGIN SELECT 1; END; COMMIT; END", ["PROCEDURE"]),
        ("postgresql", "COMMIT PREPARED 'a'", []),
        ("mysql", b"SET @@session.autocommit=1; CALL f('\xff')", ["IMPLICIT_COMMIT", "PROCEDURE"]),
    ],
)
def test_statements_that_end_a_transaction_are_told_from_others(dialect, sql, kinds):
    assert [each.kind.name for each in parts_of(dialect, sql) if each.name] == kinds


@pytest.mark.parametrize(
    ("sql", "kind"),
    [
        ("/* report */ SELECT count(*), max (n) FROM t WHERE id IN (1) FOR UPDATE", "READ"),
        ("SELECT debit(1)", "MAY_WRITE"),
        ('SELECT * FROM "Debit"(1)', "MAY_WRITE"),
        ("WITH gone AS (DELETE FROM t RETURNING id) SELECT * FROM gone", "WRITE"),
        ("SELECT * INTO copy FROM t", "MAY_WRITE"),
        ("EXPLAIN ANALYZE UPDATE t SET n = 1", "MAY_WRITE"),
    ],
)
def test_only_a_certain_read_is_no_write(sql, kind):
    assert [each.kind.name for each in parts_of("postgresql", sql)] == [kind]


def test_only_short_statements_are_cached():
    short, long = "SELECT 1".ljust(CACHED_CHARACTERS_MAX), "SELECT 1".ljust(CACHED_CHARACTERS_MAX + 1)
    assert parts_of("postgresql", short)[0] is parts_of("postgresql", short.encode())[0]
    assert parts_of("postgresql", long)[0] is not parts_of("postgresql", long)[0]
    assert parts_of("postgresql", "CALL p()") != parts_of("mysql", "CALL p()")


async def nest(kit, connection, publish, savepoint):
    """Credit and publish powers of two in savepoints. Only 2, 4 and 64 are kept."""

    async def credit(amount):
        publish("transfers", amount)
        await done(kit.run(connection, ADD + str(amount)))

    with contextlib.suppress(KeyError):
        async with entered(savepoint()):
            publish("transfers", 1)
            raise KeyError
    async with entered(savepoint()):
        await credit(2)
        async with entered(savepoint()):
            await credit(4)
        with pytest.raises(Exception, match=r"(?i)unique|duplicate"):  # noqa: PT012
            async with entered(savepoint()):
                await credit(8)
                async with entered(savepoint()):
                    await credit(16)
                await credit(32)
                await done(kit.run(connection, DUPLICATE))
    await credit(64)


async def sent(place):
    await place.until_idle(WAIT_S)
    return sorted(message.json() for message in place.messages("transfers"))


async def test_savepoints_withdraw_their_messages_at_any_depth(kit, memory_broker):
    async with (
        Running(kit.client(memory_broker.url, group="bank-a", checker=kit.where), kit) as tally,
        kit.open() as db,
    ):
        own = getattr(db, "begin_nested", None) or getattr(db, "transaction", None)
        for savepoint in (None, own):
            async with entered(tally.transaction(db)) as tx:
                await nest(kit, db, tx.publish, savepoint or tx.savepoint)
        assert (await sent(memory_broker), kit.bank.balance()) == ([2, 2, 4, 4, 64, 64], 1_140)
        with contextlib.suppress(KeyError):
            async with entered(tally.transaction(db)) as tx:
                await nest(kit, db, tx.publish, own or tx.savepoint)
                raise KeyError
        assert (len(await sent(memory_broker)), kit.bank.balance()) == (6, 1_140)
        with pytest.raises(ConfigurationError, match="not open"):
            tx.savepoint()


@pytest.mark.parametrize("is_bound", [True, False])
def test_a_sessions_messages_follow_every_kind_of_savepoint(path, memory_broker, is_bound):
    engine = sqlalchemy.create_engine(f"sqlite:///{path}")
    sessions = sessionmaker(engine)
    with Tally(memory_broker.url, group="bank-a", checker=engine) as tally, sessions() as session:
        if is_bound:
            tally.bind(sessions)
        with session.begin() if is_bound else tally.transaction(session):
            closed = session.begin_nested()
            tally.publish(session, "transfers", "closed")
            closed.close()
            with session.begin_nested():
                tally.publish(session, "transfers", "kept")
                with contextlib.suppress(KeyError), session.begin_nested():
                    tally.publish(session, "transfers", "before the savepoint's first statement")
                    adapters.on_session(session, ADD + "1")
                    raise KeyError
            of_connection = session.connection().begin_nested()
            tally.publish(session, "transfers", "of the connection")
            of_connection.rollback()
            adapters.on_session(session, "SAVEPOINT by_hand")
            tally.publish(session, "transfers", "by hand")
            adapters.on_session(session, "ROLLBACK TO by_hand")
        memory_broker.wait_until_idle(WAIT_S)
        assert [message.text() for message in memory_broker.messages("transfers")] == ["kept"]
    engine.dispose()


@pytest.mark.needs_postgres
@pytest.mark.parametrize("pipeline", [False, True])
def test_psycopgs_silent_rollbacks_withdraw_too(postgres, memory_broker, pipeline):
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    with Tally(memory_broker.url, group="bank-a", checker=bank.url()) as tally, bank.connect() as db:
        with db.pipeline() if pipeline else contextlib.nullcontext(), tally.transaction(db) as tx:
            tx.publish("transfers", "kept")
            with db.transaction(force_rollback=True):
                tx.publish("transfers", "forced")
            with db.transaction() as outer:
                tx.publish("transfers", "outer")
                with tx.savepoint():
                    raise psycopg.Rollback(outer)
        memory_broker.wait_until_idle(WAIT_S)
        assert [message.text() for message in memory_broker.messages("transfers")] == ["kept"]


def test_a_block_fails_if_the_error_in_its_savepoint_ended_the_whole_transaction(path, memory_broker):
    tally = Tally(memory_broker.url, group="bank-a", checker=f"sqlite:///{path}")
    with tally, contextlib.closing(sqlite3.connect(path)) as db:
        with pytest.raises(ConfigurationError, match="ended before its block"), tally.transaction(db) as tx:  # noqa: PT012
            with pytest.raises(sqlite3.IntegrityError), tx.savepoint():
                db.execute(DUPLICATE.replace("INSERT", "INSERT OR ROLLBACK"))
            db.execute(ADD + "1")
        assert db.execute("SELECT balance FROM account").fetchall() == [(1_000,)]


@pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
def test_the_savepoints_of_a_session_on_the_blocks_connection_withdraw_before_their_first_statement(
    path, memory_broker, mode
):
    engine = sqlalchemy.create_engine(f"sqlite:///{path}")
    with Tally(memory_broker.url, group="bank-a", checker=engine) as tally, engine.connect() as db:
        with tally.transaction(db) as tx, Session(db, join_transaction_mode=mode) as session:
            with session.begin():
                tx.publish("transfers", "kept")
                with contextlib.suppress(sqlalchemy.exc.IntegrityError), session.begin_nested():
                    tx.publish("transfers", "nested")
                    adapters.on_session(session, DUPLICATE)
            if mode == "create_savepoint":
                with contextlib.suppress(sqlalchemy.exc.IntegrityError), session.begin():
                    tx.publish("transfers", "the session's transaction is a savepoint")
                    adapters.on_session(session, DUPLICATE)
        memory_broker.wait_until_idle(WAIT_S)
        assert [message.text() for message in memory_broker.messages("transfers")] == ["kept"]
    engine.dispose()


@pytest.mark.needs_postgres
@pytest.mark.parametrize("check_by", ["marker", "pg_xact_status"])
def test_an_outer_savepoint_withdraws_what_a_joined_session_has_committed(postgres, memory_broker, check_by):
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    engine = sqlalchemy.create_engine(bank.url("psycopg"))
    sessions = sessionmaker()
    with Tally(memory_broker.url, group="bank-a", checker=engine, check_by=check_by) as tally, engine.connect() as db:
        tally.bind(sessions)
        with db.begin():
            for body in ("kept", "withdrawn"):
                with contextlib.suppress(KeyError), db.begin_nested():
                    with sessions(bind=db) as session, session.begin():
                        tally.publish(session, "transfers", body)
                    adapters.raise_if(KeyError() if body == "withdrawn" else None)
            db.exec_driver_sql("SAVEPOINT by_hand")
            with Session(db) as session, tally.transaction(session) as tx:
                tx.publish("transfers", "of a block")
            db.exec_driver_sql("ROLLBACK TO by_hand")
        memory_broker.advance(6.1)
        memory_broker.wait_until_idle(WAIT_S)
        assert [message.text() for message in memory_broker.messages("transfers")] == ["kept"]
    engine.dispose()

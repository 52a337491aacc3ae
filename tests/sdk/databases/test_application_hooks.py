"""The client does not change how the application's database hooks and other databases behave."""

import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.db import IntegrityError, connections, transaction
from sqlalchemy import Engine, create_engine, event, select, text
from sqlalchemy.dialects import registry
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from tallymq import ConfigurationError, Tally
from tallymq.memory import Broker
from tests.support.sdk import adapters
from tests.support.sdk.adapters import Bank
from tests.support.sdk.django import DjangoBank
from tests.support.sdk.statements import AFTER, TAKE, UNDOES

pytestmark = pytest.mark.usefixtures("django_project")


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


class Elsewhere(SQLiteDialect_pysqlite):
    """A SQL dialect that the client does not support."""

    name = "elsewhere"
    supports_statement_cache = True


@pytest.fixture
def bank(tmp_path: Path) -> Bank:
    made = adapters.sqlite_bank(tmp_path / "bank.db")
    made.prepare()
    return made


@pytest.fixture
def tally(bank: Bank) -> Iterator[Tally]:
    with Broker() as place, Tally(place.url, group="bank-a", checker=bank.url()) as made:
        yield made


def test_a_django_execute_wrapper_ends_with_its_block_if_the_connection_opened_inside(django_project: None) -> None:
    connection = connections["default"]
    connection.close()
    seen: list[str] = []

    def users_own(execute: Any, sql: str, *others: Any) -> Any:
        seen.append(sql)
        return execute(sql, *others)

    with connection.execute_wrapper(users_own), connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    with connection.cursor() as cursor:
        cursor.execute("SELECT 2")
    assert seen == ["SELECT 1"]


def test_a_failing_on_commit_callback_rolls_back_no_message(django_bank: DjangoBank) -> None:
    def users_own() -> None:
        raise IntegrityError("of an audit table")

    connection = connections[django_bank.alias]
    with pytest.raises(IntegrityError), django_bank.tally.transaction(connection) as tx:  # noqa: PT012
        django_bank.take()
        transaction.on_commit(users_own, using=django_bank.alias)
        tx.publish("transfers", "it committed")
    django_bank.place.advance(6.1)
    assert (django_bank.balance(), django_bank.bodies()) == (900, ["it committed"])


def test_a_bound_session_that_chooses_its_database_by_what_is_asked_for_works(bank: Bank, tally: Tally) -> None:
    engine = create_engine(bank.url("pysqlite"))
    sessions = sessionmaker(
        class_=ShardedSession,
        shards={"accounts": engine},
        shard_chooser=lambda mapper, _instance, clause=None: {Account: "accounts"}[mapper.class_],
        identity_chooser=lambda *_asked, **_options: ["accounts"],
        execute_chooser=lambda _context: ["accounts"],
    )
    tally.bind(sessions)
    with sessions.begin() as session:
        session.scalars(select(Account)).one().balance = 900
    assert bank.balance() == 900
    engine.dispose()


def test_errors_of_a_sessions_other_databases_are_their_own(bank: Bank, tally: Tally) -> None:
    registry.register("elsewhere", __name__, "Elsewhere")
    engine, other = create_engine(bank.url("pysqlite")), create_engine("elsewhere://")
    sessions = sessionmaker(engine)
    tally.bind(sessions)
    with sessions() as session:
        session.execute(text(TAKE))
        with pytest.raises(OperationalError, match="no such table"):
            session.execute(text("SELECT * FROM nowhere"), bind_arguments={"bind": other})
    engine.dispose()
    other.dispose()


@pytest.mark.parametrize("of_the_class", [True, False])
def test_rolled_back_work_sends_nothing_if_a_users_listener_raises(
    request: pytest.FixtureRequest, bank: Bank, tally: Tally, of_the_class: bool
) -> None:
    engine = create_engine(bank.url("pysqlite"))

    def raise_users_own(_context: object) -> None:
        raise LookupError("of the user's own")

    heard = (Engine if of_the_class else engine, "handle_error", raise_users_own)
    event.listen(*heard)
    request.addfinalizer(lambda: event.remove(*heard))

    def work() -> None:
        with engine.connect() as connection, tally.transaction(connection) as tx:
            adapters.on_session(connection, TAKE)
            with pytest.raises(LookupError):
                adapters.on_session(connection, UNDOES)
            with pytest.raises(LookupError):
                adapters.on_session(connection, AFTER)
            tx.publish("transfers", 100)

    with pytest.raises(ConfigurationError, match="the database undid it"):
        work()
    assert bank.balance() == 1_000
    engine.dispose()


def test_a_connection_class_is_accepted_as_a_factory(bank: Bank) -> None:
    opened: list[sqlite3.Connection] = []

    class Database(sqlite3.Connection):
        def __init__(self) -> None:
            super().__init__(bank.path)
            opened.append(self)

    with Broker() as place, Tally(place.url, group="bank-a", checker=Database) as tally:
        tally.start()
    assert opened != []

"""A session with several databases: each commits separately, and the messages commit with one of them."""

from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, update
from sqlalchemy.orm import Session, sessionmaker

from tallymq import ConfigurationError, Tally
from tallymq.memory import Broker
from tests.support.sdk.banks import Bank, balance
from tests.support.sdk.sqlalchemy import Account


@pytest.fixture
def money(bank: Bank) -> Path:
    return bank("money")


@pytest.fixture
def engines(bank: Bank, money: Path) -> tuple[Engine, Engine]:
    """Return the engines of the marker database and of the account database."""
    return create_engine(f"sqlite:///{bank('main')}"), create_engine(f"sqlite:///{money}")


def test_a_session_that_only_read_another_database_sends_as_any_other(
    memory_broker: Broker, engines: tuple[Engine, Engine]
) -> None:
    """For example, a login is read from a separate database, or data from a replica."""
    main, other = engines
    sessions = sessionmaker(main, binds={Account: other})
    with Tally(memory_broker.url, group="bank-a", checker=main) as tally:
        tally.bind(sessions)
        with sessions.begin() as session:
            tally.publish(session, "transfers", session.get_one(Account, "it").balance)
    assert [message.json() for message in memory_broker.messages("transfers")] == [1_000]
    for engine in engines:
        engine.dispose()


@pytest.mark.parametrize("is_flushed", [True, False])
def test_a_session_that_changed_another_database_sends_nothing(
    memory_broker: Broker,
    engines: tuple[Engine, Engine],
    money: Path,
    is_flushed: bool,
) -> None:
    main, other = engines
    sessions = sessionmaker(main, binds={Account: other})

    def transfer(session: Session) -> None:
        if is_flushed:
            session.get_one(Account, "it").balance -= 100
        else:
            session.execute(update(Account).values(balance=Account.balance - 100))
        tally.publish(session, "transfers", 100)

    with Tally(memory_broker.url, group="bank-a", checker=main) as tally:
        tally.bind(sessions)
        with (
            pytest.raises(ConfigurationError, match=r"but it has changed Engine\(.*money\.db"),
            sessions.begin() as session,
        ):
            transfer(session)
        with sessions() as session:
            session.connection()
            transfer(session)
            with pytest.raises(ConfigurationError, match="commits by itself"):
                session.commit()
    assert (balance(money), memory_broker.transactions()) == (1_000, [])
    for engine in engines:
        engine.dispose()

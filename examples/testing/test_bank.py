"""Test a transfer with and without crashes, using no server and no sleeps.

Run it from this folder: `pytest test_bank.py`. See docs/testing.md for a walkthrough.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest
from bank import Account, Base, ReceivingBank, SendingBank
from sqlalchemy import Engine, create_engine
from sqlalchemy.orm import Session

from tallymq.memory import Broker, SimulatedCrash


def make_bank(path: Path, account: str) -> Engine:
    """A database with one account of 1,000."""
    engine = create_engine(f"sqlite:///{path}")
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Account(id=account, balance=1_000))
    return engine


class World:
    """Both banks, and the broker between them."""

    def __init__(self, broker: Broker, lilei: Engine, hanmeimei: Engine) -> None:
        self.broker = broker
        self.engines = {"lilei": lilei, "hanmeimei": hanmeimei}
        self.sender = SendingBank(broker.url, lilei)
        self.receiver = ReceivingBank(broker.url, hanmeimei)

    def transfer(self) -> None:
        self.sender.transfer("lilei", "hanmeimei", 100)

    def balances(self) -> tuple[int, int]:
        """Return both balances once the broker is idle."""
        self.broker.wait_until_idle()
        found = []
        for account, engine in self.engines.items():
            with Session(engine) as session:
                found.append(session.get_one(Account, account).balance)
        return found[0], found[1]


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    lilei, hanmeimei = make_bank(tmp_path / "a.db", "lilei"), make_bank(tmp_path / "b.db", "hanmeimei")
    with Broker() as broker:
        made = World(broker, lilei, hanmeimei)
        with made.sender.tally, made.receiver.tally:
            made.sender.tally.start()
            made.receiver.tally.start()
            yield made
    lilei.dispose()
    hanmeimei.dispose()


def test_money_goes_from_one_to_the_other(world: World) -> None:
    world.transfer()
    assert world.balances() == (900, 1_100)


def test_a_crash_before_the_database_committed_leaves_all_as_it_was(world: World) -> None:
    world.broker.crash_after("prepared")
    with pytest.raises(SimulatedCrash):
        world.transfer()
    world.broker.advance(7)  # the check comes after 6 s, and is answered from the database
    assert world.balances() == (1_000, 1_000)
    assert [each.state for each in world.broker.transactions()] == ["rolled back"]


def test_a_crash_after_the_database_committed_completes_the_transfer(world: World) -> None:
    world.broker.crash_after("database_commit")
    with pytest.raises(SimulatedCrash):
        world.transfer()
    assert world.balances() == (900, 1_000)
    world.broker.advance(7)
    assert world.balances() == (900, 1_100)


def test_a_lost_reply_and_a_second_delivery_change_nothing(world: World) -> None:
    world.broker.lose_reply("commit")
    world.broker.deliver_twice()
    world.transfer()
    assert world.balances() == (900, 1_100)


def test_a_transfer_to_nobody_ends_in_the_dead_letters(world: World) -> None:
    world.sender.transfer("lilei", "nobody", 100)
    for _ in range(5):
        world.broker.wait_until_idle()
        world.broker.advance(60)  # the longest wait between two attempts
    assert world.balances() == (900, 1_000)
    (letter,) = world.broker.dead_letters("transfers", group="bank-b")
    assert (letter.message.json()["to"], letter.attempts) == ("nobody", 5)
    assert letter.reason.startswith("NoResultFound")

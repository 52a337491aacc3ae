"""What the README shows works as it is written."""

import re
import runpy
import sqlite3
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from tallymq import Message, Retry, Tally
from tallymq.databases.schema import statements
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

README = (Path(__file__).resolve().parents[1] / "README.md").read_text(encoding="utf-8")


def blocks(language: str, heading: str) -> list[str]:
    """The README's blocks of code under this heading, in order."""
    _before, section = README.split(f"## {heading}\n")
    section = section.split("\n## ")[0]
    return re.findall(rf"^```{language}\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


def bank(path: Path, owner: str) -> sessionmaker[Session]:
    """A bank with our tables and one account of 1,000."""
    engine = create_engine(f"sqlite:///{path}")
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        for sql in statements("sqlite"):
            connection.exec_driver_sql(sql)
    made = sessionmaker(engine)
    with made.begin() as session:
        session.add(Account(id=owner, balance=1_000))
    return made


def ran(code: str, path: Path, names: dict[str, object]) -> dict[str, object]:
    """Runs a snippet as a file in which these names are imported already; returns its names."""
    path.write_text(code, encoding="utf-8")
    return runpy.run_path(str(path), init_globals=names)


def test_the_lines_of_user_code_transfer_a_hundred(tmp_path: Path) -> None:
    producer, consumer = blocks("python", "Ten minutes")
    sender, receiver = bank(tmp_path / "a.db", "lilei"), bank(tmp_path / "b.db", "hanmeimei")
    with Cluster.create(tmp_path / "node", 1) as cluster, ExitStack() as open_clients:
        cluster.start()
        cluster.create_topic("transfers")
        producer = producer.replace("tally://localhost:7070", cluster.url)
        names = {"Tally": Tally, "Account": Account, "sessions": sender, "engine": sender.kw["bind"]}
        open_clients.enter_context(ran(producer, tmp_path / "producer.py", names)["tally"])
        reader = open_clients.enter_context(Tally(cluster.url, inbox=receiver))
        names = {"Message": Message, "Retry": Retry, "Account": Account, "Session": Session, "tally": reader}
        ran(consumer, tmp_path / "consumer.py", names)
        reader.start()

        def arrived() -> bool:
            with receiver() as session:
                return session.get_one(Account, "hanmeimei").balance != 1_000

        wait_for("the transfer", arrived)
    with sender() as at_a, receiver() as at_b:
        assert (at_a.get_one(Account, "lilei").balance, at_b.get_one(Account, "hanmeimei").balance) == (900, 1_100)


def test_several_messages_go_out_with_one_transaction(tmp_path: Path) -> None:
    (code,) = blocks("python", "Which guarantee do I get?")
    path = tmp_path / "shop.db"
    with closing(sqlite3.connect(path)) as connection, Broker() as broker:
        for sql in (*statements("sqlite"), "CREATE TABLE orders (id INTEGER, state TEXT)"):
            connection.execute(sql)
        connection.execute("INSERT INTO orders VALUES (7, 'new')")
        connection.commit()
        with Tally(broker.url, group="shop", checker=f"sqlite:///{path}") as tally:
            names = {"tally": tally, "connection": connection, "datetime": datetime, "timedelta": timedelta, "UTC": UTC}
            ran(code, tmp_path / "shop.py", names)
            broker.wait_until_idle()
            assert [each.state for each in broker.transactions()] == ["committed"]
            assert connection.execute("SELECT state FROM orders").fetchall() == [("paid",)]
            assert [each.json() for each in broker.messages("shipping")] == [{"order": 7}]
            assert broker.messages("mail") == []
            broker.advance(25 * 3_600)
            assert [each.json() for each in broker.messages("mail")] == [{"to": "hanmeimei"}]

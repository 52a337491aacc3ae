"""A transfer with SQLAlchemy: `sqlalchemy_session.py tally://localhost:7070 postgresql+psycopg://user@localhost/bank`."""

import sys
import threading

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from tallymq import Message, Retry, Tally


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


def transfer(tally: Tally, sessions: sessionmaker[Session], amount: int) -> None:
    with sessions.begin() as session:
        session.get_one(Account, "lilei").balance = Account.balance - amount  # The database subtracts.
        tally.publish(session, "transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


def credit(message: Message, db: Session) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    db.get_one(Account, to, with_for_update=True).balance += amount


def main(url: str, database: str) -> None:
    done = threading.Event()
    engine = create_engine(database)
    sessions = sessionmaker(engine)
    with Tally(url, service="bank", database=sessions) as tally:
        tally.migrate()
        tally.declare_topic("transfers", order="key")
        tally.bind(sessions)

        @tally.consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
        def handle(message: Message, db: Session) -> None:
            credit(message, db)
            done.set()

        tally.start()
        transfer(tally, sessions, 100)
        done.wait(60)


if __name__ == "__main__":
    main(*sys.argv[1:])

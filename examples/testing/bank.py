"""The program under test: two banks, each with a database of its own, and a transfer between them."""

from sqlalchemy import Engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from tallymq import Message, Retry, Tally


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


class SendingBank:
    """Debits an account. The transfer message is sent when the database transaction commits."""

    def __init__(self, url: str, engine: Engine) -> None:
        class SendingSession(Session):
            """A separate session class, so that this bank's client receives no events from other sessions."""

        self.sessions = sessionmaker(engine, class_=SendingSession)
        self.tally = Tally(url, service="bank-a", database=engine)
        self.tally.migrate()
        self.tally.declare_topic("transfers", order="key")
        self.tally.bind(self.sessions)

    def transfer(self, sender: str, receiver: str, amount: int) -> None:
        with self.sessions.begin() as session:
            session.get_one(Account, sender).balance = Account.balance - amount
            self.tally.publish(session, "transfers", {"to": receiver, "amount": amount}, key=receiver)


class ReceivingBank:
    """Credits an account once per transfer, however often the message is delivered."""

    def __init__(self, url: str, engine: Engine) -> None:
        self.tally = Tally(url, service="bank-b", database=sessionmaker(engine))
        self.tally.migrate()
        self.tally.declare_topic("transfers", order="key")
        self.tally.consumer("transfers", ordered="key", retry=Retry(5, "1s..1m"))(self.credit)

    @staticmethod
    def credit(message: Message, db: Session) -> None:
        transfer = message.json()
        db.get_one(Account, transfer["to"], with_for_update=True).balance += transfer["amount"]

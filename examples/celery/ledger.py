"""Celery with SQLAlchemy. Run `python ledger.py`, and `celery -A ledger worker` beside it."""

import os

from celery import Celery
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker

from tallymq import Tally
from tallymq.celery import InboxTask
from tallymq.celery.sqlalchemy import Sessions

URL = os.environ.get("TALLY", "tally://localhost:7070")
engine = create_engine(os.environ.get("LEDGER_DATABASE", "sqlite:///ledger.db"))
sessions = sessionmaker(engine)

tally = Tally(URL, service="ledger", database=engine)
app = Celery("ledger", broker=URL)
app.conf.broker_transport_options = {"transactional": Sessions(tally, sessions)}


@app.task(base=InboxTask, bind=True)
def credit(self: InboxTask, amount: int) -> None:
    self.db.execute(text("INSERT INTO entries VALUES (:amount)"), {"amount": amount})


def transfer(amount: int) -> None:
    with sessions.begin() as session:
        session.execute(text("INSERT INTO entries VALUES (:amount)"), {"amount": -amount})
        credit.delay(amount)


if __name__ == "__main__":
    tally.migrate()
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE IF NOT EXISTS entries (amount INTEGER)"))
    transfer(100)

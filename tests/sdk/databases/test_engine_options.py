"""An engine from `execution_options()` works, also on the oldest SQLAlchemy, where its connections take no listener."""

import os
import subprocess
import sys

import pytest

from tests.support.needs import OLDEST_DRIVERS
from tests.support.waiting import DEADLINE_S

PROGRAM = """
import contextlib, sys
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker
from tallymq import Tally
from tallymq.memory import Broker

sessions = sessionmaker(create_engine(sys.argv[1]).execution_options(isolation_level="SERIALIZABLE"))
with Broker() as broker, Tally(broker.url, service="bank", database=sessions) as tally:
    tally.bind(sessions)
    with sessions.begin() as db:
        tally.publish(db, "out", "kept")
        db.execute(text("SAVEPOINT s"))
        tally.publish(db, "out", "withdrawn")
        db.execute(text("ROLLBACK TO s"))
    with contextlib.suppress(KeyError), sessions() as db, tally.transaction(db):
        db.execute(text("DELETE FROM account"))
        db.execute(text("COMMIT"))
        raise KeyError
    broker.wait_until_idle()
    print(*(each.text() for each in broker.messages("out")), sessions().scalar(text("SELECT count(*) FROM account")))
"""


@pytest.mark.needs_oldest_drivers
def test_the_client_follows_the_statements_of_an_engine_with_options(path):
    command = [sys.executable, "-c", PROGRAM, f"sqlite:///{path}"]
    environment = os.environ | {"PYTHONPATH": str(OLDEST_DRIVERS)}
    assert subprocess.check_output(command, env=environment, text=True, timeout=DEADLINE_S) == "kept 1\n"

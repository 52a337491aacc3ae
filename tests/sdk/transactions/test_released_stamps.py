"""A client of 0.11.0 names no instance of its database. It and the current client still have one database."""

import subprocess
import sys

import pytest

from tallymq import Tally
from tests.compatibility.releases import VERSION_0_11, code_of, python_environment, run_python
from tests.support.sdk import adapters
from tests.support.sdk.checks import ROLLED_BACK, decision_by, leave_in_doubt
from tests.support.sdk.transactions import wait_decided

pytestmark = [pytest.mark.soak, pytest.mark.needs_release]

LEAVE_IN_DOUBT = """
import sys
from tallymq import Tally
from tallymq._base.records import outgoing
from tallymq._db.sources import source_of
from tallymq._runtime import sending
url, topic, database = sys.argv[1:]
with Tally(url, group=topic, checker=database) as tally:
    tally.start()
    adapter, db = source_of(database).open_blocking()
    adapter.begin(db)
    work = tally._transactions.new(adapter, db)
    work.outgoing.append(outgoing(topic, b""))
    tally._drive(sending.store(work))
    db.rollback()
"""
SERVE = """
import sys
from tallymq import Tally
url, topic, database = sys.argv[1:]
with Tally(url, service=topic, database=database) as tally:
    tally.consumer(topic)(lambda message, db: None)
    tally.start()
    print("started", flush=True)
    sys.stdin.read()
    print(tally.health().problems)
"""


@pytest.fixture(params=["sqlite", pytest.param("mariadb", marks=pytest.mark.needs_mariadb)])
def books(request, path):
    if request.param == "sqlite":
        return adapters.sqlite_bank(path)
    made = adapters.mariadb_bank(request.getfixturevalue("mariadb"))
    made.prepare()
    return made


def test_the_current_client_rolls_back_what_the_release_has_left(cluster, topic, books):
    run_python(code_of(VERSION_0_11), "-c", LEAVE_IN_DOUBT, cluster.url, topic, books.url())
    assert decision_by(cluster, topic, books) == ROLLED_BACK


def test_the_release_rolls_back_what_the_current_client_has_left_and_neither_waits(cluster, topic, books):
    leave_in_doubt(cluster, topic, books, commits=False)
    command = [sys.executable, "-c", SERVE, cluster.url, topic, books.url()]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=python_environment(code_of(VERSION_0_11)), **pipes) as released:
        assert released.stdout.readline() == "started\n"
        assert wait_decided(cluster, topic).state == ROLLED_BACK
        with Tally(cluster.url, service=topic, database=books.url()) as current:
            current.consumer(topic)(lambda _message, _db: None)
            current.start()
            assert current.health().problems == ()
            assert released.communicate()[0] == "()\n"

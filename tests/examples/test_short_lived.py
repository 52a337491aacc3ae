"""The examples for short-lived processes, run from their page. No check comes, so only a flush can send a message."""

import os
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.examples.libraries_page import SHARED, blocks, section
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import postgres_bank
from tests.support.sdk.transactions import transactions
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_postgres]

SECTION = section("Serverless functions")
CODE = "\n".join([SHARED, *blocks("python", SECTION)])
(ALWAYS_RUNNING,) = blocks("sh", SECTION)
PREAMBLE = """
import functools, multiprocessing, os, signal, sys
import flask, psycopg, tallymq
TALLYMQ_URL, DATABASE_URL, CHECK_AFTER_S = sys.argv[1:]
Tally = functools.partial(tallymq.Tally, check_after_s=int(CHECK_AFTER_S))
app = flask.Flask("shop")
"""
PLATFORMS = {
    "lambda": "lambda_handler({'order': 'a'}, None); lambda_handler({'order': 'b'}, None)",
    "web": "app.post('/<order>')(lambda order: pay(order) or ''); [app.test_client().post(each) for each in 'ab']",
    "pool": "multiprocessing.get_context('fork').Pool(2, maxtasksperchild=1).map(job, 'ab', chunksize=1)",
    "cron": "main('ab')",
}
FREEZE = "os.killpg(0, signal.SIGSTOP)"
DIE_AFTER_COMMIT = """
commit = psycopg.Connection.commit
psycopg.Connection.commit = lambda db: commit(db) or os.killpg(0, signal.SIGKILL)
"""


@pytest.fixture
def cluster(tmp_path):
    with Cluster.create(tmp_path, node_count=1) as made:
        made.start()
        made.create_topic("payments")
        yield made


@pytest.fixture
def books(postgres):
    made = postgres_bank(postgres)
    made.prepare()
    with made.connect() as db:
        db.execute("DROP TABLE IF EXISTS payment")
        db.execute("CREATE TABLE payment (name TEXT)")
    return made


def started(stack, command, **options):
    process = stack.enter_context(subprocess.Popen(command, start_new_session=True, **options))
    stack.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
    return process


def shop(cluster, books, source, check_after_s):
    return [sys.executable, "-I", "-c", PREAMBLE + source, cluster.url, books.url(), str(check_after_s)]


def deciders(cluster):
    return [each.decided_by for each in transactions(cluster, "payments")]


@pytest.mark.sample(1, rest="soak")
@pytest.mark.parametrize("platform", PLATFORMS)
def test_the_messages_are_committed_before_the_process_is_frozen(cluster, books, platform):
    with ExitStack() as stack:
        process = started(stack, shop(cluster, books, "\n".join([CODE, PLATFORMS[platform], FREEZE]), 3_600))
        stopped = os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        assert stopped.si_code == os.CLD_STOPPED
        assert deciders(cluster) == ["call"] * 2
    assert books.ask("SELECT name FROM payment ORDER BY name") == [("a",), ("b",)]


@pytest.mark.soak
def test_the_process_that_always_runs_sends_the_message_of_a_killed_one(cluster, books):
    with ExitStack() as stack:
        killed = started(stack, shop(cluster, books, DIE_AFTER_COMMIT + CODE + "pay('a')", 1))
        assert killed.wait(DEADLINE_S) == -signal.SIGKILL
        assert deciders(cluster) == [""]

        _, *words = shlex.split(ALWAYS_RUNNING.replace("$DATABASE_URL", books.url()))
        started(stack, [sys.executable, "-P", "-m", "tallymq.cli", "--server", cluster.addresses, *words])
        wait_for("the check", lambda: deciders(cluster) == ["check"])
    assert books.ask("SELECT name FROM payment") == [("a",)]

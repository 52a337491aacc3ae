"""A worker's health, as a method and on a port. An outage fails readiness, and never liveness."""

import asyncio
import http.client
import os
import socket
import sqlite3
import subprocess
import sys
import threading
from contextlib import ExitStack, closing, suppress

import pytest

from tallymq import AsyncTally, Health, Step, Tally
from tallymq._base import failure_streak
from tallymq._base.metrics_server import MetricsServer
from tallymq._consume.handlers import ABANDONED_THREADS_MAX
from tallymq._outbox import schedule
from tallymq._pruning import upkeep
from tallymq._runtime.health import health_server
from tallymq._transactions import markers
from tallymq.memory import SimulatedCrash
from tallymq.sagas import replies
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.waiting import DEADLINE_S, until, wait_for

NOT_STARTED = Health(True, ("The client has not started.",))
CLOSED = Health(False, ("The client is closed.",))
PROGRAM = """
import os
from tallymq import AsyncTally, Tally

blocking = Tally(os.environ["TALLY"])
on_loop = AsyncTally(os.environ["TALLY"])
for client in (blocking, on_loop):
    client.declare_topic("jobs")
    client.consumer("jobs", group="g")(repr)
"""
MANAGE = """
import os, django
from django.conf import settings
from django.core.management import execute_from_command_line

settings.configure(
    INSTALLED_APPS=["tallymq.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
    TALLYMQ={"URL": os.environ["TALLY"]},
)
django.setup()
from tallymq.django import consumer, tally

tally().declare_topic("jobs")
consumer("jobs", group="g", inbox=False)(repr)
execute_from_command_line()
"""


def wait_for_problem(tally, text):
    wait_for(text, lambda: any(text in problem for problem in tally.health().problems))
    assert tally.health().is_live


def wait_until_ready(tally):
    wait_for("readiness", lambda: tally.health().is_ready)


def test_a_client_stays_live_through_an_outage_of_the_broker(memory_broker, path):
    with Tally(memory_broker.url, service="bank", database=f"sqlite:///{path}") as tally:
        tally.migrate()
        tally.consumer("jobs", inbox=False)(repr)
        tally.consumer("news", broadcast=True)(repr)
        tally.saga("transfer", [Step("credits", group="other")])
        assert tally.health() == NOT_STARTED
        tally.start()
        wait_until_ready(tally)
        with memory_broker.unreachable():
            wait_for_problem(tally, "The consumer of jobs, group bank, cannot reach the broker.")
            wait_for_problem(tally, "to answer checks")
        wait_until_ready(tally)
    assert tally.health() == CLOSED


def test_a_client_is_not_ready_while_messages_wait_for_the_database(memory_broker, path):
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally, closing(sqlite3.connect(path)) as db:
        tally.consumer("jobs", group="g")(lambda message, db: None)
        tally.start()
        db.execute("ALTER TABLE tallymq_inbox RENAME TO elsewhere")
        tally.publish("jobs", "x")
        wait_for_problem(tally, "cannot commit its transactions. It waits for the database")
        db.execute("ALTER TABLE elsewhere RENAME TO tallymq_inbox")
        wait_until_ready(tally)


@pytest.mark.parametrize(
    ("work", "options"),
    [
        ("Shipping the outbox", {"fallback": "outbox"}),
        ("Answering transaction checks", {}),
        ("Deleting old markers", {}),
        ("Pruning the inbox of jobs, group bank,", {"inbox_keep": "30d"}),
        ("Checking the saga callbacks of bank.transfer.replies", {}),
    ],
)
@pytest.mark.sample(1, rest="long")
def test_a_background_loop_that_keeps_failing_is_named_but_leaves_the_client_ready(
    memory_broker, path, monkeypatch, work, options
):
    monkeypatch.setattr(failure_streak, "FAILING_S", 0.01)
    monkeypatch.setattr(schedule, "PAUSE_S", 0.02)
    monkeypatch.setattr(markers, "PAUSE_S", 0.02)
    monkeypatch.setattr(upkeep, "RETRY_S_MAX", 0.02)
    monkeypatch.setattr(replies, "POLL_S_MAX", 0.02)
    is_refused = threading.Event()

    def connect():
        if is_refused.is_set():
            raise sqlite3.OperationalError("password refused")
        return sqlite3.connect(path, timeout=30)

    def is_named():
        memory_broker.advance(60)
        return [each for each in tally.health().problems if each.startswith(f"{work} keeps failing: ")]

    with Tally(memory_broker.url, service="bank", database=connect, **options) as tally:
        tally.migrate()
        tally.consumer("jobs")(lambda message, db: None)
        tally.saga("transfer", [Step("credits", group="other")]).on_done(lambda saga, db: None)
        tally.start()
        with closing(sqlite3.connect(path, timeout=30)) as db, tally.transaction(db) as tx:
            tx.publish("orders", "its marker is to be deleted")
            is_refused.set()
        memory_broker.crash_after("prepared")
        with suppress(SimulatedCrash):
            tally.prepare("orders", "in doubt")
        (problem,) = wait_for(work, is_named)
        assert "password refused" in problem
        assert tally.health().is_ready
        assert tally.health().is_live
        is_refused.clear()
        wait_for("the problem's end", lambda: not is_named())


async def test_a_probe_names_a_failing_loop_without_its_error_and_succeeds():
    problems = ("Shipping the outbox keeps failing: OperationalError: no account app at db.internal",)
    listener = socket.create_server(("127.0.0.1", 0))
    async with await health_server(lambda: Health(True, problems, background_problems=problems)).start(listener):
        reply = await asyncio.to_thread(get, listener.getsockname()[1], "/ready")
    assert reply == (200, "ok\nShipping the outbox keeps failing. The log has the cause.\n")


def test_a_client_is_not_ready_while_its_workers_are_stuck(memory_broker):
    freed = threading.Event()
    with Tally(memory_broker.url) as tally:
        tally.consumer("jobs", group="g", concurrency=1, handler_timeout_s=0.01)(lambda message: freed.wait(DEADLINE_S))
        for _ in range(ABANDONED_THREADS_MAX):
            tally.publish("jobs", "x")
        tally.start()
        wait_for_problem(tally, "stuck")
        freed.set()
        wait_until_ready(tally)


def test_health_names_the_handler_that_has_run_longest(memory_broker):
    began = threading.Semaphore(0)
    freed = threading.Event()

    def wait(_message):
        began.release()
        freed.wait(DEADLINE_S)

    with Tally(memory_broker.url) as tally:
        tally.consumer("younger", group="g")(wait)
        tally.consumer("older", group="g")(wait)
        tally.start()
        for topic in ("older", "younger"):
            tally.publish(topic, "x")
            assert began.acquire(timeout=DEADLINE_S)
        health = tally.health()
        freed.set()
        wait_for("no running handler", lambda: tally.health().oldest_handler is None)
    assert health.oldest_handler.topic == "older"
    assert health == Health(is_live=True)


async def test_a_client_whose_worker_was_cancelled_is_not_live(memory_broker):
    tally = AsyncTally(memory_broker.url)

    @tally.consumer("jobs", group="g")
    async def cancel_worker(_message):
        asyncio.current_task().cancel()

    assert tally.health() == NOT_STARTED
    async with tally:
        await tally.start()
        await until(lambda: tally.health().is_ready)
        await tally.publish("jobs", "x")
        await until(lambda: not tally.health().is_live)
        assert tally.health().problems == ("The consumer of jobs, group g, has lost a worker.",)
    assert tally.health() == CLOSED


async def test_a_probe_may_use_head_and_a_query():
    listener = socket.create_server(("127.0.0.1", 0))
    async with await health_server(lambda: NOT_STARTED).start(listener):
        for page, status in ((b"/health?probe=1", b"200"), (b"/ready", b"503"), (b"/healthy?", b"404")):
            reader, writer = await asyncio.open_connection(*listener.getsockname())
            with closing(writer):
                writer.write(b"HEAD %b HTTP/1.1\r\n\r\n" % page)
                reply = await reader.read()
            assert reply.split()[1] == status
            assert reply.endswith(b"\r\n\r\n")


async def test_a_problem_that_is_not_ascii_arrives_whole():
    listener = socket.create_server(("127.0.0.1", 0))
    problem = "Verbindung zu „bücher“ verloren"
    async with await MetricsServer(str, lambda: problem).start(listener):
        reply = await asyncio.to_thread(get, listener.getsockname()[1], "/health")
    assert reply == (503, f"{problem}\n")


def get(port, page):
    """Return a page's status and text. The status is 0 while the port is closed."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as connection:
        try:
            connection.request("GET", page)
        except ConnectionRefusedError:
            return 0, ""
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


@pytest.mark.long
def test_the_worker_commands_stay_live_before_the_broker_starts_and_after_it_dies(tmp_path):
    (tmp_path / "jobs.py").write_text(PROGRAM)
    (tmp_path / "manage.py").write_text(MANAGE)
    commands = {
        free_port(): "-m tallymq.cli worker jobs:blocking",
        free_port(): "-m tallymq.cli worker jobs:on_loop",
        free_port(): "manage.py tallymq_worker",
    }

    def expect(status, text):
        for port in commands:
            wait_for(text, lambda port=port: text in get(port, "/ready")[1])
            assert get(port, "/ready")[0] == status
            assert get(port, "/health") == (200, "ok\n")
            assert get(port, "/metrics")[1].endswith(f"tallymq_worker_up{{}} {int(status == 200)}\n")

    with Cluster.create(tmp_path / "node", node_count=1) as cluster, ExitStack() as stack:
        workers = []
        for port, command in commands.items():
            words = [sys.executable, *command.split(), "--listen-http", f"127.0.0.1:{port}"]
            environment = os.environ | {"TALLY": cluster.url}
            worker = subprocess.Popen(words, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True)
            workers.append(stack.enter_context(worker))
            stack.callback(worker.kill)
        for worker in workers:
            assert any("Waiting for the broker" in line for line in worker.stderr)
        expect(503, "has not started")
        cluster.start()
        expect(200, "ok\n")
        cluster.nodes[0].kill()
        expect(503, "cannot reach the broker")
        cluster.start()
        expect(200, "ok\n")
        for worker in workers:
            worker.terminate()
            assert "Traceback" not in worker.communicate(timeout=DEADLINE_S)[1]
            assert worker.returncode == 0


def test_one_failure_is_named_only_if_its_try_has_hung():
    streak = failure_streak.FailureStreak("Shipping")
    streak.failed(OSError("refused"))
    assert streak.health().problems == ()
    streak.succeeded()
    streak.failed(TimeoutError(), took_s=failure_streak.FAILING_S + 1)
    assert streak.health().problems == ("Shipping keeps failing: TimeoutError",)

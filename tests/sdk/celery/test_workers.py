"""Unmodified tasks on real workers, which know TallyMQ only from `broker_url`."""

import json
import secrets
from pathlib import Path

import pytest
from celery import chain, chord, group

from tallymq import Tally
from tests.sdk.celery.program import create_app
from tests.sdk.celery.workers import WAIT_S, Process, Processes
from tests.support.waiting import wait_for

pytestmark = pytest.mark.needs_fork
PROGRAM = "tests.sdk.celery.program"


class Project:
    """An app in a namespace of its own, for this process and for its workers."""

    def __init__(self, url: str, processes: Processes, tally: Tally) -> None:
        self.url, self.processes, self.admin = url, processes, tally.admin
        self.namespace = f"c{secrets.token_hex(4)}"
        self.notes = processes.folder / "notes"
        self.gate = processes.folder / "gate"
        (processes.folder / "results").mkdir()
        self.notes.touch()
        self.configure()

    def configure(self, options=None, **settings) -> None:
        settings = {
            "broker_url": self.url,
            "broker_transport_options": {"namespace": self.namespace, "backoff": "10ms", **(options or {})},
            "result_backend": (self.processes.folder / "results").as_uri(),
            "result_chord_retry_interval": 0.1,
            **settings,
        }
        self.processes.environment["CELERY_SETTINGS"] = json.dumps(settings)
        self.app = create_app(settings)
        self.tasks = self.app.tasks

    def worker(self, *options: str, **named) -> Process:
        return self.processes.worker(PROGRAM, *options, **named)

    def note(self, text: str, until: Path | None = None, **options):
        return self.tasks["note"].apply_async([str(self.notes), text, until and str(until)], **options)

    def noted(self, count: int) -> list[str]:
        wait_for(f"{count} notes", lambda: self.notes.read_text().count("\n") >= count, WAIT_S)
        return self.notes.read_text().splitlines()

    def dead_letters(self):
        return self.admin.list_dead_letters(self.namespace, f"{self.namespace}.celery")

    def ask(self, command: str):
        return self.app.control.broadcast(command, reply=True, limit=1, timeout=WAIT_S)


@pytest.fixture
def project(cluster, processes):
    with Tally(cluster.url) as tally:
        made = Project(cluster.url, processes, tally)
        yield made
        made.app.close()


def result(started):
    return started.get(timeout=WAIT_S, interval=0.05)


@pytest.mark.long
def test_a_task_that_kills_its_process_becomes_a_dead_letter_and_can_be_redriven(project):
    project.configure({"attempts_max": 2}, worker_lost_wait=0.1)
    worker = project.worker("--without-mingle")
    poisoned = project.tasks["poison"].delay(str(project.gate))
    assert result(project.tasks["flaky"].delay()) == "third time"
    assert project.ask("ping") == [{"one@test": {"ok": "pong"}}]
    (letter,) = wait_for("a dead letter", project.dead_letters, WAIT_S)
    assert (letter.attempts, letter.message.json()["headers"]["id"]) == (2, poisoned.id)
    project.gate.touch()
    assert project.admin.redrive_dead_letters(project.namespace, f"{project.namespace}.celery") == 1
    assert result(poisoned) == "cured"
    worker.stop()


@pytest.mark.soak
@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent"])
def test_routing_retries_and_canvas_work_in_each_pool(project, pool):
    worker = project.worker("-P", pool, "--max-tasks-per-child", "5")
    add, total, where = (project.tasks[name] for name in ("add", "total", "where"))
    assert result(add.apply_async([1, 2], compression="zlib")) == 3
    assert result(where.apply_async(exchange="news", routing_key="feed.import")) == ["one@test", "feed.import"]
    assert result(where.apply_async(queue="feeds"))[0] == "one@test"
    assert result(project.tasks["flaky"].delay()) == "third time"
    assert result(chain(add.s(1, 1), add.s(2), add.s(3)).delay()) == 7
    assert result(group(add.s(each, each) for each in range(20)).delay()) == list(range(0, 40, 2))
    assert result(chord([add.s(each, 1) for each in range(5)], total.s()).delay()) == 15
    assert project.ask("ping") == [{"one@test": {"ok": "pong"}}]
    output = worker.stop()
    assert "Traceback" not in output
    assert project.admin.describe_group(project.namespace).lag == 0


@pytest.mark.soak
def test_commands_events_and_broadcast_tasks_reach_every_worker(project):
    first = project.worker("-E")
    revoked = project.note("revoked", queue="later")
    revoked.revoke()
    first.wait_for_output("flagged as revoked")
    # It learns from the first worker what is revoked.
    second = project.worker("-E", "-Q", "later,everyone", name="two")
    second.wait_for_output("Discarding revoked task")
    project.note("", queue="everyone")
    assert sorted(project.noted(2)) == ["one@test", "two@test"]
    assert "2 nodes online" in project.processes.celery(PROGRAM, "inspect", "ping", "-t", "5").finish()

    with project.app.connection() as connection:
        events = []
        receiver = project.app.events.Receiver(connection, handlers={"task-succeeded": events.append})
        receiver.on_consume_ready = lambda *_, **__: events.append(project.tasks["add"].delay(20, 22).id)
        for _ in receiver.itercapture(timeout=WAIT_S):
            if any(each["uuid"] == events[0] and each["result"] == "42" for each in events[1:]):
                break

    running = project.note("running", project.gate)
    project.noted(3)
    running.revoke(terminate=True)
    wait_for("its end", lambda: running.state == "REVOKED", WAIT_S)
    first.stop()
    second.wait_for_output("sync with 1 nodes")


@pytest.mark.soak
def test_a_delayed_task_waits_in_the_broker_and_beat_sends_tasks(project):
    schedule = {"tick": {"task": "note", "schedule": 0.2, "args": [str(project.notes), "tick"]}}
    project.configure(beat_schedule=schedule)
    project.note("next week", countdown=7 * 86_400)
    soon = project.note("soon", countdown=1)
    project.worker("--beat")
    result(soon)
    assert set(project.noted(4)) == {"soon", "tick"}
    assert project.ask("scheduled") == [{"one@test": []}]
    assert len(project.admin.list_delayed_messages(f"{project.namespace}.celery")) == 1


@pytest.mark.soak
def test_results_come_back_through_the_rpc_backend(project):
    project.configure(result_backend="rpc://")
    project.worker()
    first, second = (project.tasks["add"].delay(each, each) for each in (1, 2))
    assert (result(second), result(first)) == (4, 2)
    assert wait_for("its state", project.tasks["add"].delay(3, 3).successful, WAIT_S)


@pytest.mark.soak
@pytest.mark.parametrize("pool", ["prefork", "solo"])
def test_a_task_that_outlasts_its_lease_and_a_shutdown_starts_once(project, pool):
    project.configure({"lease_s": 2, "attempts_max": 1})
    first = project.worker("-P", pool, "-c", "1")
    long = project.note("long", project.gate)
    project.noted(1)
    prefetched = project.note("prefetched")
    project.worker(name="two")
    first.process.terminate()
    # Delivered after four leases, to the worker that would have got the long task.
    result(project.note("later", countdown=8))
    project.gate.touch()
    result(long), result(prefetched)
    first.finish()
    assert sorted(project.noted(3)) == ["later", "long", "prefetched"]
    assert not project.dead_letters()


@pytest.mark.soak
def test_a_task_that_kills_its_whole_worker_becomes_a_dead_letter_alone(project):
    project.configure({"lease_s": 3, "attempts_max": 2}, worker_prefetch_multiplier=8)
    project.tasks["poison"].delay(str(project.gate), whole_worker=True)
    others = [project.note(str(number)) for number in range(5)]
    worker = None

    def is_done():
        nonlocal worker
        if worker is None or not worker.is_running:
            worker = project.worker("-P", "solo", "--without-mingle", wait=False)
        return all(each.ready() for each in others) and project.dead_letters()

    (letter,) = wait_for("a dead letter and five results", is_done, 2 * WAIT_S)
    assert letter.message.json()["headers"]["task"] == "poison"


@pytest.mark.soak
def test_a_recycled_child_sends_its_last_events(project):
    project.configure(worker_proc_alive_timeout=WAIT_S, worker_cancel_long_running_tasks_on_connection_loss=True)
    worker = project.worker("-E", "--max-tasks-per-child", "1")
    with project.app.connection() as connection:
        events = []
        receiver = project.app.events.Receiver(connection, handlers={"task-progress": events.append})
        receiver.on_consume_ready = lambda *_, **__: [project.tasks["report"].delay() for _ in range(20)]
        capture = receiver.itercapture(timeout=WAIT_S)
        wait_for("every event", lambda: next(capture) or len(events) == 20, WAIT_S, 0)
    assert worker.stop().count("has no effect") == 1

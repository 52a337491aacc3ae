"""The example of Django's tasks runs under Django 6, with a real node and real workers that are killed."""

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.nodes import Cluster
from tests.support.paths import ROOT
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
RUN_S = 120
FAULTS = """
import os, signal
from django.tasks import task
from shop.tasks import award_points

@task(takes_context=True)
def die_after_the_effect(context, order_id):
    award_points.call(order_id)
    if context.attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)
"""
WEB_PROCESS = """
import os, signal
from django.db import transaction
from django.utils import timezone
from shop import faults, tasks
from shop.models import Order

tasks.place_order(100)
tasks.schedule_review(1)
tasks.ask_for_review.using(run_after=timezone.now()).enqueue(1)
with transaction.atomic():
    # Runs after COMMIT, before the broker is told.
    transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL))
    faults.die_after_the_effect.enqueue(Order.objects.create(amount=200).pk)
"""


@pytest.mark.soak
def test_a_task_takes_effect_once_although_the_web_process_and_the_worker_are_killed(tmp_path: Path) -> None:
    project = Path(shutil.copytree(ROOT / "examples" / "tasks", tmp_path / "project"))
    (project / "shop" / "faults.py").write_text(FAULTS)
    with (project / "project" / "settings.py").open("a") as settings:
        settings.write('TASKS["default"]["OPTIONS"]["LEASE_S"] = TALLYMQ["CHECK_AFTER_S"] = 1\n')
    manage = [sys.executable, "manage.py"]

    def ask(sql: str) -> list[tuple]:
        with closing(sqlite3.connect(project / "shop.db", timeout=30)) as connection:
            return connection.execute(sql).fetchall()

    with Cluster.create(tmp_path / "node", node_count=1) as cluster:
        cluster.start()
        where = {"cwd": project, "env": {**os.environ, "TALLY": cluster.url, "PYTHONSAFEPATH": ""}}
        subprocess.run([*manage, "migrate", "--verbosity", "0"], check=True, timeout=RUN_S, **where)
        for command in (["shell", "-c", WEB_PROCESS], ["tallymq_worker", "--queue", "default"]):
            assert subprocess.run([*manage, *command], check=False, timeout=RUN_S, **where).returncode == -9
        with subprocess.Popen([*manage, "tallymq_worker"], stdout=subprocess.PIPE, text=True, **where) as worker:
            try:
                unfinished = "SELECT queue_name FROM tallymq_task WHERE status != 'SUCCESSFUL'"
                wait_for("all but the deferred task succeeded", lambda: ask(unfinished) == [("mail",)])
                worker.send_signal(signal.SIGTERM)
                assert "How was your order of 100?" in worker.communicate(timeout=RUN_S)[0]
            finally:
                worker.kill()
    assert ask("SELECT points FROM shop_order ORDER BY id") == [(10,), (20,)]
    ((errors,),) = ask("SELECT errors FROM tallymq_task WHERE path LIKE '%faults%'")
    assert [path for path, _traceback in json.loads(errors)] == ["tallymq.django.tasks.worker.WorkerLost"]

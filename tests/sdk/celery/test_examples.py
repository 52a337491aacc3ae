"""The projects in examples/celery, and the shop while its web process, its worker and the nodes are killed."""

import json
import random
import secrets
from contextlib import closing

import psycopg
import pytest

from tallymq import Tally
from tests.sdk.celery.workers import EXAMPLE, WAIT_S
from tests.support.nodes import Cluster
from tests.support.sdk.banks import ask
from tests.support.waiting import wait_for

pytestmark = pytest.mark.needs_fork
MANAGE = str(EXAMPLE / "manage.py")

# The process dies between a COMMIT and anything that on_commit would do.
DIES_AFTER_COMMIT = """
import contextlib, os, signal
from django.core.management import call_command
from django.db import transaction
from shop.orders import place_order
call_command("migrate", run_syncdb=True)
place_order(1)
with contextlib.suppress(ValueError):
    place_order(0)
with transaction.atomic():
    transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL))
    place_order(2)
"""
ORDERS = """
import contextlib, itertools, tallymq.django
from django.db import transaction
from kombu.exceptions import OperationalError
from shop.models import Charge, Order
from shop.orders import place_order
from tests.support.waiting import wait_for
for number in itertools.count():
    # Through an outbox, the shop would outrun its worker by thousands of orders.
    wait_for("the worker", lambda: Order.objects.count() - Charge.objects.count() < 300, 600)
    block = tallymq.django.atomic if number % 2 else transaction.atomic
    with contextlib.suppress(ValueError, OperationalError, tallymq.TallyError), block():
        place_order(number % 5)
"""
TEST_CASE = """
from django.test import TestCase
from shop.orders import place_order
import logging, tallymq.django
logging.basicConfig()
def tearDownModule():
    tallymq.django.tally().close()
class Orders(TestCase):
    def test_with_callbacks(self):
        with self.captureOnCommitCallbacks(execute=True):
            place_order(1)
    def test_without_callbacks(self):
        place_order(1)
"""
GATED = """
import os
from pathlib import Path
from celery import Celery
from tests.support.waiting import wait_for
app = Celery(broker=os.environ["TALLY"], broker_transport_options={"transactional": "django"})
@app.task(acks_late=True)
def gated():
    print("at the gate")
    wait_for("the gate", Path("gate").exists, 300)
"""


def configure(processes, url, mode, **more):
    name = f"shop{secrets.token_hex(4)}"
    given = {"tallymq": {"MODE": mode, "GROUP": name}, "options": {"namespace": name, "lease_s": 5}, **more}
    processes.environment |= {
        "TALLY": url,
        "DJANGO_SETTINGS_MODULE": "tests.sdk.celery.shop_settings",
        "SHOP_SETTINGS": json.dumps(given),
    }
    return name


@pytest.mark.parametrize(
    "mode", [pytest.param("half", marks=pytest.mark.long), pytest.param("outbox", marks=pytest.mark.soak)]
)
def test_django_sends_a_task_if_and_only_if_it_commits_though_the_process_dies(cluster, processes, mode):
    name, database = configure(processes, cluster.url, mode), processes.folder / "shop.db"
    web = processes.python(MANAGE, "shell", "-c", DIES_AFTER_COMMIT)
    assert web.process.wait(WAIT_S) == -9, web.output
    worker = processes.worker("shop", "--without-mingle")
    with Tally(cluster.url) as tally:

        def is_settled():
            queues = tally.admin.describe_topic(f"{name}.celery").queues
            return not any(each.in_doubt for each in queues) and sum(each.next_offset for each in queues)

        wait_for("two charges", lambda: len(ask(database, "SELECT 1 FROM shop_charge")) >= 2, WAIT_S)
        assert wait_for("the checks", is_settled, WAIT_S) == 2
    worker.stop()
    assert ask(database, "SELECT order_id FROM shop_charge ORDER BY 1") == ask(database, "SELECT id FROM shop_order")


@pytest.mark.soak
def test_the_ledger_credits_its_transfer(cluster, processes):
    processes.environment["TALLY"] = cluster.url
    processes.python(str(EXAMPLE / "ledger.py")).finish()
    processes.worker("ledger").wait_for_output("succeeded")
    assert ask(processes.folder / "ledger.db", "SELECT amount FROM entries") == [(-100,), (100,)]


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.parametrize("mode", ["half", "outbox"])
def test_each_order_is_charged_once_whatever_is_killed(postgres, processes, tmp_path, mode):
    with postgres.connect() as connection:
        connection.execute(f"CREATE DATABASE {mode}")
    database = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": postgres.port}
    with (
        Cluster.create(tmp_path / "nodes") as cluster,
        closing(psycopg.connect(postgres.url, dbname=mode, autocommit=True)) as db,
        Tally(cluster.url) as tally,
    ):

        def column(sql):
            return [row[0] for row in db.execute(sql)]

        def wait_for_charges():
            (wanted,) = column(f"SELECT count(*) + {random.randint(20, 40)} FROM shop_charge")
            wait_for("more charges", lambda: column("SELECT count(*) FROM shop_charge")[0] >= wanted, WAIT_S)

        cluster.start()
        name = configure(
            processes, cluster.url, mode, databases={"default": {**database, "USER": "bank", "NAME": mode}}
        )
        processes.python(MANAGE, "migrate", "--run-syncdb").finish()
        starts = [lambda: processes.python(MANAGE, "shell", "-c", ORDERS), lambda: processes.worker("shop")]
        running = [start() for start in starts]
        for _ in range(2):
            for number, start in enumerate(starts):
                wait_for_charges()
                assert running[number].is_running, running[number].output
                running[number].kill()
                running[number] = start()
            wait_for_charges()
            leader = cluster.node(tally.admin.describe_topic(f"{name}.celery").queues[0].leader)
            leader.kill()
            wait_for_charges()
            leader.start()
            leader.wait_ready()
        running[0].kill()

        def is_done():
            in_doubt = any(each.in_doubt for each in tally.admin.describe_topic(f"{name}.celery").queues)
            waiting = column("SELECT 1 FROM tallymq_outbox") or in_doubt or tally.admin.describe_group(name).lag
            return not waiting and not column("SELECT id FROM shop_order EXCEPT SELECT order_id FROM shop_charge")

        wait_for("every charge", is_done, 2 * WAIT_S, 0.5)
        assert column("SELECT order_id FROM shop_charge ORDER BY 1") == column("SELECT id FROM shop_order ORDER BY 1")
        assert tally.admin.describe_group(name).dead_letters == 0


@pytest.mark.soak
def test_a_command_that_loads_only_the_settings_of_django_warns_of_nothing(cluster, processes):
    configure(processes, cluster.url, "half")
    processes.python(MANAGE, "migrate").finish()
    assert processes.celery("shop", "purge", "-f").finish() == "No messages purged from 1 queue.\n"


@pytest.mark.soak
def test_the_tests_of_the_shop_pass_without_a_broker_and_kombu_polls_a_queue(cluster, processes):
    output = processes.python(MANAGE, "test", "shop", "--settings", "shop.settings_for_tests").finish()
    assert "Ran 1 test" in output
    assert "lost" not in output
    processes.environment["TALLY"] = cluster.url
    assert processes.python(str(EXAMPLE / "jobs.py")).finish() == "{'order': 1}\n"


@pytest.mark.soak
def test_the_worker_of_django_waits_for_the_broker_and_can_be_stopped_meanwhile(processes, tmp_path):
    program = (
        "import tallymq.django; from django.core.management import call_command;"
        "tallymq.django.consumer('orders', group='mail', inbox=False)(lambda message: None);"
        "call_command('tallymq_worker')"
    )
    with Cluster.create(tmp_path / "node", node_count=1) as cluster:
        configure(processes, cluster.url, "half")
        processes.python(MANAGE, "migrate").finish()
        stopped, patient = (processes.python("-u", MANAGE, "shell", "-c", program) for _ in range(2))
        for each in (stopped, patient):
            each.wait_for_output("Waiting for the broker")
        assert "Traceback" not in stopped.stop()
        cluster.start()
        patient.wait_for_output("orders: group mail")


@pytest.mark.soak
def test_a_test_case_on_a_real_broker_logs_nothing(cluster, processes):
    configure(processes, cluster.url, "half")
    (processes.folder / "test_orders.py").write_text(TEST_CASE)
    output = processes.python("-m", "django", "test", "-v0", "test_orders").finish()
    assert [line for line in output.splitlines() if line and not line.startswith(("-", "Ran 2", "System"))] == ["OK"]


@pytest.mark.soak
def test_a_worker_that_stops_during_an_outage_does_not_wait_for_its_clients_timeout(processes, tmp_path):
    (processes.folder / "gated.py").write_text(GATED)
    with Cluster.create(tmp_path / "node", node_count=1) as cluster:
        cluster.start()
        configure(processes, cluster.url, "half", tallymq={"SHUTDOWN_TIMEOUT_S": 5 * WAIT_S})
        processes.python(MANAGE, "migrate").finish()
        processes.celery("gated", "call", "gated.gated")
        worker = processes.worker("gated", "--without-mingle")
        worker.wait_for_output("at the gate")
        cluster.nodes[0].kill()
        (processes.folder / "gate").touch()
        worker.wait_for_output("succeeded")
        assert "Traceback" not in worker.stop()

"""With the guide's recipe for a payment provider, a card stays charged exactly if its order is paid."""

import os
import runpy
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest

from tallymq import Tally
from tests.support.nodes import Cluster
from tests.support.paths import ROOT
from tests.support.sdk.banks import ask
from tests.support.toolchains import EXAMPLES
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.long
EXAMPLE = str(EXAMPLES / "python/saga_payment.py")


@pytest.fixture
def cluster(tmp_path):
    """A node for one test, because the example names its topics and groups."""
    with Cluster.create(tmp_path / "node", node_count=1) as made:
        made.start()
        yield made


def test_the_example_refunds_a_charge_whose_answers_are_lost(tmp_path, capsys):
    runpy.run_path(EXAMPLE)["main"]("memory://", f"sqlite:///{tmp_path}/shop.db")
    assert sorted(capsys.readouterr().out.splitlines()) == [
        "at the provider: [('order-1', 'charged'), ('order-2', 'cancelled')]",
        "order-1 was paid",
        "order-2 was cancelled",
    ]


@contextmanager
def billing(url, folder, fatal_call=""):
    arguments = [url, f"sqlite:///{folder}/billing.db", str(folder / "provider.db"), fatal_call]
    command = [sys.executable, "-m", "tests.sdk.sagas.billing_program", *arguments]
    with subprocess.Popen(command, env=os.environ | {"PYTHONPATH": str(ROOT)}) as process:
        try:
            yield process
        finally:
            process.kill()


def run_until_killed(url, folder, fatal_call):
    with billing(url, folder, fatal_call) as process:
        assert process.wait(WAIT_S) == -signal.SIGKILL


@contextmanager
def placed_order(url, folder, timeout):
    """Start one saga, and yield the shop's client."""
    example = runpy.run_path(EXAMPLE)
    begin, charge = example["STEPS"]
    ask(folder / "provider.db", "CREATE TABLE payment (id TEXT PRIMARY KEY, state TEXT)")
    with Tally(url, service="shop", database=f"sqlite:///{folder}/shop.db") as shop:
        shop.migrate()
        checkout = example["declare_checkout"](shop, [begin, replace(charge, timeout=timeout)])
        shop.start()
        with closing(sqlite3.connect(folder / "shop.db", timeout=30)) as db, shop.transaction(db) as tx:
            checkout.start(tx, {"id": "order-1", "card": "good"})
        yield shop


def wait_for_state(folder, state):
    wait_for(f"a saga that is {state}", lambda: ask(folder / "shop.db", "SELECT state FROM tallymq_saga") == [(state,)])


def payments(folder):
    return [state for (state,) in ask(folder / "provider.db", "SELECT state FROM payment")]


@pytest.mark.soak
def test_an_order_is_paid_if_its_worker_returns_in_time(cluster, tmp_path):
    with placed_order(cluster.url, tmp_path, timeout="10m"):
        run_until_killed(cluster.url, tmp_path, "charge")
        with billing(cluster.url, tmp_path):
            wait_for_state(tmp_path, "done")
    assert payments(tmp_path) == ["charged"]


def test_a_card_is_refunded_if_workers_are_killed_after_the_charge_and_after_the_refund(cluster, tmp_path):
    with placed_order(cluster.url, tmp_path, timeout="5s") as shop:
        run_until_killed(cluster.url, tmp_path, "charge")
        assert payments(tmp_path) == ["charged"]
        # Otherwise a second attempt could commit the step's barrier, and its own compensation would refund the card.
        shop.admin.update_group("billing", topic="payment.charge", paused=True)
        wait_for_state(tmp_path, "compensating")
        run_until_killed(cluster.url, tmp_path, "cancel")
        with billing(cluster.url, tmp_path):
            wait_for_state(tmp_path, "failed")
    assert payments(tmp_path) == ["cancelled"]

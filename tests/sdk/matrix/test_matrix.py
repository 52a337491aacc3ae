"""Transactions, checks, the inbox and the outbox work on connections as applications configure them."""

import contextlib
import json
import os
import subprocess
import sys

import pytest

from tests.sdk.matrix.program import BINARY
from tests.sdk.matrix.setups import SETUPS
from tests.support.paths import ROOT
from tests.support.sdk import adapters
from tests.support.sdk.driver_params import ALL_ADAPTERS, marks_for
from tests.support.sdk.drivers import DRIVERS, driver_of

pytestmark = pytest.mark.long


def marks(setup):
    return marks_for(setup.driver.needs)


def cases(*, refused):
    return [pytest.param(name, marks=marks(each)) for name, each in SETUPS.items() if bool(each.refused) == refused]


@pytest.fixture(scope="module")
def observe():
    """Runs the scenario of a setup; setups that hide the same modules share a process."""
    processes = {}

    def run(name, bank):
        setup = SETUPS[name]
        command = (sys.executable, "-m", "tests.sdk.matrix.program", *setup.hidden)
        if command not in processes or processes[command].poll() is not None:
            options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            environment = {**os.environ, "PYTHONPATH": str(ROOT)}
            processes[command] = started.enter_context(subprocess.Popen(command, env=environment, **options))
            started.callback(processes[command].kill)
        print(json.dumps([name, bank.url()]), file=processes[command].stdin, flush=True)
        seen = json.loads(processes[command].stdout.readline())
        assert "error" not in seen, seen["error"]
        return seen

    with contextlib.ExitStack() as started:
        yield run


@pytest.fixture
def database(name, request, tmp_path):
    return adapters.bank_of(request, tmp_path, SETUPS[name].driver.name)


@pytest.mark.parametrize("name", cases(refused=False))
@pytest.mark.sample(16)
def test_connections_are_used_as_configured_and_returned_unchanged(name, database, observe):
    seen = observe(name, database)
    assert [bytes.fromhex(body) for body in seen["bodies"]] == [b"answer", b"committed", b"database_commit", BINARY]
    assert seen["attempts"] == [1, 2]
    # Three transfers of 100 committed, and one of the handler's two credits of 1.
    assert database.balance() == 701
    assert database.ask("SELECT count(*) FROM tallymq_inbox") == [(1,)]
    assert seen["levels"] == ([SETUPS[name].isolation] if SETUPS[name].isolation else [])
    assert len(seen["settings"]) == 1, seen["settings"]


@pytest.mark.parametrize("name", cases(refused=True))
def test_a_setting_that_cannot_roll_back_is_refused_before_anything_changes(name, database, observe):
    refusals = observe(name, database)["refusals"]
    assert [SETUPS[name].refused in each for each in refusals] == [True, True], refusals
    assert database.balance() == 1000


def test_every_driver_has_a_setup_and_an_adapter():
    assert {setup.driver.name for setup in SETUPS.values()} == set(DRIVERS)
    assert {driver_of(each.values[0]).name for each in ALL_ADAPTERS} == set(DRIVERS)

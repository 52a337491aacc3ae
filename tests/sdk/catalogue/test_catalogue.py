"""Each program has the same results, rows, messages and connection state with the client as on the bare driver."""

import functools
import json

import pytest
from packaging.version import Version

from tests.compatibility.releases import code_of, run_python
from tests.sdk.catalogue.applications import STACKS
from tests.sdk.catalogue.oldest import versions
from tests.sdk.catalogue.processes import GROUP_SIZE, needs_of
from tests.sdk.catalogue.refusals import REFUSALS, refusal_of
from tests.support.paths import OLDEST_DRIVERS
from tests.support.releases import LATEST_RELEASE

pytestmark = pytest.mark.long

VERSIONS = "import importlib.metadata as m, json, sys; print(json.dumps([*map(m.version, sys.argv[1:])]))"


class Comparison:
    """Compares a client's runs with those on the bare driver."""

    def __init__(self, bare, client):
        self._bare, self.client = bare, client

    def differences(self, driver, program, mode, **client_options):
        """Return a line for each value that differs from the bare driver's."""
        times = GROUP_SIZE if mode == "group" else 1
        expected = dict(on_bare_driver(self._bare, driver, program, times))
        seen = self.client.observe(driver, program, mode, times, **client_options)
        if raises := STACKS[driver].programs[program].raises:
            for each in (expected, seen):
                each["errors"] = [raises if raises in error else error for error in each["errors"]]
        return [
            f"{name}: {seen[name]}, but on the bare driver {expected.get(name)}"
            for name in seen
            if seen[name] != expected.get(name)
        ]

    def faults_of_refusal(self, driver, program, mode, error):
        """Return a line for each way in which a run is not a refusal with nothing committed."""
        times = GROUP_SIZE if mode == "group" else 1
        on_bare_driver(self._bare, driver, program, times)
        seen = self.client.observe(driver, program, mode, times)
        seen["errors"] = [error if error in each else each for each in seen["errors"]]
        # The runner adds this row to see whether the connection still works.
        seen["table log"] = [row for row in seen.get("table log", ()) if row != ("afterwards",)]
        rows = self.client.database(STACKS[driver].dialect).initial_rows
        expected = {"errors": [error] * times, "messages": [], **{f"table {name}": rows[name] for name in rows}}
        return [
            f"{name}: {seen.get(name)}, but a refusal has {value}"
            for name, value in expected.items()
            if seen.get(name) != value
        ]

    def faults(self, driver, program, mode):
        if refusal := refusal_of(driver, program, mode):
            return self.faults_of_refusal(driver, program, mode, refusal.error)
        return self.differences(driver, program, mode)


@functools.cache
def on_bare_driver(bare, driver, program, times):
    """Return the oracle. A program that fails there by mistake would prove nothing."""
    seen = bare.observe(driver, program, "bare", times)
    raises = STACKS[driver].programs[program].raises
    as_declared = [raises in each for each in seen["errors"]] == [True] * (times if raises else 0)
    assert as_declared, f"{program} is wrong on the bare {driver}: {seen}"
    assert "connection's class" in seen, f"{program} leaves the bare {driver} unusable: {seen}"
    return seen


@pytest.fixture(scope="module")
def current(runner, bare):
    return Comparison(bare, runner("latest"))


@pytest.fixture(scope="module")
def oldest(runner):
    code = {"PYTHONPATH": str(OLDEST_DRIVERS)}
    installed = json.loads(run_python(code, "-c", VERSIONS, *versions()))
    assert [*map(Version, installed)] == [*map(Version, versions().values())], "run `make oldest-drivers`"
    return Comparison(runner("oldest_bare", "bare", code=code), runner("oldest", code=code))


@pytest.fixture(scope="module")
def released(runner, bare):
    return Comparison(bare, runner("released", code=code_of(LATEST_RELEASE)))


def cases():
    """Return every program on every driver."""
    return [pytest.param(each.name, name, marks=needs_of(each)) for each in STACKS.values() for name in each.programs]


def modes_of(driver, program):
    return [mode for mode in STACKS[driver].modes if mode != STACKS[driver].programs[program].not_in]


def refused_modes_of(driver, program):
    return [mode for mode in modes_of(driver, program) if refusal_of(driver, program, mode)]


def check(driver, program, faults_by_mode):
    lines = [f"{program} on {driver}, {mode}: {fault}" for mode, faults in faults_by_mode.items() for fault in faults]
    if lines:
        pytest.fail("\n".join(lines), pytrace=False)


@pytest.mark.parametrize(("driver", "program"), cases())
@pytest.mark.sample(120)
def test_current(current, driver, program):
    check(driver, program, {mode: current.faults(driver, program, mode) for mode in modes_of(driver, program)})


@pytest.mark.needs_oldest_drivers
@pytest.mark.parametrize(("driver", "program"), cases())
@pytest.mark.sample(20)
def test_oldest(oldest, driver, program):
    check(driver, program, {mode: oldest.faults(driver, program, mode) for mode in modes_of(driver, program)})


@pytest.mark.soak
@pytest.mark.needs_release
@pytest.mark.parametrize(("driver", "program"), [each for each in cases() if refused_modes_of(*each.values)])
def test_released(current, released, driver, program):
    """With `guard=False`, a refused program runs like the bare driver wherever the last release ran it so."""
    faults = {
        mode: current.differences(driver, program, mode, guard=False)
        for mode in refused_modes_of(driver, program)
        if not released.differences(driver, program, mode, guard=False)
    }
    check(driver, program, faults)


@pytest.mark.needs_release
@pytest.mark.soak
@pytest.mark.parametrize("mode", ["block", "handler"])
def test_the_runner_works_under_the_last_release(released, mode):
    assert released.differences("sqlite3", "transfer", mode, guard=False) == []


@pytest.mark.needs_postgres
def test_the_messages_of_a_group_share_a_transaction(current):
    seen = current.client.observe("psycopg3", "transfer", "group", GROUP_SIZE)
    assert (len(seen["results"]), seen["errors"]) == (GROUP_SIZE, [])
    assert current.client.database("postgresql").ask("SELECT count(DISTINCT xmin::text) FROM tallymq_inbox") == [(1,)]


def test_each_refusal_applies_to_a_program():
    applied = {
        refusal_of(name, program, mode)
        for name, driver in STACKS.items()
        for program in driver.programs
        for mode in driver.modes
    }
    assert applied - {None} == set(REFUSALS)

"""Each program has the same results, rows, messages and connection state with the client as on the bare driver."""

import contextlib
import functools
import json
import random
import subprocess
import sys
from collections import defaultdict

import pytest
from packaging.version import Version

from tests.compatibility.releases import VERSION_0_2, export, python_environment, run_python
from tests.conftest import OLDEST_DRIVERS, RELEASES, SAMPLE_SEED
from tests.sdk.catalogue import databases
from tests.sdk.catalogue.drivers import DRIVERS
from tests.sdk.catalogue.oldest import versions
from tests.sdk.catalogue.refusals import REFUSALS, refusal_of

pytestmark = pytest.mark.long

GROUP_SIZE = 3
WITHOUT_PUBLISHING_HANDLERS = ("f879a525", "8beba8fb")
VERSIONS = "import importlib.metadata as m, json, sys; print(json.dumps([*map(m.version, sys.argv[1:])]))"
SERVERS = {"postgresql": "postgres", "mysql": "mariadb"}


class Runner:
    """A process of `runner.py`, with a database of its own for each dialect."""

    def __init__(self, name, place_of, *arguments, code=None):
        self.name, self._place_of = name, place_of
        self._command = [sys.executable, "-m", "tests.sdk.catalogue.runner", *arguments]
        self._environment = python_environment({"PYTHONDONTWRITEBYTECODE": "", **(code or {})})
        self._process = None
        self._databases = {}
        self.cleanup = contextlib.ExitStack()

    def _start(self):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._process = self.cleanup.enter_context(subprocess.Popen(self._command, env=self._environment, **pipes))
        self.cleanup.callback(self._process.kill)
        self._statements = json.loads(self._process.stdout.readline())

    def database(self, dialect):
        if self._process is None or self._process.poll() is not None:
            self._start()
        if dialect not in self._databases:
            made = databases.create(dialect, self._place_of(dialect), self.name, self._statements[dialect])
            self._databases[dialect] = self.cleanup.enter_context(made)
        return self._databases[dialect]

    def observe(self, driver, program, mode, times, **client_options):
        """Run a program, and return what it left behind as a flat dict."""
        database = self.database(DRIVERS[driver].dialect)
        database.reset()
        request = [driver, program, database.url, mode, times, client_options]
        print(json.dumps(request), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        seen = json.loads(line) if line else {"crash": f"the runner ended with {self._process.wait()}"}
        if "crash" in seen:
            # Whatever is left in the process must not fail the next program.
            self._process.kill()
            self._process.wait()
            return {"errors": [f"outside the program: {seen['crash']}"]}
        seen["messages"] += database.sent()
        seen |= {f"connection's {name}": value for name, value in seen.pop("state").items()}
        return seen | {f"table {name}": rows for name, rows in database.rows().items()}


class Comparison:
    """Compares a client's runs with those on the bare driver."""

    def __init__(self, bare, client):
        self._bare, self.client = bare, client

    def differences(self, driver, program, mode, **client_options):
        """Return a line for each value that differs from the bare driver's."""
        times = GROUP_SIZE if mode == "group" else 1
        expected = dict(on_bare_driver(self._bare, driver, program, times))
        seen = self.client.observe(driver, program, mode, times, **client_options)
        if raises := DRIVERS[driver].programs[program].raises:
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
        rows = self.client.database(DRIVERS[driver].dialect).initial_rows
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
    raises = DRIVERS[driver].programs[program].raises
    as_declared = [raises in each for each in seen["errors"]] == [True] * (times if raises else 0)
    assert as_declared, f"{program} is wrong on the bare {driver}: {seen}"
    assert "connection's class" in seen, f"{program} leaves the bare {driver} unusable: {seen}"
    return seen


@pytest.fixture(scope="module")
def runner(request, tmp_path_factory):
    """Return a function that makes a Runner. Processes and servers start when they are first used."""
    folder = tmp_path_factory.mktemp("catalogue")
    made = []

    def place_of(dialect):
        return request.getfixturevalue(SERVERS[dialect]) if dialect in SERVERS else folder

    def make(name, *arguments, **options):
        made.append(Runner(name, place_of, *arguments, **options))
        return made[-1]

    yield make
    for each in made:
        each.cleanup.close()


@pytest.fixture(scope="module")
def bare(runner):
    return runner("bare", "bare")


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
def releases(runner, bare, tmp_path_factory):
    made = {}
    for commit in RELEASES:
        code = export(commit, tmp_path_factory.mktemp(commit))
        arguments = ["silent-handlers"] * (commit in WITHOUT_PUBLISHING_HANDLERS)
        made[commit] = Comparison(bare, runner(f"release_{commit}", *arguments, code=code))
    return made


def cases(*, rest=None):
    """Return every program on every driver. With `rest`, all but one driver of each program get that mark."""
    drivers_of = defaultdict(list)
    for driver in DRIVERS.values():
        for program in driver.programs.values():
            drivers_of[program.function, program.name].append(driver)
    found = []
    for driver in DRIVERS.values():
        needs = [SERVERS[driver.dialect]] if driver.dialect in SERVERS else []
        needs += ["mysqlclient"] if driver.module.lower() in {"mysqldb", "mysql"} else []
        for name, program in driver.programs.items():
            marks = [getattr(pytest.mark, f"needs_{need}") for need in needs]
            if rest and driver is not random.Random(f"{SAMPLE_SEED} {name}").choice(drivers_of[program.function, name]):
                marks.append(rest)
            found.append(pytest.param(driver.name, name, marks=marks))
    return found


def modes_of(driver, program):
    return [mode for mode in DRIVERS[driver].modes if mode != DRIVERS[driver].programs[program].not_in]


def check(driver, program, faults_by_mode):
    lines = [f"{program} on {driver}, {mode}: {fault}" for mode, faults in faults_by_mode.items() for fault in faults]
    if lines:
        pytest.fail("\n".join(lines), pytrace=False)


@pytest.mark.parametrize(("driver", "program"), cases())
def test_current(current, driver, program):
    check(driver, program, {mode: current.faults(driver, program, mode) for mode in modes_of(driver, program)})


@pytest.mark.needs_oldest_drivers
@pytest.mark.parametrize(("driver", "program"), cases(rest=pytest.mark.soak))
def test_oldest(oldest, driver, program):
    check(driver, program, {mode: oldest.faults(driver, program, mode) for mode in modes_of(driver, program)})


@pytest.mark.soak
@pytest.mark.needs_release
@pytest.mark.parametrize(("driver", "program"), cases())
def test_released(current, releases, driver, program):
    """What a release ran like the bare driver still runs so. A refused program runs with `guard=False` as in 0.2.0."""
    faults = {}
    for mode in modes_of(driver, program):
        options = {"guard": False} if refusal_of(driver, program, mode) else {}
        # The releases matter only for a case that differs now.
        if differences := current.differences(driver, program, mode, **options):
            earlier = {VERSION_0_2: releases[VERSION_0_2]} if options else releases
            right = [commit for commit, each in earlier.items() if not each.differences(driver, program, mode)]
            if right:
                faults[f"{mode}{' with guard=False' if options else ''} (right in {' '.join(right)})"] = differences
    check(driver, program, faults)


@pytest.mark.needs_release
@pytest.mark.soak
@pytest.mark.parametrize("mode", ["block", "handler"])
def test_the_runner_works_under_each_release(releases, mode):
    for commit, release in releases.items():
        assert release.differences("sqlite3", "transfer", mode) == [], commit


@pytest.mark.needs_postgres
def test_the_messages_of_a_group_share_a_transaction(current):
    seen = current.client.observe("psycopg3", "transfer", "group", GROUP_SIZE)
    assert (len(seen["results"]), seen["errors"]) == (GROUP_SIZE, [])
    assert current.client.database("postgresql").ask("SELECT count(DISTINCT xmin::text) FROM tallymq_inbox") == [(1,)]


def test_each_refusal_applies_to_a_program():
    applied = {
        refusal_of(name, program, mode)
        for name, driver in DRIVERS.items()
        for program in driver.programs
        for mode in driver.modes
    }
    assert applied - {None} == set(REFUSALS)

"""Rules for all tests: the three tiers, when a test may be skipped, and the fixtures of several folders.

Unmarked tests run in `make test`, `long` ones in `make long` and `soak` ones in `make soak`. CI runs the first two,
the long tests in shards: see `tests/support/shards.py`.
Only a `needs_...` mark may skip a test, and in CI (TALLYMQ_NO_SKIPS=1) a skipped test is a failure.
A fixture imports what it needs when it runs, so that a run of a few tests starts quickly.
"""

import gc
import os
import random
import re
import secrets
import signal
import sqlite3
import sys
import tempfile
import zlib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import forks, newest, shards
from tests.support.needs import missing
from tests.support.seeds import SAMPLE_SEED

pytest.register_assert_rewrite(*(f"tests.support.{name}" for name in ("cli", "raftlog", "sdk", "service", "txn")))

SKIPPED_BY_MARK = pytest.StashKey[bool]()
# A test with one of these needs is `long` without saying so: starting or compiling what it needs takes seconds.
SLOW_NEEDS = frozenset({"needs_postgres", "needs_mariadb", "needs_go", "needs_npm", "needs_java", "needs_root"})
SLOW_FILE = re.compile(rb"^pytestmark = .*mark\.(long|soak)\b", re.MULTILINE)


def hide_contexts(config: pytest.Config) -> None:
    """Give all tests a configuration directory without the user's `tallymq`. Go, pip and git still find theirs."""
    real = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
    folder = tempfile.TemporaryDirectory(prefix="tallymq-config-")
    config.add_cleanup(folder.cleanup)
    for entry in real.glob("*"):
        if entry.name != "tallymq":
            Path(folder.name, entry.name).symlink_to(entry.absolute())
    os.environ["XDG_CONFIG_HOME"] = folder.name
    for name in ("TALLYMQ_CONTEXT", "TALLYMQ_FORWARDING", "TALLYMQ_CREDENTIAL", "TALLYMQ_CREDENTIAL_FILE"):
        os.environ.pop(name, None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="do not import the files whose tests are all long or soak")
    parser.addoption("--shard", type=int, choices=range(shards.COUNT), help="import only the files of this shard")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Apply --quick and --shard. A list of files as arguments would make pytest scan a folder again for each."""
    if not collection_path.match("test_*.py"):
        return None
    if config.option.quick and SLOW_FILE.search(collection_path.read_bytes()):
        return True
    shard = config.option.shard
    if shard is not None and not shards.has_file(shard, collection_path.relative_to(config.rootpath).as_posix()):
        return True
    return None


def pytest_configure(config: pytest.Config) -> None:
    """Set up the environment that the programs started by tests inherit."""
    hide_contexts(config)
    # A shell's background jobs inherit SIGINT as ignored.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_pycollect_makemodule(module_path: Path) -> None:
    """Seed the property tests, and keep a busy machine from failing them. Other files skip the slow import."""
    if b"hypothesis" in module_path.read_bytes():
        from hypothesis import HealthCheck, settings
        from hypothesis.internal.conjecture import providers

        # Hypothesis would parse every imported module for constants. That takes seconds in each worker, and makes the
        # examples depend on which tests ran before.
        providers.is_local_module_file = lambda _path: False
        settings.register_profile(
            "tallymq", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
        )
        settings.load_profile("tallymq")


def no_skips() -> bool:
    """Return True if a missing program fails its tests instead of skipping them."""
    return os.environ.get("TALLYMQ_NO_SKIPS", "") == "1"


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Keep the garbage collector away from modules and test items, which live for the whole run."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # The default of 700 makes tests that allocate much spend their time collecting.
        gc.enable()


def apply_samples(items: list[pytest.Item]) -> None:
    """For each test marked `sample(n)`, keep n seeded cases in its tier and mark the other cases `rest` (or soak)."""
    grids = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sample"):
            grids[item.nodeid.partition("[")[0]].append(item)
    for name, cases in grids.items():
        sample = cases[0].get_closest_marker("sample")
        random.Random(f"{SAMPLE_SEED} {name}").shuffle(cases)
        for case in cases[sample.args[0] :]:
            case.add_marker(sample.kwargs.get("rest", "soak"))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Iterator[None]:
    """Assign tests to tiers before `-m` selects, then skip the selected tests whose programs are missing."""
    apply_samples(items)
    for item in items:
        if any(marker.name in SLOW_NEEDS for marker in item.iter_markers()):
            item.add_marker("long")
    # Mix the files that compute with those that wait, so that parallel workers keep the cores busy to the end.
    items.sort(key=lambda item: zlib.crc32(item.nodeid.partition("::")[0].encode()))
    # The hash would start this test of a minute so late that the other workers end before it.
    items.sort(key=lambda item: item.path.name != "test_rolling_upgrade.py")
    yield
    for item in items:
        for marker in item.iter_markers():
            reason = missing(marker.name) if marker.name.startswith("needs_") else None
            if reason is not None:
                item.stash[SKIPPED_BY_MARK] = True
                item.add_marker(pytest.mark.skip(reason=reason))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Let the tests of CI fork their nodes, unless they need the machine to themselves."""
    is_slow = any(marker.name in {"soak", "alone"} for marker in item.iter_markers())
    needs_new_interpreter = newest.IS_ON or newest.IS_THIS_PYTHON or is_slow
    # The system libraries of macOS are not safe to use after a fork.
    forks.enabled = sys.platform == "linux" and not needs_new_interpreter


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Fail a test that is expected to fail, or that is skipped without a `needs_...` mark."""
    report = yield
    expected = hasattr(report, "wasxfail")
    if expected or (report.skipped and (no_skips() or SKIPPED_BY_MARK not in item.stash)):
        report.outcome = "failed"
        what = "was expected to fail" if expected else "was skipped"
        why = "this run allows no skips" if SKIPPED_BY_MARK in item.stash else "only a needs_... mark may skip a test"
        report.longrepr = f"{item.nodeid} {what}, and {why}: {report.longrepr}"
        if expected:
            del report.wasxfail
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Iterator[None]:
    """Fail a file that skips itself."""
    report = yield
    if report.skipped:
        report.outcome = "failed"
        report.longrepr = (
            f"{collector.nodeid} was skipped, and only a needs_... mark may skip a test: {report.longrepr}"
        )
    return report


@pytest.fixture(scope="module", autouse=True)
def frozen_heap() -> None:
    """Freeze what earlier files have imported and cached, so that collections and the guard's searches skip it."""
    gc.collect()
    gc.freeze()


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Collect the garbage of earlier tests first: asyncio logs an error when it destroys a task that they abandoned."""
    gc.collect()
    return caplog


@pytest.fixture
def without_collector() -> Iterator[None]:
    """Start no automatic garbage collection, as in an idle program that allocates too little for one."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the variables that configure TallyMQ."""
    for name in [name for name in os.environ if name.startswith("TALLYMQ_") and name != "TALLYMQ_NO_SKIPS"]:
        monkeypatch.delenv(name)


@pytest.fixture
def bare_cli(capfd):
    """Runs the CLI with exactly the given arguments."""
    from tallymq.cli import main
    from tests.support.cli.outcome import Outcome

    def run(*words: str) -> Outcome:
        capfd.readouterr()
        with pytest.raises(SystemExit) as left:
            main(words)
        captured = capfd.readouterr()
        code = left.value.code
        return Outcome(code if isinstance(code, int) else 1, captured.out, captured.err)

    return run


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """One node with the default settings."""
    from tests.support.nodes import Cluster

    with Cluster.create(tmp_path_factory.mktemp("node"), node_count=1) as made:
        made.start()
        yield made


@pytest.fixture
def topic(cluster):
    """A topic of four queues that no other test uses."""
    name = f"t-{secrets.token_hex(6)}"
    cluster.create_topic(name)
    return name


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    """A certificate authority that the nodes of a test trust."""
    from tests.support.certificates import Authority

    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def stranger(tmp_path_factory):
    """A certificate authority that they do not trust."""
    from tests.support.certificates import Authority

    return Authority(tmp_path_factory.mktemp("strangers"))


@pytest.fixture(scope="module")
def browser():
    from tests.console.browser import chromium

    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def postgres():
    """One PostgreSQL server per test file."""
    from tests.support.servers import Postgres

    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb():
    """One MariaDB server per test file, or MySQL in its place."""
    from tests.support.servers import MariaDb, MySql

    with MySql() if os.environ.get("TEST_ON_MYSQL") else MariaDb() as server:
        yield server


@pytest.fixture
def bank(tmp_path):
    """Return a factory of databases with the SDK's tables and one account with a balance of 1,000."""
    from tallymq.databases.schema import statements

    def make(name: str) -> Path:
        path = tmp_path / f"{name}.db"
        with sqlite3.connect(path) as connection:
            connection.execute("PRAGMA journal_mode=WAL")
            for sql in statements("sqlite"):
                connection.execute(sql)
            connection.execute("CREATE TABLE account (id TEXT PRIMARY KEY, balance INTEGER NOT NULL)")
            connection.execute("INSERT INTO account VALUES ('it', 1000)")
        connection.close()
        return path

    return make


@pytest.fixture
def path(bank):
    """Li Lei's bank."""
    return bank("lilei")


@pytest.fixture
def db(request, tmp_path):
    """A database with the tables of the client and the relay. `every_dialect` runs a test on all three."""
    from tests.support.sdk.relay import make_db

    return make_db(request, tmp_path)


@pytest.fixture
def copies(request, db, tmp_path):
    """Backs up `db`, and restores it under other names."""
    from tests.support.sdk.backups import Copies

    return Copies(request, db, tmp_path)


@pytest.fixture(scope="module")
def sink_databases(tmp_path_factory):
    """Return a function that returns a product's database, with defaults that would mislead a sink."""
    from tests.support.sdk.sink import misleading_databases

    with misleading_databases(tmp_path_factory) as database:
        yield database

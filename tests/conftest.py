"""Rules for all tests: the three tiers, and when a test may be skipped.

Unmarked tests run in `make test`, `long` ones in `make long` and `soak` ones in `make soak`. CI runs the first two.
Only a `needs_...` mark may skip a test, and in CI (TALLYMQ_NO_SKIPS=1) a skipped test is a failure.
"""

import functools
import gc
import importlib.util
import os
import random
import shutil
import signal
import subprocess
import tempfile
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import pytest

from tests.support import forks
from tests.support.real_root import root_is_missing

# Debian keeps servers out of the PATH of ordinary users.
SERVER_FOLDERS = ("/usr/sbin", "/usr/local/go/bin")
ROOT = Path(__file__).resolve().parents[1]
# Created by `make python314`, with what tests/sdk needs and the latest Django.
PYTHON314 = ROOT / "build" / "python314" / "bin" / "python"
# Created by `make oldest-drivers`. On PYTHONPATH it hides the drivers of .venv.
OLDEST_DRIVERS = ROOT / "build" / "oldest-drivers"
# Created by `make agents`. In .venv, their pytest plugins would slow down every run.
AGENTS_FOLDER = ROOT / "build" / "agents"
RELEASES = ("f879a525", "8beba8fb", "bcb76b45", "38abd7c9", "58f98589", "dcf80cd9")
FIRST_RELEASE, LATEST_RELEASE = RELEASES[0], RELEASES[-1]
SKIPPED_BY_MARK = pytest.StashKey[bool]()
SAMPLE_SEED = os.environ.get("SAMPLE_SEED", "0")


def find_program(name: str) -> str | None:
    """Return the path of a program, or None if it is not installed."""
    path = os.pathsep.join((os.environ.get("PATH", os.defpath), *SERVER_FOLDERS))
    return shutil.which(name, path=path)


def missing_program(name: str) -> str | None:
    """Return the reason to skip a test that needs this program, or None if it is installed."""
    return None if find_program(name) else f"needs {name}"


def missing_tun() -> str | None:
    """Check for the TUN device, which a container may lack or forbid."""
    try:
        os.close(os.open("/dev/net/tun", os.O_RDWR))
    except OSError:
        return "needs /dev/net/tun"
    return None


def missing_postgres() -> str | None:
    """Check for PostgreSQL, which Debian installs in a versioned folder."""
    found = any(Path("/usr/lib/postgresql").glob("*/bin/initdb")) or find_program("initdb")
    return None if found else "needs PostgreSQL"


def missing_go() -> str | None:
    """Check for a Go that accepts the library's go.mod. Go 1.21 and later download the required version."""
    go = find_program("go")
    if go is None:
        return "needs go"
    library = ROOT / "clients" / "go"
    ran = subprocess.run([go, "list", "-m"], cwd=library, capture_output=True, text=True, timeout=600, check=False)
    return None if ran.returncode == 0 else f"needs a Go that takes clients/go/go.mod: {ran.stderr.strip()!r}"


def missing_rclone() -> str | None:
    """Check for an rclone that serves S3, which Debian 12's does not."""
    rclone = shutil.which("rclone")
    found = rclone and b" s3 " in subprocess.run([rclone, "serve", "--help"], capture_output=True, check=False).stdout
    return None if found else "needs rclone 1.65 or later"


def missing_fork() -> str | None:
    """Check for os.fork."""
    return None if hasattr(os, "fork") else "needs an operating system that forks"


def missing_release() -> str | None:
    """Check for the released commits, which a shallow clone or a source archive lacks."""
    git = find_program("git")
    command = [git, "show", "--no-patch", *RELEASES, "--"]
    found = git and subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0
    return None if found else f"needs the commits {', '.join(RELEASES)} in the git history"


# The only marks that may skip a test. pyproject.toml registers each.
NEEDS: Mapping[str, Callable[[], str | None]] = {
    "needs_postgres": missing_postgres,
    "needs_mariadb": lambda: missing_program("mariadbd"),
    "needs_mysql": lambda: None if (ROOT / "build/mysql/bin/mysqld").exists() else "needs `make soak PARTS=mysql`",
    "needs_eatmydata": lambda: missing_program("eatmydata"),
    "needs_buf": lambda: missing_program("buf") or missing_program("protoc"),
    "needs_go": missing_go,
    "needs_node": lambda: missing_program("node"),
    "needs_npm": lambda: missing_program("npm"),
    "needs_java": lambda: missing_program("javac") or missing_program("mvn"),
    "needs_haproxy": lambda: missing_program("haproxy"),
    "needs_nginx": lambda: missing_program("nginx"),
    "needs_rclone": missing_rclone,
    "needs_nft": lambda: missing_program("nft"),
    "needs_tun": missing_tun,
    "needs_mosquitto": lambda: missing_program("mosquitto_pub"),
    "needs_strace": lambda: missing_program("strace"),
    "needs_valgrind": lambda: missing_program("valgrind"),
    "needs_faketime": lambda: missing_program("faketime"),
    "needs_systemd": lambda: missing_program("systemd-analyze"),
    "needs_bubblewrap": lambda: missing_program("bwrap"),
    "needs_compose": lambda: missing_program("docker-compose"),
    "needs_actionlint": lambda: missing_program("actionlint"),
    "needs_helm": lambda: missing_program("helm"),
    "needs_pgbouncer": lambda: missing_program("pgbouncer"),
    "needs_chromium": lambda: missing_program("chromium"),
    "needs_curl": lambda: missing_program("curl") or missing_program("jq"),
    "needs_promtool": lambda: missing_program("promtool"),
    "needs_mysqlclient": lambda: None if importlib.util.find_spec("MySQLdb") else "needs `make mysqlclient`",
    "needs_python314": lambda: None if PYTHON314.exists() else "needs `make python314`",
    "needs_oldest_drivers": lambda: None if OLDEST_DRIVERS.exists() else "needs `make oldest-drivers`",
    "needs_agents": lambda: None if AGENTS_FOLDER.exists() else "needs `make agents`",
    "needs_release": missing_release,
    "needs_root": root_is_missing,
    "needs_fork": missing_fork,
}
# A test with one of these needs is `long` without saying so: starting or compiling what it needs takes seconds.
SLOW_NEEDS = frozenset({"needs_postgres", "needs_mariadb", "needs_go", "needs_npm", "needs_java", "needs_root"})


@functools.cache
def missing(mark: str) -> str | None:
    """Return the reason to skip the tests with this `needs_...` mark, or None."""
    return NEEDS[mark]()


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
    forks.enabled = not any(marker.name in {"soak", "alone"} for marker in item.iter_markers())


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

"""A client created before gunicorn or uWSGI forks works in each worker."""

import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.process_tree import kill_process_tree
from tests.support.sdk.transactions import received
from tests.support.waiting import wait_for

CALL_S = 60.0
WORKERS = 2
CALLERS = 8
# Two sync workers share one listening socket, so requests are sent until both have answered.
ROUNDS_MIN, ROUNDS_MAX = 5, 200

pytestmark = pytest.mark.needs_fork


def gunicorn(address: str, folder: Path) -> list[str]:
    command = [sys.executable, "-m", "gunicorn", "--preload", "--workers", str(WORKERS), "--bind", address]
    command += ["--pythonpath", str(Path(__file__).parents[1]), "--worker-tmp-dir", str(folder)]
    return [*command, "--no-control-socket", "--timeout", "300", "gunicorn_program:application"]


def uwsgi(address: str, _folder: Path) -> list[str]:
    """uWSGI forks without running Python's fork hooks."""
    command = [str(Path(sys.executable).with_name("pyuwsgi")), "--master", "--need-app", "--die-on-term"]
    command += ["--processes", str(WORKERS), "--threads", "4", "--http-socket", address]
    return [*command, "--wsgi-file", str(Path(__file__).parents[1] / "gunicorn_program.py")]


class Site:
    """A web server with the application loaded before its workers are forked."""

    def __init__(self, server, url: str, topic: str, folder: Path) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.log = folder / "server.txt"
        command = server(self.address, folder)
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                command,
                cwd=folder,
                env={**os.environ, "BANK_URL": url, "BANK_TOPIC": topic},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def ask(self, path: str) -> int:
        """Request a path, and return the ID of the process that answered."""
        with urllib.request.urlopen(f"http://{self.address}{path}", timeout=CALL_S) as reply:
            return int(reply.read())

    def is_ready(self) -> bool:
        assert self.process.poll() is None, self.log.read_text()
        try:
            return self.ask("/ready") > 0
        except urllib.error.HTTPError:
            raise AssertionError(self.log.read_text()) from None
        except OSError:
            return False


@pytest.fixture(params=[gunicorn, uwsgi])
def site(request: pytest.FixtureRequest, cluster: Cluster, topic: str, tmp_path: Path) -> Iterator[Site]:
    made = Site(request.param, cluster.url, topic, tmp_path)
    try:
        yield made
    finally:
        kill_process_tree(made.process)


@pytest.mark.long
def test_a_tally_made_before_the_server_forks_publishes_once_from_each_worker(
    cluster: Cluster, topic: str, site: Site
) -> None:
    wait_for("the server", site.is_ready)
    asked: list[tuple[int, str]] = []
    with ThreadPoolExecutor(CALLERS) as callers:
        for round_ in range(ROUNDS_MAX):
            paths = [f"/{round_}-{caller}" for caller in range(CALLERS)]
            asked += zip(callers.map(site.ask, paths), paths, strict=True)
            workers = {worker for worker, _path in asked}
            if round_ >= ROUNDS_MIN and len(workers) == WORKERS:
                break
    assert len(workers) == WORKERS
    assert site.process.pid not in workers
    site.process.send_signal(signal.SIGTERM)
    assert site.process.wait(CALL_S) == 0, site.log.read_text()

    messages = received(cluster, topic, len(asked) + 2)
    stored = sorted((message.json()["by"], message.json()["what"]) for message in messages)
    others = [one for one in stored if one[1] in ("loaded", "/ready")]
    assert sorted([*asked, *others]) == stored
    assert (site.process.pid, "loaded") in others
    assert len(others) == 2
    # Each process has its own instance ID. Otherwise its frames would be taken for duplicates of another's.
    assert len({(message.id[:16], message.json()["by"]) for message in messages}) == WORKERS + 1

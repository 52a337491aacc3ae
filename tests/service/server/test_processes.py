"""`tallymqd --processes 3` end to end: one command starts a cluster, and no process is left behind."""

import asyncio
import io
import json
import os
import shutil
import signal
from pathlib import Path

import psutil
import pytest

from tests.support.machine import SECONDS, machine, typed
from tests.support.ports import free_port_before
from tests.support.service.program import one_of_two
from tests.support.waiting import until, wait_for

pytestmark = pytest.mark.long


def gone(nodes: dict[str, psutil.Process]) -> bool:
    return not any(node.is_running() and node.status() != psutil.STATUS_ZOMBIE for node in nodes.values())


@pytest.mark.soak
def test_one_command_starts_a_cluster_that_heals_and_restarts(tmp_path: Path) -> None:
    port = free_port_before(1, 2, 3, 100, 101, 103, 200, 201, 203)
    with machine(tmp_path, port, 3) as first:
        assert sorted(first.nodes) == ["node-1", "node-2", "node-3"]
        next_line = first.line.partition("Type next: ")[2]
        made = typed(next_line)
        assert made.returncode == 0, made.stderr
        health = typed(f"tallymq --server 127.0.0.1:{port} cluster health -o json")
        (zone,) = json.loads(health.stdout)["zones"]
        assert (zone["nodes"], zone["whole_shards"]) == (["node-1", "node-2", "node-3"], [0, 1, 2, 3])

        first.nodes["node-2"].kill()
        wait_for("another process", lambda: 'starts_total{node="node-2"} 2.0' in first.page("/metrics"), SECONDS)
        wait_for("all well again", lambda: first.page("/health").startswith("ok"), SECONDS)
        nodes = first.look()
        assert sorted(nodes) == ["node-1", "node-2", "node-3"]

        os.killpg(first.process.pid, signal.SIGINT)
        assert first.process.wait(SECONDS) == 0
        assert gone(nodes)
    events = [json.loads(line) for line in first.log.read_text(encoding="utf-8").splitlines()]
    stopped = [event["process"] for event in events if event["event"] == "stopped" and "process" in event]
    assert sorted(stopped) == ["node-1", "node-2", "node-3"], "each drained, and none was killed at the end"
    with machine(tmp_path, port, 3) as again:
        listed = typed(f"tallymq --server 127.0.0.1:{port} topic list -o json")
        assert [topic["name"] for topic in json.loads(listed.stdout)] == ["hello"]
        # A node that is stopped alone does not wait for the others, which keep running.
        again.nodes["node-3"].terminate()
        wait_for("another process", lambda: 'starts_total{node="node-3"} 2.0' in again.page("/metrics"), SECONDS)
        again.look()
        again.process.kill()
        wait_for("no node left behind a supervisor that was killed", lambda: gone(again.nodes), SECONDS)


def test_a_second_signal_ends_all_at_once_though_one_does_not_drain(tmp_path: Path) -> None:
    with machine(tmp_path, free_port_before(1, 2, 3, 100, 101, 103), 2) as running:
        stuck = running.nodes["node-2"]
        stuck.suspend()
        running.process.send_signal(signal.SIGINT)
        wait_for("the first signal", lambda: '"event": "stopping"' in running.log.read_text(encoding="utf-8"), SECONDS)
        assert running.process.poll() is None
        running.process.send_signal(signal.SIGINT)
        assert running.process.wait(SECONDS) == 128 + signal.SIGINT
        wait_for("the end of the other", lambda: gone({"node-1": running.nodes["node-1"]}), SECONDS)
        stuck.resume()
        wait_for("its end", lambda: gone(running.nodes), SECONDS)


async def test_a_node_that_has_drained_stays_until_all_have(tmp_path: Path) -> None:
    """The other nodes' in-flight requests need a quorum."""
    said = io.StringIO()
    node = one_of_two(tmp_path, said)
    keeping = asyncio.ensure_future(node.keep())
    await until(lambda: '"waiting"' in said.getvalue(), "a node that runs", SECONDS)
    await asyncio.wait_for(node.drain(), SECONDS)
    assert node.is_running
    node.release()
    await asyncio.wait_for(keeping, SECONDS)
    assert '"stopped"' in said.getvalue()


async def test_a_node_that_has_lost_its_directory_starts_no_cluster_of_its_own(tmp_path: Path) -> None:
    said = io.StringIO()
    node = one_of_two(tmp_path, said)
    shutil.rmtree(node.settings.data)
    try:
        await asyncio.wait_for(node.keep(), SECONDS)
    finally:
        node.kill()
    assert "node.toml" in said.getvalue()
    assert not node.settings.data.exists()

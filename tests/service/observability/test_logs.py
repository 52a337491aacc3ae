"""Log lines name their node, shard and term, and a failure to write one stops nothing."""

import asyncio
import io
import json
import logging
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from tallymq.raftlog.raft.rejoin import LOST
from tallymq.raftlog.transport.failure_log import REPEATED_S, FailureLog
from tallymq.service.observability.logs import LogMerger
from tallymq.service.observability.shard_events import LEADERLESS_SAMPLES, ShardEvents
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for


def on_full_disk() -> io.TextIOWrapper:
    """Return a file on a full disk. It is unbuffered, so closing it does not fail."""
    return io.TextIOWrapper(Path("/dev/full").open("wb", buffering=0), write_through=True)


@pytest.mark.long
@pytest.mark.needs_linux
def test_a_full_disk_under_the_log_ends_no_work() -> None:
    program = (
        "import structlog; from tallymq.service.observability import logs; logs.set_up('info'); "
        "log = structlog.get_logger('tests'); log.info('waits', shard=3); log.error('failed'); print('goes on')"
    )
    with on_full_disk() as full:
        done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=full, check=False)
    assert done.stdout == b"goes on\n"


@pytest.mark.needs_linux
async def test_a_full_disk_under_the_log_of_several_nodes_ends_none() -> None:
    said = asyncio.StreamReader()
    said.feed_data(b'{"event": "ready"}\n' * 3)
    said.feed_eof()
    with on_full_disk() as full:
        await LogMerger(full).pass_on("node-2", said)
    assert said.at_eof()


def test_a_stopped_replica_is_one_error_and_an_ordinary_election_is_not_logged() -> None:
    shard = SimpleNamespace(is_held=True, health="ok", leader="")
    events = ShardEvents(lambda: {2: shard})

    def after(samples: int, **changes: object) -> list[tuple[str, str]]:
        vars(shard).update(changes)
        with capture_logs() as lines:
            for _ in range(samples):
                events.sample()
        return [(line["log_level"], line["event"]) for line in lines if line["shard"] == 2]

    assert after(LEADERLESS_SAMPLES - 1) == after(1, leader="node-1") == after(2, health=LOST) == []
    assert after(9, health="cannot apply entry 7") == [("error", "replica stopped")]
    assert after(9, health="ok") == [("info", "replica runs again")]
    assert after(9, is_held=False, health="removed", leader="") == []
    assert after(9, is_held=True, health="ok") == [("warning", "shard has no leader")]
    assert after(9, leader="node-3") == [("info", "shard has a leader again")]


def test_a_peer_that_is_down_becomes_a_warning_only_if_it_stays_down(caplog: pytest.LogCaptureFixture) -> None:
    failures = FailureLog(iter([0, 1, REPEATED_S, 3 * REPEATED_S]).__next__)
    with caplog.at_level(logging.INFO, "tallymq.raftlog"):
        for _ in range(3):
            failures.member("restarted", "127.0.0.1:1", "refused", expected=True)
        failures.note_success("restarted")
        failures.member("restarted", "127.0.0.1:1", "refused", expected=True)
    levels = [record.levelname for record in caplog.records if getattr(record, "peer", "") == "restarted"]
    assert levels == ["INFO", "WARNING", "INFO"]


@pytest.mark.long
def test_every_line_names_its_node_and_lines_about_a_shard_have_its_term(tmp_path: Path) -> None:
    with Cluster.create(tmp_path, 1, {"log_level": "debug"}) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        wait_for("the ready line", lambda: '"ready"' in node.log.read_text())
        assert node.stop() == 0
        lines = [json.loads(line) for line in node.log.read_text().splitlines() if line.startswith("{")]
    assert {line["node"] for line in lines} == {"node-1"}
    assert {line["level"] for line in lines} <= {"debug", "info", "warning"}
    elected = [line for line in lines if " leads shard " in line["event"] and "no longer" not in line["event"]]
    assert {line["shard"] for line in elected} == {0, 1, 2, 3}
    assert all(line["term"] >= 1 for line in elected)

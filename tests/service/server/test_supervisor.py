"""The supervisor restarts a node process with backoff, unless its settings are wrong."""

import asyncio
import io
import json
import socket
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families

from tallymq.service.config.loading import load
from tallymq.service.config.settings import Address
from tallymq.service.fronts.http.front import HttpFront
from tallymq.service.fronts.http.pages import Pages
from tallymq.service.observability.logs import LogMerger
from tallymq.service.server import supervisor
from tallymq.service.server.aggregation import PageAggregator
from tallymq.service.server.local_cluster import nodes_of
from tallymq.service.server.program import FAILURE
from tallymq.service.server.supervisor import NodeProcess, RestartBackoff, supervise
from tests.hotpath.loop import VirtualLoop
from tests.support.ports import free_port, free_port_before
from tests.support.service.program import of_two, one_of_two
from tests.support.service.running import SECONDS
from tests.support.waiting import until


@pytest.mark.parametrize("key", ["listen_peers", "listen_mqtt"])
def test_a_port_in_use_is_reported_before_the_directory_is_bound_to_it(
    tmp_path: Path, key: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.socket() as taken:
        settings = of_two(tmp_path / "data", listen_mqtt=f"127.0.0.1:{free_port_before(100)}")
        port = settings.value(key).port + 100
        taken.bind(("127.0.0.1", port))
        taken.listen()
        assert supervise(settings) == FAILURE
    assert f"cannot listen on 127.0.0.1:{port}" in (said := capsys.readouterr().err)
    assert f"--{key.replace('_', '-')}" in said
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["tallymq.lock"]


def test_restart_backoff_is_capped_and_resets_after_a_long_run() -> None:
    pauses = RestartBackoff()
    assert [pauses.after(1) for _ in range(8)] == [0.5, 1, 2, 4, 8, 16, 30, 30]
    assert [pauses.after(supervisor.STABLE_S), pauses.after(1)] == [0.5, 1]


def test_more_nodes_get_longer_to_start_before_the_wait_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The nodes compete for the CPU."""

    async def greet(count: int) -> str:
        nodes = nodes_of(load(None, {}, {"data": str(tmp_path), "processes": str(count)}))
        processes = [NodeProcess(node, LogMerger()) for node in nodes]
        for each in processes:
            asyncio.get_running_loop().call_later(15, each.ready.set)
        await supervisor._greet(processes)
        return capsys.readouterr().out

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert runner.run(greet(3)).startswith("TallyMQ waits for node-1, node-2, node-3 to be ready")
        assert runner.run(greet(16)).startswith("TallyMQ: 16 nodes are ready on")


@pytest.mark.long
async def test_a_node_with_wrong_settings_is_not_started_forever(tmp_path: Path) -> None:
    said = io.StringIO()
    node = one_of_two(tmp_path, said)
    (node.settings.data / "node.toml").write_text("shards = 0\n", encoding="utf-8")
    await asyncio.wait_for(node.keep(), SECONDS)
    assert (node.starts, node.is_running) == (1, False)
    assert said.getvalue().startswith("node-1: tallymqd: ")


@pytest.mark.long
async def test_a_failing_node_is_restarted_until_shutdown(tmp_path: Path) -> None:
    node = one_of_two(tmp_path, io.StringIO())
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", node.settings.listen.port))
        taken.listen()
        keeping = asyncio.ensure_future(node.keep())
        await until(lambda: node.starts == 2, "a second start", SECONDS)
        await asyncio.wait_for(node.drain(), SECONDS)
        node.release()
        await asyncio.wait_for(keeping, SECONDS)
    assert not node.is_running


async def test_each_line_of_a_log_says_its_node() -> None:
    said, out = asyncio.StreamReader(), io.StringIO()
    said.feed_data(b'{"event": "ready", "node": "node-3"}\nTrace')
    said.feed_data(b"back\n\n[1]\nno end of line")
    said.feed_eof()
    await LogMerger(out).pass_on("node-2", said)
    event, *others = out.getvalue().splitlines()
    assert json.loads(event) == {"process": "node-2", "event": "ready", "node": "node-3"}
    assert others == ["node-2: Traceback", "node-2: [1]", "node-2: no end of line"]


async def test_the_metrics_of_all_nodes_are_merged_and_silent_nodes_are_shown() -> None:
    text = b'# HELP tallymq_x_total Things\n# TYPE tallymq_x_total counter\ntallymq_x_total{shard="1"} 2.0\n'
    places = {name: Address("127.0.0.1", free_port()) for name in ("node-1", "node-2", "node-3")}
    pages = Pages(lambda: text, lambda: (True, {"node": "any"}))
    fronts = [HttpFront(load(None, {}, {"listen_metrics": str(places[name])}), pages, 1) for name in list(places)[:2]]
    for front in fronts:
        await front.bind()
    try:
        whole = PageAggregator(places, CollectorRegistry())
        (family,) = text_string_to_metric_families((await whole.metrics()).decode())
        assert (family.name, family.type, family.documentation) == ("tallymq_x", "counter", "Things")
        assert [(each.labels, each.value) for each in family.samples] == [
            ({"node": "node-1", "shard": "1"}, 2.0),
            ({"node": "node-2", "shard": "1"}, 2.0),
        ]
        is_well, said = await whole.health()
        assert not is_well
        assert [report["status"] for report in said["nodes"].values()] == ["ok", "ok", "not ok"]
        del places["node-3"]
        assert (await whole.health())[0]
    finally:
        for front in fronts:
            await front.stop(0)

"""The cluster page and the overview do not look well while a node or a shard is not."""

import pytest

from tallymq.proto import admin_pb2 as admin
from tallymq.service.core.admin.cluster.monitoring import Sample
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.fronts.http.console.pages.cluster import node_states
from tallymq.service.fronts.http.console.pages.overview import window_of
from tests.service.fronts.http.client import http_node
from tests.support.cli.answers import well
from tests.support.service.metrics import shown_lags


def alter_replies(monkeypatch, method, alter):
    original = getattr(Admin, method)

    async def altered(*arguments):
        reply = await original(*arguments)
        alter(reply)
        return reply

    monkeypatch.setattr(Admin, method, altered)


@pytest.mark.parametrize(
    ("report", "label", "tone"),
    [
        (admin.NodeReport(disk=admin.DiskStatus(sync_ms=200)), "slow disk", "warn"),
        (admin.NodeReport(disk=admin.DiskStatus(sync_ms=600)), "slow disk", "bad"),
        (admin.NodeReport(stalled_replicas=[admin.StalledReplica(node="n2", duration_ms=20_000)]), "stalled", "bad"),
        (admin.NodeReport(load=admin.NodeLoad(loop_lag_ms=120)), "slow", "warn"),
    ],
)
def test_only_the_node_with_trouble_is_marked(report, label, tone):
    cluster = well()
    for answer in cluster.answers:
        answer.report.load.loop_lag_ms = 1
    cluster.node("n2").report.MergeFrom(report)
    states = node_states(cluster)
    assert states["n2"].label == label
    assert [state.tone for state in states.values()] == ["good", tone, "good"]


async def test_a_hung_disk_shows_on_both_pages(tmp_path, monkeypatch):
    def hang(reply):
        reply.report.disk.pending_sync_ms = 9_000

    async with http_node(tmp_path) as http:
        alter_replies(monkeypatch, "get_node", hang)
        for address in ("/", "/console/cluster"):
            assert b"disk hangs" in (await http.send(f"GET {address}")).body


async def test_without_a_leader_the_overview_does_not_say_that_no_group_is_behind(tmp_path, monkeypatch):
    def depose(reply):
        for shard in reply.shards:
            shard.leads = False

    async with http_node(tmp_path) as http:
        await shown_lags(http.node)
        assert b"no group is behind" in (await http.send("GET /")).body
        alter_replies(monkeypatch, "list_shards", depose)
        page = (await http.send("GET /")).body
    assert b"no group is behind" not in page
    assert b"unknown while shard 0 has no leader" in page


def test_the_charts_have_a_gap_where_a_value_was_unknown():
    known = Sample(time_ms=0, interval_ms=1, has_lags=True)
    unknown = Sample(time_ms=0, interval_ms=1, is_partial=True)
    drawn = window_of({"n1": {98: known, 99: unknown, 100: known}}, newest=100).charts
    runs = {name: drawn[name].lines[0].path.count("M") for name in ("lag", "in_doubt", "dead_letters", "disk")}
    assert runs == {"lag": 2, "in_doubt": 2, "dead_letters": 2, "disk": 1}

"""`tallymq cluster health` names a gateway that has no link to a running node."""

import json

import pytest

from tallymq._shared.cluster.health import examine
from tests.support.cli.answers import NOW_MS, found, silence, well
from tests.support.forks import run_cli
from tests.support.gateways import create_gateway
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20}


def reporting(*cut_nodes):
    """Return a healthy cluster, in which n1 leads all shards, and only n2 and n3 have the gateway."""
    whole = well()
    whole.node("n2").report.gateways.add(gateway="edge", client_address="edge:7080", cut_nodes=cut_nodes)
    whole.node("n3").report.gateways.add(gateway="edge", client_address="edge:7080")
    return whole


def test_a_cut_link_is_a_problem_that_names_the_gateway_the_node_and_its_shards():
    health = examine(reporting("n1"), {}, NOW_MS)
    assert found(health) == [("nodes", "problem", "edge")]
    assert health.findings[0].message == (
        "Gateway edge at edge:7080 has no link to n1, which runs. "
        "Its calls for shards 0, 1 fail, so its clients need another server."
    )


def test_a_gateway_that_only_some_nodes_list_may_be_starting_or_stopping():
    assert examine(reporting(), {}, NOW_MS).findings == []


def test_a_node_that_does_not_answer_counts_only_while_a_peer_is_connected_to_it():
    whole = reporting("n1")
    silence(whole, "n1")
    gateway, node, *_ = examine(whole, {}, NOW_MS).findings
    assert "Its calls for shards 0, 1 fail" in gateway.message
    assert node.action.startswith("It runs")
    for answer in whole.responding:
        answer.report.connected_nodes.remove("n1")
    assert "edge" not in [each.subject for each in examine(whole, {}, NOW_MS).findings]


def health_at(server):
    """Return the exit code, and the messages about gateways."""
    ran = run_cli("--server", server, "--forwarding", "always", "-o", "json", "cluster", "health")
    findings = json.loads(ran.stdout)["findings"]
    return ran.returncode, [each["message"] for each in findings if each["subject"].startswith("gateway")]


@pytest.mark.long
def test_every_server_names_the_gateway_until_its_link_is_repaired(tmp_path):
    with Cluster.create(tmp_path, 3, SMALL) as cluster, TcpProxy(cluster.nodes[2].client_address) as proxy:
        first, _, hidden = cluster.nodes
        settings = hidden.folder / "node.toml"
        settings.write_text(f'advertise = "{proxy.address}"\n{settings.read_text()}')
        # Only the healthy gateway knows a way to node-3 that avoids the proxy.
        cut_off = create_gateway(cluster, "gateway-1", servers=first.client_address)
        healthy = create_gateway(cluster, "gateway-2")
        cluster.start()
        with Cluster([cut_off, healthy]):
            cut_off.start()
            healthy.start()
            cut_off.wait_ready()
            healthy.wait_ready()
            proxy.lead_to(f"127.0.0.1:{free_port()}")
            proxy.cut()
            wait_for("the gateway's warning", lambda: "the link to a running node is cut" in cut_off.tail(100))
            wait_for("the finding", lambda: health_at(first.client_address)[1])
            for server in (first, healthy, cut_off):
                code, (message,) = health_at(server.client_address)
                assert code != 0
                assert message.startswith(f"Gateway gateway-1 at {cut_off.client_address} has no link to node-3,")
            proxy.lead_to(hidden.client_address)
            wait_for("health", lambda: health_at(cut_off.client_address) == (0, []))

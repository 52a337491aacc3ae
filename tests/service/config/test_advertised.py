"""A wildcard address is for listening: no client or peer is ever given one."""

import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.config.addresses import wildcard_warnings
from tallymq.txn.model.commands import PutNode
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, running
from tests.support.waiting import until


async def advertised(served):
    route = await served.messaging.Route(messaging_pb2.RouteRequest(), timeout=SECONDS)
    return [node.client_address for node in route.nodes]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(
    ("options", "port"),
    [({"listen": "0.0.0.0:0"}, None), ({"advertise": "[::]:9"}, 9), ({"advertise": "[0:0::0]:9"}, 9)],
)
async def test_a_single_node_starts_advertises_localhost_and_warns(tmp_path, options, port):
    async with running(tmp_path, instant=True, insecure="true", **options) as served:
        assert await advertised(served) == [f"localhost:{port or served.node.address.port}"]
        assert "set `advertise`" in wildcard_warnings(served.node.settings)[0]


async def test_wildcards_in_members_and_in_a_stored_registry_are_not_given_out(tmp_path):
    async with running(tmp_path, instant=True, members="node-1=0.0.0.0:8/0.0.0.0:9") as served:
        cluster = served.node.parts.cluster
        assert await advertised(served) == ["localhost:9"]
        assert len(wildcard_warnings(served.node.settings)) == 2
        await until(lambda: lookup.nodes(cluster.metadata.view))
        await cluster.ask(cluster.metadata, PutNode("node-1", "0.0.0.0:19", "::", 18, ""))
        served.node.parts.nodes.registry.refresh()
        (listed,) = (await served.admin.ListNodes(admin_pb2.ListNodesRequest(), timeout=SECONDS)).nodes
        assert (listed.client_address, listed.peer_address) == ("localhost:19", "localhost:18")

"""The plan of a reset holds across a change of leader, through a gateway, and while the shards have no leader."""

import asyncio

import aiohttp
import pytest

from tallymq import Tally
from tests.console.browser import address_of
from tests.console.resets import KINDS, Stream
from tests.console.tab import Tab
from tests.service.fronts.http.client import Http
from tests.support.gateways import running_gateways

pytestmark = pytest.mark.soak


@pytest.fixture(scope="module")
def gateway(cluster):
    with running_gateways(cluster) as (running,):
        yield running


@pytest.fixture
async def tab(cluster, gateway, request):
    cluster.wait_leaders()
    server = gateway if request.param == "gateway" else cluster.nodes[0]
    async with aiohttp.ClientSession(skip_auto_headers=["Content-Type"]) as session:
        yield Tab(Http(session, address_of(server), None))


def change_leaders(cluster):
    names = [each.name for each in cluster.nodes]
    with Tally(cluster.url, timeout_s=60) as tally:
        for shard, leader in cluster.wait_leaders().items():
            tally.admin.transfer_shard(shard, names[names.index(leader) - 1])


@pytest.mark.parametrize("tab", ["node", "gateway"], indirect=True)
@pytest.mark.parametrize("kind", KINDS)
async def test_a_consumer_receives_what_the_former_leaders_plan_said(tab, cluster, kind, request):
    replayed, skipped, messages = KINDS[kind]
    stream = Stream(tab.http, request.node.callspec.id.replace(" ", "-"))
    await stream.fill()
    form, counts = await stream.plan(tab, kind)
    assert counts == (replayed, skipped)
    await asyncio.to_thread(change_leaders, cluster)
    await form.submit()
    assert tab.flash == f"good:The group is reset: {replayed} replayed, up to {skipped} skipped."
    assert await stream.received() == messages


@pytest.mark.parametrize("tab", ["node"], indirect=True)
async def test_a_reset_that_finds_no_leader_reports_an_error_and_its_form_works_once_there_is_one(tab, cluster):
    stream = Stream(tab.http, "leaderless")
    await stream.fill()
    form, _ = await stream.plan(tab, "back to a time")
    for node in cluster.nodes[1:]:
        node.kill()
    assert (await form.submit()).reply.status in (503, 504)
    for node in cluster.nodes[1:]:
        node.start()
    await asyncio.to_thread(cluster.wait_leaders)
    await form.submit()
    assert tab.flash == "good:The group is reset: 3 replayed, up to 0 skipped."
    assert await stream.received() == [*range(3, 10)]

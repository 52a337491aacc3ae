"""Setting zones, and what plans say about zones."""

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.txn.queries import lookup
from tests.support.service.bootstrapped import MEMBERS, settle, view
from tests.support.service.membership import refused
from tests.support.service.running import running


@pytest.fixture
async def node(tmp_path):
    """The first of three members, whose settings put them in the zones a, b and c."""
    members = ",".join(f"{member}/{zone}" for member, zone in zip(MEMBERS.split(","), "abc", strict=True))
    async with running(tmp_path, instant=True, members=members) as node:
        await settle(node)
        yield node


def set_zone(node, name, zone, **fields):
    return node.admin.SetZones(pb.SetZonesRequest(zones=[pb.NodeZone(node=name, zone=zone)], **fields))


async def plan_of_adding(node, zone):
    reply = await node.admin.AddNode(pb.AddNodeRequest(node="node-4", zone=zone, dry_run=True))
    return reply.steps[-1].text


async def test_a_plan_warns_of_a_missing_zone_and_of_one_that_shards_would_depend_on(node):
    assert "No zone is set for node-4" in await plan_of_adding(node, "")
    assert "`tallymq node set-zone node-4=ZONE`" in await plan_of_adding(node, "")
    assert "The loss of zone a would stop shards 0, 1, 2, 3" in await plan_of_adding(node, "a")
    assert "zone" not in await plan_of_adding(node, "d")


async def test_a_zone_that_the_settings_would_restore_is_refused(node):
    assert await refused(set_zone(node, "node-2", "d")) == "OUT_OF_RANGE"
    assert not (await set_zone(node, "node-2", "b")).warnings


async def test_a_stranger_is_not_registered_by_its_zone(node):
    assert await refused(set_zone(node, "node-9", "a")) == "NOT_A_MEMBER"


async def test_after_an_operation_the_call_decides_and_plans_name_the_ignored_setting(node):
    begun = await node.admin.AddNode(pb.AddNodeRequest(node="node-4"))
    assert await refused(set_zone(node, "node-2", "d")) == "OPERATION_IN_PROGRESS"
    await node.admin.CancelOperation(pb.CancelOperationRequest(operation=begun.operation.operation))
    ignored = "The settings of node-1 put node-2 in zone b, which is not in force: its zone is d."
    (warning,) = (await set_zone(node, "node-2", "d", dry_run=True)).warnings
    assert ignored in warning
    assert lookup.node(view(node), "node-2").zone == "b"
    await set_zone(node, "node-2", "d")
    assert lookup.node(view(node), "node-2").zone == "d"
    assert ignored in await plan_of_adding(node, "e")

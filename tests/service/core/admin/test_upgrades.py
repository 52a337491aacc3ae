"""The setting `hold_upgrades` keeps a cluster on its state machine version until the operator finishes the upgrade."""

import asyncio

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.service.controllers.versions import Versions
from tallymq.service.core.admin.cluster.upgrades import FEATURES_BY_VERSION
from tallymq.service.core.errors import Refused
from tallymq.service.core.member_versions import MemberVersions
from tallymq.service.core.upgrade import enable_version, is_supported, require_version
from tallymq.txn.model.commands import RaiseVersion
from tallymq.txn.model.types import MACHINE_VERSION_MIN as EARLIER
from tallymq.txn.model.types import REFUNDS_VERSION, TURNS_VERSION
from tallymq.txn.model.types import STATE_MACHINE_VERSION as NEWEST
from tallymq.txn.queries.cross_shard import recorded_version
from tests.support.instant_host import InstantHost
from tests.support.service.bootstrapped import MEMBERS, settle
from tests.support.service.membership import refused
from tests.support.service.running import running
from tests.support.view import SortedView


def held(folder, stored_version):
    """Run the first of three members. Only this one holds upgrades."""
    return running(folder, instant=True, members=MEMBERS, hold_upgrades="true", stored_version=stored_version)


@pytest.fixture
async def node(tmp_path):
    """A node on data of the last release."""
    async with held(tmp_path, EARLIER) as node:
        await settle(node)
        yield node


@pytest.fixture
def cluster(node):
    return node.node.parts.cluster


async def versions_after_the_controller(cluster):
    versions = Versions(cluster)
    await versions.raise_versions()
    versions.alarm.stop()
    return {recorded_version(shard.view) for shard in cluster.led()}


async def finish(node, **fields):
    return (await node.admin.FinishUpgrade(pb.FinishUpgradeRequest(**fields))).features


def test_each_version_names_what_waits_for_it():
    assert list(FEATURES_BY_VERSION) == list(range(EARLIER + 1, NEWEST + 1))


async def test_a_new_cluster_begins_on_the_newest_version(tmp_path):
    async with held(tmp_path, 0) as node:
        assert await versions_after_the_controller(node.node.parts.cluster) == {NEWEST}


async def test_a_new_cluster_with_a_node_of_the_last_release_begins_on_that_nodes_version(tmp_path, monkeypatch):
    monkeypatch.setattr(InstantHost, "machine_version_of", lambda _host, _node: EARLIER)
    async with held(tmp_path, 0) as node:
        assert await versions_after_the_controller(node.node.parts.cluster) == {EARLIER}


@pytest.mark.parametrize("stored", [REFUNDS_VERSION, TURNS_VERSION, EARLIER])
async def test_older_data_gets_the_minimum_version_even_while_the_other_nodes_are_down(tmp_path, stored):
    async with held(tmp_path, stored) as node:
        assert await versions_after_the_controller(node.node.parts.cluster) == {EARLIER}


async def test_a_shard_gets_the_minimum_version_ahead_of_its_first_command():
    host = InstantHost("node-1", 2)
    shard = host.shards[1]
    versions = MemberVersions("node-1", host, host.shards.values, host.holds_upgrades)
    for _ in range(2):
        versions.raise_to_minimum(shard)
    assert shard.commands == [RaiseVersion(EARLIER)]


def empty_the_metadata(cluster):
    """Make the local replica of the metadata that of a node which has just joined."""
    cluster.metadata.view = SortedView()
    cluster.metadata.leader = "node-2"


async def test_a_node_with_an_empty_replica_of_the_metadata_does_not_take_the_cluster_for_new(cluster):
    empty_the_metadata(cluster)
    with pytest.raises(Refused, match="does not know the cluster's formats yet"):
        await require_version(cluster, cluster.shards[1], NEWEST)


@pytest.mark.parametrize("number", [0, 1])
async def test_no_call_gets_past_the_hold(cluster, number):
    shard = cluster.shards[number]
    with pytest.raises(Refused, match="The upgrade is held") as caught:
        await require_version(cluster, shard, NEWEST)
    assert "tallymq cluster finish-upgrade" in caught.value.row.hint


async def test_another_nodes_hold_counts_until_that_node_returns_without_it(node, cluster):
    node.host.holding = {"node-3"}
    assert await versions_after_the_controller(cluster) == {EARLIER}
    node.host.holding = set()
    node.host.connected -= {"node-3"}
    assert await versions_after_the_controller(cluster) == {EARLIER}
    node.host.connected |= {"node-3"}
    assert await versions_after_the_controller(cluster) == {NEWEST}


async def test_a_joined_node_that_rebuilds_the_metadata_knows_the_hold_of_a_shards_members(node, cluster):
    node.host.holding = {"node-3"}
    cluster.metadata.voters = [cluster.node]
    empty_the_metadata(cluster)
    assert not await enable_version(cluster, cluster.shards[1], NEWEST)


async def test_a_member_that_goes_back_to_the_last_release_blocks_the_version(node, cluster):
    node.host.holding = set()
    assert is_supported(cluster, cluster.metadata, NEWEST)
    node.host.connected -= {"node-2"}
    assert is_supported(cluster, cluster.metadata, NEWEST), "a node that is down counts by its last report"
    node.host.rules["node-2"] = EARLIER
    node.host.connected |= {"node-2"}
    with pytest.raises(Refused, match="node-2"):
        await require_version(cluster, cluster.metadata, NEWEST)


async def test_a_members_version_is_forgotten_on_its_removal(node, cluster):
    node.host.holding = set()
    assert is_supported(cluster, cluster.metadata, NEWEST)
    node.host.connected -= {"node-2"}
    for voters in (("node-1", "node-3"), ("node-1", "node-2", "node-3")):
        for number, shard in node.host.shards.items():
            shard.voters = voters
            node.node.events.membership_changed(number)
        await asyncio.sleep(0)
    assert not is_supported(cluster, cluster.metadata, NEWEST)


async def test_finishing_raises_all_shards_and_is_audited_once(node, cluster):
    assert await finish(node, dry_run=True) == [FEATURES_BY_VERSION[NEWEST]]
    assert await versions_after_the_controller(cluster) == {EARLIER}
    assert await finish(node) == [FEATURES_BY_VERSION[NEWEST]]
    assert await versions_after_the_controller(cluster) == {NEWEST}
    assert not await finish(node)
    records = (await node.admin.ListAuditRecords(pb.ListAuditRecordsRequest())).records
    assert [record.action for record in records] == ["finish_upgrade"]


async def test_finishing_is_refused_beside_an_older_node(node):
    node.host.rules["node-3"] = EARLIER
    assert await refused(finish(node)) == "UPGRADE_UNFINISHED"


async def test_finishing_is_refused_while_a_node_is_down_because_it_may_be_going_back(node):
    assert await finish(node, dry_run=True)
    node.host.connected -= {"node-3"}
    assert await refused(finish(node)) == "UPGRADE_UNFINISHED"

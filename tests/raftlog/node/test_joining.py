"""Real hosts over TLS: nodes join and leave a cluster under proposals, and nothing that was acknowledged is lost."""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from tallymq.raftlog.errors import DiskFull
from tallymq.raftlog.maintenance.disk_space import SpacePolicy
from tallymq.raftlog.membership import Remove
from tallymq.raftlog.settings import METADATA_SHARD, Member, SettingsRefused
from tallymq.raftlog.transport.handshake import Identity
from tests.raftlog.node.growing import ALL, SHARDS, Growing, Load, growing
from tests.raftlog.node.traffic import publish, settings_for
from tests.support.ports import free_port
from tests.support.raftlog.hosts import NAMES, filled, forget
from tests.support.waiting import until

pytestmark = pytest.mark.long


@pytest.mark.soak
async def test_three_become_five_and_three_again_under_proposals(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        load = Load(cluster)
        await load.more()
        await cluster.join("n4", "n5")
        assert cluster.hosts["n4"].shards[0].voters == (), "it knows the addresses, but not the voters"
        assert [cluster.hosts["n4"].membership(shard) for shard in SHARDS] == ["none"] * 4
        await cluster.reach(ALL)
        await until(lambda: all(cluster.hosts["n5"].membership(shard) == "voter" for shard in SHARDS))
        assert set(cluster.listeners["n5"].members) == set(SHARDS)
        await load.more()
        await cluster.agree_on_members(ALL)
        cluster.tell(without=("n1", "n2"))
        await cluster.reach(("n3", "n4", "n5"))
        for gone in ("n1", "n2"):
            await until(lambda name=gone: cluster.hosts[name].is_removed, f"{gone} to learn of its removal")
            await until(lambda name=gone: not cluster.hosts[name].connected_peers(), f"{gone} to be disconnected")
            assert [cluster.hosts[gone].membership(shard) for shard in SHARDS] == ["none"] * 4
            assert all(shard.last_index for shard in cluster.hosts[gone].shards.values()), (
                "a removed node keeps its data"
            )
            await cluster.stop(gone)
        await load.more()
        await load.end()


async def test_a_node_removed_before_all_shards_added_it_is_notified(tmp_path: Path) -> None:
    """This happens when its addition is cancelled: the other shards never knew it."""
    async with growing(tmp_path) as cluster:
        await cluster.join("n4")
        joiner, some = cluster.hosts["n4"], (0, 1)
        for wanted, desired in (("learner", (*NAMES, "n4")), ("none", NAMES)):
            for shard in some:
                while joiner.membership(shard) != wanted:
                    await cluster.step(shard, desired)
                    await asyncio.sleep(0.01)
            cluster.tell(without=("n4",))
        await until(lambda: joiner.is_removed, "n4 to learn of its removal")
        assert [joiner.membership(shard) for shard in SHARDS] == ["none"] * 4


async def test_a_learner_behind_the_compacted_log_gets_a_snapshot(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        await filled(cluster, 30)
        for host in cluster.hosts.values():
            await forget(host)
        load = Load(cluster)
        await cluster.join("n4")
        await cluster.reach((*NAMES, "n4"))
        assert cluster.hosts["n4"].snapshots.installed == 4
        await load.end()
        # Its membership and bodies must come from its own disk.
        await cluster.stop("n4")
        await cluster.start("n4")
        await cluster.agree_on_members((*NAMES, "n4"))
        await cluster.agree()
        assert cluster.hosts["n4"].snapshots.installed == 0


async def test_a_node_without_space_gets_the_metadata_at_once_and_other_shards_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a completely full disk, its log would accept nothing for any shard."""
    async with growing(tmp_path) as cluster:
        await filled(cluster, 30)
        for each in cluster.hosts.values():
            await forget(each)
        host = await cluster.start_one("n4", tmp_path, joins=True)
        monkeypatch.setattr(host, "_space_policy", SpacePolicy(settings_for(tmp_path, free_bytes_min=1 << 50)))
        await until(lambda: isinstance(host.write_error, DiskFull), "n4 to detect its full disk")
        cluster.tell()
        reaching = asyncio.create_task(cluster.reach((*NAMES, "n4")))
        await until(lambda: host.membership(METADATA_SHARD) == "voter", "n4 to have the metadata")
        others = [host.shards[shard] for shard in SHARDS if shard != METADATA_SHARD]
        await until(lambda: all(shard.leader for shard in others), "n4 to be contacted by every leader")
        await asyncio.gather(*[cluster.publish(shard, shard) for shard in SHARDS for _ in range(20)])
        assert [shard.last_index for shard in others] == [0, 0, 0]
        monkeypatch.setattr(host, "_space_policy", SpacePolicy(settings_for(tmp_path)))
        await reaching
        await cluster.agree()
        assert host.snapshots.installed == 4


async def test_a_replica_that_is_catching_up_knows_its_leader(tmp_path: Path) -> None:
    """Catching up may take hours, and a shard that seems leaderless is skipped after a minute."""
    async with growing(tmp_path, snapshot_bytes_per_second=1024) as cluster:
        await publish(await cluster.led(1), 1, 300_000)
        await cluster.agree()
        for host in cluster.hosts.values():
            await forget(host)
        await cluster.join("n4")
        changing = asyncio.create_task(cluster.reach((*NAMES, "n4")))
        filled_slowly = cluster.hosts["n4"].shards[1]
        await until(lambda: filled_slowly.leader in NAMES, "n4 to know the leader")
        assert (filled_slowly.last_index, cluster.hosts["n4"].membership(1)) == (0, "none")
        changing.cancel()


async def test_a_removed_leader_transfers_leadership_and_is_notified(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        load = Load(cluster)
        await load.more()
        for shard in SHARDS:
            handle = await cluster.led(shard)
            gone = cluster.name_of(handle)
            # Without a prior transfer, the leader names its successor once the change is committed.
            assert await handle.change_members(Remove(gone)) is None
            await until(lambda h=handle: not h.is_leader, f"{gone} to stop leading shard {shard}")
            assert cluster.hosts[gone].membership(shard) == "none"
            await load.more(10)
            assert cluster.name_of(await cluster.led(shard)) != gone
        await load.end()


async def test_a_dead_node_is_replaced_by_one_of_another_name(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        load = Load(cluster)
        await load.more()
        await cluster.abort("n2")
        await cluster.join("n4")
        await cluster.reach(("n1", "n3", "n4"))
        await load.more()
        cluster.tell()
        await load.end()
        await cluster.agree_on_members(("n1", "n3", "n4"))
        # When the removed node returns, no peer accepts it and it disrupts no election.
        terms = [(await cluster.led(shard)).term for shard in SHARDS]
        await until(lambda: all("n2" not in host._membership._linked for host in cluster.hosts.values()))
        refused = sum(host._links.refused_count for host in cluster.hosts.values())
        await cluster.start("n2")
        back = cluster.hosts["n2"]
        await until(
            lambda: sum(host._links.refused_count for host in cluster.hosts.values()) >= refused + 3, "some refusals"
        )
        assert not back.connected_peers()
        assert [(await cluster.led(shard)).term for shard in SHARDS] == terms
        await cluster.stop("n2")


@pytest.mark.soak
async def test_a_node_that_lost_its_disk_comes_back_under_its_name_as_another_member(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        load = Load(cluster)
        await load.more()
        await cluster.abort("n3")
        shutil.rmtree(tmp_path / "n3")
        former = [(await cluster.leader_configuration(shard)).member_on("n3") for shard in SHARDS]
        assert former == ["n3"] * 4
        await cluster.reach(("n1", "n2"))
        await cluster.join("n3")
        await cluster.reach(NAMES)
        for shard in SHARDS:
            assert (await cluster.leader_configuration(shard)).member_on("n3").startswith("n3+")
        await load.more()
        await load.end()
        # All nodes restart from their logs, while their settings still list n3 as a bootstrap member.
        await cluster.abort("n1")
        await cluster.stop("n3")
        await cluster.start("n3", "n1")
        await cluster.agree_on_members(NAMES)
        await cluster.agree()


@pytest.mark.soak
async def test_restarted_nodes_use_the_membership_in_their_logs_over_old_settings(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        await cluster.join("n4", "n5")
        await cluster.reach(("n3", "n4", "n5"))
        before = {shard: await cluster.publish(shard, shard) for shard in SHARDS}
        for name in ALL:
            await cluster.stop(name)
        # Their settings still list n1, n2 and n3, and there is no registry to correct them.
        await cluster.start("n3", "n4", "n5")
        for shard in SHARDS:
            assert await cluster.publish(shard, 100 + shard) == before[shard] + 1
        await cluster.agree_on_members(("n3", "n4", "n5"))
        await cluster.start("n1", "n2")
        await until(lambda: sum(cluster.hosts[name]._links.refused_count for name in ("n3", "n4", "n5")) >= 4)
        assert all(cluster.hosts[name].connected_peers() <= {"n3", "n4", "n5"} - {name} for name in ("n3", "n4", "n5"))
        assert not any(cluster.hosts[name].shards[0].is_leader for name in ("n1", "n2"))
        for name in ("n1", "n2"):
            await cluster.stop(name)
        await cluster.agree()


@pytest.mark.parametrize("claimed", ["", "n0+999999"], ids=["honest", "claims to be added"])
async def test_a_non_member_with_a_cluster_certificate_receives_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, claimed: str
) -> None:
    """A removed machine still has its key, and can claim anything about itself."""
    hello = Identity.hello
    monkeypatch.setattr(
        Identity, "hello", lambda own, to, member: hello(own, to, claimed if own.node == "n0" else member)
    )
    async with growing(tmp_path) as cluster:
        load = Load(cluster)
        # Its name makes it the dialer, and no node knows it.
        await cluster.start_one("n0", tmp_path, joins=True)
        outsider = cluster.hosts.pop("n0")
        await until(lambda: all(host._links.refused_count >= 2 for host in cluster.hosts.values()))
        assert not outsider.connected_peers()
        assert all("n0" not in host.connected_peers() for host in cluster.hosts.values())
        assert all(shard.last_index == 0 for shard in outsider.shards.values())
        await outsider.stop()
        await load.end()


async def test_a_node_that_moves_is_found_at_its_new_address(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        await cluster.stop("n3")
        cluster.places["n3"] = replace(cluster.places["n3"], port=free_port())
        await cluster.start("n3")
        host = cluster.hosts["n3"]
        # The peers should dial it, but know only its old address.
        assert host.connected_peers() == frozenset()
        cluster.tell()
        await until(lambda: host.connected_peers() == {"n1", "n2"}, "n3 to be connected")
        await cluster.agree()


async def test_a_single_node_can_add_others(tmp_path: Path) -> None:
    cluster = Growing(tmp_path)
    cluster.members = [cluster.places["n1"]]
    await cluster.start("n1")
    try:
        await filled(cluster, 10)
        await cluster.start_one("n4", tmp_path, joins=True)
        await cluster.start_one("n5", tmp_path, joins=True)
        cluster.tell()
        await cluster.reach(("n1", "n4", "n5"))
        await cluster.abort("n1")
        for shard in SHARDS:
            assert await cluster.publish(shard, 1_000 + shard) > 0
        await cluster.start("n1")
        await cluster.agree()
    finally:
        for name in list(cluster.hosts):
            await cluster.stop(name)


def test_a_joining_node_needs_the_list_of_members(tmp_path: Path) -> None:
    with pytest.raises(SettingsRefused, match="needs the address of a member"):
        settings_for(tmp_path, "n4", joins=True)
    with pytest.raises(SettingsRefused, match="needs the address of a member"):
        settings_for(tmp_path, "n4", [Member("n4", "127.0.0.1", 7071)], joins=True)
    assert not settings_for(tmp_path, "n4", [Member("n1", "127.0.0.1", 7071)], joins=True).alone

"""Bootstrap members are identified by their disk: an empty one is rejected, and one that was down finds its peers."""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from tallymq.raftlog.apply.state_format import format_of
from tallymq.raftlog.membership import Bind, Configuration, Place
from tallymq.raftlog.node import host as host_module
from tallymq.raftlog.node import opening
from tallymq.raftlog.node.members import HostMembers, PeerLinks
from tallymq.raftlog.node.opening import close, open_node
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings, Member, SettingsRefused
from tallymq.raftlog.storage.starts import STARTS_FILE, Start
from tallymq.raftlog.transport.handshake import Greeting, Identity
from tests.raftlog.node.growing import NAMES, SHARDS, Growing, growing
from tests.raftlog.node.traffic import RecordingListener, running, settings_for
from tests.support.ports import free_port
from tests.support.raftlog.placement import bound
from tests.support.waiting import until


@pytest.mark.long
async def test_a_bootstrap_member_with_an_empty_disk_is_rejected_and_gives_advice(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        await bound(cluster, *NAMES)
        before = {shard: await cluster.publish(shard, shard) for shard in SHARDS}
        for name in ("n3", "n1"):
            # n3 is dialled and n1 dials. Peers that have restarted recognize both from their logs.
            await cluster.abort(name)
            shutil.rmtree(tmp_path / name)
            for other in (each for each in NAMES if each != name):
                await cluster.stop(other)
            await cluster.start(*[other for other in NAMES if other != name])
            await cluster.start_one(name, tmp_path)
            reasons = cluster.listeners[name].reasons
            await until(lambda said=reasons: said, f"{name} to be told")
            assert f"run `tallymq node replace {name} {name}`" in reasons[0]
            assert str(tmp_path / name) in reasons[0]
            empty = cluster.hosts.pop(name)
            assert not empty.connected_peers()
            assert not any(shard.is_leader or shard.last_index for shard in empty.shards.values())
            await empty.stop()
            for shard in SHARDS:
                before[shard] += 1
                assert await cluster.publish(shard, 100 * (1 + before[shard]) + shard) == before[shard]
            await cluster.reach([other for other in NAMES if other != name])
            shutil.rmtree(tmp_path / name)
            await cluster.join(name)
            await cluster.reach(NAMES)
            await cluster.agree()


@pytest.mark.long
async def test_a_bootstrap_member_that_lost_its_disk_is_detected_by_the_shard_it_led(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The metadata has no directory ID for the node at first, and then the new one."""
    original = host_module.Host.directory_of
    met = b""  # The directory of n3 as the metadata leader has seen it.

    def directory_of(host: host_module.Host, shard: int, node: str) -> bytes:
        return met if (shard, node) == (METADATA_SHARD, "n3") else original(host, shard, node)

    def known(shard: int) -> set[bytes]:
        places = [cluster.hosts[name].shards[shard].configuration.place_on("n3") for name in ("n1", "n2")]
        return {place.directory for place in places if place is not None}

    def is_let_in() -> bool:
        return any("n3" in cluster.hosts[name].connected_peers() for name in ("n1", "n2"))

    async def on_rejected() -> bytes:
        await until(lambda: not is_let_in(), "the former connections to end")
        empty = await cluster.start_one("n3", tmp_path)
        await until(lambda: cluster.listeners["n3"].reasons or is_let_in(), "n3 to be answered")
        assert not is_let_in()
        assert "run `tallymq node replace n3 n3`" in cluster.listeners["n3"].reasons[0]
        await cluster.stop("n3")
        return empty._opened.start.directory

    monkeypatch.setattr(host_module.Host, "directory_of", directory_of)
    async with growing(tmp_path) as cluster:
        async with asyncio.timeout(60):
            while known(1) != {cluster.hosts["n3"]._opened.start.directory}:
                await (await cluster.led(1)).transfer("n3")
                await cluster.publish(1, 1)
        await cluster.abort("n3")
        shutil.rmtree(tmp_path / "n3")
        assert known(METADATA_SHARD) == {b""}
        met = await on_rejected()
        # Act as a metadata leader that lags in that shard and has admitted the new disk.
        await cluster.stop("n1")
        await cluster.start("n1")
        await until(lambda: known(METADATA_SHARD) == {met}, "the metadata to take the new disk for the member's")
        await on_rejected()


@pytest.mark.long
async def test_an_existing_cluster_records_storage_ids_and_locks_no_member_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = host_module.identity_of

    def of_an_earlier_version(settings: HostSettings, software_version: str, start: Start) -> Identity:
        silent = {"directory": b"", "start": 0, "run": b"", "earlier_runs": ()}
        return replace(original(settings, software_version, start), **silent)

    cluster = Growing(tmp_path)
    try:
        monkeypatch.setattr(host_module, "identity_of", of_an_earlier_version)
        await cluster.start("n3")
        monkeypatch.undo()
        await cluster.start("n1", "n2")
        await bound(cluster, "n1", "n2")
        configurations = [(await cluster.leader_configuration(shard)) for shard in SHARDS]
        known = [{place.node: bool(place.directory) for place in each.places} for each in configurations]
        old = cluster.hosts["n3"]
        assert old.connected_peers() == {"n1", "n2"}
        assert all(each["n1"] and each["n2"] for each in known)
        for name in NAMES:
            await cluster.stop(name)
            await cluster.start(name)
        await bound(cluster, *NAMES)
        await cluster.stop("n3")
        monkeypatch.setattr(host_module, "identity_of", of_an_earlier_version)
        await cluster.start("n3")
        await until(
            lambda: cluster.hosts["n3"].connected_peers() == {"n1", "n2"},
            "a node that sends no member list to be accepted",
        )
    finally:
        for name in list(cluster.hosts):
            await cluster.stop(name)


@pytest.mark.long
async def test_a_voter_that_was_down_while_all_others_were_replaced_finds_them(tmp_path: Path) -> None:
    async with growing(tmp_path, peer_idle_ms_max=2_000) as cluster:
        await cluster.stop("n2")
        # One node dials it. It would have to dial the other, if it knew of it.
        await cluster.join("n0", "n4")
        desired = ("n0", "n2", "n4")
        await cluster.reach(desired)
        cluster.tell(without=("n1", "n3"))
        for name in ("n1", "n3"):
            await cluster.stop(name)
        await cluster.start("n2")
        back = cluster.hosts["n2"]
        await until(lambda: back.connected_peers() == {"n0", "n4"}, "n2 to find the others")
        await cluster.agree_on_members(desired)
        await cluster.stop("n0")
        for shard in SHARDS:
            assert await cluster.publish(shard, 100 + shard) >= 0
        await cluster.stop("n4")
        await until(lambda: not back.shards[0].leader, "n2 to miss its leader")
        members = back._membership
        known = back.shards[0]._consensus.configuration_index
        for stranger in ("n9", f"n9+{known}", f"n8+{known + 1}", "n9+x", ""):
            assert not members.is_newcomer(Greeting("n9", member=stranger)), stranger
        assert members.is_newcomer(Greeting("n9", member=f"n9+{known + 1}"))
        await until(lambda: "n9" in back._links.identity.peers)
        await until(lambda: "n9" not in back._links.identity.peers, "n9 to be dropped from the peers")


async def test_a_node_added_in_place_of_an_unapplied_entry_is_accepted(tmp_path: Path) -> None:
    """The local entry may be a former leader's uncommitted one, which only nodes unknown here can reveal."""
    looks: list[object] = []
    links = SimpleNamespace(greeting=lambda peer: None, set_peers=looks.append)
    members = HostMembers(settings_for(tmp_path), cast("PeerLinks", links), changed=lambda shard: None)
    shard = SimpleNamespace(
        configuration=Configuration((Place("n1", "n1", "host", 1),)),
        configuration_index=9,
        applied_configuration_index=4,
        applied_index=6,
        is_removed=False,
        member="n1",
        leader="",
    )
    members.start(cast("dict[int, Consensus]", {0: shard}))
    await until(lambda: len(looks) > 1, "the connections are checked again after entries are applied")
    assert members.is_newcomer(Greeting("n8", member="n8+5"))
    assert not members.is_newcomer(Greeting("n9", member="n9+4"))
    # It hears a leader but may wait long for its snapshot. Nodes added meanwhile may lead other shards.
    shard.leader, shard.leader_commit = "n2", 20
    heard = [index for index in (6, 7, 20, 21) if members.is_newcomer(Greeting("n7", member=f"n7+{index}"))]
    assert heard == [7, 20]
    members.stop()


FORMER, PRESENT = b"f" * 16, b"p" * 16


def knowing(tmp_path: Path, *known: tuple[str, bytes]) -> HostMembers:
    """Return the members of a node whose shards, in order, know n2 by the given member IDs and directories."""

    def shard(member: str, directory: bytes) -> SimpleNamespace:
        places = (Place("n1", "n1", "host", 1), Place(member, "n2", "host", 2, directory=directory))
        return SimpleNamespace(configuration=Configuration(places), applied_configuration_index=9, membership="voter")

    members = HostMembers(settings_for(tmp_path), cast("PeerLinks", SimpleNamespace()), changed=lambda shard: None)
    members._shards = cast("dict[int, Consensus]", {number: shard(*each) for number, each in enumerate(known)})
    return members


async def test_a_stale_replica_rejects_no_node_that_the_metadata_knows(tmp_path: Path) -> None:
    """Seed 11001271: the node with the new disk led that shard, so only it could update the stale replica."""
    members = knowing(tmp_path, ("n2+5", PRESENT), ("n2", FORMER))
    assert not members.has_wrong_directory(Greeting("n2", PRESENT, member="n2+5"))
    assert members.has_wrong_directory(Greeting("n2", FORMER, member="n2"))


async def test_any_shard_supplies_a_storage_id_that_the_metadata_lacks(tmp_path: Path) -> None:
    members = knowing(tmp_path, ("n2+5", b""), ("n2+3", FORMER))
    assert members.has_wrong_directory(Greeting("n2", PRESENT, member="n2+5"))


@pytest.mark.parametrize("in_the_metadata", [b"", PRESENT])
async def test_a_bootstrap_member_with_another_storage_id_in_any_shard_is_rejected(
    tmp_path: Path, in_the_metadata: bytes
) -> None:
    """It led a shard and lost its disk before meeting the metadata leader, which then bound the new disk."""
    members = knowing(tmp_path, ("n2", in_the_metadata), ("n2", FORMER))
    assert members.has_wrong_directory(Greeting("n2", PRESENT, member="n2"))


@pytest.mark.parametrize(
    ("replication_factor", "member", "is_removed"),
    [(5, "", False), (5, "n1+7", False), (5, "n1+6", True), (3, "", True)],
)
async def test_a_joining_node_is_not_considered_removed_before_all_shards_added_it(
    tmp_path: Path, replication_factor: int, member: str, is_removed: bool
) -> None:
    """The entry that added it to one shard was truncated, unless it is applied here.

    With partial replication, that may have been its only shard.
    """
    links = SimpleNamespace(greeting=lambda peer: None, set_peers=lambda peers: None)
    members = HostMembers(
        settings_for(tmp_path, replication_factor=replication_factor),
        cast("PeerLinks", links),
        changed=lambda shard: None,
    )
    configuration = Configuration((Place("n2", "n2", "host", 1),))
    shards = {
        number: SimpleNamespace(
            configuration=configuration,
            configuration_index=0,
            applied_index=0 if number else 6,
            is_removed=number == 0,
            member="" if number else member,
            membership="none",
        )
        for number in SHARDS
    }
    members.start(cast("dict[int, Consensus]", shards))
    assert members.is_removed == is_removed
    members.stop()


@pytest.mark.parametrize(("known", "bound"), [(None, b""), (b"", b""), (b"old", b"old"), (b"new", b"")])
async def test_a_shard_uses_the_storage_id_from_the_metadata_shard(
    tmp_path: Path, known: bytes | None, bound: bytes
) -> None:
    """Another machine may have its name by now, while the previous machine is still connected."""
    links = SimpleNamespace(greeting=lambda peer: Greeting("n2", b"old"), set_peers=lambda peers: None)
    members = HostMembers(settings_for(tmp_path), cast("PeerLinks", links), changed=lambda shard: None)
    place = () if known is None else (Place("n2+9", "n2", "host", 1, directory=known),)
    configuration = Configuration((Place("n1", "n1", "host", 1), *place))
    shard = SimpleNamespace(
        configuration=configuration, configuration_index=0, applied_index=0, is_removed=False, member="n1"
    )
    members.start(cast("dict[int, Consensus]", {0: shard}))
    assert members.directory_of(0, "n2") == b"old"
    assert members.directory_of(1, "n2") == bound
    members.stop()


@pytest.mark.long
async def test_a_joined_node_is_no_member_with_another_data_directory(tmp_path: Path) -> None:
    """Its log names a member whose votes and acknowledgements may have been made on another disk."""
    async with growing(tmp_path) as cluster:
        await cluster.join("n4")
        await cluster.reach((*NAMES, "n4"))
        await bound(cluster, "n4")
        await cluster.stop("n4")
        (tmp_path / "n4" / STARTS_FILE).unlink()
        await cluster.start("n4")
        assert [handle._consensus.member for handle in cluster.hosts["n4"].shards.values()] == [""] * len(SHARDS)


async def test_at_most_five_nodes_bootstrap_a_cluster(tmp_path: Path) -> None:
    seven = [Member(f"n{number}", "127.0.0.1", 7070 + number) for number in range(1, 8)]
    with pytest.raises(SettingsRefused, match="7 bootstrap members are listed, but a shard has at most 5 voters"):
        await host_module.Host.start(settings_for(tmp_path, "n1", seven), RecordingListener())
    assert not (tmp_path / "n1" / "node.json").exists()
    many = [Member(f"n{number}", "127.0.0.1", 7070 + number) for number in range(1, 34)]
    with pytest.raises(SettingsRefused, match="33 bootstrap members are listed, but a cluster may have 32"):
        await host_module.Host.start(settings_for(tmp_path, "n1", many, replication_factor=3), RecordingListener())


@pytest.mark.parametrize(("count", "of_format"), [(5, 7), (6, 8)])
def test_more_than_five_bootstrap_members_use_a_format_that_the_previous_version_rejects(
    tmp_path: Path, count: int, of_format: int
) -> None:
    members = [Member(f"n{number}", "127.0.0.1", 7070 + number) for number in range(1, count + 1)]
    opened = open_node(settings_for(tmp_path, "n1", members, replication_factor=3))
    try:
        assert format_of(opened.store) == of_format
    finally:
        close(opened)


async def test_seven_bootstrap_voters_from_an_earlier_version_all_keep_their_votes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that counted different bootstrap members than the old version could find a disjoint majority."""
    names = [f"n{number}" for number in range(1, 8)]
    settings = settings_for(tmp_path, "n1", [Member(name, "127.0.0.1", free_port()) for name in names])
    monkeypatch.setattr(opening, "nodes_max", lambda replication_factor: 7)
    close(open_node(settings))
    monkeypatch.undo()
    async with running(settings) as host:
        assert {shard.voters for shard in host.shards.values()} == {tuple(names)}


@pytest.mark.long
async def test_an_invalid_storage_id_is_neither_recorded_nor_requested_repeatedly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Bind] = []
    original = Consensus.propose_configuration

    def noted(shard: Consensus, change: Bind, done: object) -> None:
        asked.append(change)
        original(shard, change, done)  # type: ignore[arg-type]

    monkeypatch.setattr(Consensus, "propose_configuration", noted)
    monkeypatch.setattr(host_module.Host, "directory_of", lambda host, shard, node: b"no id" if node == "n3" else b"")
    async with growing(tmp_path) as cluster:
        for shard in SHARDS:
            await cluster.publish(shard, shard)
        assert asked == []

"""Real hosts in a cluster with more nodes than the voter limit: each follows its own metadata replica."""

import asyncio
from pathlib import Path

import pytest

from tallymq.raftlog.membership import Demote, Promote
from tallymq.raftlog.node.placement import NodePlace, desired_voters
from tallymq.raftlog.settings import METADATA_SHARD, Member
from tests.raftlog.node.growing import SHARDS
from tests.raftlog.node.traffic import ensure_queue
from tests.support.ports import free_ports
from tests.support.raftlog.placement import COPIES, Spread
from tests.support.waiting import until

SEVEN = tuple(f"n{number}" for number in range(7))


class Many(Spread):
    """Seven bootstrap members."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.places["n6"] = Member("n6", "127.0.0.1", *free_ports(1))
        self.files["n6"] = self.authority.issue("n6")
        self.members = [self.places[name] for name in SEVEN]

    def memberships(self) -> list[str]:
        """Return each node's role in the metadata shard, according to its own replica."""
        return [self.hosts[name].membership(METADATA_SHARD) for name in SEVEN]


@pytest.mark.long
async def test_seven_bootstrap_members_hold_the_metadata_and_five_of_them_vote(tmp_path: Path) -> None:
    cluster = Many(tmp_path)
    try:
        await cluster.start(*SEVEN)
        for shard in SHARDS:
            await ensure_queue(await cluster.led(shard))
        assert cluster.memberships() == ["voter"] * 5 + ["learner"] * 2
        for shard in SHARDS:
            voters = desired_voters([NodePlace(name) for name in SEVEN], shard, COPIES)
            assert set((await cluster.led(shard)).voters) == voters
            await cluster.publish(shard, shard)
        await cluster.agree()

        # A learner is still a learner after a restart, and the shard survives the loss of two voters.
        await cluster.stop("n6")
        await cluster.publish(METADATA_SHARD, 10)
        await cluster.start("n6")
        await cluster.stop("n0")
        await cluster.stop("n1")
        await cluster.publish(METADATA_SHARD, 11)
        await cluster.start("n0", "n1")
        await cluster.agree()

        # A vote moves from one node to another. Both keep their replicas and know their new roles.
        if cluster.name_of(await cluster.led(METADATA_SHARD)) == "n2":
            assert await (await cluster.led(METADATA_SHARD)).transfer("n3") is None
        leader = await cluster.led(METADATA_SHARD)
        await until(lambda: leader.is_configuration_applied and leader.has_caught_up("n6"), "n6 to have it all")
        assert await leader.change_members(Demote("n2")) is None
        assert await leader.change_members(Promote("n6")) is None
        wanted = ["voter", "voter", "learner", "voter", "voter", "learner", "voter"]
        await until(lambda: cluster.memberships() == wanted, "all to know it")
        await cluster.publish(METADATA_SHARD, 12)
        await cluster.agree()
        assert not any(host.is_removed for host in cluster.hosts.values())
    finally:
        await asyncio.gather(*[host.stop() for host in cluster.hosts.values()])

"""Three nodes on loopback with mutual TLS elect a leader, replicate, survive the loss of one, and converge."""

import asyncio
from pathlib import Path

import pytest

from tallymq.raftlog.apply.proposals import Proposals
from tallymq.raftlog.errors import NotLeader, OutcomeUnknown
from tallymq.raftlog.node.host import Host, ShardHandle
from tallymq.raftlog.settings import Member
from tallymq.txn.model.commands import Barrier
from tallymq.txn.model.outcomes import Done, Result
from tests.raftlog.node.traffic import (
    RecordingListener,
    body_of,
    ensure_queue,
    publish,
    publish_all,
    settings_for,
    stored,
)
from tests.support.ports import free_ports
from tests.support.raftlog.hosts import NAMES, a_cluster
from tests.support.waiting import until


async def test_three_nodes_elect_replicate_and_are_equal(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster:
        for shard in range(4):
            await cluster.fill(shard, range(shard * 100, shard * 100 + 40), 5000 + shard)
        await cluster.agree()
        follower = next(h for h in cluster.hosts.values() if not h.shards[0].is_leader)
        found = stored(follower.shards[0])
        assert {found[offset] for offset in range(40)} == {body_of(number) for number in range(40)}
        assert all(len(host.connected_peers()) == 2 for host in cluster.hosts.values())


async def test_peer_messages_arrive_in_order_and_disconnects_are_reported(tmp_path: Path) -> None:
    async with a_cluster(tmp_path, NAMES[:2]) as cluster:
        one, two = (cluster.hosts[name] for name in NAMES[:2])
        await until(lambda: one.connected_peers() and two.connected_peers(), "the nodes to know each other")
        assert (one._listener.peers, two._listener.peers) == ([NAMES[1]], [NAMES[0]])
        assert all(one.send_to_service(NAMES[1], text) for text in (b"first", b"second" * 100_000, b"third"))
        assert not one.send_to_service("nobody", b"x")
        await until(lambda: len(two._listener.told) == 3, "what was told")
        assert two._listener.told == [(NAMES[0], b"first"), (NAMES[0], b"second" * 100_000), (NAMES[0], b"third")]
        await cluster.hosts.pop(NAMES[1]).stop()
        await until(lambda: not one._listener.peers, "the other node to be gone")
        assert not one.send_to_service(NAMES[1], b"x")


@pytest.mark.long
async def test_a_follower_refuses_and_names_the_leader(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster:
        leader = cluster.name_of(await cluster.led(0))
        other = next(host for name, host in cluster.hosts.items() if name != leader)
        await until(lambda: other.shards[0].leader == leader)
        with pytest.raises(NotLeader) as refused:
            other.shards[0].propose(Barrier())
        assert refused.value.leader == leader


async def test_the_others_go_on_without_the_leader_and_it_catches_up(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster:
        for shard in range(4):
            await ensure_queue(await cluster.led(shard))
        handle = await cluster.led(1)
        before = dict(zip(range(30), await publish_all(handle, range(30)), strict=True))
        gone = cluster.name_of(handle)
        await cluster.stop(gone)
        after = {number: await cluster.publish(1, number) for number in range(100, 130)}
        await cluster.start(gone)
        await cluster.agree()
        found = stored(cluster.hosts[gone].shards[1])
        for number, offset in {**before, **after}.items():
            assert found[offset] == body_of(number)


@pytest.mark.long
async def test_a_node_without_a_quorum_fails_callers_with_the_reason(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster:
        handle = await cluster.led(0)
        alone = cluster.name_of(handle)
        await ensure_queue(handle)
        for name in NAMES:
            if name != alone:
                await cluster.stop(name)
        caller = None
        if handle.is_leader:
            caller = publish(handle, 1)
        await until(lambda: not handle.is_leader, "the leader to notice that it is alone")
        if caller is not None:
            with pytest.raises((OutcomeUnknown, NotLeader)):
                await caller
        with pytest.raises(NotLeader):
            handle.propose(Barrier())
        await cluster.start(next(name for name in NAMES if name != alone))
        assert await (await cluster.led(0)).propose(Barrier()) == Done()
        await cluster.agree()


@pytest.mark.long
async def test_a_follower_far_behind_is_sent_what_it_missed_within_bounds(tmp_path: Path) -> None:
    async with a_cluster(tmp_path, segment_bytes=2 << 20) as cluster:
        handle = await cluster.led(0)
        for shard in range(4):
            await ensure_queue(await cluster.led(shard))
        behind = next(name for name in NAMES if name != cluster.name_of(handle))
        await cluster.stop(behind)
        offsets = {}
        for first in range(0, 160, 20):
            results = await asyncio.gather(*[publish(handle, number, 120_000) for number in range(first, first + 20)])
            for number, result in zip(range(first, first + 20), results, strict=True):
                offsets[result.batches[0].first_offset] = body_of(number, 120_000)
        await cluster.start(behind)
        await cluster.agree()
        assert stored(cluster.hosts[behind].shards[0]) == offsets


@pytest.mark.long
async def test_a_caller_waiting_for_a_leader_that_never_gets_ready_is_answered(tmp_path: Path) -> None:
    async with a_cluster(tmp_path) as cluster:
        handle = await cluster.led(0)
        member = cluster.hosts[cluster.name_of(handle)]._members[0]
        # A leader that was deposed before its first entry was committed, and so never announced its leadership.
        waiting = Proposals[asyncio.Future[Result]](1 << 20, 1 << 20)
        replica, log, stamps = handle._replica, handle._log, handle._stamps
        early = ShardHandle(cluster.hosts[cluster.name_of(handle)], member, replica, log, stamps, waiting)
        caller = early.propose(Barrier())
        member._raft.become_follower("")
        early.gather()
        with pytest.raises(NotLeader):
            await caller
        assert early.waiting_bytes == 0


async def test_a_port_in_use_leaves_nothing_open(tmp_path: Path) -> None:
    members = [Member(name, "127.0.0.1", port) for name, port in zip(NAMES, free_ports(3), strict=True)]
    settings = settings_for(tmp_path, "n1", members)
    taken = await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", settings.listen_port)
    async with taken:
        with pytest.raises(OSError, match="address already in use"):
            await Host.start(settings, RecordingListener())
    host = await Host.start(settings, RecordingListener())
    assert host.connected_peers() == frozenset()
    await host.stop()


@pytest.mark.long
async def test_a_node_of_another_cluster_is_not_let_in(tmp_path: Path) -> None:
    async with a_cluster(tmp_path, names=("n1", "n2")) as cluster:
        await ensure_queue(await cluster.led(0))
        settings = settings_for(tmp_path / "other", "n3", cluster.members, cluster.authority.issue("n3"), shard_count=5)
        stranger = await Host.start(settings, RecordingListener(), "test")
        try:
            links = stranger._links
            await until(lambda: sum(h._links.refused_count for h in cluster.hosts.values()) + links.refused_count >= 4)
            assert not stranger.connected_peers()
            assert not any("n3" in host.connected_peers() for host in cluster.hosts.values())
            assert not any(shard.is_leader for shard in stranger.shards.values())
        finally:
            await stranger.stop()
        assert await cluster.publish(0, 1) == 0
        await cluster.agree()

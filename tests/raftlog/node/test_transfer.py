"""Leadership transfer between real hosts, also at shutdown, and reads that append no entry."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tallymq.raftlog.errors import NotLeader
from tallymq.raftlog.membership import AddLearner, ChangeRejection, Promote, Remove
from tallymq.raftlog.node.host import ShardHandle
from tests.raftlog.node.traffic import body_of, ensure_queue, publish, stored
from tests.support.raftlog.hosts import NAMES, Cluster, a_cluster, with_peers
from tests.support.waiting import until

# A transfer is aborted after an election timeout, and no other node may campaign meanwhile. Long timeouts ensure that
# leadership moves only on request, even on a busy machine.
PATIENT: Mapping[str, int] = {"election_ms_min": 4_000, "election_ms_max": 8_000}


@asynccontextmanager
async def stable_cluster(folder: Path) -> AsyncIterator[Cluster]:
    async with a_cluster(folder, **PATIENT) as cluster:
        await cluster.campaign_early()
        yield cluster


async def test_leadership_moves_to_the_transfer_target(tmp_path: Path) -> None:
    async with stable_cluster(tmp_path) as cluster:
        handle = await with_peers(cluster, 1)
        await ensure_queue(handle)
        term = handle.term
        others = [name for name in NAMES if name != cluster.name_of(handle)]
        answers = [publish(handle, number) for number in range(20)]
        assert await handle.transfer(others[0]) is None
        new = cluster.hosts[others[0]].shards[1]
        await until(lambda: new.is_leader)
        assert new.term == term + 1
        results = await asyncio.gather(*answers, return_exceptions=True)
        assert not [result for result in results if isinstance(result, Exception) and not isinstance(result, NotLeader)]
        assert await handle.transfer(others[1]) is ChangeRejection.NOT_LEADER
        assert await new.transfer("nobody") is ChangeRejection.NOT_A_VOTER
        await cluster.agree()


@pytest.mark.long
async def test_a_stopping_node_transfers_its_leaderships(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    transfers: list[asyncio.Future[ChangeRejection | None]] = []
    original = ShardHandle.transfer

    def noted(handle: ShardHandle, to_node: str = "") -> asyncio.Future[ChangeRejection | None]:
        transfers.append(original(handle, to_node))
        return transfers[-1]

    monkeypatch.setattr(ShardHandle, "transfer", noted)
    async with stable_cluster(tmp_path) as cluster:
        leaders = [cluster.name_of(await with_peers(cluster, shard)) for shard in range(4)]
        terms = [(await cluster.led(shard)).term for shard in range(4)]
        led = [shard for shard in range(4) if leaders[shard] == leaders[0]]
        await cluster.stop(leaders[0])
        assert [future.result() for future in transfers] == [None] * len(led)
        for shard in led:
            new = await cluster.led(shard)
            assert new.term == terms[shard] + 1, "the first to campaign won: it was told to"


@pytest.mark.long
async def test_a_stopping_node_spreads_its_leaderships_over_the_others(tmp_path: Path) -> None:
    async with stable_cluster(tmp_path) as cluster:
        for shard in range(4):
            handle = await with_peers(cluster, shard)
            if cluster.name_of(handle) != "n2":
                assert await handle.transfer("n2") is None
                await until(lambda number=shard: cluster.hosts["n2"].shards[number].is_leader)
        leading = cluster.hosts["n2"].shards.values()
        await until(lambda: all(handle.has_caught_up(name) for handle in leading for name in ("n1", "n3")))
        await cluster.stop("n2")
        leaders = [cluster.name_of(await cluster.led(shard)) for shard in range(4)]
        assert sorted(leaders) == ["n1", "n1", "n3", "n3"]


@pytest.mark.long
async def test_a_read_wakes_only_its_shard(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with stable_cluster(tmp_path) as cluster:
        handle = await with_peers(cluster, 1)
        rounds, woken = cluster.hosts[cluster.name_of(handle)]._committer, []
        wake = rounds.wake
        monkeypatch.setattr(rounds, "wake", lambda shard=None: (woken.append(shard), wake(shard)))
        reading = handle.read_barrier()
        assert woken == [1]
        await reading


@pytest.mark.long
async def test_a_read_behind_a_barrier_sees_what_was_acknowledged(tmp_path: Path) -> None:
    async with stable_cluster(tmp_path) as cluster:
        handle = await with_peers(cluster, 1)
        await ensure_queue(handle)
        await publish(handle, 7)
        last = handle.last_index
        await asyncio.gather(*[handle.read_barrier() for _ in range(50)])
        assert body_of(7) in stored(handle).values()
        assert handle.last_index == last, "no entry was needed"
        follower = next(host.shards[1] for host in cluster.hosts.values() if not host.shards[1].is_leader)
        with pytest.raises(NotLeader):
            follower.read_barrier()


@pytest.mark.soak
async def test_membership_changes_go_through_the_leader_and_survive_a_restart(tmp_path: Path) -> None:
    async with stable_cluster(tmp_path) as cluster:
        handle = await with_peers(cluster, 1)
        assert await handle.change_members(AddLearner("n9", "127.0.0.1", 1)) is None
        member = handle.configuration.member_on("n9")
        assert member == f"n9+{handle.applied_index}"
        assert await handle.change_members(Promote(member)) is ChangeRejection.NOT_CAUGHT_UP
        names = [name for name in NAMES if name != cluster.name_of(handle)]
        assert await handle.change_members(Remove(names[0])) is None
        gone = cluster.hosts[names[0]].shards[1]
        await until(lambda: gone._consensus.is_removed)
        expected = handle.configuration
        await until(lambda: cluster.hosts[names[1]].shards[1].applied_index == handle.applied_index)
        await ensure_queue(handle)
        await publish(handle, 5)
        for name in NAMES:
            await cluster.stop(name)
        await cluster.start(*NAMES)
        await cluster.campaign_early()
        again = await cluster.led(1)
        assert again.configuration == expected
        assert body_of(5) in stored(again).values()
        assert cluster.name_of(again) != names[0]

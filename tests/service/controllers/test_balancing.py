"""Leader balancing: the decisions of one node, and a real cluster with a returning node."""

import asyncio
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from tallymq.raftlog.membership import ChangeRejection
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.service.controllers import balancing
from tallymq.service.controllers.balancing import transfer_target
from tallymq.service.core.links import CUT_MS, STEADY_MS
from tallymq.txn.model import commands
from tests.support.nodes import Cluster
from tests.support.service.bootstrapped import HOUR_MS, begin
from tests.support.service.running import Running


@pytest.mark.parametrize(
    ("able", "leading", "expected"),
    [
        (["b", "c"], {"a": 4}, "b"),
        (["b", "c"], {"a": 4, "b": 2, "c": 1}, "c"),
        (["b"], {"a": 2, "b": 1}, ""),
        (["b", "c"], {"a": 1}, ""),
        (["b"], {"b": 3}, ""),
        ([], {"a": 9}, ""),
    ],
)
def test_the_target_leads_the_fewest_shards_and_improves_the_balance(
    able: list[str], leading: dict[str, int], expected: str
) -> None:
    assert transfer_target(able, leading, "a") == expected


async def look(node: Running) -> dict[str, int]:
    """Run one balancing pass, and return how many shards each node then leads."""
    await node.node.parts.nodes.balancing._balance()
    return Counter(shard.leader for shard in node.host.shards.values())


@pytest.fixture
async def leading(leader: Running) -> Running:
    """The first of three nodes. It leads all four shards, and has seen once that the others are eligible."""
    for shard in leader.host.shards.values():
        shard.caught_up |= {"node-2", "node-3"}
    assert await look(leader) == {"node-1": 4}, "who has just come may be gone again in a moment"
    return leader


async def test_a_node_that_leads_all_keeps_its_share(leading: Running) -> None:
    shared = await look(leading)
    assert sorted(shared.values()) == [1, 1, 2]
    assert await look(leading) == shared


async def test_empty_shards_do_not_keep_two_shards_with_queues_on_one_node(leading: Running) -> None:
    topic = await leading.create_topic(queue_count=2)
    first, second = (leading.host.shards[number] for number in topic.queue_shards)
    for number, node in zip(leading.host.shards.keys() - set(topic.queue_shards), ("node-2", "node-3"), strict=True):
        leading.host.lead(number, node)
    await look(leading)
    assert first.leader != second.leader


async def test_empty_shards_push_no_shard_with_queues_away(leading: Running) -> None:
    topic = await leading.create_topic(queue_count=1)
    shard = leading.host.shards[topic.queue_shards[0]]
    for each in leading.host.shards.values():
        if each is not shard:
            each.caught_up.clear()
    await look(leading)
    assert shard.leader == "node-1"


async def test_a_flapping_node_gets_nothing(leading: Running) -> None:
    leading.node.events.peer_disconnected("node-2")
    assert await look(leading) == {"node-1": 2, "node-3": 2}


async def test_a_node_that_disconnects_during_a_balancing_pass_gets_nothing(
    leading: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    for shard in leading.host.shards.values():

        def going(to_node: str, transfer: Callable[[str], object] = shard.transfer) -> object:
            leading.node.events.peer_disconnected("node-3")
            return transfer(to_node)

        monkeypatch.setattr(shard, "transfer", going)
    assert await look(leading) == {"node-1": 2, "node-2": 2}


async def test_a_leaving_node_gets_nothing(leading: Running) -> None:
    """It would hand the shard on again, and each transfer restarts any snapshot in progress."""
    expires_ms = leading.host.shards[0].clock_ms + HOUR_MS
    await begin(leading, commands.BeginReplace("node-3", "node-3", "", bytes(32), expires_ms, "ops"))
    assert (await look(leading))["node-3"] == 0


async def test_the_ends_of_a_cut_link_get_nothing_until_it_has_long_been_repaired(leading: Running) -> None:
    cluster = leading.node.parts.cluster
    nodes = frozenset({"node-1", "node-2", "node-3"})
    # Only one end reports, as when the other runs an older version.
    cut = {"node-1": nodes, "node-2": frozenset({"node-1"})}

    def cut_until(ago_ms: int) -> None:
        cluster.links.update(cut, nodes, cluster.now_ms() - ago_ms - CUT_MS)
        cluster.links.update(cut, nodes, cluster.now_ms() - ago_ms)

    cut_until(0)
    assert await look(leading) == {"node-1": 4}
    cluster.links.update({}, nodes, cluster.now_ms())
    assert await look(leading) == {"node-1": 4}
    cut_until(STEADY_MS)
    cluster.links.update({}, nodes, cluster.now_ms())
    assert sorted((await look(leading)).values()) == [1, 1, 2]


async def test_a_lagging_node_or_a_learner_gets_nothing(leading: Running) -> None:
    lagging, learning, *able = leading.host.shards.values()
    lagging.caught_up.clear()
    learning.voters = ("node-1",)
    assert sorted((await look(leading)).values()) == [1, 1, 2]
    assert {lagging.leader, learning.leader} == {"node-1"}
    assert {shard.leader for shard in able} == {"node-2", "node-3"}


async def test_a_node_without_disk_space_gets_a_cooldown(leading: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would hand the shard back, delaying callers each time, and its disk may fill and empty all day."""
    for shard in leading.host.shards.values():
        monkeypatch.setattr(shard, "peer_progress", lambda: [PeerProgress("node-2", 0, 0, False, lacks_space=True)])
    assert await look(leading) == {"node-1": 2, "node-3": 2}
    monkeypatch.undo()
    for _ in range(balancing.COOLDOWN_ROUNDS):
        assert (await look(leading))["node-2"] == 0
    leading.host.lead(0, "node-1")
    leading.host.lead(1, "node-1")
    leading.host.lead(2, "node-1")
    assert (await look(leading))["node-2"] == 1


async def test_a_node_with_a_slow_disk_gets_nothing(leading: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    for shard in leading.host.shards.values():
        monkeypatch.setattr(shard, "peer_progress", lambda: [PeerProgress("node-2", 0, 0, False, has_slow_disk=True)])
    assert await look(leading) == {"node-1": 2, "node-3": 2}


async def test_a_connected_but_silent_node_gets_nothing(leading: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """It just lost power, so it leads nothing. A shard transferred to it would stall."""
    for shard in leading.host.shards.values():
        monkeypatch.setattr(shard, "peer_progress", lambda: [PeerProgress("node-2", 0, 3_000, False)])
    assert await look(leading) == {"node-1": 2, "node-3": 2}


async def test_a_node_with_an_apply_backlog_gets_nothing(leading: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is new or was down, and has only just received the log. A shard transferred to it would stall."""
    copies = [PeerProgress("node-2", 0, 0, False, has_backlog=True)]
    for shard in leading.host.shards.values():
        monkeypatch.setattr(shard, "peer_progress", lambda: copies)
    assert await look(leading) == {"node-1": 2, "node-3": 2}
    copies.clear()
    assert (await look(leading))["node-2"] == 1


async def test_a_shard_that_returns_at_once_gets_a_cooldown(leading: Running) -> None:
    """The target may be too busy to stay leader, and each bounce leaves the shard leaderless until an election."""
    await look(leading)
    for shard in leading.host.shards.values():
        leading.host.lead(shard.number, "node-1")
    moved: set[int] = set()
    for _ in range(balancing.COOLDOWN_ROUNDS):
        await look(leading)
        moved |= {shard.number for shard in leading.host.shards.values() if shard.leader != "node-1"}
        for number in moved:
            leading.host.lead(number, "node-1")
    assert len(moved) == 2, "those two that were not moved before"
    assert sorted((await look(leading)).values()) == [1, 1, 2]


async def test_a_node_that_fails_to_take_over_gets_a_cooldown(
    leading: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The shard is leaderless during each attempt, and the other nodes may be unable to reach the target."""
    monkeypatch.setattr(balancing, "TRANSFER_S_MAX", 0.01)
    handed: list[str] = []

    def nobody(to_node: str) -> asyncio.Future[None]:
        handed.append(to_node)
        done = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    for shard in leading.host.shards.values():
        monkeypatch.setattr(shard, "transfer", nobody)
    for _ in range(5):
        await look(leading)
    assert handed == ["node-2", "node-3"]


async def test_a_failed_transfer_ends_the_balancing_pass(leading: Running) -> None:
    for shard in leading.host.shards.values():
        shard.transfer_refusals = [ChangeRejection.NOT_IN_TIME]
    assert await look(leading) == {"node-1": 4}, "each such try lets a shard stand still"


@pytest.mark.soak
def test_a_node_that_was_down_leads_its_share_again(tmp_path: Path) -> None:
    with Cluster.create(tmp_path, settings={"balance_interval_ms": 200}) as cluster:
        cluster.start()
        cluster.wait_balanced()
        last = cluster.nodes[-1]
        last.stop()
        cluster.wait_leaders()
        last.start()
        assert last.name in cluster.wait_balanced().values()

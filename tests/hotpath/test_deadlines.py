"""The group committer refreshes only the deadlines of shards with activity, and must still miss none."""

import asyncio
import tempfile
from pathlib import Path

import pytest

from tallymq.raftlog.node.group_commit import GroupCommitter
from tallymq.txn.model.commands import Barrier
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import HotNode, running
from tests.hotpath.work import Work, prepared
from tests.support.waiting import until

LEAD_S = 20.0
"""Virtual seconds. An election takes at most two."""


async def _history(nodes: list[HotNode]) -> None:
    """Run elections, frames, idle periods, leadership transfers, and a node that is isolated and returns."""
    streams = await prepared(nodes, Work("", "transactions", 1, 1024, 1, 1))
    for number in range(8):
        await streams[number % 4].frame(number + 1, number % 4, "transactions")
    await asyncio.sleep(1.0)
    leader = streams[0].node
    for handle in [shard for shard in leader.host.shards.values() if shard.is_leader]:
        await handle.transfer()
    await asyncio.sleep(1.0)
    away, *others = nodes
    for other in others:
        away.host.peer_disconnected(other.settings.node)
        other.host.peer_disconnected(away.settings.node)

    def led(shard: int) -> list[HotNode]:
        return [node for node in others if node.host.shards[shard].is_leader]

    await until(lambda: all(map(led, away.host.shards)), "the others to lead", LEAD_S)
    await asyncio.gather(*[led(shard)[0].host.shards[shard].propose(Barrier()) for shard in away.host.shards])
    for other in others:
        away.host.peer_connected(other.settings.node)
        other.host.peer_connected(away.settings.node)
    await asyncio.sleep(2.0)
    for stream in set(streams):
        await stream.end()


@pytest.mark.long
def test_no_loop_iteration_misses_a_deadline_of_any_shard(monkeypatch: pytest.MonkeyPatch) -> None:
    set_timer = GroupCommitter._set_timer
    late_ms: list[float] = []

    def looked_at(rounds: GroupCommitter) -> None:
        set_timer(rounds)
        due_ms = min([member.next_deadline_ms for member in rounds._members.values()])
        timer = rounds._timer
        assert timer is not None
        began_ms = asyncio.get_running_loop().time() * 1000
        # Only a deadline more than one grid step away may be rounded up to the grid.
        grid_ms = rounds._tick_grid_ms if due_ms - began_ms > rounds._tick_grid_ms else 0
        late_ms.append(timer.when() * 1000 - max(due_ms, began_ms) - grid_ms)

    monkeypatch.setattr(GroupCommitter, "_set_timer", looked_at)

    async def run(folder: Path) -> None:
        with running(folder) as nodes:
            await _history(nodes)

    with tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder, asyncio.Runner(loop_factory=VirtualLoop) as loop:
        loop.run(run(Path(folder)))
    # Allow for rounding to whole milliseconds.
    assert max(late_ms) <= 1

"""How frames that arrive during a group commit are batched, and what they cost a follower."""

import asyncio
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from tallymq.raftlog.apply.replica import Replica
from tallymq.txn.model.commands import Barrier
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import HotNode, running
from tests.hotpath.work import Calls, Stream, Work, counted, prepared
from tests.support.waiting import until

KIB = 1024
MANY = 256
ARRIVE_S = 0.5
"""Virtual seconds. Frames arrive instantly; keep the stall shorter than an election, or the node should step down."""
ALIKE = 1.02
"""The tolerated ratio of calls: more bytes are read and written in a few more chunks."""


@dataclass(frozen=True)
class GroupCommit:
    """The group commits, and the entries per shard, that resulted from frames arriving during a sync.

    `applying` counts a follower's calls to apply the entries, and `taking` all its other calls.
    """

    rounds: int
    entries: set[int]
    taking: int
    applying: int


def a_group_commit(callers: int, records: int, body_bytes: int) -> GroupCommit:
    """While a node that leads several shards syncs, let `callers` callers send one frame to each shard."""
    work = Work("", "publish", records, body_bytes, callers, callers)
    with tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder, asyncio.Runner(loop_factory=VirtualLoop) as loop:
        return loop.run(_a_group_commit(work, Path(folder)))


async def _a_group_commit(work: Work, folder: Path) -> GroupCommit:
    with running(folder) as nodes:
        streams = await prepared(nodes, work)
        # With four shards on three nodes, some node leads at least two.
        leader = Counter(stream.node for stream in streams).most_common(1)[0][0]
        follower = next(node for node in nodes if node is not leader)
        queues = [queue for queue, stream in enumerate(streams) if stream.node is leader]
        callers = [(Stream(leader, streams[queue].makers), queue) for queue in queues for _ in range(work.frames)]

        leader.syncer.is_held = True
        before = leader.host.shards[_led(leader)[0]].propose(Barrier())
        await until(lambda: leader.host._committer.is_syncing, "a round to be under way", ARRIVE_S)
        rounds, ends = leader.host.rounds, _ends(leader)
        frames = [
            asyncio.ensure_future(stream.frame(number, queue, work.kind))
            for number, (stream, queue) in enumerate(callers, 1)
        ]
        await until(lambda: _waiting(leader) == len(frames), "all frames to wait for its end", ARRIVE_S)
        assert _ends(leader) == ends, "nothing is appended as long as the round is under way"

        taking, applying = defaultdict(Counter), defaultdict(Counter)
        with pytest.MonkeyPatch.context() as patch, counted(taking):
            patch.setattr(Replica, "apply", _counted_apart(applying))
            leader.syncer.is_held = False
            await asyncio.gather(before, *frames)
            rounds = leader.host.rounds - rounds - 1
            await until(lambda: all(follower.host.shards[at].applied_index >= end for at, end in _ends(leader).items()))
        entries = {end - ends[shard] for shard, end in _ends(leader).items()}
        for stream in {*streams, *(stream for stream, _ in callers)}:
            await stream.end()
        name = follower.settings.node
        return GroupCommit(rounds, entries, taking[name].total(), applying[name].total())


def _led(node: HotNode) -> list[int]:
    return [number for number, shard in node.host.shards.items() if shard.is_leader]


def _ends(node: HotNode) -> dict[int, int]:
    return {number: node.host.shards[number].last_index for number in _led(node)}


def _waiting(node: HotNode) -> int:
    return sum(len(shard._proposals) for shard in node.host.shards.values())


def _counted_apart(calls: Calls) -> Callable[..., object]:
    apply = Replica.apply

    def counting(replica: Replica, index: int, term: int, payload: bytes) -> object:
        with counted(calls):
            return apply(replica, index, term, payload)

    return counting


@pytest.mark.long
def test_frames_that_arrive_during_a_group_commit_become_one_entry_per_shard() -> None:
    found = a_group_commit(40, 1, KIB)
    assert (found.rounds, found.entries) == (1, {1})


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(
    ("callers", "records", "body_bytes", "entries"),
    [pytest.param(8, 1, 300 * KIB, 3, id="1 MiB"), pytest.param(5, 1024, 16, 2, id="4,096 records")],
)
def test_frames_too_large_for_one_entry_use_the_fewest_entries(
    callers: int, records: int, body_bytes: int, entries: int
) -> None:
    found = a_group_commit(callers, records, body_bytes)
    assert (found.rounds, found.entries) == (1, {entries})


@pytest.mark.long
def test_more_callers_cost_a_follower_only_the_apply_of_their_frames() -> None:
    one, many = a_group_commit(1, MANY, KIB), a_group_commit(MANY, 1, KIB)
    print(f"one caller: {one}\n{MANY} callers: {many}")
    assert many.taking <= one.taking * ALIKE
    assert many.applying <= one.applying * MANY


def test_no_seal_is_written_while_group_commits_continue(tmp_path: Path) -> None:
    async def seals() -> int:
        with running(tmp_path) as nodes:
            node = (await prepared(nodes, Work("", "publish", 1, KIB, 1, 1)))[0].node
            shard, before, entries = node.host.shards[_led(node)[0]], node.host.rounds, 20
            for _ in range(entries):
                await shard.propose(Barrier())
                # Virtual time.
                await asyncio.sleep(node.settings.seal_idle_ms / 1000 / 3)
            return node.host.rounds - before - entries

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert runner.run(seals()) <= 1, "one may have been due before the first entry"


@pytest.mark.long
def test_callers_that_share_a_frame_cost_a_follower_nothing_extra() -> None:
    # Use equal byte counts, because a large group commit takes a different write path than a small one.
    one, many = a_group_commit(1, 1, MANY * KIB), a_group_commit(1, MANY, KIB)
    print(f"one caller: {one}\n{MANY} callers: {many}")
    assert many.taking + many.applying <= (one.taking + one.applying) * ALIKE

"""Work on the critical path runs first.

A leader sends to followers before writing its own log and replies to the client before anything else. A follower
answers the leader before starting its next group commit.
"""

import asyncio
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.node.group_commit import GroupCommitter
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.raft.replication import SMALL_APPEND_BYTES_MAX
from tallymq.raftlog.wal.writer import LogWriter
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import DOER, VirtualLinks, running
from tests.hotpath.work import Stream, Work, prepared

Events = list[tuple[str, str]]
"""Pairs of node name and action."""


def events_of_a_frame(patch: pytest.MonkeyPatch, body_bytes: int) -> tuple[Events, str]:
    """Publish a message after a warm-up. Return the events on all nodes in order, and the leader's name."""
    events: Events = []

    def note(owner: type, name: str, what: str) -> None:
        known: Callable[..., Any] = getattr(owner, name)

        def noting(*arguments: Any) -> Any:
            events.append((DOER.get(), what))
            return known(*arguments)

        patch.setattr(owner, name, noting)

    async def run(folder: Path) -> str:
        with running(folder) as nodes:
            streams = await prepared(nodes, Work("", "publish", 1, body_bytes, 1, 1))
            # The commit index is piggybacked on the next append only if the followers were updated recently.
            for number in range(1, 4):
                await streams[0].frame(number, 0, "publish")
            note(VirtualLinks, "_flush", "sends")
            note(LogWriter, "write", "writes")
            note(GroupCommitter, "_synced", "has synced")
            note(GroupCommitter, "_run_once", "looks around")
            note(Host, "peer_frames", "hears")
            note(Stream, "write", "replies")
            note(Replica, "apply", "applies")
            await streams[0].frame(4, 0, "publish")
            for stream in set(streams):
                await stream.end()
            return streams[0].node.settings.node

    with tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder, asyncio.Runner(loop_factory=VirtualLoop) as loop:
        return events, loop.run(run(Path(folder)))


def test_work_on_the_critical_path_runs_first(monkeypatch: pytest.MonkeyPatch) -> None:
    events, leader = events_of_a_frame(monkeypatch, 2 * SMALL_APPEND_BYTES_MAX)
    print(*events, sep="\n")
    own = [what for who, what in events if who == leader]
    assert own.index("sends") < own.index("writes"), "followers get the entry before the leader writes it"
    follower = next(who for who, what in events if what == "has synced" and who != leader)
    others = [what for who, what in events if who == follower]
    assert others[others.index("has synced") + 1] == "sends", "a follower reports its sync at once"
    first_applied = others.index("applies")
    assert others[:first_applied][-1] == "sends", "what a majority has is applied when the leader has its answer"
    until_replied = own[own.index("applies") : own.index("replies")]
    assert "looks around" not in until_replied, "the client gets its reply as soon as a quorum has the entry"


@pytest.mark.long
def test_a_large_frame_is_written_while_nothing_waits_for_its_sending(monkeypatch: pytest.MonkeyPatch) -> None:
    events, leader = events_of_a_frame(monkeypatch, 512 * 1024)
    own = [what for who, what in events if who == leader]
    assert own.index("writes") < own.index("sends")

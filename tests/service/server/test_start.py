"""Peer messages that arrive while a node is starting."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tallymq.raftlog.settings import Member
from tests.support.instant_host import InstantHost
from tests.support.service.running import running


async def test_a_bootstrap_member_of_a_grown_cluster_learns_the_leaders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Peers announce their leaderships once, on connecting, and this node's settings list no peers."""
    is_heard: list[bool] = []

    def grown(node: str, shard_count: int, now_ms: Callable[[], int], _members: Sequence[Member]) -> InstantHost:
        host = InstantHost(node, shard_count, now_ms, [Member(each, "127.0.0.1", 7071) for each in (node, "node-2")])
        for shard in host.shards.values():
            shard.leader = "node-2"
        asyncio.get_running_loop().call_soon(lambda: is_heard.append(bool(host.listener.peer_message.subscribers)))
        return host

    monkeypatch.setattr("tests.support.service.running.InstantHost", grown)
    async with running(tmp_path, instant=True):
        assert is_heard == [True]

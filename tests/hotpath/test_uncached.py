"""Followers drop a shard's bodies from the page cache. The leader, which serves them, keeps them."""

import asyncio
import os
from collections import Counter
from pathlib import Path

import pytest

from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import NAMES, running
from tests.hotpath.work import Work, prepared
from tests.support.waiting import until

WORK = Work("", "publish", 256, 1024, 1, 1)


@pytest.mark.needs_linux
def test_followers_drop_a_large_entry_and_its_leader_keeps_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    dropped_bytes: Counter[str] = Counter()

    def note(descriptor: int, _offset: int, length: int, _advice: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        dropped_bytes[next(name for name in NAMES if name in path.parts)] += length

    async def publish() -> str:
        with running(tmp_path) as nodes:
            stream, *_ = await prepared(nodes, WORK)
            await stream.frame(1, 0, WORK.kind)
            await until(lambda: len(dropped_bytes) >= 2, "both followers to have synced it")
            return stream.node.settings.node

    monkeypatch.setattr(os, "posix_fadvise", note)
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        leader = runner.run(publish())
    assert set(dropped_bytes) == set(NAMES) - {leader}
    assert min(dropped_bytes.values()) > WORK.records * WORK.body_bytes // 2

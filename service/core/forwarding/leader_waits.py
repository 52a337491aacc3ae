"""Ends the waits of forwarded calls when their shard gets another leader."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tallymq.service.core.forwarding.directory import Directory

LATE_REPLY_S = 0.1
"""How long a former leader may still take to reply. After a leadership transfer, its reply is usually on the way."""


class LeaderWaits:
    """The timeouts of the calls that wait for a node or for an election, by shard."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._waits: dict[int | None, dict[asyncio.Timeout, str]] = {}
        directory.leader_changed.subscribe(self._leader_changed)

    @asynccontextmanager
    async def timeout(self, shard: int | None, node: str, seconds: float) -> AsyncIterator[None]:
        """Like `asyncio.timeout`, but expires early once the shard is known to be led by another node than `node`.

        With `node` empty, any new leader ends the block at once. With `shard` None, no leader does.
        """
        waits = self._waits.setdefault(shard, {})
        async with asyncio.timeout(seconds) as timeout:
            waits[timeout] = node
            try:
                yield
            finally:
                del waits[timeout]

    def _leader_changed(self, shard: int) -> None:
        if not (waits := self._waits.get(shard)):
            return
        leader, now_s = self._directory.leader(shard), asyncio.get_running_loop().time()
        for timeout, node in waits.items():
            if leader not in ("", node) and not timeout.expired():
                timeout.reschedule(min(timeout.when() or now_s, now_s + LATE_REPLY_S if node else now_s))

"""Publishers for real processes, and the check that each acknowledged write is stored once and at its position."""

import asyncio
import itertools
from collections.abc import Mapping
from typing import Any

from tests.raftlog.node.processes import Gone, Process, Refused
from tests.raftlog.node.traffic import body_of
from tests.support.waiting import until

NAMES = ("n1", "n2", "n3")


class Load:
    """Publishers that retry forever, and their acknowledgements. Each pauses `pause_s` after a message."""

    def __init__(self, nodes: Mapping[str, Process], shards: int = 4) -> None:
        self._nodes = nodes
        self._shards = shards
        self._numbers = itertools.count()
        self._ending = False
        self.pause_s = 0.0
        self.acknowledged: dict[int, tuple[int, int]] = {}

    async def run(self, publishers: int) -> None:
        await asyncio.gather(*[self._publisher() for _ in range(publishers)])

    def end(self) -> None:
        self._ending = True

    async def _publisher(self) -> None:
        while not self._ending:
            number = next(self._numbers)
            shard = number % self._shards
            offset = await self._publish(shard, number)
            self.acknowledged[number] = (shard, offset)
            await asyncio.sleep(self.pause_s)

    async def _publish(self, shard: int, number: int) -> int:
        async with asyncio.timeout(120):
            for node in itertools.cycle(self._nodes.values()):
                try:
                    offset: int = await node.ask("publish", shard, number=number)
                except Gone, Refused:
                    # The frame has an identity, so a retry is safe even if it was stored.
                    await asyncio.sleep(0.01)
                    continue
                return offset
        raise AssertionError("unreachable")

    async def reaches(self, count: int) -> None:
        """Wait for `count` more acknowledgements."""
        goal = len(self.acknowledged) + count
        await until(lambda: len(self.acknowledged) >= goal, "acknowledgements", 120)


async def leader_of(nodes: Mapping[str, Process], shard: int) -> Process:
    async with asyncio.timeout(120):
        while True:
            for node in nodes.values():
                try:
                    if (await node.ask("status", shard))["is_leader"]:
                        return node
                except Gone:
                    continue
            await asyncio.sleep(0.02)


async def make_queues(nodes: Mapping[str, Process]) -> None:
    for shard in range(4):
        await (await leader_of(nodes, shard)).ask("ensure", shard)


async def settled(nodes: Mapping[str, Process], shard: int) -> dict[str, Any]:
    """Wait until all nodes have the same applied index, and return their identical contents."""
    last = (await (await leader_of(nodes, shard)).ask("status", shard))["last"]
    async with asyncio.timeout(120):
        while True:
            states = [await node.ask("status", shard) for node in nodes.values()]
            if all(state["applied"] >= last for state in states):
                break
            await asyncio.sleep(0.02)
    contents = [await node.ask("contents", shard) for node in nodes.values()]
    assert len({content["digest"] for content in contents}) == 1
    return contents[0]


async def check_nothing_lost(nodes: Mapping[str, Process], acknowledged: Mapping[int, tuple[int, int]]) -> None:
    for shard in range(4):
        found = (await settled(nodes, shard))["stored"]
        assert sorted(map(int, found)) == list(range(len(found))), "offsets have gaps"
        assert len(set(found.values())) == len(found), "a message was stored twice"
        for number, (place, offset) in acknowledged.items():
            if place == shard:
                assert found[str(offset)] == body_of(number)[:64].hex(), f"message {number} is lost"

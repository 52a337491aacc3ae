"""Followers also scan a shard's pending work, so that a new leader's first scan is short.

A scan skips every tombstone written since the last one (`raftlog.storage.empty_ranges`), and blocks the event loop.
"""

import asyncio
from collections.abc import Sequence

import pytest

from tallymq.proto import relay_pb2
from tallymq.txn.model import keys
from tallymq.txn.model.commands import Command, RecordChecks
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import View
from tallymq.txn.queries import cross_shard
from tests.support.other_node import OtherNode
from tests.support.service.checks import prepare
from tests.support.service.running import Running
from tests.support.waiting import until


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(
    ("prefix", "work"),
    [(keys.CHECKS, "checks"), (keys.INQUIRIES, "resolutions"), (keys.UNDELIVERED, "resolutions")],
    ids=["checks", "questions", "decisions"],
)
async def test_followers_keep_their_scan_position(
    instant: Running, prefix: bytes, work: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = instant.host.shards[1]
    instant.host.lead(shard.number, "node-2")
    looked_at: list[bytes] = []
    plain = shard.view.range

    def read(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        looked_at.append(start[:1])
        found: list[tuple[bytes, bytes]] = plain(start, end, limit)
        return found

    monkeypatch.setattr(shard.view, "range", read)
    if work == "checks":
        instant.node.parts.data.checks.due(shard.number, ("bank-a", ""), shard.clock_ms)
    else:
        instant.node.parts.shards.resolvers.due(shard.number, shard.clock_ms)
    await until(lambda: prefix in looked_at)


async def test_followers_scan_periodically_and_not_per_entry(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy shard, nearly every entry has something to send to other shards at once."""
    shard, looks, plain = instant.host.shards[1], list[View](), cross_shard.shards_with_undelivered
    instant.host.lead(shard.number, "node-2")
    monkeypatch.setattr(cross_shard, "shards_with_undelivered", lambda view: (looks.append(view), plain(view))[1])
    for _ in range(100):
        instant.node.parts.shards.resolvers.due(shard.number, shard.clock_ms)
        for _ in range(10):
            await asyncio.sleep(0)
    assert 1 <= looks.count(shard.view) < 10


async def test_a_new_leader_scans_few_producer_groups_per_loop_iteration(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There may be thousands of groups, and heartbeats must go out in between."""
    shard = instant.host.shards[1]
    opened = [relay_pb2.Opened(session=number, producer_group=f"bank-{number}", instance=1) for number in range(1, 201)]
    OtherNode(instant).says(relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(opened=opened)))
    loop = asyncio.get_running_loop()
    looks: list[int] = [0]
    plain = shard.view.range

    def read(start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        looks[-1] += start[:1] == keys.CHECKS
        found: list[tuple[bytes, bytes]] = plain(start, end, limit)
        return found

    def turn() -> None:
        looks.append(0)
        loop.call_soon(turn)

    monkeypatch.setattr(shard.view, "range", read)
    instant.node.parts.data.checks.began_to_lead(shard.number)
    turn()
    await until(lambda: sum(looks) > len(opened))
    assert max(looks) < len(opened) // 4


async def test_checks_of_several_groups_are_stored_together(instant: Running) -> None:
    """After an outage, thousands of groups have transactions in doubt. One entry each would take half a minute."""
    await instant.create_topic(queue_count=1)
    groups = [f"bank-{number}" for number in range(1, 4)]
    halves = [await prepare(instant, "a", sequence=number, group=group) for number, group in enumerate(groups, 1)]
    (number,) = {half.shard for half in halves}
    shard = instant.host.shards[number]
    waiting: list[Command] = []
    plain = shard.propose

    def propose(command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        if not isinstance(command, RecordChecks):
            return plain(command, bodies)
        # Block until the entry is stored.
        waiting.append(command)
        return asyncio.get_running_loop().create_future()

    shard.propose = propose
    opened = [relay_pb2.Opened(session=each, producer_group=group, instance=7) for each, group in enumerate(groups, 1)]
    OtherNode(instant).says(relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(opened=opened)))
    later_ms = shard.clock_ms + 60_000
    instant.host.now_ms = lambda: later_ms
    instant.node.parts.data.checks.began_to_lead(number)
    await until(lambda: len(waiting) == len(groups))

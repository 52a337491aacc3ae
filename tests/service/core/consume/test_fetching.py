"""When a fetch ends, and what it leaves behind."""

import asyncio
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from tallymq.service.core.consume import consumers
from tallymq.txn.model.commands import Command, Lease, Publish
from tallymq.txn.model.outcomes import Result
from tests.support.service.consuming import fetch, publish
from tests.support.service.running import SECONDS, Running
from tests.support.waiting import until


async def test_a_fetch_returns_though_something_comes_during_each_lease(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(consumers, "GATHER_S", 0)
    route = await instant.create_topic(queue_count=1)
    await publish(instant, "a")
    shard = instant.host.shards[route.queue_shards[0]]
    first = next(command for command in shard.commands if isinstance(command, Publish))
    body, propose = next(iter(shard._bodies.values())), shard.propose

    def publish_meanwhile(command: Command, bodies: Sequence[bytes]) -> asyncio.Future[Result]:
        answer = propose(command, bodies)
        if isinstance(command, Lease):
            identity = replace(first.identity, instance=len(shard.commands))
            propose(replace(first, identity=identity), [body])
        return answer

    monkeypatch.setattr(shard, "propose", publish_meanwhile)
    reply = await instant.messaging.Fetch(fetch(records_max=1_000), timeout=SECONDS)
    assert 1 <= len(reply.deliveries) < 10


def events_awaited() -> int:
    """Return the number of tasks that only wait for an event."""
    return sum(getattr(task.get_coro(), "__qualname__", "") == "Event.wait" for task in asyncio.all_tasks())


async def test_a_fetch_whose_caller_goes_leaves_nothing_behind(instant: Running) -> None:
    await instant.create_topic(queue_count=1)
    await instant.messaging.Fetch(fetch())
    fetches = instant.node.parts.data.consumers._fetches
    before = events_awaited()
    waiting = instant.messaging.Fetch(fetch(wait_ms=60_000))
    await until(lambda: fetches)
    waiting.cancel()
    await until(lambda: not fetches)
    await until(lambda: events_awaited() == before, "its last task to end")

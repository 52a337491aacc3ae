"""A consumer names the real cause of lost leases, once."""

import asyncio
import threading

import pytest

from tallymq import AsyncTally
from tallymq._consume import lost_leases
from tallymq._transport.leaders import Leaders
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.waiting import until

COUNT = 8


async def warnings_after(url: str, topic: str, lose, caplog, lease_s: float = 600) -> list[str]:
    """Hold COUNT messages in handlers while `lose` runs, end them one by one, and return the warnings."""
    held, handled = [], []
    async with AsyncTally(url) as tally:

        @tally.consumer(topic, group=topic, concurrency=COUNT, lease_s=lease_s)
        async def handle(message):
            if len(held) < COUNT:
                held.append(asyncio.Event())
                await held[-1].wait()
            handled.append(message.id)

        for number in range(COUNT):
            await tally.publish(topic, number)
        await tally.start()
        await until(lambda: len(held) == COUNT)
        await lose(tally)
        for event in held:
            event.set()
            await tally.admin.list_topics()
        await until(lambda: len(handled) >= 2 * COUNT)
    return [record.getMessage() for record in caplog.records if "lost its lease" in record.getMessage()]


@pytest.mark.long
async def test_a_reset_is_named_once(cluster: Cluster, topic: str, caplog):
    async def reset(tally):
        await tally.admin.reset_group(topic, topic, to="earliest")

    (warning,) = await warnings_after(cluster.url, topic, reset, caplog)
    assert "The group was reset to earliest" in warning
    assert "event loop" not in warning


async def test_a_blocked_loop_is_named_once(memory_broker: Broker, caplog):
    async def block(_):
        threading.Event().wait(0.3)
        memory_broker.advance(60)

    (warning,) = await warnings_after(memory_broker.url, "t", block, caplog, lease_s=1)
    assert lost_leases.BLOCKED in warning


async def test_an_unreachable_leader_is_named_once(memory_broker: Broker, caplog, monkeypatch: pytest.MonkeyPatch):
    async def ignore_load(_):
        """A busy machine may block the loop too."""

    async def cut_off(_):
        with memory_broker.unreachable():
            await until(lambda: failures and failures[-1] > failures[0] + 0.25)
            memory_broker.advance(60)

    def note_failure(*arguments):
        failures.append(asyncio.get_running_loop().time())
        return retry(*arguments)

    failures, retry = [], Leaders.retry
    monkeypatch.setattr(Leaders, "retry", note_failure)
    monkeypatch.setattr(lost_leases.LostLeases, "watch_loop", ignore_load)
    warnings = await warnings_after(memory_broker.url, "t", cut_off, caplog, lease_s=1)
    assert sum(lost_leases.UNREACHABLE in warning for warning in warnings) == 1


async def test_a_client_that_was_not_late_is_not_blamed(memory_broker: Broker, caplog):
    async def jump(_):
        memory_broker.advance(3_600)

    (warning,) = await warnings_after(memory_broker.url, "t", jump, caplog)
    assert lost_leases.ENDED in warning

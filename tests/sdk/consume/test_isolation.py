"""Only the message that kills its consumer is charged an attempt for the crash."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from tallymq import AsyncTally, Tally
from tallymq._consume import buffer
from tallymq._consume.isolation import Isolation
from tests.support.sdk.brokers import RealNode
from tests.support.waiting import until, wait_for

POISONED = Path(__file__).parents[1] / "poisoned_program.py"


async def may_run(*slots):
    waits = [asyncio.create_task(slot.wait()) for slot in slots]
    await asyncio.sleep(0)
    ready = [wait.done() for wait in waits]
    for wait in waits:
        wait.cancel()
    await asyncio.sleep(0)
    return ready


async def test_a_suspect_overlaps_with_no_call_of_its_consumer_and_no_other_suspect():
    isolation = Isolation()
    before = isolation.enter("a", suspect=False)
    suspect = isolation.enter("a", suspect=True)
    after = isolation.enter("a", suspect=False)
    other = isolation.enter("b", suspect=False)
    other_suspect = isolation.enter("c", suspect=True)
    assert await may_run(before, suspect, after, other, other_suspect) == [True, False, False, True, False]
    before.close()
    assert await may_run(suspect, after, other_suspect) == [True, False, False]
    suspect.close()
    assert await may_run(after, other_suspect) == [True, True]


async def test_a_suspect_is_kept_while_the_consumer_drains_for_it(memory_broker, monkeypatch):
    monkeypatch.setattr(buffer, "BUFFERED_S_MAX", 0.01)
    memory_broker.create_topic("t", 1)
    finish, calls = asyncio.Event(), []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", concurrency=2, prefetch=9)
        async def handle(message):
            calls.append(message.text())
            await finish.wait()

        await tally.publish("t", "slow")
        await tally.start()
        (running,) = tally._runtime._started.values()
        await until(lambda: calls)
        memory_broker.advance(60)
        await until(lambda: any(work.suspect for work in running._buffer.held.values()))
        await tally.publish("t", "next")
        await tally.publish("t", "buffered")
        await until(lambda: running._buffer._stalled)
        assert [work.suspect for work in running._buffer.held.values()] == [False, True]
        finish.set()


@pytest.mark.long
def test_a_message_that_kills_its_worker_is_the_only_dead_letter(cluster, tmp_path):
    """With a single attempt, and neighbours on other queues, shards and topics."""
    topics, notes = ("poisoned", "healthy"), tmp_path / "handled"
    good = {f"{topic}-{number}" for topic in topics for number in range(5)}
    notes.touch()
    for topic in topics:
        cluster.create_topic(topic)
    with Tally(cluster.url) as tally:
        tally.publish("poisoned", "poison")
        for body in good:
            tally.publish(body.partition("-")[0], body, key=body)
    command = [sys.executable, "-P", POISONED, cluster.url, notes, *topics]
    workers = [subprocess.Popen(command)]

    def dead_letters():
        return [letter for topic in topics for letter in RealNode(cluster).dead_letters(topic, "workers")]

    def is_done():
        if workers[-1].poll() is not None:
            workers.append(subprocess.Popen(command))
        return len(workers) > 1 and set(notes.read_text().split()) == good and dead_letters()

    try:
        wait_for("the good messages and a dead letter", is_done)
    finally:
        workers[-1].terminate()
        workers[-1].wait(60)
    assert [(attempts, reason) for _, _, attempts, reason in dead_letters()] == [(1, "lease ended")]

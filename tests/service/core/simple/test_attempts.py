"""A consumer of the simple API uses attempts only for a message's own failures."""

import asyncio

import pytest

from tallymq.proto import admin_pb2
from tests.service.core.simple.calls import ack, extend, failure, keyed, message, receive, receive_all, release, send
from tests.support.service.running import SECONDS


async def allow_one_attempt(node):
    await node.admin.PutGroup(admin_pb2.PutGroupRequest(name="readers", settings={"attempts_max": 1}), timeout=SECONDS)


async def wait_for_dead_letters(node):
    """Return the number of dead letters, once there are any."""
    async with asyncio.timeout(SECONDS):
        while True:
            group = (await node.admin.GetGroup(admin_pb2.GetGroupRequest(name="readers"))).group
            if count := sum(queue.dead_letters for queue in group.queues):
                return count


async def test_a_release_uses_no_attempt(node, stub):
    await allow_one_attempt(node)
    await send(stub, message())
    for _ in range(3):
        (leased,) = await receive(stub)
        assert leased.attempt == 1
        await release(stub, leased)
    assert await failure(ack(stub, leased)) == ("LEASE_LOST", True)


@pytest.mark.long
async def test_a_message_that_kills_a_simple_consumer_is_the_only_dead_letter(node, stub):
    await allow_one_attempt(node)
    await send(stub, *keyed(10))
    first = await receive(stub, lease_ms=1_000)
    assert [each.suspect for each in first] == [False] * 10

    handled = []
    while len(handled) < 10:
        (suspect,) = await receive_all(stub, 1, lease_ms=1_000)
        assert (suspect.suspect, suspect.attempt) == (True, 1)
        handled.append(suspect.id)
        if suspect.body != b"0":
            await extend(stub, suspect, lease_ms=60_000)
            await ack(stub, suspect)
    assert sorted(handled) == sorted(each.id for each in first)
    assert await wait_for_dead_letters(node) == 1


@pytest.mark.long
async def test_with_manual_attempts_only_an_announced_suspect_is_charged(node, stub):
    await allow_one_attempt(node)
    await send(stub, *keyed(2))
    options = {"manual_attempts": True, "lease_ms": 1_000}
    await receive_all(stub, 2, **options)
    announced, waiting = await receive_all(stub, 2, **options)
    await extend(stub, announced, lease_ms=1_000, begin_attempt=True)
    assert await wait_for_dead_letters(node) == 1
    (again,) = await receive_all(stub, 1, **options)
    assert (again.id, again.suspect, again.attempt) == (waiting.id, True, 1)


async def test_a_suspect_that_meets_an_outage_gets_its_begun_attempt_back(node, stub):
    await allow_one_attempt(node)
    await send(stub, message())
    await receive(stub, lease_ms=1_000)
    for _ in range(3):
        (suspect,) = await receive_all(stub, 1, manual_attempts=True)
        assert suspect.attempt == 1
        await extend(stub, suspect, begin_attempt=True)
        await release(stub, suspect)

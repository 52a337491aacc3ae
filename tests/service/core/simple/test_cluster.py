"""The Broker service through each node and a gateway of a real cluster."""

import asyncio
from contextlib import AsyncExitStack
from itertools import count

import grpc
import pytest

from tallymq.proto import admin_pb2_grpc, broker_pb2_grpc
from tests.service.core.simple.calls import (
    ack,
    bodies_by_id,
    checks,
    commit,
    create_topic,
    expected,
    extend,
    keyed,
    nack,
    prepare,
    prepare_apart,
    receive,
    receive_all,
    rollback,
    send,
)
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster

SETTINGS = {
    "shards": 3, "balance_interval_ms": 500, "orphan_after_ms": 0, "segment_bytes": 8 << 20, "ballast_bytes": 0,
    "free_bytes_min": 0,
}  # fmt: skip
GATEWAY = 3
NUMBERS = count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("simple"), settings=SETTINGS, tls=False) as made:
        made.start()
        yield made


@pytest.fixture(scope="module")
def addresses(cluster):
    with running_gateways(cluster) as gateways:
        yield [each.client_address for each in (*cluster.nodes, *gateways)]


@pytest.fixture
async def channels(cluster, addresses):
    cluster.wait_balanced()
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(grpc.aio.insecure_channel(address)) for address in addresses]


@pytest.fixture
def stubs(channels):
    return [broker_pb2_grpc.BrokerStub(channel) for channel in channels]


@pytest.fixture
async def topic(channels):
    """A new topic with a queue on each shard. Tests use its name for their producer group too."""
    name = f"topic-{next(NUMBERS)}"
    await create_topic(admin_pb2_grpc.AdminStub(channels[0]), name, 3)
    return name


@pytest.mark.long
async def test_every_call_works_through_every_address(stubs, topic, cluster):
    async def visit(first):
        """Make each call at the next address."""
        at = (stubs[number % len(stubs)] for number in count(first))
        own, options = f"{topic}-{first}", {"group": f"{topic}-{first}"}
        await asyncio.to_thread(cluster.create_topic, own, 3)
        messages = keyed(12, own)
        stream = checks(next(at), **options)
        sent = await send(next(at), *messages, request_id=own)
        assert (await send(next(at), *messages, request_id=own)).message_ids == sent.message_ids
        await rollback(next(at), await prepare(next(at), *messages, **options))
        prepared = await prepare(next(at), *messages, request_id=f"{own}-1", check_after_ms=1_000, **options)
        assert (await prepare(next(at), *messages, request_id=f"{own}-1", **options)).id == prepared.id
        check = await stream.read()
        assert (check.request_id, bodies_by_id(check.messages)) == (f"{own}-1", expected(prepared, messages))
        await commit(next(at), check)
        found = await receive_all(next(at), 24, own)
        assert bodies_by_id(found) == expected(sent, messages) | expected(prepared, messages)
        await extend(next(at), *found)
        await nack(next(at), *found, delay_ms=1)
        again = await receive_all(next(at), 24, own)
        assert (bodies_by_id(again), {each.attempt for each in again}) == (bodies_by_id(found), {2})
        await ack(next(at), *again)
        assert await receive(next(at), own) == []

    await asyncio.gather(*map(visit, range(len(stubs))))


@pytest.mark.parametrize("at", [0, GATEWAY])
@pytest.mark.soak
async def test_a_backlog_of_checks_drains_although_some_are_never_answered(stubs, topic, at):
    # More than the session has slots.
    ignored = {each.id for each in await prepare_apart(stubs[1], 70, topic, topic)}
    await prepare_apart(stubs[1], 500, topic, topic)
    stream, answers = checks(stubs[at], topic), {}
    while len(answers) < 500:
        if (check := await stream.read()).id not in ignored:
            answers[check.id] = commit(stubs[2], check)
    await asyncio.gather(*answers.values())
    assert bodies_by_id(await receive_all(stubs[1], 500, topic)).keys() == answers.keys()
    # The others come again.
    while ignored:
        ignored.discard((await stream.read()).id)


@pytest.mark.long
async def test_a_request_id_outlasts_the_leader_that_stored_it(stubs, topic, cluster):
    messages = keyed(12, topic)
    sent = await send(stubs[2], *messages, request_id=f"{topic}-sent")
    prepared = await prepare(stubs[2], *messages, request_id=f"{topic}-prepared", check_after_ms=600_000)
    cluster.nodes[2].kill()
    try:
        for stub in (stubs[0], stubs[GATEWAY]):
            again = await send(stub, *messages, request_id=f"{topic}-sent")
            assert (again.duplicate, again.message_ids) == (True, sent.message_ids)
            retried = await prepare(stub, *messages, request_id=f"{topic}-prepared")
            assert (retried.duplicate, retried.transaction_id) == (True, prepared.transaction_id)
        await commit(stubs[1], prepared)
        found = await receive_all(stubs[1], 24, topic) + await receive(stubs[1], topic)
        assert (len(found), bodies_by_id(found)) == (24, expected(sent, messages) | expected(prepared, messages))
    finally:
        cluster.nodes[2].start()
        cluster.nodes[2].wait_ready()

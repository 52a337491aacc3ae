"""A caller that ignores retry times is slowed down on every front, and one that waits is not."""

from types import SimpleNamespace

import grpc
import pytest

from tallymq.proto import broker_pb2, messaging_pb2, rocketmq_pb2
from tallymq.proto.broker_logic.limits import RETRY_MS_MIN
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding import known_waits
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.quotas.errors import exceeded
from tallymq.service.core.shares import refusals
from tallymq.service.core.shares.refusals import COST_PER_S, DELAY_MS_MAX, Refusals
from tallymq.service.core.simple import produce
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.types import NO_OPTIONS
from tests.service.features.remoting.raw import Raw
from tests.service.fronts.rocketmq import support as rocketmq
from tests.support.operations import admin_of
from tests.support.ports import free_port
from tests.support.service.running import batch, bodies, error_info, running

WAIT_MS = 5_000
BATCH = {"messages": [{"topic": "acme/t", "key": f"k{number}", "body": "x"} for number in range(1_000)]}


@pytest.fixture
def clock(monkeypatch):
    """The time of the refusals. It stands still, and their delays are only noted."""
    clock = SimpleNamespace(now_s=100.0, delays_ms=[])

    async def sleep(seconds):
        clock.delays_ms.append(round(seconds * 1_000))

    monkeypatch.setattr(refusals, "asyncio", SimpleNamespace(sleep=sleep))
    for module in (refusals, known_waits):
        monkeypatch.setattr(module, "monotonic", lambda: clock.now_s)
    return clock


def over_quota(wait_ms=WAIT_MS, topic="t"):
    return exceeded("acme/", "messages_per_second", 1, wait_ms, topic)


async def flooded():
    """Return refusals of which "app" has used its whole budget."""
    found = Refusals()
    for _ in range(2):
        await found.delayed("app", over_quota(), COST_PER_S)
    return found


async def test_a_caller_that_waits_is_never_delayed_however_large_its_calls_are(clock):
    found = Refusals()
    for _ in range(100):
        await found.delayed("app", over_quota(50), cost=1_000)
        clock.now_s += 0.051
    assert clock.delays_ms == []


@pytest.mark.parametrize(("wait_ms", "delay_ms", "left_ms"), [(WAIT_MS, DELAY_MS_MAX, 4_500), (50, 50, 1)])
async def test_a_delay_is_deducted_from_the_retry_time(clock, wait_ms, delay_ms, left_ms):
    given = over_quota(wait_ms)
    error = await (await flooded()).delayed("app", given, 1)
    assert clock.delays_ms == [delay_ms]
    assert error.retry_after_ms == left_ms
    assert (error.row, error.message, error.topic) == (given.row, given.message, given.topic)


async def test_a_delay_leaves_half_of_the_callers_time(clock):
    found = await flooded()
    with deadline(0.2):
        await found.delayed("app", over_quota(), 1)
    assert sum(clock.delays_ms) <= 100


async def test_other_principals_and_errors_without_a_retry_time_are_not_delayed(clock):
    found = await flooded()
    await found.delayed("other", over_quota(), 1)
    await found.delayed("app", Refused(Error.UNKNOWN_TOPIC), 1)
    assert clock.delays_ms == []


async def test_the_delays_end_soon_after_a_long_flood(clock):
    found = await flooded()
    for _ in range(1_000):
        await found.delayed("app", over_quota(), 1_000)
    clock.now_s += 2.01
    assert not found.is_over_budget("app")


def told_to_wait(*errors, metrics=None):
    """Return the waits of "app" once these errors have come from the first of topic t's two leaders."""
    topic = SimpleNamespace(name="t", queue_shards=(0, 1), options=NO_OPTIONS)
    directory = SimpleNamespace(leader="ab".__getitem__, topic=lambda _: topic)
    waits = known_waits.KnownWaits(directory, metrics or Metrics())
    for shard, error in enumerate(errors):
        waits.note("app", shard, error)
    return waits


def remembered_ms(waits, principal="app", topics="t"):
    try:
        waits.check(principal, dict.fromkeys(topics, 100))
    except Refused as error:
        return error.retry_after_ms
    return 0


def test_a_batch_is_refused_from_memory_only_while_all_its_leaders_would_refuse_it(clock):
    assert remembered_ms(told_to_wait(over_quota(3_000))) == 0
    waits = told_to_wait(over_quota(3_000), over_quota(2_000))
    assert remembered_ms(waits) == 2_000
    assert remembered_ms(waits, principal="other") == remembered_ms(waits, topics="tu") == 0
    clock.now_s += 2
    assert remembered_ms(waits) == 0


@pytest.mark.parametrize(
    "error",
    [
        over_quota(RETRY_MS_MIN),
        Refused(Error.TOPIC_THROTTLED, retry_after_ms=RETRY_MS_MIN, topic="t"),
        exceeded("acme/", "in_doubt", 10, topic="t"),
    ],
    ids=["a quota's short wait", "a topic's short wait", "transactions in doubt"],
)
def test_a_batch_gets_its_chance_at_leaders_that_may_have_room_already(clock, error):
    assert remembered_ms(told_to_wait(error, error)) == 0


@pytest.mark.parametrize(
    ("error", "sample"),
    [
        (over_quota(), 'quota_rejections_total{quota="messages_per_second",scope="tenant"} 1.0'),
        (
            exceeded("app", "bytes_per_second", 1, WAIT_MS, "t"),
            'quota_rejections_total{quota="bytes_per_second",scope="user"} 1.0',
        ),
        (
            Refused(Error.TOPIC_PAUSED, retry_after_ms=WAIT_MS, topic="t"),
            'messages_rejected_total{class="normal",reason="TOPIC_PAUSED"} 100.0',
        ),
    ],
)
def test_a_refusal_from_memory_is_counted_like_the_leaders(clock, error, sample):
    metrics = Metrics()
    remembered_ms(told_to_wait(error, error, metrics=metrics))
    assert f"tallymq_{sample}" in metrics.page().decode().splitlines()


async def use_up_the_quota(server):
    """Leave acme with a debt that outlasts the test."""
    await admin_of(server.http.node.node.parts.broker).tenants.update_tenant(SYSTEM, "acme", {"messages_per_second": 1})
    await server.http.ok("POST /v1/messages", json=BATCH, headers=server.headers("acme"))


async def over_http(server, _channel):
    reply = await server.http.send("POST /v1/topics/acme/t/messages", data="x", headers=server.headers("acme"))
    assert reply.headers["Retry-After"] == "5"
    return reply.problem[1]


async def reason_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    info = error_info(caught.value)
    assert int(info.metadata["retry_after_ms"]) in (WAIT_MS, WAIT_MS - DELAY_MS_MAX)
    return info.reason


async def simple_send(server, channel):
    request = broker_pb2.SendRequest(messages=[{"topic": "acme/t"}])
    return await reason_of(BrokerStub(channel).Send(request, **server.options("acme")))


async def simple_prepare_batch(server, channel):
    request = broker_pb2.PrepareBatchRequest()
    request.transactions.add(producer_group="acme/shop", request_id="r", messages=[{"topic": "acme/t"}])
    (result,) = (await BrokerStub(channel).PrepareBatch(request, **server.options("acme"))).results
    return result.error.name


async def native_publish(server, channel):
    request = messaging_pb2.PublishRequest(batches=[batch("acme/t", bodies("x"), 0, 1)])
    return await reason_of(MessagingStub(channel).Publish(request, **server.options("acme")))


async def native_prepare(server, channel):
    request = messaging_pb2.PrepareRequest(producer_group="acme/shop", batches=[batch("acme/t", bodies("x"), 0, 1)])
    return await reason_of(MessagingStub(channel).Prepare(request, **server.options("acme")))


@pytest.mark.long
async def test_each_front_of_a_node_and_a_gateway_delays_what_exceeds_the_budget(node_server, gateway_server, clock):
    await use_up_the_quota(node_server)
    for server in (node_server, gateway_server):
        channel = await server.channel()
        for call in (over_http, simple_send, simple_prepare_batch, native_publish, native_prepare):
            clock.now_s += 60
            clock.delays_ms.clear()
            errors = {await call(server, channel) for _ in range(COST_PER_S + 5)}
            assert errors == {"QUOTA_EXCEEDED"}
            # The first refusal is free. Rounding decides about the one after the budget's last.
            assert clock.delays_ms in ([DELAY_MS_MAX] * 3, [DELAY_MS_MAX] * 4), call.__name__


@pytest.mark.long
async def test_a_flood_of_batches_is_refused_before_it_is_encoded(node_server, gateway_server, clock, monkeypatch):
    await use_up_the_quota(node_server)
    encoded = []
    encode = produce.encode_records
    monkeypatch.setattr(produce, "encode_records", lambda *given: encoded.append(1) or encode(*given))
    for server in (node_server, gateway_server):
        encoded.clear()
        for _ in range(10):
            reply = await server.http.send("POST /v1/messages", json=BATCH, headers=server.headers("acme"))
            assert reply.problem == (429, "QUOTA_EXCEEDED")
            assert reply.headers["Retry-After"] == "5"
        assert len(encoded) == 3, "the first refusal is free, and two more use up the budget"


@pytest.mark.long
async def test_the_retry_of_a_stored_batch_succeeds_while_its_user_floods_a_full_quota(node_server, clock):
    tenants = admin_of(node_server.http.node.node.parts.broker).tenants
    await tenants.update_tenant(SYSTEM, "acme", {"stored_bytes": 1_000})
    headers = node_server.headers("acme")
    once = {**BATCH, "request_id": "once"}
    first = await node_server.http.ok("POST /v1/messages", json=once, headers=headers)
    for _ in range(5):
        reply = await node_server.http.send("POST /v1/messages", json=BATCH, headers=headers)
        assert reply.problem == (429, "QUOTA_EXCEEDED")
    again = await node_server.http.ok("POST /v1/messages", json=once, headers=headers)
    assert again["message_ids"] == first["message_ids"]


@pytest.mark.long
async def test_rocketmq_producers_are_delayed_on_both_protocols(tmp_path, clock):
    port = free_port()
    async with running(tmp_path, instant=True, listen_rocketmq_remoting=f"127.0.0.1:{port}") as node:
        await node.create_topic("orders", 1)
        await admin_of(node.node.parts.broker).topics.update_topic(SYSTEM, "orders", TopicChanges(paused=True))
        remoting = await Raw.open(port)
        for _ in range(COST_PER_S + 5):
            assert (await remoting.send()).code != 0
        remoting.close()
        assert clock.delays_ms
        clock.delays_ms.clear()
        reply = await rocketmq.Client(node.channel).send(rocketmq.message())
    assert reply.status.code == rocketmq_pb2.TOO_MANY_REQUESTS
    assert clock.delays_ms == [DELAY_MS_MAX]

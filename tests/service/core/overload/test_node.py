"""Shedding, pauses and rates on a node, as each kind of client sees them."""

import asyncio

import aiohttp
import grpc
import pytest
from google.rpc import error_details_pb2, status_pb2
from structlog.testing import capture_logs

from tallymq import AsyncTally, exceptions
from tallymq.proto import admin_pb2, broker_pb2
from tallymq.proto import messaging_pb2 as pb
from tallymq.service.core.overload import admission, pacing, policy
from tallymq.service.core.overload.read_pause import REJECTIONS_PER_S, ReadPause
from tallymq.service.fronts.grpc.status import DETAILS_KEY
from tallymq.service.fronts.native import produce
from tests.service.fronts.http.client import Http
from tests.service.gateway.linked import linked
from tests.support.service.running import SECONDS, batch, bodies, error_info
from tests.support.waiting import until


@pytest.fixture
async def tally(instant):
    async with AsyncTally(f"tally://{instant.node.address}", group="bank", timeout_s=SECONDS) as client:
        for name in ("critical", "normal", "bulk"):
            await client.admin.create_topic(name, queues=1, topic_class=name)
        yield client


def overload(node, monkeypatch, stage):
    """Hold the node in a stage, with a long queue."""
    found = node.node.parts.data.admission.policy
    found.started(1_000_000)
    monkeypatch.setattr(found, "tick", lambda _: None)
    found.stage = stage
    return found


def publish(through, topic, count=1, **fields):
    request = pb.PublishRequest(batches=[batch(topic, bodies(*["x"] * count), 0, 1)], **fields)
    return through.messaging.Publish(request, timeout=SECONDS)


async def failure(call):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value


async def test_a_standing_queue_begins_one_episode_that_ends_by_itself(instant, tally, monkeypatch):
    monkeypatch.setattr(admission, "INTERVAL_S", 0.02)
    loop = asyncio.get_running_loop()
    for shard in instant.host.shards.values():
        monkeypatch.setattr(
            shard, "_settle", lambda *given, settle=shard._settle: loop.call_later(0.25, settle, *given)
        )
    with capture_logs() as logs:
        calls = []
        async with asyncio.timeout(SECONDS):
            while not logs:
                calls.append(asyncio.ensure_future(publish(instant, "critical", policy.WORK_MIN)))
                await asyncio.wait(calls[-1:], timeout=0.03)
        assert (await instant.admin.GetNode(admin_pb2.GetNodeRequest())).report.overload_stage
        await asyncio.gather(*calls)
        monkeypatch.setattr(policy, "CALM_S", 0.05)
        await until(lambda: not instant.node.parts.data.admission.policy.stage)
    assert [each["event"] for each in logs] == ["node is overloaded", "overload has ended"]


@pytest.mark.long
async def test_the_retry_time_reaches_grpc_and_http_through_a_gateway(instant, tally, monkeypatch):
    overload(instant, monkeypatch, policy.Stage.SHED_BULK)
    await tally.admin.update_topic("normal", max_rate=1)
    async with linked(instant.node.address) as through, aiohttp.ClientSession() as session:
        simple = type(instant.simple)(through.channel)
        send = broker_pb2.SendRequest(messages=[broker_pb2.Message(topic="bulk")])
        for call in (publish(through, "bulk"), simple.Send(send, timeout=SECONDS)):
            error, retry = await failure(call), error_details_pb2.RetryInfo()
            info = error_info(error)
            assert (info.reason, info.metadata["definite"], info.metadata["topic"]) == ("LOAD_SHED", "true", "bulk")
            status_pb2.Status.FromString(error.trailing_metadata()[DETAILS_KEY]).details[1].Unpack(retry)
            assert retry.retry_delay.ToMilliseconds() == admission.SHED_RETRY_MS
        await publish(through, "normal", 100)
        reply = await Http(session, through.gateway.api_url, instant).send("POST /v1/topics/normal/messages", data="x")
        assert (reply.problem, reply.headers["Retry-After"]) == ((429, "TOPIC_THROTTLED"), "5")
    assert b'rejected_total{class="bulk",reason="LOAD_SHED"} 2.0' in instant.node.parts.core.metrics.page()


async def test_the_sdk_holds_back_only_the_shed_topic_and_keeps_its_order(instant, tally, monkeypatch):
    monkeypatch.setattr(admission, "SHED_RETRY_MS", 20)
    monkeypatch.setattr("tallymq._produce.batcher.RETRY_MARGIN_S", 20)
    half = await tally.prepare("bulk", "decided under overload")
    found = overload(instant, monkeypatch, policy.Stage.SHED_NORMAL)
    shed = [asyncio.ensure_future(tally.publish("bulk", "x")) for _ in range(20)]
    await asyncio.gather(*(tally.publish("critical", "x") for _ in range(20)), half.commit())
    with pytest.raises(exceptions.LoadShed) as caught:
        await tally.publish("normal", "x", timeout_s=20)
    assert (caught.value.retry_after_s, caught.value.topic, any(each.done() for each in shed)) == (
        0.02,
        "normal",
        False,
    )
    found.stage = policy.Stage.NONE
    assert [receipt.offset for receipt in await asyncio.gather(*shed)] == [*range(1, 21)]


async def test_a_stream_that_ignores_retry_times_is_paused(instant, tally, producers, monkeypatch):
    overload(instant, monkeypatch, policy.Stage.SHED_BULK)
    monkeypatch.setattr(produce, "monotonic", lambda: 0.0)
    pauses, left_s = [], ReadPause.left_s
    monkeypatch.setattr(ReadPause, "left_s", lambda *given: pauses.append(left_s(*given)) or pauses[-1])
    frame = pb.ProduceRequest(publish=pb.PublishRequest(batches=[batch("bulk", bodies("x"), 0, 1)]))
    stream = await producers.open(instant.channel)
    for _ in range(REJECTIONS_PER_S + 1):
        await stream.write(frame)
    await stream.done_writing()
    assert {(await stream.read()).refusal.name for _ in range(REJECTIONS_PER_S + 1)} == {"LOAD_SHED"}
    assert not await stream.read()
    assert (pauses[0], pauses[-1]) == (0, pytest.approx(1 / REJECTIONS_PER_S))


async def test_a_stored_frame_is_answered_again_and_another_leaders_is_redirected(instant, tally):
    identity = pb.FrameIdentity(instance=7, sequence=1)
    await publish(instant, "normal", identity=identity)
    await tally.admin.update_topic("normal", paused=True)
    await publish(instant, "normal", identity=identity)
    assert error_info(await failure(publish(instant, "normal"))).reason == "TOPIC_PAUSED"
    instant.host.lead(instant.node.parts.cluster.topic("normal").queue_shards[0], "node-2")
    assert error_info(await failure(publish(instant, "normal"))).reason == "NOT_LEADER"


async def test_a_nodes_share_of_a_rate_follows_the_queues_that_it_leads(instant):
    await instant.create_topic("wide", 4)
    cluster = instant.node.parts.cluster
    topic = cluster.topic("wide")
    instant.host.lead(max(topic.queue_shards), "node-2")
    assert admission.led_share(cluster, topic) == 1 - topic.queue_shards.count(max(topic.queue_shards)) / 4


async def fetched(through, topic, wait_ms=0, records_max=1):
    request = pb.FetchRequest(consumer_group="g", topic=topic, consumer=1, records_max=records_max, wait_ms=wait_ms)
    return sum(each.count for each in (await through.messaging.Fetch(request, timeout=SECONDS)).deliveries)


async def test_only_backlog_reads_of_topics_that_are_not_critical_are_slowed(instant, tally, monkeypatch):
    for topic in ("critical", "normal"):
        await publish(instant, topic, 9)
    monkeypatch.setattr(pacing, "BACKLOG_PAUSE_S", 3_600)
    overload(instant, monkeypatch, policy.Stage.SLOW_BACKLOG)
    assert [await fetched(instant, "normal") for _ in range(2)] == [1, 1]
    monkeypatch.setattr(pacing, "BACKLOG_AGE_MS", -1)
    assert [await fetched(instant, topic) for topic in ("critical", "critical", "normal", "normal")] == [1, 1, 1, 0]


async def test_a_long_poll_through_a_gateway_gets_a_groups_rate(instant, tally, monkeypatch):
    monkeypatch.setattr("tallymq.service.core.forwarding.poller.WATCH_MS", 60_000)
    now_s = [0.0]
    monkeypatch.setattr(pacing, "monotonic", lambda: now_s[0])
    await publish(instant, "normal", 100)
    await tally.admin.create_group("g", max_rate=10)
    async with linked(instant.node.address) as through:
        assert [await fetched(through, "normal", records_max=100) for _ in range(2)] == [10, 0]
        waiting = asyncio.ensure_future(fetched(through, "normal", 50_000, 100))
        await until(lambda: instant.node.parts.data.consumers.watches.count("g"))
        now_s[0] += 0.5
        assert await waiting == 5


async def test_a_rate_per_minute_holds_over_all_queues_until_another_rate_replaces_it(instant, tally, monkeypatch):
    now_s = [0.0]
    monkeypatch.setattr(pacing, "monotonic", lambda: now_s[0])
    await tally.admin.create_topic("calls", queues=4)
    messages = [broker_pb2.Message(topic="calls", key=str(key)) for key in range(40)]
    await instant.simple.Send(broker_pb2.SendRequest(messages=messages), timeout=SECONDS)
    assert (await tally.admin.create_group("g", max_rate="20/m")).options.max_rate == 1
    assert (await tally.admin.update_group("g", paused=False)).options.max_rate_per_hour == 1_200
    counts = []
    for _ in range(7):
        counts.append(sum(await asyncio.gather(*(fetched(instant, "calls", records_max=9) for _ in range(2)))))
        now_s[0] += 1
    assert counts == [1, 0, 0, 1, 0, 0, 1]

    conflicting = admin_pb2.UpdateGroupRequest(name="g", options={"max_rate": 5, "max_rate_per_hour": 1_200})
    assert error_info(await failure(instant.admin.UpdateGroup(conflicting))).reason == "OUT_OF_RANGE"
    assert (await tally.admin.update_group("g", max_rate=0)).options.max_rate_per_hour is None


async def test_a_topic_on_hold_cannot_fill_the_sdks_send_buffer(instant, tally, monkeypatch):
    monkeypatch.setattr("tallymq._produce.engine.HELD_ITEMS_MAX", 4)
    monkeypatch.setattr(admission, "SHED_RETRY_MS", 30_000)
    overload(instant, monkeypatch, policy.Stage.SHED_BULK)
    held = [asyncio.ensure_future(tally.publish("bulk", "x")) for _ in range(2)]
    accumulators = (await tally._opened()).engine._accumulators.values()
    await until(lambda: sum(len(each) for each in accumulators if each.holds) == len(held))
    await tally.publish("critical", "x")
    with pytest.raises(exceptions.LoadShed):
        await tally.publish("bulk", "x")
    assert all(each.cancel() for each in held)

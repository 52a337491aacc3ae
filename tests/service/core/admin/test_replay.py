"""Pauses, resets, searches and the expiry of groups on a node."""

import pytest
from structlog.testing import capture_logs

from tallymq.proto import FORWARD_KEY, admin_pb2, messaging_pb2
from tallymq.proto.broker_logic import group_options, search
from tallymq.service.controllers import group_expiry
from tallymq.service.core.admin.groups import replay
from tallymq.service.core.consume import presence
from tallymq.txn.queries import lookup
from tests.support.service.consuming import Subscriber, publish
from tests.support.service.publishing import keyed, keys_of_queue, make_ordered_topic
from tests.support.service.running import SECONDS, batch
from tests.support.waiting import until

A, GROUP, TOPIC = admin_pb2, "bank-b", "transfers"
FORWARDED = ((FORWARD_KEY, "leader"),)


async def update(node, name=GROUP, topic="", **options):
    request = A.UpdateGroupRequest(name=name, topic=topic, create=True, options=options)
    await node.admin.UpdateGroup(request, timeout=SECONDS)


@pytest.mark.long
async def test_resuming_and_resetting_wake_a_subscriber(node):
    await node.create_topic(queue_count=4)
    await update(node, paused=True)
    consumer = await Subscriber(node).start()
    for queue in range(4):
        await publish(node, "a", queue=queue, queue_count=4)
    await update(node, paused=False)
    assert await consumer.texts(4) == ["a"] * 4
    await node.admin.ResetGroup(A.ResetGroupRequest(group=GROUP, topic=TOPIC, to=A.RESET_TO_EARLIEST), timeout=SECONDS)
    assert await consumer.texts(4) == ["a"] * 4


async def test_the_retry_of_a_reset_reports_what_its_range_has_left_out(instant, monkeypatch):
    await make_ordered_topic(instant)
    await update(instant)
    (key,) = keys_of_queue(0, 1)
    await instant.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("rows", keyed(key, key))]))
    # The second message overtakes the first, as if it had arrived after the reset's check.
    monkeypatch.setattr(replay, "needs_check", lambda *_: False)
    place = {"group": GROUP, "topic": "rows", "queue": 0}
    await instant.admin.ResetGroup(A.ResetGroupRequest(**place, to=A.RESET_TO_OFFSET, offset=1), timeout=SECONDS)
    request = A.ResetGroupRequest(**place, to=A.RESET_TO_EARLIEST, until_offset=1, reapply=True, request_id="once")
    await instant.admin.ResetGroup(request, timeout=SECONDS)

    retried = await instant.admin.ResetGroup(request, timeout=SECONDS)

    assert [each.overtaken for each in retried.queues] == [1]


async def test_a_search_is_bounded_and_resumes(instant, monkeypatch):
    monkeypatch.setattr(search, "SCANNED_MAX", 4)
    await instant.create_topic(queue_count=1)
    await publish(instant, *"abcdefg")
    request, pages = A.FindMessagesRequest(topic=TOPIC), []
    for request.records_max in (1, 100, 100):
        reply = await instant.admin.FindMessages(request, timeout=SECONDS)
        pages.append(b"".join(each.records.records[0].body for each in reply.deliveries))
        request.offset = reply.next_offset
    assert (pages, reply.next_offset, reply.end_offset) == ([b"a", b"bcde", b"fg"], 7, 7)


@pytest.mark.long
async def test_only_a_group_without_consumers_expires(instant, monkeypatch):
    monkeypatch.setattr(group_options, "EXPIRES_AFTER_MS_MIN", 1)
    monkeypatch.setattr(group_expiry, "INTERVAL_MS", 20)
    monkeypatch.setattr(group_expiry, "SETTLE_MS", 0)
    monkeypatch.setattr(presence, "KEEP_ALIVE_S", 0.02)
    parts = instant.node.parts
    parts.shards.group_expiry._settled_ms = 1
    await instant.create_topic(queue_count=1)
    streams = {}
    for name, metadata in (("subscribed", ()), ("forwarded", FORWARDED)):
        # Neither gives credit.
        streams[name] = instant.messaging.Subscribe(metadata=metadata)
        await streams[name].write(
            messaging_pb2.SubscribeRequest(start={"consumer_group": name, "topic": TOPIC, "consumer": 1})
        )
    poll = instant.messaging.Fetch(
        messaging_pb2.FetchRequest(consumer_group="polling", topic=TOPIC, consumer=1, wait_ms=60_000)
    )

    def groups():
        return {each.name for each in lookup.group_records(parts.cluster.metadata.view, "", 9) if each.info}

    await until(lambda: len(groups()) == 3)
    await update(instant, "plain")
    with capture_logs() as logged:
        for name in ("subscribed", "forwarded", "polling", "paused", "idle"):
            await update(instant, name, expires_after_ms=3_000 if name == "idle" else 2_000, paused=name == "paused")
        await until(lambda: any("expired" in line["event"] for line in logged))
    assert groups() == {"subscribed", "forwarded", "polling", "paused", "plain"}
    for call in (poll, *streams.values()):
        call.cancel()
    await until(lambda: groups() == {"paused", "plain"})

"""Group filters and broadcast reads on one node, through the native and the simple API."""

import asyncio
from contextlib import asynccontextmanager

import grpc
import pytest

from tallymq.proto import admin_pb2, broker_pb2
from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.broker_logic import scanning
from tallymq.proto.broker_logic.filters import Filter
from tallymq.service.core.consume import consumers, delivery, filter_claims, filter_holds, filtering
from tallymq.service.core.consume.groups import ensure_in_metadata
from tallymq.txn.queries import lookup
from tests.service.core.simple.calls import ack, create_topic, message, receive, receive_all, send
from tests.support.service.running import SECONDS, batch, error_info, running
from tests.support.waiting import until


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(filter_claims, "RESERVED_S", 0.05)
    monkeypatch.setattr(filter_claims, "LEAVING_S", 0.05)
    async with running(tmp_path, instant=True, shards="2", retention_interval_ms="100") as started:
        await create_topic(started.admin, queue_count=2)
        yield started


async def failure(call):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_info(caught.value).reason


def publish(node, tags, topic="orders", queue=0, **fields):
    records = [pb.Record(tag=tag, body=b"%d" % number, **fields) for number, tag in enumerate(tags)]
    return node.messaging.Publish(pb.PublishRequest(batches=[batch(topic, records, queue, 2)]), timeout=SECONDS)


def read(node, cursor="", topic="orders", max_messages=1_000, **fields):
    request = broker_pb2.BroadcastRequest(topic=topic, cursor=cursor, max_messages=max_messages, **fields)
    return node.simple.Read(request, timeout=SECONDS)


def numbers(messages):
    return [int(each.body) for each in messages]


async def lag(node):
    queues = (await node.admin.GetGroup(admin_pb2.GetGroupRequest(name="readers"), timeout=SECONDS)).group.queues
    return sum(each.end_offset - each.floor_offset for each in queues)


async def subscribe(node, **fields):
    stream = node.messaging.Subscribe(timeout=SECONDS)
    start = pb.SubscribeStart(consumer_group="readers", topic="orders", consumer=1, **fields)
    await stream.write(pb.SubscribeRequest(start=start))
    await stream.write(pb.SubscribeRequest(credit=pb.Credit(records=100, record_bytes=1 << 20)))
    return stream


async def test_a_long_run_that_does_not_match_is_passed_within_one_poll(node, monkeypatch):
    monkeypatch.setattr(scanning, "SPAN_MAX", 100)
    await publish(node, "a" * 2_000 + "b" + "a" * 500)
    start = await read(node, start_at_earliest=True, tags="b")
    assert numbers(start.messages) == [2_000]
    found = await receive_all(node.simple, 1, tags="b")
    assert numbers(found) == [2_000]
    await ack(node.simple, *found)
    while await lag(node):
        assert await receive(node.simple, tags="b") == []


async def resting(node, monkeypatch, rest_s=600, **fields):
    """Return a subscription that has got message 0, which has the tag b, and whose group has then skipped one."""
    monkeypatch.setattr(filtering, "REST_S", rest_s)
    await publish(node, "b")
    stream = await subscribe(node, **fields)
    delivered = (await stream.read()).delivery
    await publish(node, "a")
    await until(lambda: cursor(node) == 2)
    return stream, delivered


def cursor(node):
    cluster = node.node.parts.cluster
    view = cluster.shard_of_queue(cluster.topic("orders"), 0).view
    return lookup.group_queue(view, "readers", "orders", 0).next_offset


async def test_messages_that_do_not_match_cause_no_lease_until_one_matches(node, monkeypatch):
    stream, _ = await resting(node, monkeypatch, tags="b")
    for _ in range(5):
        await publish(node, "a")
    assert cursor(node) == 2
    await publish(node, "aab")
    assert (await stream.read()).delivery.first_offset == 9
    stream.cancel()


async def test_the_end_of_a_rest_skips_what_has_arrived(node, monkeypatch):
    stream, _ = await resting(node, monkeypatch, rest_s=0.2, tags="b")
    await publish(node, "aaa")
    await until(lambda: cursor(node) == 5)
    stream.cancel()


async def test_a_rest_does_not_delay_a_redelivery(node, monkeypatch):
    stream, first = await resting(node, monkeypatch, tags="b", lease_ms=1_000)
    await publish(node, "a")
    assert (await stream.read()).delivery.first_offset == first.first_offset
    stream.cancel()


async def test_a_rest_does_not_delay_a_consumer_without_the_filter(node, monkeypatch):
    stream, _ = await resting(node, monkeypatch, tags="b")
    await publish(node, "a")
    plain = await subscribe(node)
    assert (await plain.read()).delivery.first_offset == 2
    stream.cancel()
    plain.cancel()


async def test_a_rest_does_not_outlast_its_filter(node, monkeypatch):
    def set_tags(tags):
        update = admin_pb2.UpdateGroupRequest(name="readers", topic="orders", options={"tags": tags})
        return node.admin.UpdateGroup(update, timeout=SECONDS)

    await receive(node.simple)
    await set_tags("b")
    stream, _ = await resting(node, monkeypatch)
    await set_tags("c")
    await publish(node, "c")
    assert (await stream.read()).delivery.first_offset == 2
    stream.cancel()


async def test_a_skipped_message_does_not_block_its_key(node):
    await create_topic(node.admin, "ordered", 1, ordered=True)
    await send(node.simple, *(message(str(n), "ordered", key="k", tag=tag) for n, tag in enumerate("ababa")))
    for expected in (1, 3):
        found = await receive_all(node.simple, 1, "ordered", tags="b")
        assert numbers(found) == [expected]
        await ack(node.simple, *found)


async def test_a_subscriber_keeps_its_filter_until_it_leaves_and_one_without_follows_an_operator(node):
    await publish(node, "ab")
    first = await subscribe(node, tags="b")
    assert numbers((await first.read()).delivery.records.records) == [1]
    fetch = pb.FetchRequest(consumer_group="readers", topic="orders", consumer=2, tags="*")
    update = admin_pb2.UpdateGroupRequest(name="readers", topic="orders", options={"tags": "c"})
    assert await failure(node.messaging.Fetch(fetch)) == "FILTER_CONFLICT"
    assert await failure(node.admin.UpdateGroup(update)) == "FILTER_CONFLICT"
    assert await failure((await subscribe(node, where="n = 1")).read()) == "FILTER_CONFLICT"
    await first.done_writing()
    assert await first.read() is grpc.aio.EOF
    plain = await subscribe(node)
    await publish(node, "acb")
    assert numbers((await plain.read()).delivery.records.records) == [0, 1, 2]
    await node.admin.UpdateGroup(update, timeout=SECONDS)
    await publish(node, "bcb")
    assert numbers((await plain.read()).delivery.records.records) == [1]
    plain.cancel()


async def test_a_poller_keeps_its_filter_between_polls_and_loses_it_later(node, monkeypatch):
    await receive(node.simple, tags="a")
    assert await failure(receive(node.simple, tags="b")) == "FILTER_CONFLICT"
    monkeypatch.setattr(filter_holds, "POLLER_LIVE_S", 0)
    await receive(node.simple, tags="a")
    await publish(node, "ab")
    assert numbers(await receive_all(node.simple, 1, tags="b")) == [1]


async def set_filter(node, tags):
    request = admin_pb2.UpdateGroupRequest(name="readers", topic="orders", options={"tags": tags}, create=True)
    await node.admin.UpdateGroup(request, timeout=SECONDS)


async def stored_filters(node):
    group = (await node.admin.GetGroup(admin_pb2.GetGroupRequest(name="readers"), timeout=SECONDS)).group
    return [(each.options.tags, each.filter_setter) for each in group.topic_options]


def stored_options(node):
    (options,) = lookup.group(node.host.shards[0].view, "readers").options
    return options


async def close(stream):
    await stream.done_writing()
    assert await stream.read() is grpc.aio.EOF


async def started_with_filter(node):
    """Return a subscription that has set the filter `b`."""
    await publish(node, "b")
    stream = await subscribe(node, tags="b")
    await stream.read()
    return stream


async def test_a_filter_that_was_removed_from_a_poller_skips_nothing_and_ends(node, monkeypatch):
    monkeypatch.setattr(filter_holds, "RELEASE_S", 0.01)
    await close(await started_with_filter(node))
    await publish(node, "ab")
    assert numbers(await receive_all(node.simple, 2)) == [0, 1]
    while await stored_filters(node):
        await receive(node.simple)


async def test_a_rolling_deployment_neither_skips_nor_changes_the_filter(node):
    old = await started_with_filter(node)
    version = lookup.group(node.host.shards[0].view, "readers").options_version
    for _ in range(3):
        # The new version is between two polls, and the old one has credit.
        await receive(node.simple)
        await publish(node, "ab")
        assert numbers(await receive_all(node.simple, 2)) == [0, 1]
    assert await stored_filters(node) == [("b", admin_pb2.FILTER_SETTER_CONSUMER)]
    assert lookup.group(node.host.shards[0].view, "readers").options_version == version
    await close(old)


async def test_an_added_filter_applies_once_the_consumers_without_it_have_left(node, monkeypatch):
    monkeypatch.setattr(delivery, "RECHECK_S", 0.01)
    await publish(node, "a")
    old = await subscribe(node)
    await old.read()
    new = await subscribe(node, tags="b")
    await until(lambda: node.node.parts.data.consumers.count() == 2)
    for _ in range(2):
        await publish(node, "ab")
        assert numbers((await old.read()).delivery.records.records) == [0, 1]
    await close(old)
    await publish(node, "ab")
    assert numbers((await new.read()).delivery.records.records) == [1]
    new.cancel()


async def test_a_consumer_with_a_filter_resumes_once_a_poller_without_it_has_stopped(node, monkeypatch):
    monkeypatch.setattr(delivery, "RECHECK_S", 0.01)
    monkeypatch.setattr(filter_holds, "POLLER_LIVE_S", 0.1)
    stream = await started_with_filter(node)
    await receive(node.simple)
    await publish(node, "ab")
    assert numbers((await stream.read()).delivery.records.records) == [1]
    stream.cancel()


@pytest.mark.parametrize("ending", ["ack", pytest.param("expiry", marks=pytest.mark.long)])
async def test_a_poller_without_the_filter_counts_until_its_leases_end(node, monkeypatch, ending):
    monkeypatch.setattr(filter_holds, "POLLER_LIVE_S", 0.01)
    unfiltered = node.node.parts.data.delivery.unfiltered
    await receive(node.simple, tags="b")
    await publish(node, "a")
    (held,) = await receive_all(node.simple, 1, lease_ms=60_000 if ending == "ack" else 2_000)
    await publish(node, "ab")
    assert await receive(node.simple, tags="b", wait_ms=100) == []
    if ending == "ack":
        await ack(node.simple, held)
    await until(lambda: not unfiltered.take_precedence(node.host.shards[0].view, "readers", "orders"))


async def test_a_poller_that_has_met_no_filter_does_not_delay_a_successor_with_one(node, monkeypatch):
    monkeypatch.setattr(filter_holds, "POLLER_LIVE_S", 3_600)
    await receive(node.simple)
    await publish(node, "ab")
    assert numbers(await receive_all(node.simple, 1, tags="b")) == [1]


@pytest.mark.parametrize("is_first", [True, False], ids=["set first", "taken over"])
async def test_an_operators_filter_is_inherited_although_a_consumer_states_it_too(node, is_first):
    if is_first:
        await set_filter(node, "b")
    stream = await started_with_filter(node)
    if not is_first:
        await set_filter(node, "b")
    await close(stream)
    await publish(node, "ab")
    assert numbers(await receive_all(node.simple, 1)) == [1]
    assert await stored_filters(node) == [("b", admin_pb2.FILTER_SETTER_OPERATOR)]


@pytest.mark.parametrize("stated", [{"tags": "a || b"}, {"tags": "*"}, {"tags": "b", "where": "n = 1"}], ids=str)
async def test_a_consumer_whose_filter_differs_from_an_operators_is_refused(node, stated):
    await set_filter(node, "b")
    names = {"consumer_group": "readers", "topic": "orders"}
    reasons = {
        await failure(node.messaging.ClaimFilter(pb.ClaimFilterRequest(**names, **stated))),
        await failure(node.messaging.Fetch(pb.FetchRequest(**names, consumer=2, **stated))),
        await failure((await subscribe(node, **stated)).read()),
        await failure(receive(node.simple, **stated)),
    }
    assert reasons == {"FILTER_CONFLICT"}
    assert await stored_filters(node) == [("b", admin_pb2.FILTER_SETTER_OPERATOR)]


async def test_a_consumer_that_waits_to_change_a_filter_is_refused_once_an_operator_takes_it_over(node, monkeypatch):
    monkeypatch.setattr(filter_claims, "LEAVING_S", SECONDS)
    stream = await started_with_filter(node)
    claims = node.node.parts.admin.groups.filter_claims
    await until(lambda: not claims._locks)
    waiting = asyncio.ensure_future(failure(receive(node.simple, tags="a")))
    await until(lambda: claims._locks)
    await set_filter(node, "b")
    await close(stream)
    assert await waiting == "FILTER_CONFLICT"


async def test_a_consumer_may_state_its_own_filter_once_an_operator_has_cleared_theirs(node):
    for tags in ("b", "*"):
        await set_filter(node, tags)
    await publish(node, "ab")
    assert numbers(await receive_all(node.simple, 1, tags="a")) == [0]


async def test_a_stored_filter_without_a_setter_is_an_operators_until_a_consumer_states_it(node):
    cluster = node.node.parts.cluster
    await ensure_in_metadata(cluster, "readers")
    await cluster.require(cluster.metadata, scanning.filter_update("readers", "orders", Filter("b")))
    assert await stored_filters(node) == [("b", admin_pb2.FILTER_SETTER_OPERATOR)]
    assert await failure(receive(node.simple, tags="a")) == "FILTER_CONFLICT"
    await receive(node.simple, tags="b")
    assert await stored_filters(node) == [("b", admin_pb2.FILTER_SETTER_CONSUMER)]


@pytest.mark.parametrize("deleted", ["group", "topic and group"])
async def test_a_poller_that_has_stopped_does_not_recreate_its_deleted_group(node, monkeypatch, deleted):
    monkeypatch.setattr(filter_holds, "POLLER_LIVE_S", 3_600)
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    monkeypatch.setattr(filter_claims, "HOLD_S", 0.05)
    holds = node.node.parts.core.forwarding.filter_holds
    await receive(node.simple, tags="a")
    ((_, group, _, _),) = holds._holds
    if "topic" in deleted:
        await node.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="orders"), timeout=SECONDS)
        await create_topic(node.admin, queue_count=2)
    await node.admin.DeleteGroup(admin_pb2.DeleteGroupRequest(name=group), timeout=SECONDS)
    await until(lambda: not holds._holds)
    listed = await node.admin.ListGroups(admin_pb2.ListGroupsRequest(), timeout=SECONDS)
    assert not listed.groups
    await publish(node, "ba")
    assert numbers(await receive_all(node.simple, 1, tags="a")) == [1]


async def test_a_filter_whose_topic_is_deleted_during_its_claim_creates_no_group(node, monkeypatch):
    changing = filter_claims.FilterClaims.changing

    @asynccontextmanager
    async def delete_topic_meanwhile(*arguments):
        await node.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="orders"), timeout=SECONDS)
        async with changing(*arguments):
            yield

    monkeypatch.setattr(filter_claims.FilterClaims, "changing", delete_topic_meanwhile)
    assert await failure(receive(node.simple, tags="a")) == "UNKNOWN_TOPIC"
    listed = await node.admin.ListGroups(admin_pb2.ListGroupsRequest(), timeout=SECONDS)
    assert not listed.groups


async def test_a_broadcast_read_waits_pages_by_count_and_size_and_stores_nothing(node):
    await publish(node, "a")
    reply = await read(node)
    waiting = asyncio.ensure_future(read(node, reply.cursor, max_messages=2, wait_ms=20_000))
    await until(lambda: node.node.parts.data.consumers.watches.count("*") == 2)
    await publish(node, "aaa", queue=1)
    reply = await waiting
    assert (numbers(reply.messages), reply.more, reply.messages[0].receipt) == ([0, 1], True, "")
    await send(node.simple, *(message(bytes(size), key="k") for size in (1 << 20, 1 << 20, 5)))
    await send(node.simple, message(bytes(3 << 20), key="k"))
    before, sizes = [shard.applied_index for shard in node.host.shards.values()], []
    while reply.more:
        reply = await read(node, reply.cursor)
        assert len(reply.messages) == 1 or sum(len(each.body) for each in reply.messages) <= 2 << 20
        sizes += [len(each.body) for each in reply.messages]
    assert sorted(sizes) == [1, 5, 1 << 20, 1 << 20, 3 << 20]
    assert [shard.applied_index for shard in node.host.shards.values()] == before


async def test_a_broadcast_holds_no_retention_and_is_told_what_it_missed(node):
    cursor = (await read(node)).cursor
    await publish(node, "aaa")
    await node.admin.UpdateTopic(admin_pb2.UpdateTopicRequest(name="orders", retention_ms=1_000), timeout=SECONDS)
    views = [shard.view for shard in node.host.shards.values()]
    await until(lambda: any((queue := lookup.queue(view, "orders", 0)) and queue.first_offset for view in views))
    reply = await read(node, cursor)
    assert (len(reply.messages), reply.missed, (await read(node, reply.cursor)).missed) == (0, 3, 0)


async def test_a_cursor_is_valid_only_whole_and_for_its_topic(node):
    await create_topic(node.admin, "other")
    cursor = (await read(node)).cursor
    assert (await read(node, cursor + "\n")).cursor
    for call in (read(node, cursor, "other"), read(node, cursor[:-1]), read(node, "\u97e9"), read(node, "A" * 17_000)):
        assert await failure(call) == "ILLEGAL_CURSOR"

"""Large scans yield to the event loop, because a second without heartbeats starts an election."""

import asyncio
from collections.abc import Callable
from types import ModuleType
from typing import Any

import pytest
from msgspec.structs import replace

from tallymq.proto import admin_pb2, relay_pb2
from tallymq.proto import messaging_pb2 as M  # noqa: N812
from tallymq.service.controllers import reconcile
from tallymq.service.controllers.retention import ShardRetention
from tallymq.service.core.admin.groups import group_lags
from tallymq.service.core.admin.topics import handlers as topics
from tallymq.service.core.consume import delivery, member
from tallymq.service.core.queries import replica_queries
from tallymq.service.core.shares import time_slices
from tallymq.service.fronts.grpc import calls
from tallymq.txn.maintenance import trimming
from tallymq.txn.model import keys
from tallymq.txn.model.commands import DeleteGroup, Lease, PutGroup
from tallymq.txn.model.types import Reference
from tallymq.txn.queries import lookup
from tests.support.loop_iterations import most_in_one_iteration
from tests.support.other_node import OtherNode
from tests.support.service.checks import prepare
from tests.support.service.consuming import Subscriber, fetch, publish
from tests.support.service.running import SECONDS, Running
from tests.support.waiting import until

GROUP = PutGroup("bank-b", 3, 30_000, 1_000, 2_000)
GROUPS = 5

Looked = Callable[[ModuleType, str], list[int]]


@pytest.fixture
def looked(monkeypatch: pytest.MonkeyPatch) -> Looked:
    """Count the calls of a module's function, with time slices that fit only one item."""
    monkeypatch.setattr(time_slices, "SLICE_S", 0)

    def count(module: ModuleType, name: str) -> list[int]:
        asked, question = list[int](), getattr(module, name)

        def counted(*arguments: Any) -> Any:
            asked.append(1)
            return question(*arguments)

        monkeypatch.setattr(module, name, counted)
        return asked

    return count


@pytest.mark.parametrize("scans", [1, 3])
async def test_a_short_job_waits_for_one_slice_of_each_long_one(monkeypatch: pytest.MonkeyPatch, scans: int) -> None:
    monkeypatch.setattr(time_slices, "SLICE_S", 0)
    shared, steps = time_slices.SharedTimeSlice(), list[str]()

    async def job(name: str, count: int) -> None:
        for _ in range(count):
            await shared.pause()
            steps.append(name)

    abandoned = asyncio.ensure_future(job("abandoned", 20))
    jobs = asyncio.gather(*(job("scan", 20) for _ in range(scans)), job("read", 1))
    await asyncio.sleep(0)
    abandoned.cancel()
    await asyncio.wait_for(jobs, SECONDS)
    assert steps.index("read") == 1 + scans


async def test_group_positions_are_read_a_few_queues_at_a_time(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    await instant.create_topic(queue_count=40)
    await instant.host.shards[0].propose(GROUP)
    for shard in instant.host.shards:
        request = M.JoinGroupRequest(consumer_group="bank-b", topic="transfers", shard=shard)
        await instant.messaging.JoinGroup(request, timeout=SECONDS)
    monkeypatch.setattr(replica_queries, "POSITIONS_AT_ONCE", 4)
    monkeypatch.setattr(lookup, "CURSORS_AT_ONCE", 4)
    places = looked(lookup, "group_queue")
    asking = instant.admin.GetGroup(admin_pb2.GetGroupRequest(name="bank-b"), timeout=SECONDS)
    assert await most_in_one_iteration(places, asking) == 4
    assert len(places) == 40


async def test_large_requests_that_begin_together_are_parsed_one_at_a_time(instant: Running, looked: Looked) -> None:
    parsed = looked(calls, "decode")
    request = M.RouteRequest(topics=[f"{number:0100}" for number in range(calls.SMALL_REQUEST_BYTES // 50)])
    asked = asyncio.gather(*[instant.messaging.Route(request, timeout=SECONDS) for _ in range(64)])
    assert await most_in_one_iteration(parsed, asked) == 1


async def test_groups_are_compared_on_one_shard_at_a_time(instant: Running, looked: Looked) -> None:
    comparing = instant.node.parts.shards.reconcile
    # Stop the background task, which would do the same work concurrently.
    comparing.stop()
    groups = [replace(GROUP, name=f"group-{number}") for number in range(GROUPS)]
    for group in groups:
        await instant.host.shards[0].propose(group)
    await comparing._compare_all()
    comparing.wake()
    compared = looked(lookup, "group_record")
    assert await most_in_one_iteration(compared, comparing._compare_all()) == GROUPS
    assert len(compared) >= 3 * GROUPS
    for group in groups:
        await instant.host.shards[0].propose(DeleteGroup(group.name))
    await comparing.removal._remove()
    comparing.removal.wake()
    compared.clear()
    assert await most_in_one_iteration(compared, comparing.removal._remove()) == GROUPS
    assert len(compared) >= 3 * GROUPS


async def test_topics_are_reconciled_one_at_a_time_and_seldom_if_unchanged(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    monkeypatch.setattr(reconcile, "SLICE_S", 0)
    comparing, compared = instant.node.parts.shards.reconcile, looked(reconcile, "is_in_sync")
    for number in range(9):
        await instant.create_topic(f"topic-{number}", queue_count=2)
    # At most twice, because creating a queue does not change the topics.
    assert len(compared) <= 9 * 2 * 2
    comparing.stop()
    comparing.wake()
    compared.clear()
    assert await most_in_one_iteration(compared, comparing._compare_all()) == 2
    assert len(compared) == 9 * 2


async def test_the_lag_of_many_groups_is_read_in_slices(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    monkeypatch.setattr(group_lags, "GROUPS_AT_ONCE", 2)
    await instant.create_topic(queue_count=1)
    for text in "ab":
        await publish(instant, text)
    for number in range(GROUPS):
        await instant.messaging.Fetch(fetch(consumer_group=f"group-{number}", records_max=1), timeout=SECONDS)
    lags, places = instant.node.parts.monitors.group_lags, looked(lookup, "visible_ms")
    lags.alarm.stop()
    assert await most_in_one_iteration(places, lags.refresh()) == 2
    assert len(lags.shown) == GROUPS


async def test_the_positions_of_a_queues_groups_are_read_in_slices(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    monkeypatch.setattr(replica_queries, "POSITIONS_AT_ONCE", 2)
    topic = await instant.create_topic(queue_count=1)
    await publish(instant, "a")
    for number in range(GROUPS):
        await instant.messaging.Fetch(fetch(consumer_group=f"group-{number}"), timeout=SECONDS)
    # Stop the background task, which would do the same work concurrently.
    instant.node.parts.shards.retention.stop()
    shard, places = instant.host.shards[topic.queue_shards[0]], looked(trimming, "watermark_of")
    cluster, watermarks = instant.node.parts.cluster, {f"group-{number}": 0 for number in range(GROUPS)}
    asking = asyncio.ensure_future(cluster.query(replica_queries.group_watermarks, shard, topic.topic, 0))
    assert await most_in_one_iteration(places, asking) == 2
    assert await asking == watermarks
    assert await cluster.query_each(replica_queries.group_watermarks, [shard], topic.topic, 0) == (
        {shard.number: watermarks},
        {},
    )


@pytest.mark.parametrize(("turn_s", "answered_at_once"), [(0, 1), (SECONDS, GROUPS)])
async def test_peer_queries_are_answered_in_time_slices_and_only_by_the_leader(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked, turn_s: float, answered_at_once: int
) -> None:
    instant.node.parts.shards.reconcile.stop()
    other, pages = OtherNode(instant), looked(lookup, "group_records")

    async def refusals() -> list[str]:
        found: list[str] = []
        while len(found) < GROUPS:
            said = await other.hears()
            found += [said.query_reply.error] if said.HasField("query_reply") else []
        return found

    def ask() -> asyncio.Future[list[str]]:
        for number in range(GROUPS):
            query = relay_pb2.Query(query=number, shard=1, question="group_page", arguments=b'[""]')
            other.says(relay_pb2.Relay(query=query))
        return asyncio.ensure_future(refusals())

    monkeypatch.setattr(time_slices, "SLICE_S", turn_s)
    answered = ask()
    assert await most_in_one_iteration(pages, answered) == answered_at_once
    assert await answered == [""] * GROUPS
    monkeypatch.setattr(lookup, "group_records", lambda *_: instant.host.lead(1, "node-2") or [])
    assert await ask() == ["", *["NOT_LEADER"] * (GROUPS - 1)]


async def test_groups_are_listed_in_slices_however_many_were_deleted(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    monkeypatch.setattr("tallymq.service.core.admin.groups.handlers.LIMIT_MAX", 2)
    instant.node.parts.shards.reconcile.stop()
    for number in range(9):
        await instant.host.shards[0].propose(replace(GROUP, name=f"group-{number}"))
        if number != 7:
            await instant.host.shards[0].propose(DeleteGroup(f"group-{number}"))
    pages = looked(lookup, "group_records")
    listing = instant.admin.ListGroups(admin_pb2.ListGroupsRequest(), timeout=SECONDS)
    assert await most_in_one_iteration(pages, listing) == 1
    assert [group.name for group in (await listing).groups] == ["group-7"]


async def test_a_scrape_reads_only_the_first_key_of_each_range(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A longer scan of short-lived keys would have to skip the tombstones after it one by one."""
    scans = []
    for shard in instant.host.shards.values():
        whole = shard.view.range
        monkeypatch.setattr(shard.view, "range", lambda *args, whole=whole: scans.append(args) or whole(*args))
    instant.node._metrics.page()
    assert {limit for start, _, limit in scans if start[0] in keys.SEARCHED} == {1}


async def test_new_credit_does_not_rescan_empty_queues(instant: Running, looked: Looked) -> None:
    queues, taken = 100, 10
    await instant.create_topic(queue_count=queues)
    consumer = await Subscriber(instant).start(records=1)
    dispatchers = instant.node.parts.data.delivery._dispatchers
    await until(
        lambda: (
            len(dispatchers) == queues
            and not any(dispatchers[place]["bank-b"]._may_have_messages for place in dispatchers)
        )
    )
    places = looked(lookup, "leasable_max")
    for number in range(taken):
        await publish(instant, str(number), queue_count=queues)
        assert await consumer.texts(1) == [str(number)]
        await consumer.credit(1)
    assert len(places) < queues


async def test_a_backlog_of_single_messages_is_leased_and_read_in_slices(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    monkeypatch.setattr(member, "LEASE_RECORDS_MAX", 16)
    monkeypatch.setattr(delivery, "READ_S_MAX", 0)
    topic = await instant.create_topic(queue_count=1)
    await instant.host.shards[topic.queue_shards[0]].propose(GROUP)
    for number in range(20):
        await publish(instant, str(number))
    read = looked(delivery, "delivery_of")
    assert await most_in_one_iteration(read, instant.messaging.Fetch(fetch(records_max=100))) == 1
    assert len(read) == 20
    leases = [command for shard in instant.host.shards.values() for command in shard.commands if type(command) is Lease]
    assert [lease.records_max for lease in leases] == [16, 16]


async def test_a_batch_whose_records_were_decided_one_by_one_is_read_once(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = await instant.create_topic(queue_count=1)
    half = await prepare(instant, *"abcde")
    for position in range(5):
        handle = M.Handle(shard=half.shard, index=half.index, batch=half.batch, record=position, instance=7, sequence=1)
        await instant.messaging.Commit(M.CommitRequest(producer_group="bank-a", handles=[handle]), timeout=SECONDS)
    shard = instant.host.shards[topic.queue_shards[0]]
    read, references = shard.read, list[Reference]()
    monkeypatch.setattr(shard, "read", lambda reference: (references.append(reference), read(reference))[1])
    reply = await instant.messaging.Fetch(fetch(records_max=100), timeout=SECONDS)
    assert [delivery.count for delivery in reply.deliveries] == [1] * 5
    assert len(references) == 1


async def test_retention_looks_at_one_queue_at_a_time(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    # Stop the background task, which would do the same work concurrently.
    instant.node.parts.shards.retention.stop()
    await instant.create_topic(queue_count=40)
    monkeypatch.setattr("tallymq.service.controllers.retention.SLICE_S", 0)
    trimmed = looked(ShardRetention, "_is_due")
    for shard in instant.host.shards.values():
        retention = ShardRetention(instant.node.parts.cluster, shard, 1_000, 100)
        assert await most_in_one_iteration(trimmed, retention._scan()) <= 1
    assert len(trimmed) == 40


async def test_messages_are_browsed_in_slices_and_as_many_as_fit_however_they_were_decided(
    instant: Running, monkeypatch: pytest.MonkeyPatch, looked: Looked
) -> None:
    monkeypatch.setattr(topics, "BROWSED_AT_ONCE", 2)
    await instant.create_topic(queue_count=1)
    half = await prepare(instant, *["x" * 100] * 9)
    monkeypatch.setattr(topics, "BROWSE_BYTES_MAX", 1_200)
    for position in range(9):
        handle = M.Handle(shard=half.shard, index=half.index, batch=half.batch, record=position, instance=7, sequence=1)
        await instant.messaging.Commit(M.CommitRequest(producer_group="bank-a", handles=[handle]), timeout=SECONDS)
    await publish(instant, "y" * 400)
    pages = looked(lookup, "browse")
    browsing = instant.admin.Browse(admin_pb2.BrowseRequest(topic="transfers"), timeout=SECONDS)
    assert await most_in_one_iteration(pages, browsing) == 1
    found = await browsing
    assert (len(found.deliveries), found.next_offset) == (9, 9)

"""What a node reads for one change, one request or an idle scan does not grow with the other topics and groups."""

import asyncio
from collections import Counter

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.lag import GroupLag
from tallymq.service.controllers import worklist
from tallymq.service.controllers.retention import ShardRetention
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model import keys
from tallymq.txn.model.commands import CreateTopic, DeleteGroup, Lease
from tallymq.txn.model.types import MetadataChanged
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, Running, batch, bodies
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")

OTHERS = 20


@pytest.fixture
async def reads(instant: Running, monkeypatch: pytest.MonkeyPatch) -> Counter[bytes]:
    """Add other topics and groups, and from then on count how often each key is read."""
    found = Counter[bytes]()
    for number in range(OTHERS):
        await instant.host.shards[0].propose(CreateTopic(f"other-{number}", (1,), 3_600_000, 0))
        await instant.host.shards[0].propose(default_group(f"other-{number}"))
    await settle(instant)
    for number in range(OTHERS):
        await consume(instant, f"other-{number}", f"other-{number}")
    for shard in instant.host.shards.values():

        def get(key: bytes, plain=shard.view.get) -> bytes | None:
            found[key] += 1
            return plain(key)

        def scan(start: bytes, end: bytes, limit: int, plain=shard.view.range) -> list[tuple[bytes, bytes]]:
            pairs = plain(start, end, limit)
            found.update(key for key, _ in pairs)
            return pairs

        monkeypatch.setattr(shard.view, "get", get)
        monkeypatch.setattr(shard.view, "range", scan)
    return found


async def settle(node: Running) -> None:
    """Finish the reconciler's work, and stop the periodic scans that would be counted with the test's reads."""
    parts = node.node.parts
    await node.create_topic("last", 1)
    await node.admin.PutGroup(pb.PutGroupRequest(name="last"), timeout=SECONDS)
    parts.shards.reconcile.removal._swept_ms = parts.cluster.now_ms()
    scans = parts.monitors.group_lags, parts.shards.dead_letter_counts, parts.shards.group_expiry
    for each in (
        parts.shards.retention,
        parts.shards.dead_letters,
        parts.shards.reconcile._alarm,
        *(scan.alarm for scan in scans),
    ):
        each.stop()


async def consume(node: Running, group: str, topic: str) -> None:
    """Publish to a topic with one queue on shard 1, and give the group a position there."""
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch(topic, bodies("a"))]), timeout=SECONDS)
    await node.host.shards[1].propose(Lease(group, topic, 0, 1, 1, 1 << 20, 600_000, False))


def of_others(reads: Counter[bytes]) -> list[bytes]:
    return [key for key in reads if b"other-" in key]


async def test_a_topic_and_a_group_come_and_go_without_a_look_at_the_others(
    instant: Running, reads: Counter[bytes]
) -> None:
    cluster = instant.node.parts.cluster
    cluster.topic("other-0")
    reads.clear()
    await instant.create_topic("mine")
    await instant.admin.PutGroup(pb.PutGroupRequest(name="mine"), timeout=SECONDS)
    await instant.admin.DeleteGroup(pb.DeleteGroupRequest(name="mine"), timeout=SECONDS)
    await instant.admin.DeleteTopic(pb.DeleteTopicRequest(name="mine"), timeout=SECONDS)
    assert cluster.topic("other-0")
    assert cluster.find_topic("mine") is None
    assert keys.topic_key("mine") in reads
    assert not of_others(reads)


async def test_a_group_is_described_without_the_queues_of_other_topics(instant: Running, reads: Counter[bytes]) -> None:
    await consume(instant, "last", "other-7")
    reads.clear()
    group = (await instant.admin.GetGroup(pb.GetGroupRequest(name="last"), timeout=SECONDS)).group
    assert [(queue.topic, queue.leased) for queue in group.queues] == [("other-7", 1)]
    assert {*of_others(reads)} <= {keys.topic_key("other-7"), keys.queue_key("other-7", 0)}


@pytest.mark.long
@pytest.mark.parametrize("number", [0, 2, 9, OTHERS - 1])
async def test_a_groups_positions_are_found_without_reading_all_groups_of_a_queue(
    instant: Running, reads: Counter[bytes], monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    monkeypatch.setattr(lookup, "CURSORS_AT_ONCE", 3)
    for each in range(OTHERS):
        await consume(instant, f"other-{each}", "other-5")
    reads.clear()
    group = (await instant.admin.GetGroup(pb.GetGroupRequest(name=f"other-{number}"), timeout=SECONDS)).group
    assert [queue.topic for queue in group.queues] == sorted(["other-5", f"other-{number}"])
    assert sum(key[:1] == keys.CURSORS for key in reads) <= OTHERS + 2 * 3


async def test_a_page_of_groups_reads_no_more_than_it_lists(instant: Running, reads: Counter[bytes]) -> None:
    listed = await instant.admin.ListGroups(pb.ListGroupsRequest(after="m", limit=3), timeout=SECONDS)
    assert len(listed.groups) == len(of_others(reads)) == 3


async def test_counting_dead_letters_reads_no_position_without_any(instant: Running, reads: Counter[bytes]) -> None:
    reply = await instant.admin.GetNode(pb.GetNodeRequest(counts_dead_letters=True), timeout=SECONDS)
    assert reply.report.HasField("dead_letters")
    assert not [key for key in reads if key[:1] == keys.CURSORS]


async def test_retention_reads_a_queues_oldest_message_once_until_it_expires(
    instant: Running, reads: Counter[bytes]
) -> None:
    shard = instant.host.shards[1]
    retention = ShardRetention(instant.node.parts.cluster, shard, 1_000, 100)
    for _ in range(3):
        await retention._scan()
    assert [count for key, count in reads.items() if key[:1] == keys.ENTRIES] == [1] * OTHERS
    later_ms = shard.clock_ms + 3_600_000
    instant.host.now_ms = lambda: later_ms
    await retention._scan()
    retention.alarm.stop()
    assert retention.held == OTHERS


async def test_the_lag_scan_ranks_each_lag_once_and_passes_groups_that_have_caught_up(
    instant: Running, reads: Counter[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    await instant.host.shards[1].propose(Lease("last", "other-0", 0, 1, 1, 1 << 20, 600_000, True))
    compared, is_less, asked, visible_ms = [], GroupLag.__lt__, [], lookup.visible_ms
    monkeypatch.setattr(GroupLag, "__lt__", lambda *both: compared.append(both) or is_less(*both))
    monkeypatch.setattr(lookup, "visible_ms", lambda *each: asked.append(each) or visible_ms(*each))
    lags = instant.node.parts.monitors.group_lags
    await lags.refresh()
    assert len(lags.shown) == len(asked) == OTHERS
    assert len(compared) < OTHERS * OTHERS // 3


async def test_after_a_snapshot_everything_counts_as_changed(instant: Running) -> None:
    metadata, parts = instant.host.shards[0], instant.node.parts
    await instant.admin.PutGroup(pb.PutGroupRequest(name="deleted"), timeout=SECONDS)
    await settle(instant)
    listener, instant.host.listener = instant.host.listener, None
    metadata._apply(CreateTopic("created", (1,), 0, 0), ())
    metadata._apply(DeleteGroup("deleted"), ())
    parts.cluster._topics["gone"] = parts.cluster.topic("last")
    # The host reports changes in the next iteration, and a snapshot has no such reports.
    await asyncio.sleep(0)
    instant.host.listener = listener
    parts.events.effects(0, [MetadataChanged(everything=True)])
    assert parts.cluster.find_topic("gone") is None
    view = instant.host.shards[1].view
    await until(lambda: lookup.queue(view, "created", 0) is not None and lookup.group(view, "deleted") is None)


async def test_a_change_ends_only_the_watches_of_its_topic_or_group(instant: Running) -> None:
    watches, metadata = instant.node.parts.data.consumers.watches, instant.host.shards[0]
    pairs = [("new", "old"), ("old", "new"), ("old", "old")]
    *changed, unchanged = [asyncio.ensure_future(watches.wait(*pair, [0], 30_000)) for pair in pairs]
    await until(lambda: watches.count("old") == 2)
    await metadata.propose(default_group("new"))
    await metadata.propose(CreateTopic("new", (1,), 0, 0))
    await asyncio.gather(*changed)
    assert watches.count("old") == 1
    unchanged.cancel()


def test_a_worklist_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worklist, "NAMES_MAX", 2)
    changes = worklist.Worklist()
    for name in "abcde":
        changes.add(MetadataChanged(groups=(name,)))
    assert changes.take() == MetadataChanged(groups=("a", "b", "c"), everything=True)
    assert changes.take() == MetadataChanged()

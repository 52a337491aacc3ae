"""On a topic without groups, the default retention keeps a committed message until somebody has read it."""

import pytest

from tallymq import AsyncTally
from tallymq._shared.cluster.health import examine
from tallymq.proto import admin_pb2, broker_pb2
from tallymq.service.core import read_marks
from tallymq.service.core.consume import consumers
from tallymq.service.core.read_marks import PAUSE_MS_MAX, STEADY_MS, QueueId, ReadMarks
from tallymq.service.core.upgrade import require_version
from tallymq.txn.model.types import READ_RANGES_VERSION
from tallymq.txn.queries import lookup
from tests.support.cli.answers import NOW_MS, well
from tests.support.ports import free_port
from tests.support.service.mqtt import World
from tests.support.service.retention import SECONDS, TOPIC, first_offset, made, publish
from tests.support.service.running import running
from tests.support.waiting import until

DAY_MS = 86_400_000
QUEUE = QueueId(TOPIC, 1, 0)


async def commit(node, **options):
    async with AsyncTally(f"tally://{node.node.address}", group="bank-a", timeout_s=SECONDS) as tally:
        await (await tally.prepare(TOPIC, "transfer", **options)).commit()


async def scan_after(node, days):
    before = node.host.now_ms
    node.host.now_ms = lambda: before() + days * DAY_MS
    # Retention follows the time of the shard's last entry.
    await publish(node, "later")
    for retention in node.node.parts.shards.retention.values():
        await retention._scan()


async def mirror(source, target):
    request = admin_pb2.CreateMirrorRequest(name="m", servers=[str(source.node.address)], topics=[TOPIC])
    await target.admin.CreateMirror(request, timeout=SECONDS)


def stored(node):
    queues = [lookup.queue(shard.view, TOPIC, 0) for shard in node.host.shards.values()]
    return sum(each.next_offset for each in queues if each is not None)


async def reported(node):
    return [*(await node.admin.GetNode(admin_pb2.GetNodeRequest(), timeout=SECONDS)).report.unreceived_topics]


def read(node, **fields):
    return node.simple.Read(broker_pb2.BroadcastRequest(topic=TOPIC, max_messages=10, **fields), timeout=SECONDS)


async def test_a_receiver_that_starts_late_gets_the_committed_message(instant):
    await made(instant)
    await publish(instant, "plain")
    await commit(instant)
    await scan_after(instant, 8)
    assert first_offset(instant) == 1
    assert await reported(instant) == [TOPIC]

    request = broker_pb2.ReceiveRequest(topic=TOPIC, consumer_group="bank-b", max_messages=1, wait_ms=10_000)
    (message,) = (await instant.simple.Receive(request, timeout=SECONDS)).messages
    assert message.body == b"transfer"
    await instant.simple.Ack(broker_pb2.AckRequest(receipts=[message.receipt]), timeout=SECONDS)
    await scan_after(instant, 0)
    assert first_offset(instant) == 2
    assert await reported(instant) == []


@pytest.mark.parametrize("has_left", [False, True], ids=["deleted", "left"])
async def test_what_the_last_group_has_read_stays_read(instant, monkeypatch, has_left):
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    cluster = instant.node.parts.cluster
    for shard in cluster.led():
        await require_version(cluster, shard, READ_RANGES_VERSION)
    await made(instant)
    await commit(instant)
    request = broker_pb2.ReceiveRequest(topic=TOPIC, consumer_group="reports", max_messages=1, wait_ms=10_000)
    (message,) = (await instant.simple.Receive(request, timeout=SECONDS)).messages
    await instant.simple.Ack(broker_pb2.AckRequest(receipts=[message.receipt]), timeout=SECONDS)
    await commit(instant)
    async with AsyncTally(f"tally://{instant.node.address}", timeout_s=SECONDS) as tally:
        await (tally.admin.leave_topic("reports", TOPIC) if has_left else tally.admin.delete_group("reports"))
    await scan_after(instant, 8)
    assert first_offset(instant) == 1


@pytest.mark.parametrize(
    "settings", [{"retention_ms": DAY_MS}, {"retention_ms": 7 * DAY_MS}, {"retention_bytes": 1 << 30}], ids=str
)
async def test_a_chosen_retention_or_size_deletes_it(instant, settings):
    await made(instant, **settings)
    await commit(instant)
    await scan_after(instant, 8)
    assert first_offset(instant) == 1


@pytest.mark.parametrize("has_read", [True, False], ids=["from the start", "a look at the end"])
async def test_a_broadcast_reader_releases_only_what_it_has_read(instant, has_read):
    await made(instant)
    await commit(instant)
    await read(instant, cursor=(await read(instant, start_at_earliest=has_read)).cursor)
    await scan_after(instant, 8)
    assert first_offset(instant) == int(has_read)


@pytest.mark.parametrize(("where", "has_read"), [("amount IS NULL", True), ("amount > 0", False)])
async def test_a_broadcast_reader_with_a_filter_releases_only_what_it_has_got(instant, where, has_read):
    await made(instant)
    await commit(instant)
    assert len((await read(instant, start_at_earliest=True, where=where)).messages) == int(has_read)
    await scan_after(instant, 8)
    assert first_offset(instant) == int(has_read)
    assert await reported(instant) == ([] if has_read else [TOPIC])


@pytest.mark.parametrize(("tags", "is_released"), [("", True), ("other", False)])
async def test_a_reader_that_only_waits_is_steady_unless_it_has_a_filter(instant, monkeypatch, tags, is_released):
    monkeypatch.setattr(read_marks, "STEADY_MS", 0)
    await made(instant)
    await commit(instant)
    await read(instant, tags=tags)
    await scan_after(instant, 8)
    assert first_offset(instant) == int(is_released)


@pytest.mark.parametrize(("pattern", "is_released"), [("#", True), (f"{TOPIC}/#", True), (f"{TOPIC}/ann/#", False)])
async def test_only_an_mqtt_subscriber_of_the_whole_topic_is_a_reader(tmp_path, monkeypatch, pattern, is_released):
    monkeypatch.setattr(read_marks, "STEADY_MS", 0)
    port = free_port()
    async with running(tmp_path, instant=True, listen_mqtt=f"127.0.0.1:{port}") as node:
        await made(node)
        device = await World(node.node, [port]).subscriber(pattern)
        await commit(node, key="bob")
        await commit(node, key="ann")
        await device.payloads(2 if is_released else 1)
        await scan_after(node, 8)
        device.close()
        assert first_offset(node) == (2 if is_released else 0)
        assert await reported(node) == ([] if is_released else [TOPIC])


async def test_with_a_mirror_each_site_keeps_it_until_it_has_a_receiver_or_a_limit(tmp_path):
    async with (
        running(tmp_path / "paris", instant=True, cluster="paris") as paris,
        running(tmp_path / "tokyo", instant=True, cluster="tokyo") as tokyo,
    ):
        await made(paris)
        await publish(paris, "plain")
        await commit(paris)
        await mirror(paris, tokyo)
        for count in 2, 3:
            # The mirror's second read tells the source that the first messages are stored.
            await until(lambda count=count: stored(tokyo) >= count)
            await publish(paris, "plain")
        for node in paris, tokyo:
            await scan_after(node, 9)
            assert first_offset(node) == 1
            assert await reported(node) == [TOPIC]
            async with AsyncTally(f"tally://{node.node.address}", timeout_s=SECONDS) as tally:
                await tally.admin.update_topic(TOPIC, retention="7d")
            await scan_after(node, 0)
            assert first_offset(node) > 1


async def test_a_mirror_copies_an_explicit_retention_of_seven_days(tmp_path):
    async with (
        running(tmp_path / "paris", instant=True, cluster="paris") as paris,
        running(tmp_path / "tokyo", instant=True, cluster="tokyo") as tokyo,
    ):
        await made(paris, retention_ms=7 * DAY_MS)
        await commit(paris)
        await mirror(paris, tokyo)
        await until(lambda: stored(tokyo))
        await scan_after(tokyo, 9)
        assert first_offset(tokyo) == 1


@pytest.mark.parametrize(("pause_ms", "is_steady"), [(PAUSE_MS_MAX, True), (PAUSE_MS_MAX + 1, False)])
def test_a_steady_reader_releases_the_messages_before_its_start(pause_ms, is_steady):
    now_ms = 0
    marks = ReadMarks(lambda: now_ms)
    while now_ms <= STEADY_MS + pause_ms:
        marks.note(QUEUE, 5, 6)
        now_ms += pause_ms
    assert marks.read(QUEUE) == range(0 if is_steady else 5, 6)


def test_only_reads_without_a_gap_add_up():
    marks = ReadMarks(lambda: 0)
    for start, stop in (8, 9), (0, 2), (2, 4), (6, 7):
        marks.note(QUEUE, start, stop)
    assert marks.read(QUEUE) == range(4)
    marks.forget_deleted(lambda _: None)
    assert not marks.read(QUEUE)


def test_health_names_the_topic():
    cluster = well()
    cluster.answers[1].report.unreceived_topics.append("deposits")
    (finding,) = examine(cluster, {}, NOW_MS).findings
    assert finding.severity == "notice"
    assert "deposits" in finding.message

"""Dead letters are deleted after their retention time or by an operator, who deletes only those that were counted."""

import asyncio
from collections.abc import AsyncIterator
from itertools import count
from pathlib import Path

import grpc
import pytest
from structlog.testing import capture_logs

from tallymq import AsyncTally
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.refusals import Error
from tallymq.service.bootstrap import joining
from tallymq.service.config.loading import load
from tallymq.service.controllers import dead_letters
from tallymq.service.core.admin.groups import handlers as admin_groups
from tallymq.service.core.errors import Refused
from tallymq.txn.model.answers import GroupPosition
from tallymq.txn.model.commands import CompactDeadLetters, Publish, TrimQueue
from tallymq.txn.model.types import Batch, Identity
from tallymq.txn.queries import lookup
from tests.support.service.bootstrapped import MEMBERS
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info, running
from tests.support.waiting import until

A, M = admin_pb2, messaging_pb2
TOPIC, GROUP, QUEUES = "transfers", "bank-b", 4
DAY_MS = 86_400_000


@pytest.fixture
async def instant(tmp_path: Path) -> AsyncIterator[Running]:
    """A node on the instant host whose operator has set a time."""
    async with running(tmp_path, instant=True, dead_letters_kept_ms="14d") as node:
        yield node


async def give_up(node: Running, queue: int, count: int = 1) -> None:
    """Publish messages to a queue one by one, and have the group dead-letter them."""
    for _ in range(count):
        published = M.PublishRequest(batches=[batch(TOPIC, bodies("poison"), queue, QUEUES)])
        await node.messaging.Publish(published, timeout=SECONDS)
        await fail_next(node)


def client(node: Running) -> AsyncTally:
    return AsyncTally(f"tally://{node.node.address}", group="bank-a", timeout_s=SECONDS)


async def give_up_on_transaction(node: Running, body: str = "transfer") -> None:
    """The same for a committed half message."""
    async with client(node) as tally:
        await (await tally.prepare(TOPIC, body)).commit()
    await fail_next(node)


async def fail_next(node: Running, record: int = 0) -> None:
    """Dead-letter one record of the next delivery, and acknowledge the others."""
    wanted = M.FetchRequest(consumer_group=GROUP, topic=TOPIC, consumer=1, wait_ms=60_000)
    (given,) = (await node.messaging.Fetch(wanted, timeout=SECONDS)).deliveries
    where = {"topic": TOPIC, "queue": given.queue, "lease": given.lease}
    place = M.LeasedRange(**where, first_offset=given.first_offset + record, count=1)
    buried = M.NegativeAcknowledgeRequest(consumer_group=GROUP, ranges=[place], dead_letter=True)
    await node.messaging.NegativeAcknowledge(buried, timeout=SECONDS)
    for other in {*range(len(given.records.records))} - {record}:
        done = M.LeasedRange(**where, first_offset=given.first_offset + other, count=1)
        await node.messaging.Acknowledge(M.AcknowledgeRequest(consumer_group=GROUP, ranges=[done]), timeout=SECONDS)


def metric(node: Running, name: str) -> float:
    """Return the sum of a metric's samples."""
    lines = node.node.parts.core.metrics.page().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))


async def shown(node: Running) -> admin_pb2.GetGroupReply:
    return await node.admin.GetGroup(A.GetGroupRequest(name=GROUP), timeout=SECONDS)


async def counted(node: Running) -> dict[int, int]:
    """Return the number of dead letters of each queue that has any."""
    return {each.queue: each.dead_letters for each in (await shown(node)).group.queues if each.dead_letters}


async def delete(node: Running, queue: int, until_time_ms: int = 0) -> tuple[int, int, bool]:
    request = A.DeleteDeadLettersRequest(group=GROUP, topic=TOPIC, queue=queue, until_time_ms=until_time_ms)
    reply = await node.admin.DeleteDeadLetters(request, timeout=SECONDS)
    return reply.deleted, reply.left, reply.more


async def refused(node: Running, queue: int) -> tuple[str, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await delete(node, queue)
    info = error_info(caught.value)
    return info.reason, info.metadata["definite"]


def later(node: Running, by_ms: int) -> None:
    """Advance the shards' clock by `by_ms`."""
    before = node.host.now_ms
    node.host.now_ms = lambda: before() + by_ms


async def look(node: Running) -> None:
    """Run the periodic expiry pass on every led shard."""
    for shard in node.node.parts.shards.dead_letters.values():
        await shard._scan()


async def test_dead_letters_expire(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_letters, "INTERVAL_MS", 50)
    async with running(tmp_path, instant=False, dead_letters_kept_ms="1") as node:
        await node.create_topic(TOPIC, QUEUES)
        await give_up(node, 1, 3)

        def are_gone() -> bool:
            shards = node.host.shards.values()
            return not any(dead_letters.lookup.dead_letter_counts(shard.view, b"", 100)[0] for shard in shards)

        await until(are_gone)


async def test_a_dead_letter_is_kept_for_the_time_that_is_set(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dead_letters, "DROPPED_AT_ONCE", 2)
    await instant.create_topic(TOPIC, QUEUES)
    await give_up(instant, 0, 5)
    later(instant, DAY_MS)
    await give_up(instant, 0)
    await give_up(instant, 1)
    later(instant, 13 * DAY_MS - 60_000)
    await look(instant)
    assert await counted(instant) == {0: 6, 1: 1}
    later(instant, 60_000)
    await look(instant)
    assert await counted(instant) == {0: 1, 1: 1}


async def total(node: Running) -> int:
    return sum((await counted(node)).values())


@pytest.mark.long
async def test_each_expiry_is_announced(instant: Running) -> None:
    await instant.create_topic(TOPIC, QUEUES)
    for queue in range(QUEUES):
        await give_up(instant, queue)
    seen = []
    with capture_logs() as logged:
        for days in (10, 2, 3):
            later(instant, days * DAY_MS)
            await look(instant)
            counts = (metric(instant, f"tallymq_dead_letters_{name}") for name in ("expiring", "expired_total"))
            seen.append((await total(instant), *counts))
    assert seen == [(4, 0, 0), (4, 4, 0), (0, 0, 4)]
    expiries = [each for each in logged if each["event"] == "dead letters expired and were deleted"]
    assert [(each["group"], each["topic"], each["count"]) for each in expiries] == [(GROUP, TOPIC, 1)] * 4


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize(("days", "quiet_hours", "warned_hours"), [(1, 11, 16), (8, 119, 145)])
async def test_a_groups_expiry_is_announced_only_once_it_is_unused(
    instant: Running, days: int, quiet_hours: int, warned_hours: int
) -> None:
    group_expiry = instant.node.parts.shards.group_expiry
    # The test runs the scan that finds the group in use.
    group_expiry.alarm.stop()
    await instant.create_topic(TOPIC, QUEUES)
    await give_up(instant, 0)
    async with client(instant) as tally:
        await tally.admin.update_group(GROUP, expire_after=f"{days}d")

    async def expiring_after(hours: int) -> float:
        later(instant, hours * 3_600_000)
        await look(instant)
        return metric(instant, "tallymq_dead_letters_expiring")

    assert await expiring_after(quiet_hours) == 0
    await group_expiry._scan()
    assert (await expiring_after(quiet_hours), await expiring_after(warned_hours - quiet_hours)) == (0, 1)


async def test_an_explicit_setting_applies_to_transactions_unless_the_group_has_its_own(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, dead_letters_kept_ms="14d") as node, client(node) as tally:
        await node.create_topic(TOPIC, QUEUES)
        await give_up_on_transaction(node)
        await tally.admin.update_group(GROUP, keep_dead_letters="1h")
        group = await tally.admin.update_group(GROUP, topic=TOPIC, keep_dead_letters="forever")
        assert group.options.keep_dead_letters.total_seconds() == 3_600
        await tally.admin.update_group(GROUP, keep_dead_letters="default")
        later(node, 15 * DAY_MS)
        await look(node)
        assert await total(node) == 1
        await tally.admin.update_group(GROUP, topic=TOPIC, keep_dead_letters="default")
        await look(node)
        assert await total(node) == 0


async def test_a_groups_own_time_applies_to_transactions(instant: Running) -> None:
    await instant.create_topic(TOPIC, QUEUES)
    await give_up_on_transaction(instant)
    async with client(instant) as tally:
        await tally.admin.update_group(GROUP, keep_dead_letters="1h")
    later(instant, 3_600_000)
    await look(instant)
    assert await total(instant) == 0


def test_the_default_that_joining_wrote_into_a_file_is_no_explicit_setting(tmp_path: Path) -> None:
    file, members = tmp_path / "tallymq.toml", {"members": MEMBERS}

    def kept_ms(text: str, **options: str) -> int:
        file.write_text(text)
        return load(file, {}, members | options).dead_letters_kept_ms

    assert kept_ms("joins = true\ndead_letters_kept_ms = 1209600000") == 0
    assert kept_ms("joins = true\ndead_letters_kept_ms = 1209600000", dead_letters_kept_ms="14d") == 14 * DAY_MS
    assert kept_ms('joins = true\ndead_letters_kept_ms = "14d"') == 14 * DAY_MS
    assert kept_ms("joins = true\ndead_letters_kept_ms = 60000") == 60_000
    assert kept_ms("dead_letters_kept_ms = 1209600000") == 14 * DAY_MS


@pytest.mark.parametrize(("sent", "written"), [("14d", "14d"), ("1209600000", 1_209_600_000), ("0", 0)])
def test_a_joining_node_writes_a_chosen_time_unlike_the_former_default(sent: str, written: object) -> None:
    assert joining._as_in_file("dead_letters_kept_ms", sent) == written
    chosen = load(None, {}, {"dead_letters_kept_ms": "1209600000"})
    assert chosen.for_new_node("dead_letters_kept_ms") == "14d"


@pytest.mark.long
async def test_a_dead_letter_keeps_only_its_own_record_in_the_log(tmp_path: Path) -> None:
    async with running(tmp_path, instant=False, shards="1") as node, client(node) as tally:
        await node.create_topic(TOPIC, 1)
        topic, shard = node.node.parts.cluster.topic(TOPIC), node.host.shards[0]
        for number in range(3):
            records = bodies("x" * 100_000, f"poison {number}", "y" * 100_000)
            await node.messaging.Publish(M.PublishRequest(batches=[batch(TOPIC, records, 0, 1)]), timeout=SECONDS)
            await fail_next(node, 1)
        before = [(each.message.id, each.message.body) for each in await tally.admin.list_dead_letters(GROUP, TOPIC)]
        await look(node)
        assert len(lookup.needed_bodies(shard.view, 0, 9)) == 3, "the queue still has them, so a copy would not help"
        assert (await node.node.parts.cluster.require(shard, TrimQueue(TOPIC, topic.topic_id, 0, 9, 9))).removed == 3
        await look(node)
        needed = lookup.needed_bodies(shard.view, 0, 9)
        letters = lookup.dead_letters(shard.view, GROUP, TOPIC, 0, -1, 9)
        assert [(each.reference.index, each.reference.length < 20) for each in letters] == [(*needed, True)] * 3
        await look(node)
        assert lookup.needed_bodies(shard.view, 0, 9) == needed
        assert [
            (each.message.id, each.message.body) for each in await tally.admin.list_dead_letters(GROUP, TOPIC)
        ] == before
        await tally.admin.redrive_dead_letters(GROUP, TOPIC)
        async with tally.receive(TOPIC, group=GROUP, limit=3) as messages:
            assert [(each.id, each.body) async for each in messages] == before


async def test_copies_share_their_entry_with_no_publish(tmp_path: Path) -> None:
    async with running(tmp_path, instant=False, shards="1") as node:
        await node.create_topic(TOPIC, 1)
        cluster, shard, batches = node.node.parts.cluster, node.host.shards[0], (Batch(TOPIC, 0, 1, 1, 0, 1, 0),)
        published = [Publish(Identity(1, each, shard.clock_ms + 60_000), "p", "", batches) for each in (1, 2)]
        copies = CompactDeadLetters(GROUP, TOPIC, cluster.topic(TOPIC).topic_id, 0, (0,), batches)
        await asyncio.gather(*[cluster.propose(shard, each, [b"x"]) for each in (published[0], copies, published[1])])
        before, after = lookup.needed_bodies(shard.view, 0, 9)
        assert after == before + 2


async def test_a_large_deletion_pauses_between_commands(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_letters, "DROPPED_AT_ONCE", 1)
    topic = await instant.create_topic(TOPIC, QUEUES)
    await give_up(instant, 0, 5)
    later(instant, 15 * DAY_MS)
    pauses = list[float]()

    async def noted(pause_s: float) -> None:
        pauses.append(pause_s)

    (shard,) = (
        each for each in instant.node.parts.shards.dead_letters.values() if each._shard.number == topic.queue_shards[0]
    )
    monkeypatch.setattr(asyncio, "sleep", noted)
    await shard._scan()
    monkeypatch.undo()
    assert await counted(instant) == {}
    assert sum(pause_s > 0 for pause_s in pauses) == 5


async def test_a_scan_resumes_after_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, with a million places to visit, the pass would restart every second and never reach the last ones."""
    monkeypatch.setattr(dead_letters, "POSITIONS_AT_ONCE", 1)
    async with running(tmp_path, instant=True, shards="2", dead_letters_kept_ms="14d") as node:
        topic = await node.create_topic(TOPIC, QUEUES)
        first, second = (queue for queue, number in enumerate(topic.queue_shards) if number == 1)
        await give_up(node, first)
        await give_up(node, second)
        later(node, 15 * DAY_MS)
        (shard,) = (each for each in node.node.parts.shards.dead_letters.values() if each._shard.number == 1)
        visit, tried = shard._visit, list[int]()

        async def refused_once(seat: GroupPosition) -> int:
            tried.append(seat.queue)
            if tried == [first, second]:
                raise Refused(Error.OVERLOADED)
            return await visit(seat)

        monkeypatch.setattr(shard, "_visit", refused_once)
        with pytest.raises(Refused):
            await shard._scan()
        await give_up(node, first)
        later(node, 15 * DAY_MS)
        await shard._scan()
        assert await counted(node) == {first: 1}
        await shard._scan()
        assert tried == [first, second, second, first]
        assert await counted(node) == {}


async def test_one_shard_is_scanned_per_loop_iteration(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """Shards run their passes at the same times, and a hundred at once would block the loop for half a second."""
    turns, looked = count(), list[int]()

    async def tick() -> None:
        while True:
            now[0] = next(turns)
            await asyncio.sleep(0)

    def look(*_: object) -> tuple[list[GroupPosition], None]:
        looked.append(now[0])
        return [], None

    now = [0]
    monkeypatch.setattr(dead_letters.dead_letters, "positions", look)
    ticking = asyncio.create_task(tick())
    await asyncio.gather(*(shard._scan() for shard in instant.node.parts.shards.dead_letters.values()))
    ticking.cancel()
    assert len(looked) == len({*looked}) >= len(instant.host.shards)


async def test_dead_letters_are_kept_by_default(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True) as node:
        await node.create_topic(TOPIC, QUEUES)
        await give_up(node, 0)
        later(node, 36_500 * DAY_MS)
        await look(node)
        assert await counted(node) == {0: 1}


@pytest.mark.long
async def test_an_operator_deletes_what_was_there_when_it_was_counted(node: Running) -> None:
    await node.create_topic(TOPIC, QUEUES)
    await give_up(node, 2, 3)
    given_up_ms = max(shard.clock_ms for shard in node.host.shards.values())
    await until(lambda: all(shard.clock_ms > given_up_ms + 1 for shard in node.host.shards.values()))
    request = A.DeleteDeadLettersRequest(group=GROUP, topic=TOPIC, queue=2, until_time_ms=1)
    seen = await node.admin.DeleteDeadLetters(request, timeout=SECONDS)
    assert (seen.deleted, seen.left, seen.more) == (0, 3, False)
    await give_up(node, 2)
    assert await delete(node, 2, seen.time_ms) == (3, 1, False)
    assert await delete(node, 2, seen.time_ms) == (0, 1, False)
    assert await delete(node, 2) == (1, 0, False)
    assert await delete(node, 2) == (0, 0, False)
    assert await counted(node) == {}


async def test_a_dead_letter_created_after_the_count_stays(instant: Running) -> None:
    await instant.create_topic(TOPIC, QUEUES)
    await give_up(instant, 0)
    now_ms = instant.host.now_ms() + 1_000
    instant.host.now_ms = lambda: now_ms
    request = A.DeleteDeadLettersRequest(group=GROUP, topic=TOPIC, queue=0, until_time_ms=1)
    seen = await instant.admin.DeleteDeadLetters(request, timeout=SECONDS)
    await give_up(instant, 0)
    assert (seen.left, await delete(instant, 0, seen.time_ms)) == (1, (1, 1, False))


async def test_very_many_are_deleted_by_several_calls(instant: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_groups, "DROPPED_AT_ONCE", 2)
    await instant.create_topic(TOPIC, QUEUES)
    await give_up(instant, 0, 5)
    assert [await delete(instant, 0) for _ in range(3)] == [(2, 3, True), (2, 1, True), (1, 0, False)]


async def test_only_the_shard_leader_deletes_dead_letters(instant: Running) -> None:
    topic = await instant.create_topic(TOPIC, QUEUES)
    await give_up(instant, 0)
    instant.host.lead(topic.queue_shards[0], "node-2")
    assert await refused(instant, 0) == ("NOT_LEADER", "true")
    await look(instant)
    instant.host.lead(topic.queue_shards[0], "node-1")
    assert await counted(instant) == {0: 1}


async def test_dead_letters_expire_on_a_shard_that_was_added_while_the_node_ran(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(dead_letters, "INTERVAL_MS", 10)
    async with running(tmp_path, instant=False, shards="1", dead_letters_kept_ms="1") as node:
        await node.admin.ResizeCluster(A.ResizeClusterRequest(shard_count=2), timeout=SECONDS)
        await until(lambda: 1 in node.host.shards and node.host.shards[1].is_leader)
        topic = await node.create_topic(TOPIC, QUEUES)
        await give_up(node, list(topic.queue_shards).index(1))
        async with asyncio.timeout(SECONDS):
            while await counted(node):  # noqa: ASYNC110 - seen from outside only
                await asyncio.sleep(0.01)

"""A node names the groups that acknowledge nothing, and raises no alarm for a planned wait."""

import pytest

from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2 as messaging
from tallymq.service.controllers import stalled_consumers
from tallymq.service.core.access.authorizer import Action, Authorizer
from tallymq.service.core.admin.groups.rate_limits import RateLimits
from tallymq.service.observability.traffic import PAIRS_MAX, PairCounter
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.types import GroupOptions
from tests.support.service.checks import DAY_MS, Clock
from tests.support.service.metrics import holding, shown
from tests.support.service.running import batch, bodies


async def lease_both(node):
    await node.create_topic(queue_count=1)
    await node.admin.PutGroup(admin.PutGroupRequest(name="bank"))
    await node.messaging.Publish(messaging.PublishRequest(batches=[batch("transfers", bodies("a", "b"), 0, 1)]))
    return await fetch(node)


async def fetch(node):
    request = messaging.FetchRequest(consumer_group="bank", topic="transfers", consumer=1, lease_ms=3_600_000)
    lease = (await node.messaging.Fetch(request)).deliveries[0].lease
    return [messaging.LeasedRange(topic="transfers", lease=lease, first_offset=n, count=1) for n in range(2)]


async def stalled(node):
    await node.node.parts.monitors.group_lags.refresh()
    await node.node.parts.monitors.stalled_consumers.scan()
    return [*(await node.admin.GetNode(admin.GetNodeRequest())).report.stalled_consumers]


@pytest.fixture
async def running_message(instant):
    """The lease of a group's second message, two minutes after the first has failed."""
    clock = Clock(instant)
    instant.node.parts.data.traffic.acknowledged._started_s -= 600
    first, second = await lease_both(instant)
    await instant.messaging.NegativeAcknowledge(
        messaging.NegativeAcknowledgeRequest(consumer_group="bank", ranges=[first], reason="no VAT")
    )
    clock.put(120_000)
    return second


async def test_a_group_is_stalled_with_its_last_error_until_it_acknowledges(instant, running_message):
    (found,) = await stalled(instant)
    assert found == admin.StalledConsumers(group="bank", duration_ms=120_000, topic="transfers", error="no VAT")
    assert shown(instant)["tallymq_group_stalled_seconds"] == [120]

    await instant.messaging.Acknowledge(messaging.AcknowledgeRequest(consumer_group="bank", ranges=[running_message]))

    assert await stalled(instant) == []


async def test_the_error_needs_the_grant_to_browse(instant, running_message, monkeypatch):
    monkeypatch.setattr(Authorizer, "allows", lambda _self, _principal, action, _resource: action is not Action.BROWSE)
    (found,) = await stalled(instant)
    assert found.error == ""


@pytest.mark.parametrize("options", [{"paused": True}, {"max_rate": 1, "max_rate_per_hour": 2}])
async def test_a_paused_or_slowed_group_is_not_stalled(instant, running_message, options):
    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="bank", options=options))
    assert await stalled(instant) == []


async def test_a_group_stalls_only_from_when_its_consumers_are_back(instant, running_message, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(stalled_consumers, "ABSENT_MS_MIN", -1)
        assert await stalled(instant) == []
    assert await stalled(instant) == []


@pytest.mark.long
async def test_a_postponement_raises_no_alarm_even_when_it_ends(instant):
    clock = Clock(instant)
    ranges = await lease_both(instant)
    await instant.messaging.Postpone(messaging.PostponeRequest(consumer_group="bank", ranges=ranges, delay_ms=DAY_MS))
    clock.put(3_600_000)
    assert await stalled(instant) == []
    assert shown(instant)["tallymq_group_lag_seconds"] == [3_600]
    assert shown(instant)["tallymq_group_overdue_seconds"] == [0]

    await instant.admin.RetryMessages(admin.RetryMessagesRequest(group="bank", topic="transfers"))
    await instant.messaging.Fetch(
        messaging.FetchRequest(consumer_group="bank", topic="transfers", consumer=1, lease_ms=3_600_000)
    )
    clock.put(3_630_000)
    await stalled(instant)
    assert holding(instant) == set()

    clock.put(4_600_000)
    await stalled(instant)
    assert holding(instant) == {"TallyMQGroupBehind"}
    records = (await instant.admin.ListAuditRecords(admin.ListAuditRecordsRequest())).records
    assert "retry_messages" in [each.action for each in records]


async def test_a_handler_that_polls_raises_no_alarm_although_each_scan_finds_it_running(instant):
    clock = Clock(instant)
    instant.node.parts.data.traffic.acknowledged._started_s -= 600
    await instant.node.parts.shards.versions.raise_versions()
    ranges = await lease_both(instant)
    for minute in range(1, 18):
        request = messaging.PostponeRequest(consumer_group="bank", ranges=ranges, delay_ms=59_000)
        await instant.messaging.Postpone(request)
        clock.put(minute * 60_000)
        ranges = await fetch(instant)
        assert await stalled(instant) == []

    assert holding(instant) == set()


async def work_on(node, topic, *, acknowledges=True):
    """Let the group lease a new message of a topic."""
    await node.messaging.Publish(messaging.PublishRequest(batches=[batch(topic, bodies("a"), 0, 1)]))
    request = messaging.FetchRequest(consumer_group="bank", topic=topic, consumer=1, lease_ms=3_600_000)
    ranges = [
        messaging.LeasedRange(topic=topic, lease=each.lease, first_offset=each.first_offset, count=1)
        for each in (await node.messaging.Fetch(request)).deliveries[:1]
    ]
    if acknowledges:
        await node.messaging.Acknowledge(messaging.AcknowledgeRequest(consumer_group="bank", ranges=ranges))


@pytest.fixture
async def clock(instant):
    """The clock of a node that has run for a while, and has the topic clicks."""
    instant.node.parts.data.traffic.acknowledged._started_s -= 600
    await instant.create_topic("clicks", queue_count=1)
    return Clock(instant)


async def test_a_stall_is_found_although_the_group_works_on_another_topic(instant, clock, running_message):
    await work_on(instant, "clicks")
    assert [(each.topic, each.error) for each in await stalled(instant)] == [("transfers", "no VAT")]


async def test_a_group_that_stalls_on_two_topics_has_one_entry_and_one_series(instant, clock):
    await lease_both(instant)
    clock.put(10_000)
    await work_on(instant, "clicks", acknowledges=False)
    clock.put(120_000)

    (found,) = await stalled(instant)

    assert (found.topic, found.other_topics) == ("transfers", ["clicks"])
    assert b'tallymq_group_stalled_seconds{group="bank"} 120.0' in instant.node.parts.core.metrics.page()


async def test_a_topic_that_the_groups_consumers_no_longer_read_is_unread_and_not_stalled(instant, clock, monkeypatch):
    presence = instant.node.parts.data.consumers.presence
    await lease_both(instant)
    later_s = presence._now_s() + 400.5
    monkeypatch.setattr(presence, "_now_s", lambda: later_s)
    clock.put(400_000)
    await work_on(instant, "clicks")

    assert await stalled(instant) == []
    (found,) = (await instant.admin.GetNode(admin.GetNodeRequest())).report.unread_topics
    assert (found.group, found.topic, found.duration_ms // 100_000) == ("bank", "transfers", 4)
    assert holding(instant) == {"TallyMQGroupTopicUnread"}

    with presence.present("bank", "transfers"):
        assert await stalled(instant) == []
    assert holding(instant) == set()


async def test_a_handler_may_take_as_long_as_the_lease_of_its_group(instant, clock):
    await lease_both(instant)
    await instant.admin.PutGroup(admin.PutGroupRequest(name="bank", topic="transfers", settings={"lease_ms": 500_000}))
    clock.put(499_000)
    assert await stalled(instant) == []
    clock.put(501_000)
    assert len(await stalled(instant)) == 1


@pytest.mark.long
async def test_a_planned_retry_raises_no_alarm(instant, clock):
    ranges = await lease_both(instant)
    await instant.messaging.NegativeAcknowledge(
        messaging.NegativeAcknowledgeRequest(consumer_group="bank", ranges=ranges, reason="later", delay_ms=3_600_000)
    )
    for after_ms in (120_000, 3_590_000, 3_605_000):
        clock.put(after_ms)
        assert await stalled(instant) == []
        assert holding(instant) == set()


async def test_a_paused_group_is_behind_only_from_when_it_resumes(instant, clock):
    await lease_both(instant)
    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="bank", options={"paused": True}))
    clock.put(3_600_000)
    await stalled(instant)
    (lag,) = (await instant.admin.GetNode(admin.GetNodeRequest())).report.group_lags
    assert (lag.paused, lag.overdue_ms) == (True, 0)

    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="bank", options={"paused": False}))
    clock.put(3_630_000)
    await stalled(instant)
    assert shown(instant)["tallymq_group_overdue_seconds"] == [30]


@pytest.mark.parametrize(("per_hour", "alerts"), [(3, set()), (3_600, {"TallyMQGroupBehind"})])
async def test_a_group_is_behind_only_if_it_stays_below_its_rate_limit(instant, clock, per_hour, alerts):
    instant.node.parts.monitors.group_lags.alarm.stop()
    await lease_both(instant)
    options = {"max_rate": 1, "max_rate_per_hour": per_hour}
    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="bank", options=options))
    for scan in range(1, 6):
        clock.put(scan * 600_000)
        await instant.node.parts.monitors.group_lags.refresh()
    assert holding(instant) == alerts


async def test_a_group_with_a_low_rate_limit_still_stalls(instant, clock):
    await lease_both(instant)
    options = {"max_rate": 1, "max_rate_per_hour": 60}
    await instant.admin.UpdateGroup(admin.UpdateGroupRequest(name="bank", options=options))
    clock.put(121_000)
    assert len(await stalled(instant)) == 1


def test_the_topics_of_a_group_reach_its_limit_together():
    group = GroupInfo("bank", 16, 30_000, 1_000, 1_000, options=(GroupOptions(max_rate=10),))
    limits = RateLimits()
    verdicts = []
    for finished in (0, 30, 40):
        for topic in ("transfers", "clicks"):
            limits.note(group, topic, finished)
        limits.end_scan(elapsed_ms=10_000)
        verdicts.append(limits.is_reached(group, "clicks"))
    assert verdicts == [True, True, False]


def test_a_group_beyond_the_counted_pairs_is_not_taken_for_idle():
    counter = PairCounter(now_s=0)
    for number in range(PAIRS_MAX):
        counter.add((f"g{number}", "t"), 1)
    counter.tick(10)
    assert [counter.pair_idle_s((group, "t"), 100) for group in ("g1", "late")] == [90, 100]

    counter.add(("late", "t"), 1)

    assert counter.pair_idle_s(("late", "t"), 100) == 0

"""One node reports consumer lag, limited to the groups that lag most."""

import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.lag import queue_lag
from tallymq.service.core.admin.groups import group_lags
from tests.support.service.consuming import TOPIC, fetch_as_group
from tests.support.service.metrics import shown_lags
from tests.support.service.running import SECONDS, Running, batch, bodies


async def publish(node: Running, *texts: str) -> None:
    request = messaging_pb2.PublishRequest(batches=[batch(TOPIC, bodies(*texts), 0, 1)])
    await node.messaging.Publish(request, timeout=SECONDS)


async def test_the_metadata_leader_reports_lagging_groups_worst_first(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    await instant.create_topic(TOPIC, 1)
    await publish(instant, "a", "b", "c")
    for group, done in (("done", 3), ("slow", 2), ("slower", 1)):
        await fetch_as_group(instant, group, done)
    assert sorted(await shown_lags(instant)) == [("slow", 1), ("slower", 2)]
    report = (await instant.admin.GetNode(admin_pb2.GetNodeRequest(), timeout=SECONDS)).report
    told = [(lag.group, lag.topic, lag.messages) for lag in report.group_lags]
    assert sorted(told) == [("slow", TOPIC, 1), ("slower", TOPIC, 2)]
    monkeypatch.setattr(group_lags, "SHOWN_MAX", 1)
    assert await shown_lags(instant) == [("slower", 2)]
    instant.host.lead(0, "node-2")
    assert await shown_lags(instant) == []
    instant.host.lead(0, "node-1")
    await instant.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name=TOPIC), timeout=SECONDS)
    assert await shown_lags(instant) == []


async def test_messages_that_were_finished_after_a_slow_one_are_no_lag(instant: Running) -> None:
    await instant.create_topic(TOPIC, 1)
    await publish(instant, "slow", "done", "done", "new")
    request = messaging_pb2.FetchRequest(consumer_group="workers", topic=TOPIC, consumer=2, records_max=1)
    await instant.messaging.Fetch(request, timeout=SECONDS)
    await fetch_as_group(instant, "workers", 2)
    assert await shown_lags(instant) == [("workers", 2)]
    group = (await instant.admin.GetGroup(admin_pb2.GetGroupRequest(name="workers"), timeout=SECONDS)).group
    assert (group.lags[0].messages, queue_lag(group.queues[0])) == (2, 2)

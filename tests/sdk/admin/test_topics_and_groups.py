"""`tally.admin` gives the same results on a node and in memory."""

from datetime import timedelta

import pytest

from tallymq import AsyncTally, ConfigurationError, Retry, Tally, UnknownTopic, exceptions
from tallymq.admin import groups, topics
from tests.support.waiting import until, wait_for


def test_seven_days_are_the_default_retention_only_if_nobody_has_set_them(url, unique_name):
    with Tally(url) as tally:
        assert not tally.admin.create_topic(f"{unique_name}-set", retention="7d").has_default_retention
        assert tally.admin.create_topic(unique_name).has_default_retention
        assert tally.admin.update_topic(unique_name, max_rate=5).has_default_retention
        assert not tally.admin.update_topic(unique_name, retention="7d").has_default_retention


def test_a_topic_is_created_once_described_and_deleted(url, unique_name):
    with Tally(url) as tally:
        topic = tally.admin.create_topic(unique_name, queues=2, order="key", retention="30d", retention_bytes=1 << 30)
        assert (topic.queue_count, topic.order, topic.retention_bytes) == (2, "key", 1 << 30)
        assert topic.retention == timedelta(days=30)
        assert tally.admin.create_topic(unique_name, queues=2, order="key") == topic
        with pytest.raises(exceptions.TopicExists):
            tally.admin.create_topic(unique_name, queues=3)
        tally.publish(unique_name, "x", key="k")
        status = tally.admin.describe_topic(unique_name)
        assert (status.topic, status.messages, len(status.queues)) == (topic, 1, 2)
        assert topic in tally.admin.list_topics()
        changed = tally.admin.update_topic(unique_name, retention_bytes=0)
        assert (changed.retention, changed.retention_bytes) == (timedelta(days=30), None)
        assert [tally.admin.delete_topic(unique_name), tally.admin.delete_topic(unique_name)] == [True, False]
        with pytest.raises(UnknownTopic):
            tally.admin.describe_topic(unique_name)
        assert tally.admin.create_topic(unique_name, queues=1).retention == timedelta(days=7)
        assert tally.publish(unique_name, "no key needed").offset == 0


async def test_a_group_keeps_the_settings_that_are_not_given(url, unique_name):
    async with AsyncTally(url) as tally:
        with pytest.raises(exceptions.UnknownGroup):
            await tally.admin.update_group(unique_name, lease="5s")
        created = await tally.admin.create_group(unique_name, retry=Retry(3, "2s..1m"))
        assert await tally.admin.create_group(unique_name) == created
        await tally.admin.update_group(unique_name, topic="other", retry=Retry(7))
        group = await tally.admin.update_group(unique_name, lease=timedelta(seconds=5))
        assert (group.settings.attempts_max, group.settings.lease) == (3, timedelta(seconds=5))
        assert group.topic_settings["other"].attempts_max == 7
        assert (await tally.admin.describe_group(unique_name)).group == group
        assert unique_name in await tally.admin.list_groups()


async def test_a_deleted_group_starts_again_from_the_beginning(url, unique_name):
    async with AsyncTally(url) as tally:
        await tally.admin.create_topic(unique_name)
        await tally.publish(unique_name, "x")
        for _ in range(2):
            seen = []
            async with AsyncTally(url) as worker:
                worker.consumer(unique_name, group=unique_name)(seen.append)
                await worker.start()
                await until(seen.__len__, "the message")
                with pytest.raises(exceptions.GroupInUse):
                    await tally.admin.delete_group(unique_name)
            while (status := await tally.admin.describe_group(unique_name)).consumers:
                pass
            assert (status.lag, len(status.queues)) == (0, 4)
            assert [await tally.admin.delete_group(unique_name), await tally.admin.delete_group(unique_name)] == [
                True,
                False,
            ]


def test_lists_are_read_page_by_page(monkeypatch):
    monkeypatch.setattr(topics, "PAGE", 2)
    monkeypatch.setattr(groups, "PAGE", 2)
    with Tally("memory://") as tally:
        for name in "dcba":
            tally.admin.create_topic(name)
            tally.admin.create_group(name)
        assert [topic.name for topic in tally.admin.list_topics()] == tally.admin.list_groups() == [*"abcd"]


@pytest.mark.parametrize(
    "options",
    [{"queues": 0}, {"queues": "4"}, {"order": "fifo"}, {"retention": 7}, {"retention": "0s"}, {"retention_bytes": -1}],
    ids=str,
)
def test_an_invalid_argument_is_named(options):
    with Tally("memory://") as tally, pytest.raises(ConfigurationError, match=next(iter(options))):
        tally.admin.create_topic("t", **options)


def test_a_paused_group_receives_nothing_until_it_is_resumed(url, unique_name):
    with Tally(url) as tally:
        tally.admin.create_topic(unique_name, queues=2)
        group = tally.admin.create_group(unique_name, paused=True, expire_after="7d", retry=Retry(3))
        assert (group.options.paused, group.options.expire_after) == (True, timedelta(days=7))
        got = []
        tally.consumer(unique_name, group=unique_name)(got.append)
        tally.publish(unique_name, "x")
        tally.start()
        wait_for("a position", lambda: tally.admin.describe_group(unique_name).lag == 1)
        assert not any(queue.next_offset for queue in tally.admin.describe_group(unique_name).queues)
        group = tally.admin.update_group(unique_name, paused=False)
        assert (group.options.expire_after, group.settings.attempts_max) == (timedelta(days=7), 3)
        wait_for("the message", lambda: got)

"""Purges, and groups that are created in advance, on a node and in memory."""

from datetime import timedelta

import pytest

from tallymq import Tally
from tallymq.exceptions import ConfigurationError


@pytest.fixture
def tally(url, unique_name):
    with Tally(url) as client:
        client.admin.create_group(unique_name, topic=unique_name)
        client.admin.create_topic(unique_name, queues=2)
        yield client


def size_of(tally, name):
    return next(each.size_bytes for each in tally.admin.list_topics(sizes=True) if each.name == name)


def test_a_purge_says_what_groups_lose_and_the_topic_stays_usable(tally, unique_name, caplog):
    for number in range(3):
        tally.publish(unique_name, "junk", key=str(number))
    tally.publish(unique_name, bytes(500), delay=timedelta(hours=1))
    assert tally.admin.purge_topic(unique_name, before="1h ago").messages == 0
    with pytest.raises(ConfigurationError, match="minutes or months"):
        tally.admin.purge_topic(unique_name, before="6M ago")
    preview = tally.admin.purge_topic(unique_name, dry_run=True)
    assert (preview.messages, preview.groups, preview.kept_delayed) == (3, {unique_name: 3}, 1)
    assert tally.admin.purge_topic(unique_name) == preview
    assert size_of(tally, unique_name) >= 500
    assert tally.admin.purge_topic(unique_name, delayed=True, before="1h ago").messages == 0
    assert tally.admin.purge_topic(unique_name, delayed=True, since="1h ago").groups == {unique_name: 1}
    assert size_of(tally, unique_name) == 0
    assert "were purged" in " ".join(tally.admin.trace_message("0", topic=unique_name).unchecked)
    tally.admin.reset_group(unique_name, unique_name, to="1h ago")
    assert "no longer reaches back" in caplog.text
    tally.publish(unique_name, "good")
    assert [each.body for each in tally.receive(unique_name, group=unique_name, limit=1, idle_timeout_s=30)] == [
        b"good"
    ]


def test_a_group_created_in_advance_lags_until_its_first_consumer_starts_at_the_end(tally, unique_name):
    tally.admin.update_topic(unique_name, queues=8)
    for number in range(8):
        tally.publish(unique_name, "old", key=str(number))
    status = tally.admin.describe_group(unique_name)
    assert (status.lag, status.group.held_topics, status.group.topic_options) == (8, (unique_name,), {})
    tally.consumer(unique_name, group=unique_name, start_at="latest")(lambda message: 1 / 0)
    tally.start()
    assert tally.admin.describe_group(unique_name).lag == 0

"""Token buckets and the time to drain, on a virtual clock."""

import pytest

from tallymq.proto.broker_logic import lag, limits
from tallymq.proto.broker_logic.lag import DrainEstimator, GroupLag
from tallymq.txn.model.answers import GroupInfo, TopicInfo
from tallymq.txn.model.types import GroupOptions, TopicOptions


def topic(rate):
    return TopicInfo("t", 1, (0,), 1, 0, False, 0, False, False, TopicOptions(max_rate=rate))


@pytest.mark.parametrize(("share", "frame"), [(1, 1), (0.25, 10), (1, 1_000)])
def test_a_producer_that_obeys_retry_times_gets_the_nodes_share_of_the_rate(share, frame):
    found, limited, now_s, accepted = limits.TopicLimits(), topic(100), 0.0, 0
    while now_s < 100:
        if error := found.error(limited, now_s):
            now_s += error.retry_after_ms / 1_000
        else:
            found.count(limited, share, frame, now_s)
            accepted += frame
    assert 10_000 * share <= accepted <= 10_100 * share + frame


def test_a_new_rate_forgets_the_debt():
    found = limits.TopicLimits()
    found.count(topic(1), 1, 1_000, 0)
    assert (found.error(topic(1), 1).retry_after_ms, found.error(topic(2), 1)) == (limits.RETRY_MS_MAX, None)


def test_a_groups_rate_covers_all_topics_and_a_topics_rate_applies_in_addition():
    group = GroupInfo("g", 1, 1, 1, 1, options=(GroupOptions(max_rate=100), GroupOptions("a", max_rate=10)))
    found, on_a, on_b = limits.GroupLimits(), limits.rates_of(group, "a"), limits.rates_of(group, "b")
    assert found.allowance(on_a, 1, 0) == (10, 0)
    found.count(on_a, 1, 50, 0)
    assert (found.allowance(on_a, 1, 0), found.allowance(on_b, 1, 0)) == ((0, 1), (50, 0))
    found.count(on_a, 1, -45, 0)
    assert found.allowance(on_a, 1, 0) == (5, 0)


@pytest.mark.parametrize("shares", [(1,), (0.5, 0.25, 0.25)])
def test_the_leaders_together_exceed_a_slow_rate_by_at_most_one_message_each(shares):
    group = GroupInfo("g", 1, 1, 1, 1, options=(GroupOptions(max_rate=1, max_rate_per_hour=1_200),))
    rates = limits.rates_of(group, "t")
    delivered = 0
    for share in shares:
        leader = limits.GroupLimits()
        now_s = 0.0
        while now_s < 600:
            count, wait_s = leader.allowance(rates, share, now_s)
            leader.count(rates, share, count, now_s)
            delivered += count
            now_s += wait_s
    assert 200 <= delivered <= 200 + len(shares)


def test_the_time_to_drain_follows_the_recent_trend():
    estimator = DrainEstimator()

    def trend(seconds, messages):
        found = estimator.estimate(GroupLag(0, messages, "g", "t"), seconds * 1_000)
        return "not draining" if found.not_draining else found.drain_ms

    assert [trend(0, 1_000), trend(5, 1_000), trend(15, 4_000)] == [None, "not draining", "not draining"]
    assert [trend(30, 2_500), trend(45, 1_750)] == [25_000, 35_000]
    assert [trend(46 + lag.SAMPLE_AGE_MS_MAX // 1_000, 5), trend(400, 0)] == [None, 0]

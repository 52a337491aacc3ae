"""Messages without a key keep to one shard of each leader at a time, and reach all queues evenly over time."""

from collections import Counter

import pytest

from tallymq.proto.favoured_queues import TURN_MS, favoured_queue

LEADERS = {1: "a", 2: "a", 3: "a", 4: "b", 5: "b", 6: "c"}
SHARDS = (1, 4, 6, 2, 5, 3, 1, 1, 7)
"""Three queues are on shard 1, and shard 7 has no leader."""


def chosen_in(turn):
    return [favoured_queue(queue, SHARDS, LEADERS.get, turn * TURN_MS + queue) for queue in range(len(SHARDS))]


def test_each_leader_keeps_its_messages_and_gets_them_on_one_shard():
    for turn in range(10):
        shards = [SHARDS[queue] for queue in chosen_in(turn)]
        assert [LEADERS.get(shard) for shard in shards] == [LEADERS.get(shard) for shard in SHARDS]
        assert len(set(shards)) == 4


def test_all_queues_get_the_same_share_even_of_an_hourly_job():
    hourly = range(0, 2_000 * 120, 120)
    counts = Counter(queue for turn in hourly for queue in chosen_in(turn))
    assert [counts[queue] for queue in range(len(SHARDS))] == [pytest.approx(2_000, rel=0.15)] * len(SHARDS)


def test_the_choice_is_that_of_the_go_library():
    assert [chosen_in(turn)[3] for turn in range(8)] == [6, 0, 3, 3, 7, 5, 6, 0]

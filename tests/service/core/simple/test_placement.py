"""The messages of a call need as few frames as their keys allow."""

from tallymq._base.records import queue_of_key
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.placement import place
from tallymq.txn.model.answers import TopicInfo

SHARDS = {"a": (0, 1, 2, 3), "b": (2, 3, 4, 5), "c": (3, 2, 3, 2), "wide": (0,) * 1_024}
TOPICS = {name: TopicInfo(name, 1, shards, 0, 0, False, 0, False, False) for name, shards in SHARDS.items()}


def parts_of(messages, spread=0):
    return place(messages, [b"r"] * len(messages), TOPICS, spread)


def test_keyless_messages_use_one_shard_that_all_their_topics_share_and_all_of_its_queues_in_time():
    queues = set()
    for spread in range(100):
        (part,) = parts_of([Message("a"), Message("b"), Message("c"), Message("a")], spread)
        assert part.messages == [0, 3, 1, 2]
        queues.add(part.batches[2].queue)
    assert queues == {0, 1, 2, 3}


def test_only_keyless_messages_avoid_shards_and_only_if_their_topic_has_others():
    def shards_of(message):
        return {place([message], [b"r"], TOPICS, spread, avoided=frozenset({2, 3}))[0].shard for spread in range(50)}

    assert shards_of(Message("a")) == {0, 1}
    assert shards_of(Message("c")) == {2, 3}
    for key in "abcdefgh":
        assert shards_of(Message("a", key=key)) == {queue_of_key(key.encode(), 4)}


def test_keyless_messages_follow_a_keyed_one():
    for key in map(str, range(20)):
        (part,) = parts_of([Message("a"), Message("a", key=key)])
        assert [batch.queue for batch in part.batches] == [queue_of_key(key.encode(), 4)]


def test_a_shard_with_more_queues_than_a_frame_has_batches_gets_several_frames():
    parts = parts_of([Message("wide", key=str(number)) for number in range(1_000)])
    assert [(part.shard, part.number) for part in parts] == [(0, 0), (0, 1), (0, 2)]
    assert [len(part.batches) for part in parts[:2]] == [256, 256]
    assert sorted(index for part in parts for index in part.messages) == list(range(1_000))

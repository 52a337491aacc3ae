"""Which shards the queues of a new topic get."""

import asyncio

import pytest

from tallymq import AsyncTally
from tallymq.proto import admin_pb2
from tests.support.service.running import SECONDS, running


async def shards_of(node, name):
    reply = await node.admin.CreateTopic(admin_pb2.CreateTopicRequest(name=name), timeout=SECONDS)
    return sorted(reply.topic.queue_shards)


async def test_queues_share_a_shard_and_topics_take_turns(tmp_path):
    async with running(tmp_path, instant=True, shards="4", spread_queues="false") as node:
        placed = [await shards_of(node, "first")]
        assert await shards_of(node, "first") == placed[0], "a repeated call takes no turn"
        placed += await asyncio.gather(*(shards_of(node, f"topic-{number}") for number in range(3)))
    assert sorted(placed) == [[shard] * 4 for shard in range(4)]


async def test_a_caller_can_spread_one_topic(tmp_path):
    async with running(tmp_path, instant=True, shards="4", spread_queues="false") as node:
        async with AsyncTally(f"tally://{node.node.address}") as tally:
            await tally.admin.create_topic("wide", spread=True)
        assert await shards_of(node, "wide") == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("settings", "shards"),
    [({"spread_queues": "true"}, {0, 1, 2, 3}), ({"spread_queues": "false", "copies": "3"}, {1, 2, 3})],
)
async def test_the_setting_or_partial_replication_spreads_every_topic(tmp_path, settings, shards):
    async with running(tmp_path, instant=True, shards="4", **settings) as node:
        assert set(await shards_of(node, "orders")) == shards

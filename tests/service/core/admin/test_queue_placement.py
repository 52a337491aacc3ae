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


async def test_the_default_number_of_queues_applies_unless_a_call_names_one_or_wants_priorities(tmp_path):
    async with running(tmp_path, instant=True, shards="4", copies="3", default_queues="6") as node:
        assert await shards_of(node, "orders") == [1, 1, 2, 2, 3, 3]
        async with AsyncTally(f"tally://{node.node.address}") as tally:
            assert (await tally.admin.create_topic("pair", queues=2)).queue_count == 2
            assert len((await tally.admin.create_topic("jobs", priority=True)).queue_shards) == 10


async def test_a_topic_from_another_default_can_be_created_again(tmp_path):
    async with running(tmp_path, instant=True, default_queues="6") as node:
        await node.create_topic("orders", 4)
        assert len(await shards_of(node, "orders")) == 4


async def test_added_queues_use_a_shard_whose_leadership_transfer_begins_during_the_call(tmp_path, monkeypatch):
    async with running(tmp_path, instant=True, shards="4") as node:
        await node.create_topic("orders", 1)
        cluster = node.node.parts.cluster
        catch_up = cluster.catch_up

        async def begin_a_transfer(shard):
            await catch_up(shard)
            node.host.lead(3, "")

        monkeypatch.setattr(cluster, "catch_up", begin_a_transfer)
        request = admin_pb2.UpdateTopicRequest(name="orders", queue_count=4, dry_run=True)
        reply = await node.admin.UpdateTopic(request, timeout=SECONDS)
    assert sorted(reply.topic.queue_shards) == [0, 1, 2, 3]

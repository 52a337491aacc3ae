"""Creating, changing and deleting topics."""

import asyncio

from tallymq.proto import admin_pb2 as pb
from tallymq.txn.model import commands as c
from tests.simulator.swarm.actions import groups, producing
from tests.simulator.swarm.actions.client import ALWAYS, KEYED, PLAIN, RANKED, TENANT, Client, action

QUEUES_MAX = 12


async def _create(client: Client, name: str) -> None:
    settings = {
        "order": pb.TOPIC_ORDER_KEY if name == KEYED else 0,
        "priority": name == RANKED,
        "retention_ms": 1_000 if "retention" in client.world.shape.features else 0,
    }
    await client.admin("CreateTopic", name=name, queue_count={KEYED: 2, PLAIN: 3, RANKED: 1}[name], settings=settings)


@action(ALWAYS, 0.3, c.CreateTopic, c.EnsureQueue, c.PutGroup, c.RaiseVersion)
async def set_up(client: Client) -> None:
    """Create what is missing, as a program does at every start."""
    world = client.world
    if "tenants" in world.shape.features and world.now_us >= world.shape.first_tenant_us:
        await client.attempt(client.admin("CreateTenant", name=TENANT))
    for name in client.world.shape.topics:
        await client.attempt(_create(client, name))
    for name in client.world.shape.groups:
        await client.attempt(client.admin("PutGroup", name=name, settings=groups.settings(client)))


@action("growth", 0.7, c.UpdateTopic)
async def grow(client: Client) -> None:
    topic, _ = await client.queue(client.topic())
    count = (
        len(topic.queue_shards) * client.chance.choice((2, 3)) if topic.ordered_by_key else len(topic.queue_shards) + 1
    )
    if topic.name == RANKED or count <= QUEUES_MAX:
        await client.admin("UpdateTopic", name=topic.name, queue_count=2 if topic.name == RANKED else count)


@action("pauses", 0.3, c.UpdateTopic)
async def pause_topic(client: Client) -> None:
    name = client.topic()
    await client.admin("UpdateTopic", name=name, paused=True)
    await client.pause(1)
    await client.admin("UpdateTopic", name=name, paused=False)


@action("retention", 0.3, c.TrimQueue)
async def change_retention(client: Client) -> None:
    await client.admin("UpdateTopic", name=client.source(), retention_bytes=client.chance.choice((0, 500)))


@action("purges", 3, c.PurgeQueue, c.PurgeDelayed)
async def purge(client: Client) -> None:
    """Count, and a moment later purge what was counted. Sometimes the operator gives up halfway."""
    topic, queue = await client.queue(client.source())
    fields = {"topic": topic.name, "queue": queue, "delayed": client.maybe()}
    if client.maybe(0.3):
        fields["before_time_ms"] = client.world.now_ms - client.chance.randrange(1_500)
    after = (await client.admin("PurgeTopic", dry_run=True, **fields)).start
    for sent in client.ledger.messages.values() if fields["delayed"] else ():
        sent.may_be_cancelled |= sent.topic == topic.name and sent.delivery_time_ms > 0
    while after and client.maybe(0.9):
        await client.pause(0.1)
        after = (await client.admin("PurgeTopic", after=after, **fields)).next


@action("deletion", 0.5, c.DeleteTopic, c.UndeleteTopic, c.ConfirmDelete, c.DropQueue, c.RemoveTopic)
async def delete_topic(client: Client) -> None:
    """Sometimes a transaction begins at the same moment, so that the deletion has to be undone."""
    name = client.topic()

    async def transact() -> None:
        await client.pause(0.015)
        await producing.transact(client, producing.compose(client, 1, name))

    calls = [client.admin("DeleteTopic", name=name), *([transact()] if client.maybe() else [])]
    await asyncio.gather(*map(client.attempt, calls))
    await _create(client, name)

"""Consumers that take leases, and those that consume by offsets."""

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.features.remoting import model as remoting
from tallymq.service.features.remoting.operations import OPERATIONS
from tallymq.service.features.remoting.queues import Queues
from tallymq.txn.model import commands as c
from tallymq.txn.queries import lookup
from tests.simulator.swarm.actions.client import ALWAYS, Client, action
from tests.simulator.swarm.deliveries import BY_OFFSETS, FILTERED, Place

if TYPE_CHECKING:
    from tests.simulator.swarm.world import Swarm

PLENTY = 100


async def _fetch(client: Client, group: str, topic: str, records_max: int, wait_ms: int) -> list[Delivered]:
    options = ConsumerOptions(
        group,
        topic,
        client.chance.randint(1, 3),
        lease_ms=1_000,
        records_max=records_max,
        key_records_max=client.chance.choice((0, 3)) if records_max < PLENTY else PLENTY,
        key_run_max=client.chance.choice((0, 4)) if records_max < PLENTY else 0,
        refund_expired=client.maybe(0.3),
        filter=Filter(FILTERED) if group == FILTERED else None,
    )
    return await client.forwarding.fetch(SYSTEM, options, wait_ms=wait_ms)


def _ranges(deliveries: Sequence[Delivered]) -> tuple[c.LeasedRange, ...]:
    return tuple(
        c.LeasedRange(each.topic, each.queue, each.lease, each.first_offset, each.count) for each in deliveries
    )


@action(ALWAYS, 4, c.Lease, c.Acknowledge, c.NegativeAcknowledge, c.Extend, c.Release)
async def consume(client: Client) -> None:
    await _consume(client, client.chance.choice(client.world.shape.groups))


@action("filters", 2, c.FilteredLease)
async def consume_filtered(client: Client) -> None:
    await _consume(client, FILTERED)


async def _consume(client: Client, group: str) -> None:
    """Settle what was fetched in any way, in part, too late or not at all."""
    chance, broker = client.chance, client.forwarding
    gives_up = "dead letters" in client.world.shape.features
    ends = {
        broker.acknowledge: 6,
        partial(broker.negative_acknowledge, dead_letter=True): 6 * gives_up,
        partial(broker.negative_acknowledge, delay_ms=chance.choice((0, 200))): 1,
        partial(broker.extend, lease_ms=1_500): 1,
        broker.release: 1,
        partial(broker.postpone, delay_ms=200): 1,
    }
    for leased in _ranges(
        await _fetch(client, group, client.source(), chance.choice((2, 10)), chance.choice((0, 300)))
    ):
        await client.pause(1.5 if client.maybe(0.05) else 0.02)
        parts = [leased]
        if leased.count > 1 and client.maybe():
            offsets = range(leased.first_offset, leased.first_offset + leased.count)
            parts = [c.LeasedRange(leased.topic, leased.queue, leased.lease, offset, 1) for offset in offsets]
        for part in parts:
            await chance.choices([*ends], [*ends.values()])[0](SYSTEM, group, (part,))


@action("retries", 1, c.RetryNow)
async def retry_now(client: Client) -> None:
    """Make messages wait for a while, list them, and end their wait."""
    group = client.chance.choice(client.world.shape.groups)
    broker = client.forwarding
    for leased in _ranges(await _fetch(client, group, client.source(), records_max=4, wait_ms=300)):
        await client.chance.choice((broker.postpone, broker.negative_acknowledge))(
            SYSTEM, group, (leased,), delay_ms=1_500
        )
        await client.admin("ListUnfinishedMessages", group=group)
        first_offset = leased.first_offset + client.chance.randrange(leased.count)
        await client.admin(
            "RetryMessages", group=group, topic=leased.topic, queue=leased.queue, first_offset=first_offset
        )


@action("joining", 0.5, c.JoinGroup)
async def join(client: Client) -> None:
    topic, queue = await client.queue(client.topic())
    await client.forwarding.join_group(SYSTEM, client.group(), topic.name, topic.queue_shards[queue])


@action("offsets", 2, c.CommitOffset, c.SendBack, c.LockQueue)
async def consume_by_offsets(client: Client) -> None:
    topic, queue = await client.queue(client.topic())
    call = client.forwarding.call.using(OPERATIONS)
    at = SYSTEM, remoting.Place(BY_OFFSETS, topic.name, topic.topic_id, queue), topic.queue_shards[queue]
    await call(Queues.lock_queue, *at, client.chance.choice("xy"), release=client.maybe(0.3))
    stored, first = await call(Queues.stored_offset, *at)
    start = first if stored is None else stored
    pulled = await call(Queues.pull, *at, remoting.Pull(start, 5, 1 << 20, None, start), 0)
    for delivered in pulled.deliveries:
        if client.maybe(0.4):
            await call(Queues.send_back, *at, delivered.first_offset, level=1, retries_max=client.chance.randrange(2))
    await call(Queues.commit_offset, *at, pulled.next_offset, may_rewind=False)


def unfinished(world: Swarm) -> Iterator[tuple[str, Place]]:
    """Yield each topic and place where a group that has ever consumed the topic is owed a message."""
    models = [log.model for log in world.logs]
    consumed = {(place.group, place.topic_id) for model in models for place in model.places()}
    for model in models:
        for queue in lookup.queues(model.view, "", 0, 1 << 20):
            for group in sorted(group for group, topic_id in consumed if topic_id == queue.topic_id):
                place = model.place(group, queue.topic, queue.queue)
                if any(model.deliveries.owed(place)):
                    yield queue.topic, place


async def drain(client: Client) -> None:
    """Acknowledge all that can be fetched now."""

    async def finish(group: str, topic: str) -> None:
        while found := await _fetch(client, group, topic, PLENTY, 0):
            await client.forwarding.acknowledge(SYSTEM, group, _ranges(found))

    wanted = dict.fromkeys((place.group, topic) for topic, place in unfinished(client.world))
    await asyncio.gather(*(client.attempt(finish(*each)) for each in wanted))

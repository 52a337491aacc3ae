"""A node in this process that may send to one receiver, with the topic `orders` and the group `billing`."""

import asyncio
import json
from contextlib import asynccontextmanager

from tallymq.proto.broker_logic.groups import GroupSettings
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.simple.model import Message
from tallymq.service.features.webhooks.admin import WebhookSettings
from tests.support.operations import admin_of
from tests.support.receiver import SECRET
from tests.support.service.running import SECONDS, running

ANONYMOUS = Principal()
ATTEMPTS = 3


async def eventually(read, holds=bool):
    async with asyncio.timeout(SECONDS):
        while not holds(found := await read()):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return found


class Hooks:
    def __init__(self, node, receiver):
        self.node, self.receiver = node, receiver
        self.admin, self.simple = admin_of(node.node.parts.broker), node.node.parts.core.simple

    async def create(self, name="billing", topic="orders", by=ANONYMOUS, latest=False, **settings):
        given = WebhookSettings(**{"url": self.receiver.url, "secret": SECRET, "timeout_ms": 120_000} | settings)
        await self.admin.webhooks.create_webhook(by, name, given, topic=topic, checks=not topic, start_at_latest=latest)

    async def update(self, by=ANONYMOUS, overlap_ms=None, **settings):
        await self.admin.webhooks.update_webhook(by, "billing", WebhookSettings(**settings), overlap_ms=overlap_ms)
        await self.until_state("active")

    async def publish(self, *values, topic="orders", **fields):
        messages = [Message(topic, json.dumps(each).encode(), **fields) for each in values]
        return (await self.simple.send(SYSTEM, messages)).message_ids

    async def status(self, name="billing"):
        return (await self.admin.webhooks.get_webhook(SYSTEM, name)).status

    async def until_state(self, state, name="billing"):
        return await eventually(lambda: self.status(name), lambda status: status.state == state)

    async def dead_letters(self):
        return (await self.admin.groups.list_dead_letters(SYSTEM, "billing", "orders"))[0]

    async def until_settled(self):
        def is_settled(group):
            return group.queues and all(at.floor_offset == queue.next_offset for queue, at in group.queues)

        await eventually(lambda: self.admin.groups.get_group(SYSTEM, "billing"), is_settled)


@asynccontextmanager
async def webhook_node(folder, receiver, **options):
    async with running(folder, instant=True, **{"webhook_targets": receiver.address} | options) as node:
        hooks = Hooks(node, receiver)
        await node.create_topic("orders", 1)
        policy = GroupSettings(attempts_max=ATTEMPTS, backoff_ms_min=1, backoff_ms_max=1)
        await hooks.admin.groups.put_group(SYSTEM, "billing", policy)
        yield hooks

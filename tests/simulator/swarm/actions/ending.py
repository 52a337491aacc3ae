"""What an operator does at the end of every run."""

import asyncio

from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.simple.model import Message
from tallymq.txn.model import keys
from tallymq.txn.queries import lookup, quotas
from tests.simulator.swarm import catalog
from tests.simulator.swarm.actions import groups
from tests.simulator.swarm.actions.client import ADMINISTRATOR, TENANT, Client
from tests.simulator.watch import Violation

MEASURED_S = 4.0
"""By then every leader has measured its shards, and heard of the others."""


async def check_quota(client: Client) -> None:
    """If the tenant stores more than its quota, it must be refused more, whatever the cluster has been through."""
    if not _full_topics(client):
        return
    await asyncio.sleep(MEASURED_S)
    for topic in _full_topics(client):
        sent = client.ledger.add(topic, "quota", client.world.now_us)
        message = Message(topic, sent.body, sent.key, sent.tag)
        if await client.attempt(client.simple.send(SYSTEM, [message])) and _full_topics(client):
            raise Violation(f"quota: {sent} was stored")


def _full_topics(client: Client) -> list[str]:
    views, tenant = [log.model.view for log in client.world.logs], f"{TENANT}/"
    queues = [each for view in views for each in lookup.queues(view, "", 0, 1 << 20) if each.topic.startswith(tenant)]
    is_full = 0 < quotas.of(views[0], tenant).stored_bytes < sum(queue.record_bytes for queue in queues)
    return sorted({queue.topic for queue in queues}) if is_full else []


async def resume_groups(client: Client) -> None:
    """Resume the groups whose operator died after pausing them."""
    for group in lookup.group_records(client.world.logs[0].model.view, "", 1 << 20):
        if group.info and any(each.paused for each in group.info.options):
            await client.admin("UpdateGroup", name=group.name, options={"paused": False})


async def age_tombstones(client: Client) -> None:
    """Move the wall clocks on, and have the tombstones of deleted groups removed."""
    for node in client.world.nodes.values():
        node.wall_ahead_ms += 3_600_000
    await groups.remove_tombstones(client)


async def delete_everything(client: Client) -> None:
    """Delete all that exists, but for the last administrator."""
    view = client.world.logs[0].model.view
    things = catalog.stored(view) | {
        ("user", key[2:]) for key, _ in view.range(keys.USERS, keys.end_of(keys.USERS), 99)
    }
    for kind in ("mirror", "webhook", "session", "group", "topic", "user", "tenant"):
        for name in sorted(name for of, name in things if of == kind):
            if kind == "session":
                await client.attempt(client.admin("DeleteMqttSession", session_id=name))
            elif name != ADMINISTRATOR.encode():
                await client.attempt(client.admin(f"Delete{kind.title()}", name=name.decode().removesuffix("/")))

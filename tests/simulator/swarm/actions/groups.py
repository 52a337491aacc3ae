"""What operators do to consumer groups: settings, resets, dead letters and deletion."""

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.database_relations import Database
from tallymq.proto.broker_logic.group_claims import Claim
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import QueueTarget, Reset
from tests.simulator.swarm.actions.client import Client, action
from tests.simulator.swarm.deliveries import FILTERED


def settings(client: Client) -> dict[str, int]:
    """Draw a retry policy. Attempts run out only in a run with dead letters."""
    attempts_max = client.chance.choice((1, 3)) if "dead letters" in client.world.shape.features else 1_000
    return {"attempts_max": attempts_max, "lease_ms": 1_000, "backoff_ms_min": 100, "backoff_ms_max": 500}


@action("group settings", 0.4, c.PutGroup, c.PutTopicPolicy)
async def set_policy(client: Client) -> None:
    topic = client.topic() if client.maybe() else ""
    await client.admin("PutGroup", name=client.group(), settings=settings(client), topic=topic)


@action("group settings", 0.3, c.ExpireGroup)
async def let_expire(client: Client) -> None:
    await client.admin("UpdateGroup", name=client.group(), create=True, options={"expires_after_ms": 3_600_000})
    client.world.wake_controllers(lambda parts: [parts.shards.group_expiry])


@action("groups in advance", 1, c.UpdateGroup)
async def create_for_topic(client: Client) -> None:
    """Sometimes the group has no consumer before the run ends."""
    name = client.group() if client.maybe() else "late"
    await client.admin("UpdateGroup", name=name, topic=client.topic(), create=True)


@action("pauses", 0.3, c.UpdateGroup)
async def pause_group(client: Client) -> None:
    name = client.group()
    await client.admin("UpdateGroup", name=name, options={"paused": True})
    await client.pause(1)
    await client.admin("UpdateGroup", name=name, options={"paused": False})


@action("group settings", 0.2, c.UpdateGroup)
async def exclude_and_move(client: Client) -> None:
    """Let two databases run side by side, and then give the group to one of them."""
    group = client.group()
    topic = client.topic()
    tokens = {Database("sqlite", name, name * 32): b"" for name in "12"}
    for database in [*tokens] * 3:
        verdict = await client.simple.claim_group(SYSTEM, topic, group, Claim(database, token=tokens[database]), 0)
        tokens[database] = verdict.token
    await client.admin("MoveGroup", group=group, database=client.chance.choice("12") * 32)


@action("filters", 0.5, c.UpdateGroup)
async def take_over_filter(client: Client) -> None:
    """Set the filter that the consumers state, which makes it an operator's."""
    await client.admin("UpdateGroup", name=FILTERED, topic=client.topic(), options={"tags": FILTERED})


@action("deletion", 0.2, c.DeleteGroup, c.DropGroup)
async def delete_group(client: Client) -> None:
    """The group "late" has no consumers. The others are usually refused."""
    await client.admin("DeleteGroup", name=client.group() if client.maybe() else "late")


@action("deletion", 0.5, c.DeleteGroup, c.DropGroup)
async def delete_and_return(client: Client) -> None:
    """Skip the check for consumers, as if they had returned just after it."""
    leaves_mirrors = client.maybe(0.3)
    await client.propose(c.DeleteGroup(client.group(), leaves_mirrors))


@action("deletion", 2, c.ForgetGroups)
async def remove_tombstones(client: Client) -> None:
    client.world.wake_controllers(lambda parts: [parts.shards.reconcile.tombstones])


@action("departures", 0.5, c.LeaveTopic)
async def leave_topic(client: Client) -> None:
    """The group "late" has no consumers. The others are usually refused."""
    await client.admin("LeaveTopic", group=client.group() if client.maybe() else "late", topic=client.source())


@action("departures", 0.7, c.LeaveTopic, c.CopyDeparture)
async def leave_and_return(client: Client) -> None:
    """Skip the check for consumers, as if they had returned just after it."""
    await client.propose(c.LeaveTopic(client.group(), client.source()))


@action("departures", 0.3, c.BeginReset)
async def start_group(client: Client) -> None:
    """It is usually refused, because the other group has consumers."""
    like = client.chance.choice(client.world.shape.groups)
    await client.admin("StartGroup", group="late", topic=client.topic(), like=like)


@action("departures", 2, c.BeginReset, c.CopyPosition)
async def start_while_reading(client: Client) -> None:
    """Skip the checks, as if consumers of both groups had come just after them."""
    group, like = client.chance.sample((*client.world.shape.groups, "late"), 2)
    topic, _ = await client.queue(client.topic())
    start = Reset(topic.name, f"like {like}", "", str(client.chance.getrandbits(64)), False, 0, 0, like=like)
    targets = tuple(QueueTarget(queue, 0) for queue in range(len(topic.queue_shards)))
    await client.propose(c.BeginReset(group, topic.topic_id, start, targets))


@action("resets", 1.2, c.BeginReset, c.ResetQueue, c.ReapplyRange, c.EndReset)
async def reset(client: Client) -> None:
    topic, queue = await client.queue(client.source())
    to = client.chance.choice((pb.RESET_TO_EARLIEST, pb.RESET_TO_LATEST, pb.RESET_TO_TIME))
    fields = {"time_ms": client.world.now_ms - client.chance.randrange(3_000)} if to == pb.RESET_TO_TIME else {}
    fields |= {"queue": queue} if client.maybe(0.3) else {}
    if client.maybe():
        fields["reapply"] = True
        fields["until_time_ms"] = client.world.now_ms if client.maybe(0.5) else 0
        fields["include_overtaken"] = bool(fields["until_time_ms"]) and client.maybe()
    await client.admin("ResetGroup", group=client.group(), topic=topic.name, to=to, **fields)


@action("dead letters", 1.5, c.RedriveDeadLetters, c.DiscardDeadLetters)
async def remove_dead_letters(client: Client) -> None:
    """Redrive or discard them, page by page."""
    method = (
        client.chance.choice(("RedriveDeadLetters", "RedriveUnlessOvertaken"))
        if client.maybe(0.7)
        else "DiscardDeadLetters"
    )
    fields, after = {"group": client.group(), "topic": client.source(), "limit": client.chance.choice((2, 100))}, b""
    if method == "RedriveDeadLetters":
        fields["include_overtaken"] = True
    while after := (await client.admin(method, after=after, **fields)).next:
        await client.pause(0.2)


@action("dead letters", 0.5, c.DropDeadLetters)
async def delete_old_dead_letters(client: Client) -> None:
    topic, first = await client.queue(client.topic())
    fields = {"group": client.group(), "until_time_ms": client.world.now_ms - client.chance.choice((0, 500))}
    for queue in range(first + 1):
        await client.admin("DeleteDeadLetters", topic=topic.name, queue=queue, **fields)


@action("retention", 1, c.CompactDeadLetters)
async def scan_dead_letters(client: Client) -> None:
    client.world.wake_controllers(lambda parts: parts.shards.dead_letters.values())


@action("redelivery", 0.7, c.Redeliver)
async def redeliver(client: Client) -> None:
    topic, queue = await client.queue(client.topic())
    named = {"topic": topic.name, "topic_id": topic.topic_id, "queue": queue, "include_overtaken": client.maybe()}
    await client.admin(
        "RedeliverMessages", group=client.group(), offsets=sorted(client.chance.sample(range(12), 4)), **named
    )

"""Plans the removal of a topic, a group, its position on a topic, or its dead letters. The caller makes the calls."""

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from tallymq._base.formats import counted
from tallymq._shared.impacts import Impact
from tallymq.proto import admin_pb2 as pb


class Deletion(NamedTuple):
    """A deletion's plan, in sentences and in numbers."""

    lines: list[str]
    impact: Impact


def topic_deletion(reply: pb.GetTopicReply, dead_letters: int | None) -> Deletion:
    """Plan a topic's deletion. `dead_letters` are those of all its groups, or None if they cannot be counted."""
    topic = reply.topic
    messages = sum(q.next_offset - q.first_offset - q.redriven + q.delayed + q.held for q in topic.queues)
    amount = f"{'At least ' if reply.missing_shards else ''}{counted(messages, 'message')}"
    letters = "Its dead letters cannot be counted now, and"
    if dead_letters is not None:
        letters = counted(dead_letters, "dead letter")
    lines = [
        f"{amount} in {counted(len(topic.queue_shards), 'queue')} will be deleted for good.",
        f"{letters} will be deleted too. Every group loses its position on this topic.",
    ]
    if in_doubt := sum(queue.in_doubt for queue in topic.queues):
        lines.append(f"The deletion is rejected while the topic has {counted(in_doubt, 'transaction')} in doubt.")
    # The id tells the topic from a later one of the same name.
    basis = (topic.id, bool(reply.missing_shards), dead_letters is None)
    return Deletion(lines, Impact(basis, rising={"messages": messages, "dead letters": dead_letters or 0}))


async def group_deletion(reply: pb.GetGroupReply, unread_on: Callable[[str], Awaitable[int | None]]) -> Deletion:
    """Plan a group's deletion. `unread_on` makes the dry run of leaving a topic, or returns None if it is refused."""
    group = reply.group
    dead_letters = Counter[str]()
    for queue in group.queues:
        dead_letters[queue.topic] += queue.dead_letters
    unfinished = 0
    for lag in group.lags:
        # A lag includes what was redriven for other groups, until this group has passed it.
        unread = await unread_on(lag.topic) if lag.messages else 0
        unfinished += lag.messages if unread is None else unread
    topics = sorted({*dead_letters, *(each.topic for each in group.topic_options)})
    messages = counted(unfinished, "unfinished message")
    lines = [
        f"Its position on {counted(len(topics), 'topic')} is forgotten, with {messages}.",
        f"{counted(dead_letters.total(), 'dead letter')} will be deleted for good.",
    ]
    if reply.missing_shards:
        lines.append(f"These counts leave out {counted(len(reply.missing_shards), 'shard')} without a leader.")
    if group.consumers:
        lines.append(f"The deletion is rejected until you stop its {counted(group.consumers, 'consumer')}.")
    counts = {f"dead letters on {topic}": count for topic, count in dead_letters.items()}
    return Deletion(lines, Impact((topics, bool(reply.missing_shards)), counts, {"unfinished messages": unfinished}))


def departure_impact(unread: int, dead_letters: int) -> Impact:
    """Return the impact of a group's departure from a topic."""
    return Impact(counts={"dead letters": dead_letters}, rising={"unread messages": unread})


def dead_letters_impact(selected: int, overtaken: int) -> Impact:
    """Return the impact of redriving or deleting the dead letters up to a fixed time. New messages overtake more."""
    return Impact(counts={"dead letters": selected}, rising={"overtaken dead letters": overtaken})

"""Plans a purge, queue by queue, and puts the plan into words. The caller makes the calls."""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tallymq._base.formats import counted
from tallymq._shared.impacts import Impact
from tallymq.proto import admin_pb2 as pb

Call = Callable[[pb.PurgeTopicRequest], Awaitable[pb.PurgeTopicReply]]
Progress = Callable[[int], object]
"""Gets the number of messages so far, after each call."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicPurge:
    """What a purge has removed, or would remove.

    Attributes:
        topic: The topic.
        delayed: Whether the purge is of delayed messages instead of visible ones.
        messages: How many messages. After a lost reply or a change of leader, more may have been removed.
        groups: How many of those each group had not finished beforehand, including any that its filter would skip.
        has_hidden_groups: Whether groups are left out: you may not describe them, or a queue has over 1,000.
        kept_in_doubt: Transactions in doubt, which stay.
        kept_held: Decided messages that wait behind those transactions, and stay too.
        kept_delayed: Delayed messages that stay.
        kept_undated: Those of them without a reliable time: they predate 0.5.0, or a step back of the shard's time.

    Example:
        purge = tally.admin.purge_topic("transfers", before="1h ago", dry_run=True)
        print(purge.messages, purge.groups)
    """

    topic: str
    delayed: bool
    messages: int
    groups: dict[str, int]
    has_hidden_groups: bool
    kept_in_doubt: int
    kept_held: int
    kept_delayed: int
    kept_undated: int


class PurgePlan(NamedTuple):
    """The result of a dry run, and the requests that purge what it counted and nothing newer.

    `dead_letters` are those of all groups on the topic, which a purge keeps.
    """

    preview: TopicPurge
    requests: list[pb.PurgeTopicRequest]
    topic_id: int
    dead_letters: int

    @property
    def impact(self) -> Impact:
        """What the purge deletes, and what each group loses."""
        purge = self.preview
        losses = {f"unfinished messages of {group}": count for group, count in purge.groups.items()}
        return Impact((self.topic_id, purge.has_hidden_groups), {"messages": purge.messages, **losses})


async def plan_purge(
    call: Call, topic: pb.Topic, before_ms: int, since_ms: int, *, delayed: bool, progress: Progress = lambda _: None
) -> PurgePlan:
    """Count what a purge would remove. A time of 0 selects all messages."""
    requests = [
        pb.PurgeTopicRequest(
            topic=topic.name, queue=queue, delayed=delayed, before_time_ms=before_ms, since_time_ms=since_ms
        )
        for queue in range(len(topic.queue_shards))
    ]
    return await _count(call, topic, requests, progress, delayed=delayed)


async def plan_purge_again(call: Call, topic: pb.Topic, planned: Sequence[pb.PurgeTopicRequest]) -> PurgePlan:
    """Count what the requests of an earlier plan for this topic would remove now."""
    by_queue = {each.queue: each for each in planned}
    # The other queues stay as they are, so their request selects nothing. It still finds their groups.
    requests = [
        by_queue.get(queue) or pb.PurgeTopicRequest(topic=topic.name, queue=queue, before_time_ms=1)
        for queue in range(len(topic.queue_shards))
    ]
    return await _count(call, topic, requests, lambda _: None, delayed=planned[0].delayed)


async def _count(
    call: Call, topic: pb.Topic, requests: Sequence[pb.PurgeTopicRequest], progress: Progress, *, delayed: bool
) -> PurgePlan:
    counted_messages = 0
    dead_letters = 0
    replies: list[pb.PurgeTopicReply] = []
    planned = []
    for request in requests:
        trial = pb.PurgeTopicRequest(dry_run=True)
        trial.MergeFrom(request)
        parts = []
        async for reply in purge_parts(call, trial):
            parts.append(reply)
            counted_messages += reply.messages
            progress(counted_messages)
        replies += parts
        dead_letters += parts[0].dead_letters
        if any(part.messages or part.redriven for part in parts):
            trial.dry_run = False
            trial.after = parts[0].start
            planned.append(trial)
    return PurgePlan(_preview(topic, replies, delayed=delayed), planned, topic.id, dead_letters)


async def purge_parts(call: Call, request: pb.PurgeTopicRequest) -> AsyncIterator[pb.PurgeTopicReply]:
    """Repeat a request until its queue is done, and yield each reply."""
    while True:
        reply = await call(request)
        yield reply
        if not reply.next:
            return
        request.after = reply.next


def remarks_on(purge: TopicPurge, delayed_option: str) -> list[str]:
    """Return what a purge's counts leave out, and what stays. `delayed_option` is how to select delayed messages."""
    remarks = []
    if purge.has_hidden_groups:
        remarks.append("Other groups may lose messages too: you may not describe them, or there are too many.")
    if purge.kept_in_doubt:
        held = f", and {counted(purge.kept_held, 'message')} behind those" if purge.kept_held else ""
        remarks.append(f"The topic keeps {counted(purge.kept_in_doubt, 'transaction')} in doubt{held}.")
    if purge.kept_delayed:
        advice = "" if purge.delayed else f" To purge those, use {delayed_option}."
        remarks.append(f"The topic keeps {counted(purge.kept_delayed, 'delayed message')}.{advice}")
    if purge.kept_undated:
        remarks.append(f"For {purge.kept_undated:,} of them, no time is known. A purge without times removes those.")
    return remarks


def _preview(topic: pb.Topic, replies: list[pb.PurgeTopicReply], *, delayed: bool) -> TopicPurge:
    messages = sum(reply.messages for reply in replies)
    # Count what is finished, because a group loses all messages of the queues on which it has no position yet.
    finished = Counter[str]()
    for reply in replies:
        for loss in reply.groups:
            finished[loss.group] += reply.messages - loss.messages
    return TopicPurge(
        topic=topic.name,
        delayed=delayed,
        messages=messages,
        groups={group: messages - count for group, count in sorted(finished.items())},
        has_hidden_groups=any(reply.has_hidden for reply in replies),
        kept_in_doubt=sum(queue.in_doubt for queue in topic.queues),
        kept_held=sum(queue.held for queue in topic.queues),
        kept_delayed=max(sum(queue.delayed for queue in topic.queues) - (messages if delayed else 0), 0),
        kept_undated=sum(reply.undated for reply in replies),
    )

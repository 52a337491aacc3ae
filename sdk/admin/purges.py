"""The method of `tally.admin` that purges a topic."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from typing import NamedTuple

from tallymq._base import times
from tallymq._base.records import check_name
from tallymq._transport.attempts import ACTS_AGAIN, forbid_repeat
from tallymq.admin._calls import Caller, built, operation
from tallymq.admin._reading import result
from tallymq.exceptions import TallyError
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Time


@result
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
    """The result of a dry run, and the requests that purge what it counted and nothing newer."""

    preview: TopicPurge
    requests: list[pb.PurgeTopicRequest]


class PurgeOperations(Caller):
    """Purging."""

    @operation
    async def purge_topic(
        self,
        name: str,
        *,
        before: Time | None = None,
        delayed: bool = False,
        since: Time | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> TopicPurge:
        """Remove a topic's messages for good, even those that its groups have not finished.

        The topic, its groups and grants, its transactions in doubt and its dead letters stay. So do the messages that
        arrive during the purge.

        Args:
            name: The topic.
            before: Only messages that became visible before this `Time`; with `delayed`, were published before it.
            delayed: Remove messages that wait for their delivery time, instead of visible ones.
            since: With `delayed`: only messages that were published at or after this `Time`.
            dry_run: Count, and change nothing.
            timeout_s: Overrides the client's timeout, for each part of the purge.

        Returns:
            How many messages were removed, what each group lost, and what stays.

        Raises:
            ConfigurationError: A time is invalid, or ambiguous like `6M ago`.
            UnknownTopic: There is no such topic.
            OutOfRange: A time is in the future, or `since` is given without `delayed`.

        Example:
            print(tally.admin.purge_topic("transfers", before="1h ago", dry_run=True).groups)
        """
        plan = await self._plan_purge(name, before, since, timeout_s, delayed=delayed)
        return plan.preview if dry_run else await self._purge(plan, lambda _: None, timeout_s)

    async def _plan_purge(
        self, name: str, before: Time | None, since: Time | None, timeout_s: float | None, *, delayed: bool
    ) -> PurgePlan:
        check_name(name, "Topic")
        before_ms = _time_ms("before", before)
        since_ms = _time_ms("since", since)
        topic = (await self._call(pb.GetTopicRequest(name=name), pb.GetTopicReply, timeout_s)).topic
        replies: list[pb.PurgeTopicReply] = []
        requests = []
        for queue in range(len(topic.queue_shards)):
            request = built(
                pb.PurgeTopicRequest,
                topic=name,
                queue=queue,
                delayed=delayed,
                dry_run=True,
                before_time_ms=before_ms,
                since_time_ms=since_ms,
            )
            parts = [reply async for reply in self._purge_parts(request, timeout_s)]
            replies += parts
            if any(part.messages for part in parts):
                request.dry_run = False
                request.after = parts[0].start
                requests.append(request)
        return PurgePlan(_preview(topic, replies, delayed=delayed), requests)

    async def _purge(self, plan: PurgePlan, progress: Callable[[int], object], timeout_s: float | None) -> TopicPurge:
        """Carry out a plan. `progress` is called after each part, with the number of messages removed so far."""
        counts: list[int] = []
        try:
            for request in plan.requests:
                async for reply in self._purge_parts(request, timeout_s):
                    counts.append(reply.messages)
                    progress(sum(counts))
        except TallyError as error:
            if counts:
                error.definite = False
            forbid_repeat(error, ACTS_AGAIN)
            raise
        return replace(plan.preview, messages=sum(counts))

    async def _purge_parts(
        self, request: pb.PurgeTopicRequest, timeout_s: float | None
    ) -> AsyncIterator[pb.PurgeTopicReply]:
        while True:
            reply = await self._call(request, pb.PurgeTopicReply, timeout_s)
            yield reply
            if not reply.next:
                return
            request.after = reply.next


def _time_ms(name: str, value: Time | None) -> int:
    return 0 if value is None else times.time_ms(name, value)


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

"""The method of `tally.admin` that purges a topic."""

from dataclasses import replace

from tallymq._base import times
from tallymq._base.records import check_name
from tallymq._shared.purges import Call, Progress, PurgePlan, TopicPurge, plan_purge, purge_parts
from tallymq._transport.attempts import ACTS_AGAIN, forbid_repeat
from tallymq.admin._calls import Caller, operation
from tallymq.exceptions import TallyError
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Time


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
        self,
        name: str,
        before: Time | None,
        since: Time | None,
        timeout_s: float | None,
        *,
        delayed: bool,
        progress: Progress = lambda _: None,
    ) -> PurgePlan:
        check_name(name, "Topic")
        before_ms = _time_ms("before", before)
        since_ms = _time_ms("since", since)
        topic = (await self._call(pb.GetTopicRequest(name=name), pb.GetTopicReply, timeout_s)).topic
        call = self._purge_call(timeout_s)
        return await plan_purge(call, topic, before_ms, since_ms, delayed=bool(delayed), progress=progress)

    async def _purge(self, plan: PurgePlan, progress: Progress, timeout_s: float | None) -> TopicPurge:
        """Carry out a plan. `progress` is called after each part, with the number of messages removed so far."""
        counts: list[int] = []
        try:
            for request in plan.requests:
                async for reply in purge_parts(self._purge_call(timeout_s), request):
                    counts.append(reply.messages)
                    progress(sum(counts))
        except TallyError as error:
            if counts:
                error.definite = False
            forbid_repeat(error, ACTS_AGAIN)
            raise
        return replace(plan.preview, messages=sum(counts))

    def _purge_call(self, timeout_s: float | None) -> Call:
        return lambda request: self._call(request, pb.PurgeTopicReply, timeout_s)


def _time_ms(name: str, value: Time | None) -> int:
    return 0 if value is None else times.time_ms(name, value)

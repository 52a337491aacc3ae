"""The methods of `tally.admin` that show what holds a group up, and end the waits of its messages."""

from datetime import datetime
from typing import Literal

from tallymq._base.records import check_name, checked_id
from tallymq._transport.attempts import ACTS_AGAIN, forbid_repeat
from tallymq.admin._calls import Caller, check_count, operation
from tallymq.admin._reading import read, result
from tallymq.admin.messages import PAGE_MAX, Page, place_of
from tallymq.exceptions import TallyError, Unavailable
from tallymq.proto import admin_pb2 as pb

CALL_MESSAGES_MAX = 100
"""The largest page of the broker."""
CALLS_MAX = 32
"""A page ends after so many calls, even if it is not full."""


@result
class UnfinishedMessage:
    """A message that a group has neither acknowledged nor given up on.

    Attributes:
        message_id: Its id.
        topic: The topic.
        queue: The queue within the topic.
        offset: The position in the queue.
        key: Its key, if it has one.
        state: "running" at a consumer, "retrying" after a failure, "postponed" by its handler, or "waiting" for a
            consumer.
        attempts: The attempts that it has used, including a running one.
        visible_time: When it became visible.
        next_attempt_time: When a retrying or postponed message is due.
        error: The first 200 characters of its last error.
        behind: The later messages of its key that the group has reached, on a topic with key order. For the first
            message of a queue that was never delivered, the rest of that queue.
        has_more_behind: Whether the count stopped at its limit.

    Example:
        for message in tally.admin.list_unfinished_messages("bank-b"):
            print(message.key, message.state, message.error)
    """

    message_id: str
    topic: str
    queue: int
    offset: int
    key: str | None
    state: Literal["waiting", "running", "retrying", "postponed", "unknown"]
    attempts: int
    visible_time: datetime
    next_attempt_time: datetime | None
    error: str | None
    behind: int
    has_more_behind: bool


def unfinished_of(message: pb.UnfinishedMessage) -> UnfinishedMessage:
    """Decode a message of a page."""
    return read(UnfinishedMessage, message, key=message.key.decode(errors="replace") or None)


class UnfinishedOperations(Caller):
    """The part of `Operations` for unfinished messages."""

    @operation
    async def list_unfinished_messages(
        self,
        group: str,
        topic: str | None = None,
        *,
        limit: int = 20,
        after: str | None = None,
        timeout_s: float | None = None,
    ) -> Page[UnfinishedMessage]:
        """List a group's oldest unfinished messages. A message that only waits behind another is counted there.

        Args:
            group: The consumer group.
            topic: Only this topic. By default, all of the group's topics that you may read.
            limit: The page size, 1 to 1,000.
            after: The `next` of the previous page.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            A page of messages, oldest first. It may be short although it is not the last.

        Raises:
            UnknownGroup: There is no such group.
            UnknownTopic: There is no such topic.

        Example:
            for message in tally.admin.list_unfinished_messages("bank-b"):
                print(message.key, message.state, message.error)
        """
        check_count("limit", limit, 1, PAGE_MAX)
        reply = await self._unfinished(group, topic, place_of(after), limit, timeout_s)
        if reply.missing_shards:
            raise Unavailable(f"Shard {reply.missing_shards[0]} has no leader, so the list would be incomplete.")
        return Page(map(unfinished_of, reply.messages), reply.next)

    async def _unfinished(
        self, group: str, topic: str | None, after: bytes, limit: int, timeout_s: float | None
    ) -> pb.ListUnfinishedMessagesReply:
        """Return several of the broker's pages as one."""
        request = pb.ListUnfinishedMessagesRequest(
            group=check_name(group, "Consumer group"), topic=_optional_topic(topic), after=after
        )
        whole = pb.ListUnfinishedMessagesReply()
        for _ in range(CALLS_MAX):
            request.limit = min(limit - len(whole.messages), CALL_MESSAGES_MAX)
            page = await self._call(request, pb.ListUnfinishedMessagesReply, timeout_s)
            whole.MergeFrom(page)
            whole.next = request.after = page.next
            if not page.next or len(whole.messages) >= limit:
                break
        return whole

    @operation
    async def retry_messages(
        self, group: str, topic: str | None = None, *, message_id: str | None = None, timeout_s: float | None = None
    ) -> int:
        """Make a group's retrying and postponed messages due now. Key order and attempts stay as they are.

        Fix the cause first: a message that fails again has used another attempt.

        Args:
            group: The consumer group.
            topic: Only this topic. By default, all of the group's topics that you may describe.
            message_id: Only the message with this id.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            How many messages were made due. Those that are running, or were due already, do not count.

        Raises:
            UnknownGroup: There is no such group.
            UnknownTopic: There is no such topic.

        Example:
            print(tally.admin.retry_messages("bank-b", "transfers"))
        """
        wanted_id = b"" if message_id is None else checked_id(message_id)
        count = 0
        try:
            for queue in await self._queues_with_waits(group, _optional_topic(topic), timeout_s):
                request = pb.RetryMessagesRequest(
                    group=group, topic=queue.topic, queue=queue.queue, message_id=wanted_id, end_offset=queue.end_offset
                )
                while True:
                    reply = await self._call(request, pb.RetryMessagesReply, timeout_s)
                    count += reply.messages
                    if not reply.HasField("next_offset"):
                        break
                    request.first_offset = reply.next_offset
        except TallyError as error:
            if count:
                error.definite = False
            forbid_repeat(error, ACTS_AGAIN)
            raise
        return count

    async def _queues_with_waits(self, group: str, topic: str, timeout_s: float | None) -> list[pb.GroupQueue]:
        request = pb.GetGroupRequest(name=check_name(group, "Consumer group"))
        reply = await self._call(request, pb.GetGroupReply, timeout_s)
        missing = set(reply.missing_shards)
        if topic:
            found = await self._call(pb.GetTopicRequest(name=topic), pb.GetTopicReply, timeout_s)
            missing &= set(found.topic.queue_shards)
        if missing:
            raise Unavailable(f"Shard {min(missing)} has no leader, so nothing was retried.")
        return [each for each in reply.group.queues if each.waiting and topic in ("", each.topic)]


def _optional_topic(topic: str | None) -> str:
    return "" if topic is None else check_name(topic, "Topic")

"""The methods of `tally.admin` that read stored messages without consuming them, and what they return."""

from dataclasses import replace

from tallymq._base import times
from tallymq._base.compression import plain_body
from tallymq._base.records import check_name, checked_id, readable
from tallymq._consume.received import message_of
from tallymq.admin._calls import Caller, built, check_count, operation
from tallymq.admin._nodes import PAGE
from tallymq.admin._reading import read, result
from tallymq.admin.messages import PAGE_MAX
from tallymq.admin.transactions import Transaction
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Message, Time


@result
class StoredMessage:
    """A message in any state.

    Attributes:
        topic: Its topic.
        queue: The queue within the topic.
        transaction: Its transaction, if it is or was a half message.
        key: Its key. This and the following fields are None if it is in doubt or rolled back.
        tag: Its tag.
        keys: Its search keys.
        headers: Its headers.
        body: Its body.

    Example:
        stored = tally.admin.get_message(receipt.id)
        print(stored.topic, stored.key)
    """

    topic: str
    queue: int
    transaction: Transaction | None
    key: str | None
    tag: str | None
    keys: tuple[str, ...] | None
    headers: dict[str, bytes] | None
    body: bytes | None


class BrowsingOperations(Caller):
    """The part of `Operations` that reads stored messages."""

    @operation
    async def browse_messages(
        self,
        topic: str,
        queue: int,
        *,
        offset: int = 0,
        last: int = 0,
        limit: int = 100,
        timeout_s: float | None = None,
    ) -> list[Message]:
        """Read the messages of a queue, without taking them from any consumer.

        Args:
            topic: The topic.
            queue: The queue.
            offset: Where to begin. Below the oldest retained message, reading begins there.
            last: Instead of at `offset`, begin this many messages before the end.
            limit: How many at most, 1 to 1,000. Large messages may make the list shorter.
            timeout_s: Overrides the client's timeout.

        Returns:
            Consecutive messages; none at the end of the queue.

        Raises:
            UnknownTopic: There is no such topic.
            UnknownQueue: The topic has no such queue.

        Example:
            latest = tally.admin.browse_messages("transfers", 0, last=10)
        """
        check_count("limit", limit, 1, PAGE_MAX)
        request = built(pb.BrowseRequest, topic=topic, queue=queue, offset=offset, from_end=last, records_max=limit)
        reply = await self._call(request, pb.BrowseReply, timeout_s)
        return [
            replace(message_of(delivery, number, record), body=plain_body(record))
            for delivery in reply.deliveries
            for number, record in enumerate(delivery.records.records)
        ]

    @operation
    async def get_message(self, message_id: str, *, timeout_s: float | None = None) -> StoredMessage:
        """Find a message by its id, whatever its state.

        Args:
            message_id: The id from its receipt or its half message.
            timeout_s: Overrides the client's timeout.

        Returns:
            The message, with its content unless it is in doubt or rolled back.

        Raises:
            UnknownMessage: There is no such message.

        Example:
            print(tally.admin.get_message(receipt.id).body)
        """
        request = built(pb.GetMessageRequest, message_id=checked_id(message_id))
        reply = await self._call(request, pb.GetMessageReply, timeout_s)
        content = readable(reply.record) | {"body": plain_body(reply.record)} if reply.HasField("record") else {}
        return read(
            StoredMessage, reply, **{name: content.get(name) for name in ("key", "tag", "keys", "headers", "body")}
        )

    @operation
    async def find_messages(
        self, topic: str, key: str, *, since: Time | None = None, limit: int = 100, timeout_s: float | None = None
    ) -> list[Message]:
        """Find messages by a search key or their key. There is no index: the broker reads the topic from `since` on.

        Args:
            topic: The topic.
            key: One of the `keys` that a message was published with, or its `key`.
            since: Look only at messages that became visible from this time on.
            limit: Stop after this many, 1 to 100,000. The queues are scanned one after another.
            timeout_s: Overrides the client's timeout, for each part of the scan.

        Returns:
            The messages, by queue and offset.

        Raises:
            UnknownTopic: There is no such topic.

        Example:
            found = tally.admin.find_messages("transfers", "order-17", since="1d ago")
        """
        check_name(topic, "Topic")
        check_count("limit", limit, 1, 100_000)
        if not key or not isinstance(key, str):
            raise ConfigurationError(f"key is a string that is not empty, not {key!r}.")
        since_ms = 0 if since is None else times.time_ms("since", since)
        found: list[Message] = []
        described = await self._call(pb.GetTopicRequest(name=topic), pb.GetTopicReply, timeout_s)
        for queue in range(len(described.topic.queue_shards)):
            request, end = pb.FindMessagesRequest(topic=topic, queue=queue, key=key, since_time_ms=since_ms), 1 << 63
            while request.offset < end and len(found) < limit:
                request.records_max = min(limit - len(found), PAGE)
                reply = await self._call(request, pb.FindMessagesReply, timeout_s)
                for each in reply.deliveries:
                    (record,) = each.records.records
                    found.append(replace(message_of(each, 0, record), body=plain_body(record)))
                request.offset, end = reply.next_offset, min(end, reply.end_offset)
        return found

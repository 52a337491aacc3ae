"""The methods of `tally.admin` for topics and groups, and the classes that join all methods.

Each is a coroutine on the engine's loop, which `@operation` offers to both clients.
"""

from __future__ import annotations

import logging
import secrets
from dataclasses import replace
from typing import Literal

from google.protobuf.message import Message as Protobuf

from tallymq._base import times
from tallymq._base.compression import plain_body
from tallymq._base.records import check_name
from tallymq._base.topics import QUEUES_MAX, RETENTION_BYTES_MAX, not_beside, topic_request
from tallymq._consume.received import message_of
from tallymq._transport.attempts import ACTS_AGAIN, forbid_repeat
from tallymq._transport.channel import Reply
from tallymq.admin import results
from tallymq.admin._calls import Awaited, Blocking, built, check_count, operation
from tallymq.admin._group_rates import confirm_hourly_rate, rate_options
from tallymq.admin._nodes import PAGE
from tallymq.admin._overrides import warn_of_overrides
from tallymq.admin.access import AccessOperations
from tallymq.admin.audit import AuditOperations
from tallymq.admin.backups import BackupOperations
from tallymq.admin.browsing import BrowsingOperations
from tallymq.admin.cluster import ClusterOperations
from tallymq.admin.connections import ConnectionOperations
from tallymq.admin.departures import DepartureOperations
from tallymq.admin.erasure import ErasureOperations
from tallymq.admin.inboxes import InboxOperations
from tallymq.admin.membership import MembershipOperations
from tallymq.admin.messages import MessageOperations
from tallymq.admin.mirrors import MirrorOperations
from tallymq.admin.mqtt import MqttOperations
from tallymq.admin.purges import PurgeOperations
from tallymq.admin.results import Group, GroupReset, GroupStatus, Topic, TopicClass, TopicStatus
from tallymq.admin.tenants import TenantOperations
from tallymq.admin.traces import TraceOperations
from tallymq.admin.transactions import TransactionOperations
from tallymq.admin.unfinished import UnfinishedOperations
from tallymq.admin.webhooks import WebhookOperations
from tallymq.exceptions import REFUSAL_CLASSES, ConfigurationError, TallyError, UnknownTopic, refusal_error
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.parsing import RATE_MAX
from tallymq.proto.refusals import Error
from tallymq.types import Duration, Message, Retry, Time, duration_ms

IGNORED = "exists now, but the server ignored"
"""The command line recognizes this text, and reports the creation as partly done."""
FOREVER_MS = 36_500 * 86_400_000
EXPIRES_AFTER_MS_MIN = 60_000
UnknownGroup = REFUSAL_CLASSES[Error.UNKNOWN_GROUP]

log = logging.getLogger("tallymq")


class Operations(
    MessageOperations,
    AccessOperations,
    AuditOperations,
    ConnectionOperations,
    ErasureOperations,
    BackupOperations,
    BrowsingOperations,
    ClusterOperations,
    DepartureOperations,
    InboxOperations,
    MembershipOperations,
    MirrorOperations,
    MqttOperations,
    PurgeOperations,
    TenantOperations,
    TraceOperations,
    TransactionOperations,
    UnfinishedOperations,
    WebhookOperations,
):
    """The methods that `Admin` and `AsyncAdmin` share."""

    @operation
    async def call(self, request: Protobuf, reply_type: type[Reply], *, timeout_s: float | None = None) -> Reply:
        """Make any call of `admin.proto` with its protobuf messages, for a field that no other method offers.

        Args:
            request: The request. The call is the one that it is named after, and is repeated if it is lost.
            reply_type: The class of the reply.
            timeout_s: Overrides the client's timeout.

        Returns:
            The reply.

        Example:
            reply = tally.admin.call(admin_pb2.ListGroupsRequest(limit=10), admin_pb2.ListGroupsReply)
        """
        return await self._call(request, reply_type, timeout_s)

    # Topics.

    @operation
    async def create_topic(
        self,
        name: str,
        *,
        queues: int | None = None,
        order: Literal["key"] | None = None,
        priority: bool = False,
        retention: Duration | None = None,
        retention_bytes: int | None = None,
        dedup_window: Duration | None = None,
        topic_class: TopicClass = "normal",
        spread: bool = False,
        beside: str | None = None,
        timeout_s: float | None = None,
    ) -> Topic:
        """Create a topic, unless it exists with the same `order` and `priority` and has or had these `queues`.

        Args:
            name: The topic.
            queues: The number of queues, 1 to 1,024 (default 4, or the server's `default_queues`).
                With `priority`, the number per priority (default 1).
            order: "key" delivers the messages of each key in order.
            priority: Deliver messages with a higher `priority=` first. It cannot be combined with `order`.
            retention: How long messages are kept at least. By default 7 days.
            retention_bytes: The most data to keep per queue. By default there is no limit.
            dedup_window: How long a `request_id` is remembered, 1 minute to 7 days. By default an hour.
            topic_class: An overloaded node sheds "bulk" topics first, and "normal" ones to protect "critical" ones.
            spread: Place the queues on different shards, for a load that is too heavy for one leader.
            beside: Place the queues on the shards of this topic, which makes a transaction with both cheaper.
                It must exist. If the topic ends up elsewhere, a warning is logged.
            timeout_s: Overrides the client's timeout.

        Returns:
            The topic, once it accepts messages.

        Raises:
            TopicExists: The topic exists with another queue count, order or priority.

        Example:
            tally.admin.create_topic("transfers", queues=8, order="key", retention="30d")
        """
        request = topic_request(name, queues, order, priority, retention, retention_bytes, dedup_window, spread, beside)
        request.settings.topic_class = _class_number(topic_class)
        reply = await self._call(request, pb.CreateTopicReply, timeout_s)
        self._access.routes.forget_topic(name)
        if priority and not reply.topic.settings.priority:
            raise refusal_error(Error.UPGRADE_UNFINISHED, f"{name} {IGNORED} priority.")
        if dedup_window is not None and not reply.topic.settings.dedup_window_ms:
            raise refusal_error(Error.UPGRADE_UNFINISHED, f"{name} {IGNORED} dedup_window.")
        # A server that knows classes always reports a window.
        if request.settings.topic_class and not reply.topic.settings.dedup_window_ms:
            raise refusal_error(Error.UPGRADE_UNFINISHED, f"{name} {IGNORED} topic_class.")
        if beside and not reply.is_beside:
            log.warning("%s", not_beside(request))
        return results.topic_of(reply.topic)

    @operation
    async def update_topic(
        self,
        name: str,
        *,
        queues: int | None = None,
        retention: Duration | None = None,
        retention_bytes: int | None = None,
        dedup_window: Duration | None = None,
        topic_class: TopicClass | None = None,
        max_rate: int | None = None,
        paused: bool | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> Topic:
        """Change the settings of a topic that are given, and keep the others.

        Args:
            name: The topic.
            queues: The new number of queues. It cannot decrease, and a key-ordered topic grows by whole multiples.
            retention: How long messages are kept at least.
            retention_bytes: The most data to keep per queue; 0 removes the limit.
            dedup_window: How long a `request_id` is remembered, 1 minute to 7 days.
            topic_class: An overloaded node sheds "bulk" topics first, and "normal" ones to protect "critical" ones.
            max_rate: The most messages that the cluster accepts per second; 0 removes the limit.
            paused: True rejects new messages, and False accepts them again. Decisions and deliveries go on.
            dry_run: Return the topic as it would be, and change nothing.
            timeout_s: Overrides the client's timeout.

        Returns:
            The topic, once the change is in force.

        Raises:
            UnknownTopic: There is no such topic.

        Example:
            tally.admin.update_topic("transfers", retention="30d")
        """
        check_name(name, "Topic")
        request = pb.UpdateTopicRequest(name=name, dry_run=bool(dry_run))
        if queues is not None:
            check_count("queues", queues, 1, QUEUES_MAX)
            request.queue_count = queues
        if retention is not None:
            request.retention_ms = duration_ms("retention", retention)
        if retention_bytes is not None:
            check_count("retention_bytes", retention_bytes, 0, RETENTION_BYTES_MAX)
            request.retention_bytes = retention_bytes
        if dedup_window is not None:
            request.dedup_window_ms = duration_ms("dedup_window", dedup_window)
        if topic_class is not None:
            request.topic_class = _class_number(topic_class)
        _set_limits(request, paused, max_rate)
        reply = await self._call(request, pb.UpdateTopicReply, timeout_s)
        if queues is not None:
            self._access.routes.forget_topic(name)
        return results.topic_of(reply.topic)

    @operation
    async def list_topics(self, *, sizes: bool = False, timeout_s: float | None = None) -> list[Topic]:
        """List all topics.

        Args:
            sizes: Also ask the shards for each topic's `size_bytes`.
            timeout_s: Overrides the client's timeout, for each 1,000 topics.

        Returns:
            The topics, sorted by name.

        Example:
            names = [topic.name for topic in tally.admin.list_topics()]
        """
        request = pb.ListTopicsRequest(limit=PAGE, with_sizes=bool(sizes))
        found = await self._all_by_name(request, pb.ListTopicsReply, "topics", timeout_s)
        return [*map(results.topic_of, found)]

    @operation
    async def describe_topic(self, name: str, *, timeout_s: float | None = None) -> TopicStatus:
        """Describe a topic and its queues.

        Args:
            name: The topic.
            timeout_s: Overrides the client's timeout.

        Returns:
            The settings, and offsets and counts that may be a moment old.

        Raises:
            UnknownTopic: There is no such topic.

        Example:
            print(tally.admin.describe_topic("transfers").messages)
        """
        check_name(name, "Topic")
        return results.topic_status_of(await self._call(pb.GetTopicRequest(name=name), pb.GetTopicReply, timeout_s))

    @operation
    async def delete_topic(self, name: str, *, missing_ok: bool = True, timeout_s: float | None = None) -> bool:
        """Delete a topic with its messages and dead letters, if it exists.

        Args:
            name: The topic.
            missing_ok: If False, raise `UnknownTopic` instead of returning False.
            timeout_s: Overrides the client's timeout.

        Returns:
            False if the topic was already gone, perhaps through an attempt of this call whose reply was lost.

        Raises:
            TopicInDoubt: One of its transactions is in doubt. Nothing was deleted.

        Example:
            tally.admin.delete_topic("transfers")
        """
        check_name(name, "Topic")
        try:
            await self._call(pb.DeleteTopicRequest(name=name), pb.DeleteTopicReply, timeout_s)
        except UnknownTopic:
            if not missing_ok:
                raise
            return False
        finally:
            self._access.routes.forget_deleted_topic(name)
        return True

    # Groups.

    @operation
    async def create_group(
        self,
        name: str,
        *,
        topic: str | None = None,
        retry: Retry | None = None,
        lease: Duration | None = None,
        paused: bool | None = None,
        expire_after: Duration | Literal["never"] | None = None,
        keep_dead_letters: Duration | Literal["forever", "default"] | None = None,
        max_rate: int | str | None = None,
        timeout_s: float | None = None,
    ) -> Group:
        """Create a consumer group. If it exists, apply the settings that are given and keep the others.

        Args:
            name: The group.
            topic: Hold this topic's messages from now on, for the first consumer. The settings then apply to it only.
            retry: The retry policy on topics that have none of their own.
            lease: The lease of consumers that ask for none, 1 s to 12 h.
            paused: True stops new deliveries, and False resumes them. Consumers stay connected and can acknowledge.
            expire_after: Delete the group once it has had no consumer for this long (at least a minute), or "never".
            keep_dead_letters: How long all its dead letters are kept (at least a minute), "forever" or "default".
            max_rate: The most deliveries to the group per second, or a rate such as "20/m"; 0 removes the limit.
            timeout_s: Overrides the client's timeout.

        Returns:
            The group's settings.

        Example:
            tally.admin.create_group("bank-b", retry=Retry(5, "1s..1m"))
        """
        check_name(name, "Consumer group")
        changes = _group_settings(retry, lease)
        options = _group_options(paused, expire_after, keep_dead_letters, max_rate)
        if topic is not None:
            check_name(topic, "Topic")
        if topic or options.ListFields():
            request = pb.UpdateGroupRequest(name=name, topic=topic, create=True, settings=changes, options=options)
            return await self._update_group(request, timeout_s)
        try:
            group = (await self._get_group(name, timeout_s)).group
        except UnknownGroup:
            group = pb.Group(name=name)
        return await self._put_group(group, "", changes, timeout_s)

    @operation
    async def update_group(
        self,
        name: str,
        *,
        topic: str | None = None,
        retry: Retry | None = None,
        lease: Duration | None = None,
        paused: bool | None = None,
        expire_after: Duration | Literal["never"] | None = None,
        keep_dead_letters: Duration | Literal["forever", "default"] | None = None,
        max_rate: int | str | None = None,
        tags: str | None = None,
        where: str | None = None,
        timeout_s: float | None = None,
    ) -> Group:
        """Change the settings of a consumer group that are given, and keep the others.

        A topic's override stays in force whatever the group's own settings are. A warning names such topics.

        Args:
            name: The group.
            topic: Change the settings on this topic only. With `retry` or `lease`, that creates an override.
            retry: The retry policy.
            lease: The lease of consumers that ask for none, 1 s to 12 h.
            paused: True stops new deliveries, and False resumes them. Consumers stay connected and can acknowledge.
            expire_after: Delete the group once it has had no consumer for this long (at least a minute), or "never".
            keep_dead_letters: How long all its dead letters are kept (at least a minute), "forever" or "default".
            max_rate: The most deliveries to the group per second, or a rate such as "20/m"; 0 removes the limit.
            tags: With `topic`: deliver only messages with one of these tags, as in "a || b"; "*" for any.
            where: With `topic`: deliver only messages whose headers meet this SQL-92 condition; "" for all.
            timeout_s: Overrides the client's timeout.

        Returns:
            The group's settings.

        Raises:
            UnknownGroup: There is no such group.
            FilterConflict: A live consumer has stated the present filter.
            IllegalFilter: `tags` or `where` is invalid.

        Example:
            tally.admin.update_group("bank-b", topic="transfers", retry=Retry(100, "1s..1h"))
        """
        from tallymq._consume.options import filter_text

        if topic is not None:
            check_name(topic, "Topic")
        check_name(name, "Consumer group")
        changes = _group_settings(retry, lease)
        options = _group_options(paused, expire_after, keep_dead_letters, max_rate)
        for field, text in (("tags", tags), ("where", where)):
            if text is not None:
                setattr(options, field, filter_text(field, text))
        if options.ListFields():
            request = pb.UpdateGroupRequest(name=name, topic=topic, settings=changes, options=options)
            return await self._update_group(request, timeout_s)
        return await self._put_group((await self._get_group(name, timeout_s)).group, topic or "", changes, timeout_s)

    @operation
    async def remove_override(self, group: str, topic: str, *, timeout_s: float | None = None) -> Group:
        """Remove a group's own retry policy and lease on a topic, if it has any, so that the group's apply there.

        A consumer with `retry=` creates the override again at its next start.

        Args:
            group: The group.
            topic: The topic, as in `Group.topic_settings`.
            timeout_s: Overrides the client's timeout.

        Returns:
            The group's settings.

        Raises:
            UnknownGroup: There is no such group.

        Example:
            tally.admin.remove_override("bank-b", "transfers")
        """
        check_name(topic, "Topic")
        # PutGroup alone would create a group whose name is misspelled.
        found = (await self._get_group(group, timeout_s)).group
        if any(each.topic == topic for each in found.topic_settings):
            found = (await self._call(pb.PutGroupRequest(name=group, topic=topic), pb.PutGroupReply, timeout_s)).group
        return results.group_of(found)

    @operation
    async def list_groups(self, *, timeout_s: float | None = None) -> list[str]:
        """List all consumer groups.

        Args:
            timeout_s: Overrides the client's timeout, for each 1,000 groups.

        Returns:
            Their names, sorted.

        Example:
            lags = {name: tally.admin.describe_group(name).lag for name in tally.admin.list_groups()}
        """
        found = await self._all_by_name(pb.ListGroupsRequest(limit=PAGE), pb.ListGroupsReply, "groups", timeout_s)
        return [group.name for group in found]

    @operation
    async def describe_group(self, name: str, *, timeout_s: float | None = None) -> GroupStatus:
        """Describe a consumer group and its position on each queue.

        Args:
            name: The group.
            timeout_s: Overrides the client's timeout.

        Returns:
            The settings, and offsets and counts that may be a moment old.

        Raises:
            UnknownGroup: There is no such group.

        Example:
            print(tally.admin.describe_group("bank-b").lag)
        """
        reply = await self._get_group(name, timeout_s)
        return results.group_status_of(reply.group, reply.missing_shards)

    @operation
    async def delete_group(self, name: str, *, missing_ok: bool = True, timeout_s: float | None = None) -> bool:
        """Delete a consumer group with its positions and dead letters, if it exists.

        Args:
            name: The group.
            missing_ok: If False, raise `UnknownGroup` instead of returning False.
            timeout_s: Overrides the client's timeout.

        Returns:
            False if the group was already gone, perhaps through an attempt of this call whose reply was lost.

        Raises:
            GroupInUse: It has consumers. Nothing was deleted.

        Example:
            tally.admin.delete_group("bank-b")
        """
        check_name(name, "Consumer group")
        try:
            await self._call(pb.DeleteGroupRequest(name=name), pb.DeleteGroupReply, timeout_s)
        except UnknownGroup:
            if not missing_ok:
                raise
            return False
        return True

    @operation
    async def reset_group(
        self,
        name: str,
        topic: str,
        *,
        to: Time | None = None,
        offset: int | None = None,
        queue: int | None = None,
        reapply: bool = False,
        operator: str = "",
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> GroupReset:
        """Move a consumer group to another position on a topic. Its consumers may keep running.

        Messages before the position count as done. Those from it on are delivered again, even dead letters.

        Args:
            name: The group.
            topic: The topic.
            to: "earliest", "latest", or a `Time` such as "2h ago".
            offset: An offset, instead of `to`. It needs `queue` if the topic has several.
            queue: Reset this queue only.
            reapply: Make inboxes apply the messages again. By default they skip those that they have applied.
            operator: Who asks for it, for the group's log of resets; up to 64 bytes.
            dry_run: Return the plan and change nothing.
            timeout_s: Overrides the client's timeout.

        Returns:
            The reset, with its plan for each queue.

        Raises:
            UnknownGroup: There is no such group.
            OutOfRange: The time is in the future, or the offset past the end.

        Example:
            tally.admin.reset_group("reports", "transfers", to="2h ago", reapply=True)
        """
        request = _reset_request(name, topic, to, offset, queue)
        request.MergeFrom(built(pb.ResetGroupRequest, operator=operator))
        request.reapply, request.dry_run, request.request_id = reapply, dry_run, secrets.token_hex(16)
        try:
            reply = await self._call(request, pb.ResetGroupReply, timeout_s)
        except TallyError as error:
            if not dry_run:
                forbid_repeat(error, ACTS_AGAIN)
            raise
        if any(each.is_trimmed for each in reply.queues):
            log.warning(
                "Topic %s no longer reaches back to %s: retention or a purge has removed messages. Group %s gets only "
                "those that are left.",
                topic,
                reply.reset.to,
                name,
            )
        return results.group_reset_of(reply.reset, reply.queues)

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

    async def _get_group(self, name: str, timeout_s: float | None) -> pb.GetGroupReply:
        check_name(name, "Consumer group")
        return await self._call(pb.GetGroupRequest(name=name), pb.GetGroupReply, timeout_s)

    async def _update_group(self, request: pb.UpdateGroupRequest, timeout_s: float | None) -> Group:
        """Change options. Settings alone go through PutGroup, which the first release has too."""
        return results.group_of((await self._change_group(request, timeout_s)).group)

    async def _change_group(self, request: pb.UpdateGroupRequest, timeout_s: float | None) -> pb.UpdateGroupReply:
        call = self._call(request, pb.UpdateGroupReply, timeout_s)
        reply = await (confirm_hourly_rate(request, call) if request.options.max_rate_per_hour else call)
        if request.create and request.topic and request.topic not in reply.group.held_topics:
            log.warning(
                "Group %s holds no messages of %s before its first consumer starts: a server runs a version before "
                "0.5.0, or the group has options for 256 topics. Create the group again once that has changed.",
                request.name,
                request.topic,
            )
        if not request.topic:
            warn_of_overrides(reply.group, request.settings)
        return reply

    async def _put_group(
        self, group: pb.Group, topic: str, changes: pb.GroupSettings, timeout_s: float | None
    ) -> Group:
        """Store the group's current settings with `changes`, because PutGroup replaces all of them."""
        defaults = group.default_settings if group.topic_settings else group.settings
        settings = next((each.settings for each in group.topic_settings if each.topic == topic), defaults)
        settings.MergeFrom(changes)
        request = pb.PutGroupRequest(name=group.name, topic=topic, settings=settings)
        reply = await self._call(request, pb.PutGroupReply, timeout_s)
        if not topic:
            warn_of_overrides(reply.group, changes)
        return results.group_of(reply.group)


def _group_settings(retry: Retry | None, lease: Duration | None) -> pb.GroupSettings:
    """Validate the given settings. Those that were not given are zero."""
    if not isinstance(retry, Retry | None):
        raise ConfigurationError(f"retry is a Retry, not {retry!r}.", hint='Write retry=Retry(16, "1s..5m").')
    settings = pb.GroupSettings()
    if retry is not None:
        settings.attempts_max = retry.attempts_max
        settings.backoff_ms_min, settings.backoff_ms_max = retry.backoff_ms_min, retry.backoff_ms_max
    if lease is not None:
        if not LEASE_MS_MIN <= (lease_ms := duration_ms("lease", lease)) <= LEASE_MS_MAX:
            raise ConfigurationError(f"lease is 1 s to 12 h, not {lease}.")
        settings.lease_ms = lease_ms
    return settings


def _reset_request(
    name: str, topic: str, to: Time | None, offset: int | None, queue: int | None
) -> pb.ResetGroupRequest:
    check_name(name, "Consumer group")
    check_name(topic, "Topic")
    if (to is None) == (offset is None):
        raise ConfigurationError("Give either to= or offset=.")
    request = pb.ResetGroupRequest(group=name, topic=topic)
    if queue is not None:
        check_count("queue", queue, 0, QUEUES_MAX - 1)
        request.queue = queue
    if offset is not None:
        check_count("offset", offset, 0, (1 << 63) - 1)
        request.to, request.offset = pb.RESET_TO_OFFSET, offset
    elif to in ("earliest", "latest"):
        request.to = pb.RESET_TO_EARLIEST if to == "earliest" else pb.RESET_TO_LATEST
    else:
        request.to, request.time_ms = pb.RESET_TO_TIME, times.time_ms("to", to)
    return request


def _class_number(topic_class: TopicClass) -> pb.TopicClass:
    for number, name in results.TOPIC_CLASSES.items():
        if name == topic_class:
            return number
    raise ConfigurationError(f'topic_class is "critical", "normal" or "bulk", not {topic_class!r}.')


def _set_limits(message: pb.UpdateTopicRequest | pb.GroupOptions, paused: bool | None, max_rate: int | None) -> None:
    """Validate and set the pause and the rate, if they are given."""
    if not isinstance(paused, bool | None):
        raise ConfigurationError(f"paused is True or False, not {paused!r}.")
    if paused is not None:
        message.paused = paused
    if max_rate is not None:
        check_count("max_rate", max_rate, 0, RATE_MAX)
        message.max_rate = max_rate


def _group_options(
    paused: bool | None, expire_after: Duration | None, keep_dead_letters: Duration | None, max_rate: int | str | None
) -> pb.GroupOptions:
    """Validate the given options. Those that were not given are absent."""
    options = pb.GroupOptions()
    if isinstance(max_rate, str):
        options = rate_options(max_rate)
        max_rate = options.max_rate
    _set_limits(options, paused, max_rate)
    if expire_after == "never":
        options.expires_after_ms = 0
    elif expire_after is not None:
        if (after_ms := duration_ms("expire_after", expire_after)) < EXPIRES_AFTER_MS_MIN:
            raise ConfigurationError(f'expire_after is at least a minute, or "never", not {expire_after}.')
        options.expires_after_ms = after_ms
    if keep_dead_letters in ("forever", "default"):
        options.dead_letters_kept_ms = FOREVER_MS if keep_dead_letters == "forever" else 0
    elif keep_dead_letters is not None:
        if not EXPIRES_AFTER_MS_MIN <= (kept_ms := duration_ms("keep_dead_letters", keep_dead_letters)) <= FOREVER_MS:
            raise ConfigurationError(
                f'keep_dead_letters is a minute to 100 years, "forever" or "default", not {keep_dead_letters}.'
            )
        options.dead_letters_kept_ms = kept_ms
    return options


class Admin(Operations, Blocking):
    """`Tally.admin`: everything that an operator can do to a running cluster.

    Every method finds the node that can serve it, and retries across leader changes until its timeout. Besides the
    errors that it lists, it raises `ConfigurationError` or `IllegalName` for an invalid argument, and `Unavailable` or
    `OutcomeUnknown` after the timeout. The error classes are in `tallymq.exceptions`. On `memory://`,
    a method that needs a real node raises `ConfigurationError`.

    Example:
        tally.admin.create_topic("transfers", order="key")
    """


class AsyncAdmin(Operations, Awaited):
    """`AsyncTally.admin`: the methods of `Admin`, awaited.

    Example:
        await tally.admin.create_topic("transfers", order="key")
    """

"""The operations that only the command line needs: records as they are stored, partial results, and single steps."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, NamedTuple

from tallymq._base.dead_letters import Walk
from tallymq._shared.cluster.lag import lag_item
from tallymq._shared.cluster.survey import Survey
from tallymq._shared.deletions import Deletion, group_deletion, topic_deletion
from tallymq._shared.message_search.search import Query, Search
from tallymq._shared.purges import Progress, PurgePlan, TopicPurge, plan_purge, plan_purge_again
from tallymq.admin._calls import operation
from tallymq.admin._nodes import PAGE
from tallymq.admin._publishing import STORED_ONCE_S, Publisher
from tallymq.admin._reading import read
from tallymq.admin.cluster import HistorySample
from tallymq.admin.inboxes import InboxPruning, PruningChoice, TablePruning
from tallymq.admin.operations import Admin
from tallymq.admin.results import Group, GroupReset, GroupStatus, group_status_of
from tallymq.admin.traces import TracedMessage
from tallymq.admin.transactions import Transaction
from tallymq.exceptions import TallyError
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Receipt, utc_time

RECORDS_MAX = 200
COUNT_ONLY = 1
"""A cutoff time before every dead letter: nothing is deleted, and the reply has the count."""


class GroupOutline(NamedTuple):
    """A group and its topics, without its positions."""

    group: Group
    topics: tuple[str, ...]
    """See `GroupStatus.topics`."""
    read_topics: set[str]
    """Those on which it has a position."""
    started: set[str]
    """Those on which it is known to have chosen its start."""
    missing_shards: tuple[int, ...]


def _outline_of(group: pb.Group, missing_shards: Sequence[int]) -> GroupOutline:
    """Read a group that has either its `queues` or its `read_topics`."""
    status = group_status_of(group, missing_shards)
    started = {queue.topic for queue in group.queues if not queue.unstarted}.union(group.read_topics.started)
    read_topics = {queue.topic for queue in group.queues}.union(started, group.read_topics.unstarted)
    topics = tuple(sorted(read_topics.union(status.topics)))
    return GroupOutline(status.group, topics, read_topics, started, status.missing_shards)


class ExtendedAdmin(Admin):
    """`Admin` with methods that are not public. They leave validation to the broker."""

    @operation
    async def survey(self) -> Survey:
        """Return the reports of all nodes, with every field."""
        return await self._survey(None)

    @operation
    async def histories(self, cluster: Survey) -> dict[str, list[HistorySample]]:
        """Like `node_histories`, without another survey."""
        return await self._histories(cluster, 0, None)

    @operation
    async def has_keys(self, topic: str, queue: int, offset: int, count: int) -> bool:
        """Return whether one of up to `count` messages from `offset` on has a key. No body is decompressed."""
        request = pb.BrowseRequest(topic=topic, queue=queue, offset=offset, records_max=count)
        reply = await self._call(request, pb.BrowseReply, None)
        return any(record.key for delivery in reply.deliveries for record in delivery.records.records)

    @operation
    async def read_unfinished(
        self, group: str, topic: str | None, after: bytes, limit: int
    ) -> pb.ListUnfinishedMessagesReply:
        """Like `list_unfinished_messages`, but also if a shard has no leader."""
        return await self._unfinished(group, topic, after, limit, None)

    @operation
    async def plan_purge(
        self,
        topic: str,
        before: datetime | None,
        since: datetime | None,
        *,
        delayed: bool,
        progress: Progress = lambda _: None,
    ) -> PurgePlan:
        """The first half of `purge_topic`, which only counts."""
        return await self._plan_purge(topic, before, since, None, delayed=delayed, progress=progress)

    @operation
    async def plan_purge_again(self, plan: PurgePlan) -> PurgePlan:
        """Count what a plan would purge now. If the topic was created again, plan the same purge for the new one."""
        if not plan.requests:
            return plan
        first = plan.requests[0]
        topic = (await self._call(pb.GetTopicRequest(name=first.topic), pb.GetTopicReply, None)).topic
        call = self._purge_call(None)
        if topic.id == plan.topic_id:
            return await plan_purge_again(call, topic, plan.requests)
        return await plan_purge(call, topic, first.before_time_ms, first.since_time_ms, delayed=first.delayed)

    @operation
    async def plan_topic_deletion(self, name: str) -> Deletion:
        """Count what `delete_topic` would remove."""
        reply = await self._call(pb.GetTopicRequest(name=name), pb.GetTopicReply, None)
        if reply.missing_shards:
            return topic_deletion(reply, None)
        purge = await plan_purge(self._purge_call(None), reply.topic, 1, 0, delayed=False)
        return topic_deletion(reply, purge.dead_letters)

    @operation
    async def plan_group_deletion(self, name: str) -> Deletion:
        """Count what `delete_group` would remove."""

        async def unread_on(topic: str) -> int | None:
            with suppress(TallyError):
                request = pb.LeaveTopicRequest(group=name, topic=topic, dry_run=True)
                return (await self._call(request, pb.LeaveTopicReply, None)).unread
            return None

        return await group_deletion(await self._get_group(name, None), unread_on)

    @operation
    async def carry_out_purge(self, plan: PurgePlan, progress: Progress) -> TopicPurge:
        """The second half of `purge_topic`."""
        return await self._purge(plan, progress, None)

    @operation
    async def prune(
        self, database: object, choice: PruningChoice, *, all_tables: bool
    ) -> list[InboxPruning] | list[TablePruning]:
        """Like `prune_inbox`, or with `all_tables` like `prune_tables`. It can tell its progress."""
        return await (self._prune_tables if all_tables else self._prune_inbox)(database, choice, None)

    @operation
    async def skip_as_planned(
        self, group: str, plan: GroupReset, queue: int | None, operator: str, *, dry_run: bool
    ) -> GroupReset:
        """Carry out or repeat the dry run of a reset to the end. It skips no message that has arrived since."""
        request = pb.ResetGroupRequest(group=group, topic=plan.topic, to=pb.RESET_TO_LATEST, queue=queue)
        request.planned_offsets.extend(each.target_offset for each in plan.queues)
        return await self._reset(request, operator, None, dry_run=dry_run)

    @operation
    async def decide_each(
        self, ids: Sequence[str], *, commit: bool, operator: str, reason: str
    ) -> list[Transaction | TallyError]:
        """Like `decide_transaction`, for all ids concurrently. Return the result or the error of each."""

        async def decide(transaction_id: str) -> Transaction | TallyError:
            request = pb.DecideTransactionRequest(
                transaction_id=bytes.fromhex(transaction_id), commit=commit, operator=operator, reason=reason
            )
            try:
                return read(Transaction, (await self._call(request, pb.DecideTransactionReply, None)).transaction)
            except TallyError as error:
                return error

        return await asyncio.gather(*map(decide, ids))

    @operation
    async def add_hashed_key(
        self, name: str, key_id: str, sha256: str, *, is_new_user: bool, expires_after: timedelta | None
    ) -> None:
        """Store a key of which only the hash is known."""
        kind = pb.CreateUserRequest if is_new_user else pb.AddUserKeyRequest
        await self._store_key(kind(name=name, key_id=key_id, secret_sha256=sha256), expires_after, None)

    @operation
    async def change_group(self, name: str, changes: Mapping[str, Any], *, create: bool) -> GroupStatus:
        """Set single fields of GroupSettings and GroupOptions, perhaps on one `topic`. None keeps a field.

        The value of `max_rate` is a `GroupRate`.
        """
        if (rate := changes.get("max_rate")) is not None:
            changes = {**changes, **rate.fields()}
        request = pb.UpdateGroupRequest(name=name, topic=changes.get("topic"), create=create)
        for part in (request.settings, request.options):
            for field in part.DESCRIPTOR.fields:
                if changes.get(field.name) is not None:
                    setattr(part, field.name, changes[field.name])
        reply = await self._change_group(request, None)
        return group_status_of(reply.group, reply.missing_shards)

    @operation
    async def outline_group(self, name: str) -> GroupOutline:
        """Like `describe_group`, without the positions."""
        reply = await self._get_group(name, None)
        return _outline_of(reply.group, reply.missing_shards)

    @operation
    async def outline_groups(self) -> dict[str, GroupOutline | None]:
        """Return all groups by name. None stands for one whose topics the list leaves out."""
        request = pb.ListGroupsRequest(limit=PAGE, with_topics=True)
        return {
            each.name: _outline_of(each, each.read_topics.missing_shards) if each.HasField("read_topics") else None
            for each in await self._all_by_name(request, pb.ListGroupsReply, "groups", None)
        }

    @operation
    async def list_group_lags(self) -> list[tuple[GroupStatus, dict[str, object]]]:
        """Return all groups, each with its total lag at the last periodic scan."""
        found = await self._all_by_name(pb.ListGroupsRequest(limit=PAGE), pb.ListGroupsReply, "groups", None)
        return [(group_status_of(each, ()), lag_item(each.lags)) for each in found]

    @operation
    async def count_dead_letters(self, group: str, topic: str) -> tuple[list[tuple[int, int, datetime]], list[int]]:
        """Return each queue that has some, with their count and its time; and the shards that are left out."""
        reply, counts = await self._get_group(group, None), []
        for queue in sorted(place.queue for place in reply.group.queues if place.topic == topic):
            # That node's replicas may be stale, so each shard's leader counts.
            request = pb.DeleteDeadLettersRequest(group=group, topic=topic, queue=queue, until_time_ms=COUNT_ONLY)
            if (found := await self._call(request, pb.DeleteDeadLettersReply, None)).left:
                counts.append((queue, found.left, utc_time(found.time_ms or reply.time_ms)))
        return counts, [*reply.missing_shards]

    @operation
    async def read_dead_letters(self, /, limit: int, **selection: Any) -> pb.BrowseDeadLettersReply:  # noqa: ANN401
        """Return one page of dead letters with their stored records. It may be empty, and yet not the last."""
        request = pb.BrowseDeadLettersRequest(**selection, limit=min(limit, PAGE))
        return await self._call(request, pb.BrowseDeadLettersReply, None)

    @operation
    async def advance(self, walk: Walk) -> None:
        """Make the next call of a redrive or deletion."""
        walk.answered(await self._call(walk.request, pb.HandledDeadLetters, None))

    @operation
    async def read_delayed(self, topic: str, after: bytes, limit: int) -> list[pb.ListDelayedMessagesReply]:
        """Return pages of delayed messages, also while a shard has no leader."""
        request = pb.ListDelayedMessagesRequest(topic=topic, after=after)
        return await self._pages(request, pb.ListDelayedMessagesReply, "messages", limit, None)

    @operation
    async def cancel_delayed(self, message_id: bytes) -> pb.CancelMessageReply:
        """Like `cancel_message`, with the message's topic and delivery time."""
        return await self._call(pb.CancelMessageRequest(message_id=message_id), pb.CancelMessageReply, None)

    @operation
    async def read_message(self, message_id: bytes) -> pb.GetMessageReply:
        """Like `get_message`, with the stored record."""
        return await self._call(pb.GetMessageRequest(message_id=message_id), pb.GetMessageReply, None)

    @operation
    async def read_queue(self, topic: str, queue: int, limit: int, offset: int, last: int = 0) -> pb.BrowseReply:
        """Like `browse_messages`, with the stored records and the next offset."""
        request = pb.BrowseRequest(topic=topic, queue=queue, offset=offset, from_end=last)
        request.records_max = min(limit, RECORDS_MAX)
        return await self._call(request, pb.BrowseReply, None)

    @operation
    async def scan_queue(self, topic: str, queue: int, offset: int, key: str, since_ms: int) -> pb.FindMessagesReply:
        """Scan the next part of a queue by key and time."""
        request = pb.FindMessagesRequest(topic=topic, queue=queue, offset=offset, key=key, since_time_ms=since_ms)
        request.records_max = RECORDS_MAX
        return await self._call(request, pb.FindMessagesReply, None)

    @operation
    async def find_pending(self, topic: str, key: str, limit: int) -> tuple[list[TracedMessage], list[str]]:
        """Return the messages with a key that are not visible yet, and what could not be checked."""
        query = Query(key, topic, limit=limit, pending_only=True)
        await (search := Search(partial(self._call, timeout_s=None), TallyError, query)).run()
        return [read(TracedMessage, each, key=None, groups=()) for each in search.messages], search.unchecked

    @operation
    async def choose_queue(self, publisher: Publisher) -> bool:
        """See `Publisher.choose_queue`."""
        return await publisher.choose_queue(partial(self._call, timeout_s=None))

    @operation
    async def publish(self, publisher: Publisher) -> Receipt:
        """See `Publisher.publish`."""
        return await publisher.publish(partial(self._call, timeout_s=min(self._timeout(None), STORED_ONCE_S)))

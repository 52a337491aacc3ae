"""The part of the Admin service that is about consumer groups: their settings, where they stand, and their end."""

from __future__ import annotations

import asyncio

from tallymq.proto import admin_pb2
from tallymq.service.auth.access import Principal
from tallymq.service.controllers.dead_letters import DROPPED_AT_ONCE
from tallymq.service.controllers.watching import wait_until
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.consume.groups import deletion_of, ensure_true_copy, is_news
from tallymq.service.core.consume.groups import put_group as to_command
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.survey import known
from tallymq.service.core.upgrade import enable_refunds
from tallymq.service.core.validation import (
    DELAY_MS_MAX,
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    LIMIT_DEFAULT,
    LIMIT_MAX,
    NAME_BYTES_MAX,
    TIME_MS_MAX,
    check_name,
    check_range,
    check_text,
)
from tallymq.service.fronts.grpc.calls import Calls
from tallymq.service.fronts.native import admin_replies as replies
from tallymq.service.peers.replica_queries import dead_letters, group_copy, group_page, has_left, shards_of
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.answers import DeadLetterInfo, GroupCopy, GroupInfo
from tallymq.txn.model.commands import DeleteGroup, DropDeadLetters, PutGroup, PutTopicPolicy
from tallymq.txn.model.outcomes import DeadLettersDropped
from tallymq.txn.model.types import TopicPolicy
from tallymq.txn.queries import lookup

ATTEMPTS_MAX = 1_000


class AdminGroups:
    """What operators may ask of groups."""

    def __init__(self, cluster: Cluster, consumers: Consumers) -> None:
        self._cluster = cluster
        self._consumers = consumers

    def add_to(self, calls: Calls) -> None:
        """Add the methods."""
        calls.unary("PutGroup", admin_pb2.PutGroupRequest, self.put_group)
        calls.unary("ListGroups", admin_pb2.ListGroupsRequest, self.list_groups)
        calls.unary("GetGroup", admin_pb2.GetGroupRequest, self.get_group)
        calls.unary("DeleteGroup", admin_pb2.DeleteGroupRequest, self.delete_group)
        calls.unary("ListDeadLetters", admin_pb2.ListDeadLettersRequest, self.list_dead_letters)
        calls.unary("DeleteDeadLetters", admin_pb2.DeleteDeadLettersRequest, self.delete_dead_letters)

    async def put_group(self, request: admin_pb2.PutGroupRequest, _principal: Principal) -> admin_pb2.PutGroupReply:
        """Make a group, or change its settings, for one topic or for all others; other shards follow."""
        check_name(request.name, "name")
        if request.topic:
            check_name(request.topic, "topic")
        given, plain = request.settings, default_group(request.name)
        check_range(given.attempts_max, 1, ATTEMPTS_MAX, "attempts_max", zero=True)
        check_range(given.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX, "lease_ms", zero=True)
        check_range(given.backoff_ms_min, 0, DELAY_MS_MAX, "backoff_ms_min")
        check_range(given.backoff_ms_max, 0, DELAY_MS_MAX, "backoff_ms_max")
        command = PutGroup(
            request.name,
            given.attempts_max or plain.attempts_max,
            given.lease_ms or plain.lease_ms,
            given.backoff_ms_min or plain.backoff_ms_min,
            given.backoff_ms_max or plain.backoff_ms_max,
            deletion=deletion_of(self._cluster.metadata, request.name),
        )
        if command.backoff_ms_max < command.backoff_ms_min:
            raise Refused("OUT_OF_RANGE", "backoff_ms_max is less than backoff_ms_min")
        metadata = self._cluster.metadata
        if request.topic and await enable_refunds(self._cluster, metadata):
            return await self._put_topic_policy(request, command)
        if request.topic and not request.HasField("settings"):
            raise Refused("UPGRADE_UNFINISHED", "settings per topic are not in use yet")
        await self._cluster.require(metadata, command)
        stored = lookup.group(metadata.view, request.name)
        settings = (command.attempts_max, command.lease_ms, command.backoff_ms_min, command.backoff_ms_max)
        info = GroupInfo(request.name, *settings, () if stored is None else stored.policies)
        return admin_pb2.PutGroupReply(group=replies.group_with_policies(info, ()), group_wide=bool(request.topic))

    async def _put_topic_policy(self, request: admin_pb2.PutGroupRequest, given: PutGroup) -> admin_pb2.PutGroupReply:
        """Set or remove a group's policy for one topic. A new group gets default settings for its other topics."""
        await ensure_true_copy(self._cluster, request.name)
        policy = TopicPolicy(
            request.topic, given.attempts_max, request.settings.lease_ms, given.backoff_ms_min, given.backoff_ms_max
        )
        command = PutTopicPolicy(request.name, policy, remove=not request.HasField("settings"))
        before = replies.group_with_policies(await self._known(request.name), ()).topic_settings
        replaced = next((each.settings for each in before if each.topic == request.topic), None)
        await self._cluster.require(self._cluster.metadata, command)
        info = await self._known(request.name)
        return admin_pb2.PutGroupReply(group=replies.group_with_policies(info, [request.topic]), replaced=replaced)

    async def list_groups(
        self, request: admin_pb2.ListGroupsRequest, _principal: Principal
    ) -> admin_pb2.ListGroupsReply:
        """Return groups by name."""
        check_range(request.limit, 1, LIMIT_MAX, "limit", zero=True)
        check_text(request.after, 0, NAME_BYTES_MAX, "after")
        metadata, after, limit = self._cluster.metadata, request.after, request.limit or LIMIT_MAX
        await self._cluster.catch_up(metadata)
        found: list[GroupInfo] = []
        while len(found) < limit and (page := group_page(metadata, after)):
            found += [copy.info for copy in page if copy.info is not None]
            after = page[-1].name
            # Of those that were deleted a note stays, and they may be many more.
            await asyncio.sleep(0)
        groups = [replies.group(info, [policy.topic for policy in info.policies]) for info in found[:limit]]
        return admin_pb2.ListGroupsReply(groups=groups)

    async def get_group(self, request: admin_pb2.GetGroupRequest, _principal: Principal) -> admin_pb2.GetGroupReply:
        """Return one group with where it stands on each queue."""
        check_name(request.name, "name")
        await self._cluster.catch_up(self._cluster.metadata)
        info = await self._known(request.name)
        time_ms = self._cluster.metadata.clock_ms
        found, missing = await replies.group_queues(request.name, self._cluster)
        topics = {place.topic for place in found} | {policy.topic for policy in info.policies}
        group = replies.group_with_policies(info, topics)
        group.queues.extend(found)
        group.consumers = self._consumers.count(request.name)
        return admin_pb2.GetGroupReply(group=group, missing_shards=missing, time_ms=time_ms)

    async def delete_group(
        self, request: admin_pb2.DeleteGroupRequest, _principal: Principal
    ) -> admin_pb2.DeleteGroupReply:
        """Delete a group, and answer when nothing of it is left on any shard; who asks again waits for the same end.

        A consumer has a stream to every node, so this one, which leads the metadata shard, knows them all. A shard
        without a leader holds it up: the caller is told TIMED_OUT, and it goes on once there is one.
        """
        check_name(request.name, "name")
        metadata = self._cluster.metadata
        await self._cluster.catch_up(metadata)
        if not await self._is_leaving(request.name):
            await self._known(request.name)
            if count := self._consumers.count(request.name):
                raise Refused("GROUP_IN_USE", f"{request.name} has {count}")
            command = DeleteGroup(request.name)
            # All nodes are members of the metadata shard, so that of the others which have no copy here none is missed.
            for shard in self._cluster.held():
                self._cluster.require_known(shard, command)
            # It was there a moment ago: a refusal says that somebody else deleted it in between.
            await self._cluster.ask(metadata, command)
        # Whatever is made anew of the name meanwhile, what is older must be gone.
        copy = lookup.group_copy(metadata.view, request.name)
        if copy is not None:
            left = dict(self._cluster.shards)
            await wait_until(lambda: self._is_gone(copy, left))
        return admin_pb2.DeleteGroupReply()

    async def list_dead_letters(
        self, request: admin_pb2.ListDeadLettersRequest, _principal: Principal
    ) -> admin_pb2.ListDeadLettersReply:
        """Return the dead letters of a group on a topic, queue by queue."""
        check_name(request.group, "group")
        check_name(request.topic, "topic")
        check_range(request.limit, 1, LIMIT_MAX, "limit", zero=True)
        limit = request.limit or LIMIT_DEFAULT
        topic = self._cluster.topic(request.topic)

        async def letters_of(shard: Shard) -> list[DeadLetterInfo]:
            found: list[DeadLetterInfo] = []
            for queue, number in enumerate(topic.queue_shards):
                if number == shard.number and (left := limit - len(found)) > 0:
                    found += await self._cluster.query(dead_letters, shard, request.group, topic.name, queue, left)
            return found

        answers, missing = await known(self._cluster, letters_of, shards_of(self._cluster, topic))
        letters = sorted((letter for found in answers.values() for letter in found), key=lambda letter: letter.queue)
        return admin_pb2.ListDeadLettersReply(
            dead_letters=map(replies.dead_letter, letters[:limit]), missing_shards=missing
        )

    async def delete_dead_letters(
        self, request: admin_pb2.DeleteDeadLettersRequest, _principal: Principal
    ) -> admin_pb2.DeleteDeadLettersReply:
        """Delete dead letters of a group on a queue that this node leads, as many as one entry may; say how many stay.

        Counted by an entry of the log: what is given up behind it has a later time than it, whoever leads by then.
        """
        check_name(request.group, "group")
        check_name(request.topic, "topic")
        check_range(request.until_time_ms, 0, TIME_MS_MAX, "until_time_ms")
        topic = self._cluster.topic(request.topic)
        shard = self._cluster.shard_of_queue(topic, request.queue)
        await self._cluster.catch_up(shard)
        if lookup.group(shard.view, request.group) is None:
            raise Refused("UNKNOWN_GROUP", request.group)
        place = lookup.group_queue(shard.view, request.group, topic.name, request.queue)
        if place is None or not place.dead_letters:
            return admin_pb2.DeleteDeadLettersReply()
        until_ms = request.until_time_ms or shard.clock_ms
        command = DropDeadLetters(request.group, topic.name, topic.topic_id, request.queue, until_ms, DROPPED_AT_ONCE)
        self._cluster.require_known(shard, command)
        time_ms = shard.clock_ms - 1
        result = await self._cluster.require(shard, command)
        assert isinstance(result, DeadLettersDropped), "what the rules answer to it"
        return admin_pb2.DeleteDeadLettersReply(
            deleted=result.dropped, left=result.left, more=not result.complete, time_ms=time_ms
        )

    async def _known(self, name: str) -> GroupInfo:
        """Return a group as the copies here show it; raises Refused UNKNOWN_GROUP."""
        metadata = self._cluster.metadata
        info = lookup.group(metadata.view, name)
        if info is not None:
            return info
        answers, refused = await self._cluster.query_each(group_copy, [*self._cluster.shards.values()], name)
        for copy in answers.values():
            if copy is not None and copy.info is not None and is_news(metadata, copy):
                # First seen by another node. Once anyone was told that it is there, whoever leads must know of it.
                await self._cluster.require(metadata, to_command(copy.info, copy.deletion, new_only=True))
                return lookup.group(metadata.view, name) or copy.info
        raise refused[min(refused)] if refused else Refused("UNKNOWN_GROUP", name)

    async def _is_leaving(self, name: str) -> bool:
        """Return whether there is no such group any more, and some shard still has something of it."""
        copy = lookup.group_copy(self._cluster.metadata.view, name)
        return copy is not None and copy.info is None and not await self._is_gone(copy, dict(self._cluster.shards))

    async def _is_gone(self, copy: GroupCopy, left: dict[int, Shard]) -> bool:
        """Return whether no shard has anything left of a group that was deleted; who has none goes from `left`."""
        answers, refused = await self._cluster.query_each(has_left, [*left.values()], copy)
        for number, has_some in answers.items():
            if not has_some:
                del left[number]
        if refused:
            raise refused[min(refused)]
        return not left

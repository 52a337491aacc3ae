"""Consumer groups of a broker in memory: their settings, and where they start."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tallymq.exceptions import refusal_error
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.commands import Command, JoinGroup, PutGroup, PutTopicPolicy
from tallymq.txn.model.outcomes import Refusal
from tallymq.txn.model.types import TopicPolicy
from tallymq.txn.queries import lookup

if TYPE_CHECKING:
    from tallymq.memory.core import Core


def put_group(core: Core, raw: bytes) -> admin_pb2.PutGroupReply:
    """Set a group's settings, for one topic or for all others. Raises TallyError."""
    request = admin_pb2.PutGroupRequest.FromString(raw)
    given = request.settings
    settings = (given.attempts_max, given.lease_ms, given.backoff_ms_min, given.backoff_ms_max)
    if request.topic:
        core.apply(default_group(request.name))
        policy = TopicPolicy(request.topic, *settings)
        _require(core, PutTopicPolicy(request.name, policy, remove=not request.HasField("settings")))
    else:
        core.apply(PutGroup(request.name, *settings))
    own = [admin_pb2.GroupTopicSettings(topic=request.topic, settings=given)] if request.topic else []
    return admin_pb2.PutGroupReply(group=admin_pb2.Group(name=request.name, settings=given, topic_settings=own))


def join_group(core: Core, raw: bytes) -> messaging_pb2.JoinGroupReply:
    """Answer JoinGroup. Raises TallyError."""
    join(core, messaging_pb2.JoinGroupRequest.FromString(raw))
    return messaging_pb2.JoinGroupReply()


def join(core: Core, request: messaging_pb2.JoinGroupRequest | messaging_pb2.SubscribeStart) -> None:
    """Create the group if it is new, and give it a position on every queue of the topic. Raises TallyError."""
    topic = lookup.topic(core.shard.view, request.topic)
    if topic is None:
        raise refusal_error("UNKNOWN_TOPIC")
    core.apply(default_group(request.consumer_group))
    queues = tuple(range(len(topic.queue_shards)))
    latest = request.start_at == messaging_pb2.START_AT_LATEST
    _require(core, JoinGroup(request.consumer_group, topic.name, topic.topic_id, queues, latest))


def _require(core: Core, command: Command) -> None:
    result = core.apply(command)
    if isinstance(result, Refusal):
        raise refusal_error(result.value)

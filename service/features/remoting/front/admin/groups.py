"""`consumerProgress` and `resetOffsetByTime`."""

from dataclasses import replace

import msgspec

from tallymq.proto import admin_pb2
from tallymq.proto.broker_logic.resets import ResetRequest
from tallymq.service.core.admin.groups.handlers import GroupAdmin
from tallymq.service.core.admin.groups.replay import ReplayAdmin
from tallymq.service.core.api import Core
from tallymq.service.features.remoting.front.admin.listing import (
    all_groups,
    offset_table,
    require_all_shards,
)
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.codes import Rejected, Reply
from tallymq.service.features.remoting.front.groups import Groups
from tallymq.service.features.remoting.front.names import on_wire

UNKNOWN_VERSION = (1 << 31) - 1


class GroupRequests:
    """The methods raise Refused or Rejected."""

    def __init__(self, core: Core, groups: Groups) -> None:
        self._core = core
        self._call = core.forwarding.call
        self._groups = groups

    async def progress(self, call: Call) -> Answer:
        """Return a group's offsets, on one topic or on all."""
        topic = call.topic(call.fields["topic"]) if call.fields.get("topic") else ""
        found = await self._call(GroupAdmin.get_group, call.principal, call.group(call.fields.get("consumerGroup", "")))
        require_all_shards(found.missing_shards)
        offsets = {
            (on_wire(queue.topic), queue.queue): {
                "brokerOffset": queue.next_offset,
                "consumerOffset": position.floor_offset,
                "pullOffset": position.next_offset,
            }
            for queue, position in found.queues
            if topic in ("", queue.topic)
        }
        return offset_table(call, offsets)

    async def consumers(self, call: Call) -> Answer:
        """Return a group's members. Only their ids are known everywhere, so all count as push consumers."""
        members = await self._groups.members_elsewhere(call.principal, call.group(call.fields.get("consumerGroup", "")))
        if not members:
            return Answer(code=Reply.NO_CONSUMERS, remark="The group has no remoting consumers now.")
        connections = [{"clientId": each, "version": UNKNOWN_VERSION} for each in members]
        kind = {"consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING"}
        return Answer(body=msgspec.json.encode({"connectionSet": connections, **kind}))

    async def of_topic(self, call: Call) -> Answer:
        """Return the groups for which the last scan has reported a lag on a topic."""
        topic, groups = call.topic(call.fields.get("topic", "")), await all_groups(self._core, call)
        names = [on_wire(name) for name, group in groups.items() if any(lag.topic == topic for lag in group.lags)]
        return Answer(body=msgspec.json.encode({"groupList": names}))

    async def reset(self, call: Call) -> Answer:
        """Move a group to a time, or on one queue to an offset. Without `isForce`, it must skip nothing."""
        request = _reset_request(call)
        if request.to != admin_pb2.RESET_TO_OFFSET and not call.is_set("isForce"):
            planned = await self._call(ReplayAdmin.reset_group, call.principal, replace(request, dry_run=True))
            if any(each.skipped for each in planned.plans):
                raise Rejected(Reply.ERROR, "Nothing was reset: that would skip messages, which needs --force true.")
        done = await self._call(ReplayAdmin.reset_group, call.principal, request)
        return offset_table(call, {(call.fields["topic"], each.queue): each.target_offset for each in done.plans})


def _reset_request(call: Call) -> ResetRequest:
    names = call.group(call.fields.get("group", "")), call.topic(call.fields.get("topic", ""))
    queue, offset = call.number("queueId", -1), call.number("offset", -1)
    # RocketMQ's consumers have no inbox, so they get every replayed message in order.
    request = ResetRequest(*names, queue=None if queue < 0 else queue, include_overtaken=True)
    if queue >= 0 and offset >= 0:
        return replace(request, to=admin_pb2.RESET_TO_OFFSET, offset=offset)
    if call.fields.get("timestamp") == "-1":
        return replace(request, to=admin_pb2.RESET_TO_LATEST)
    return replace(request, to=admin_pb2.RESET_TO_TIME, time_ms=max(call.number("timestamp"), 1))

"""`updateTopic`, `deleteTopic`, `topicList` and `topicStatus`."""

import msgspec

from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX, check_range
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, ignoring
from tallymq.service.features.remoting.front.admin.listing import (
    all_groups,
    all_topics,
    offset_table,
    require_all_shards,
)
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.codes import Rejected, Reply
from tallymq.service.features.remoting.front.names import DEAD_LETTER_SUFFIX, DEAD_LETTERS, RETRY, on_wire
from tallymq.service.features.remoting.front.routes import READ_AND_WRITE
from tallymq.service.fronts.rocketmq.topics import ensure_topic


class TopicRequests:
    """The methods raise Refused or Rejected."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._call = core.forwarding.call

    async def update(self, call: Call) -> Answer:
        """Create a topic, or add queues to it. One for FIFO messages is ordered by key."""
        name, queues = _name(call), call.number("writeQueueNums")
        check_range(queues, 1, QUEUE_COUNT_MAX, "writeQueueNums")
        if call.number("readQueueNums") != queues or ~call.number("perm", READ_AND_WRITE) & READ_AND_WRITE:
            raise Rejected(Reply.NOT_SUPPORTED, "Every queue is read and written: give equal numbers, and perm 6.")
        is_fifo = "+message.type=FIFO" in call.fields.get("attributes", "").split(",")
        self._core.forwarding.directory.forget(name)
        topic = await ensure_topic(self._core, call.principal, name, queues, ordered_by_key=is_fifo)
        if is_fifo and not topic.ordered_by_key:
            raise Refused(Error.TOPIC_EXISTS, name)
        if len(topic.queue_shards) != queues:
            await self._call(TopicAdmin.update_topic, call.principal, name, TopicChanges(queue_count=queues))
            self._core.forwarding.directory.forget(name)
        return Answer()

    async def delete(self, call: Call) -> Answer:
        """Delete a topic. As in RocketMQ, a repeat succeeds."""
        with ignoring(Error.UNKNOWN_TOPIC):
            await self._call(TopicAdmin.delete_topic, call.principal, _name(call))
        self._core.forwarding.directory.forget(_name(call))
        return Answer()

    async def delete_route(self, call: Call) -> Answer:
        """Confirm that a topic is gone. In RocketMQ this request removes no messages, so it must not here."""
        try:
            await self._call(TopicAdmin.get_topic, call.principal, _name(call))
        except Refused as error:
            if error.name != Error.UNKNOWN_TOPIC:
                raise
            return Answer()
        raise Rejected(Reply.NOT_SUPPORTED, "A topic has a route until it is deleted on the broker.")

    async def names(self, call: Call) -> Answer:
        """List the topics. Tools find the groups by their retry topics."""
        names = [on_wire(each) for each in await all_topics(self._core, call)]
        topics, groups = set(names), [on_wire(each) for each in await all_groups(self._core, call)]
        names += [RETRY + each for each in groups]
        names += [DEAD_LETTERS + each for each in groups if each + DEAD_LETTER_SUFFIX in topics]
        return Answer(body=msgspec.json.encode({"topicList": names}))

    async def status(self, call: Call) -> Answer:
        """Return the first and the next offset of each queue."""
        found = await self._call(TopicAdmin.get_topic, call.principal, _name(call))
        require_all_shards(found.missing_shards)
        given, queues = call.fields["topic"], [each.info for each in found.queues if each.info]
        ends = {(given, each.queue): {"minOffset": each.first_offset, "maxOffset": each.next_offset} for each in queues}
        return offset_table(call, ends)

    async def settings(self, call: Call) -> Answer:
        """Return the number of queues."""
        count = len((await self._call(TopicAdmin.get_topic, call.principal, _name(call))).topic.queue_shards)
        queues = {"readQueueNums": count, "writeQueueNums": count, "perm": READ_AND_WRITE}
        return Answer(body=msgspec.json.encode({"topicName": call.fields["topic"], **queues}))


def _name(call: Call) -> str:
    return call.topic(call.fields.get("topic", ""))

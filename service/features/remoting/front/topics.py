"""Finds the topic that a request names, and creates those that RocketMQ creates by itself."""

from collections.abc import Awaitable

from tallymq.service.core.api import Core
from tallymq.service.features.remoting.front.call import Call
from tallymq.service.features.remoting.front.names import DEAD_LETTERS
from tallymq.service.fronts.rocketmq.topics import QUEUES_DEFAULT, ensure_topic
from tallymq.txn.model.answers import TopicInfo

TEMPLATE_QUEUES = 8
"""The most queues of a topic that a send creates."""


class Topics:
    """`given` is a topic's name on the wire. The methods raise Refused or Rejected."""

    def __init__(self, core: Core, *, sends_create: bool) -> None:
        self._core = core
        self._sends_create = sends_create

    def find(self, call: Call, given: str) -> Awaitable[TopicInfo]:
        """Return a topic. That for a group's dead letters is created at its first use."""
        if given.startswith(DEAD_LETTERS):
            return ensure_topic(self._core, call.principal, call.topic(given), 1)
        return self._core.forwarding.topic(call.principal, call.topic(given))

    def for_send(self, call: Call, given: str) -> Awaitable[TopicInfo]:
        """Like `find`, but create any topic if the server allows that, with as many queues as the producer assumes."""
        if not self._sends_create or given.startswith(DEAD_LETTERS):
            return self.find(call, given)
        queues = min(max(call.number("defaultTopicQueueNums", QUEUES_DEFAULT), 1), TEMPLATE_QUEUES)
        return ensure_topic(self._core, call.principal, call.topic(given), queues)

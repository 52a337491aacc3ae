"""Remembers which leaders have told a principal to wait, so that its next batch can be refused before it is encoded."""

import math
from collections.abc import Mapping
from time import monotonic
from typing import NamedTuple

from tallymq.proto.broker_logic.limits import RETRY_MS_MIN
from tallymq.service.core.bounded import Bounded
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.quotas.errors import exceeded_rate
from tallymq.service.core.shares.refusals import with_retry_time
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import TopicClass

WAITS_MAX = 10_000


class _Key(NamedTuple):
    principal: str
    topic: str
    leader: str
    """Each node has its own share of a rate."""


class _Wait(NamedTuple):
    until_s: float
    error: Refused


class KnownWaits:
    """The latest refusals of the frames that this server has sent."""

    def __init__(self, directory: Directory, metrics: Metrics) -> None:
        self._directory = directory
        self._metrics = metrics
        self._waits = Bounded[_Key, _Wait](WAITS_MAX)

    def note(self, principal: str, shard: int, error: Refused) -> None:
        """Take note of the error with which a shard's leader has answered a frame."""
        if error.topic and _is_lasting(error):
            key = _Key(principal, error.topic, self._directory.leader(shard))
            # A copy, because the error's traceback holds the frame.
            self._waits.put(key, _Wait(monotonic() + error.retry_after_ms / 1_000, error.amended()))

    def check(self, principal: str, message_counts: Mapping[str, int]) -> None:
        """Raise Refused if every leader of a call's topics would, with the retry time of the first that will not."""
        now_s = monotonic()
        waits: list[tuple[_Wait, TopicInfo]] = []
        for name in message_counts:
            if (topic := self._directory.topic(name)) is None:
                return
            for leader in {self._directory.leader(shard) for shard in set(topic.queue_shards)}:
                wait = self._waits.get(_Key(principal, name, leader))
                if wait is None or wait.until_s <= now_s:
                    return
                waits.append((wait, topic))
        if waits:
            first, topic = min(waits, key=lambda each: each[0].until_s)
            self._count(first.error, topic, message_counts[topic.name])
            raise with_retry_time(first.error, math.ceil((first.until_s - now_s) * 1_000))

    def _count(self, error: Refused, topic: TopicInfo, message_count: int) -> None:
        """Count a refusal in the metric in which the leader would have."""
        if rate := exceeded_rate(error):
            self._metrics.count_quota_rejection(rate.quota, rate.is_tenant)
        else:
            topic_class = TopicClass(topic.options.topic_class)
            self._metrics.messages_rejected.labels(error.name, topic_class.name.lower()).inc(message_count)


def _is_lasting(error: Refused) -> bool:
    """Return whether the leader gives this error to every call until its retry time, unless a limit is changed.

    Otherwise the refusals of a principal's small calls would renew the wait for ever, and starve its large ones.
    """
    if error.name == Error.TOPIC_THROTTLED or exceeded_rate(error):
        # The shortest retry time also stands for all shorter waits.
        return error.retry_after_ms > RETRY_MS_MIN
    # A leader sheds only some frames. Other quotas may have room at any moment, and a full one still answers the retry
    # of a stored request.
    return error.name == Error.TOPIC_PAUSED

"""Admits or rejects new messages: by their topic's pause, rate and tenant, and under overload by its class."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic, thread_time
from typing import Any

import structlog

from tallymq.proto.broker_logic.limits import TopicLimits
from tallymq.proto.broker_logic.model import EncodedBatch, Frame
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.overload.policy import INTERVAL_S, OverloadPolicy, Stage
from tallymq.service.core.shares.pool import TenantShares
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import Batch, TopicClass
from tallymq.txn.queries import lookup

SHED_RETRY_MS = 500
FRAME_BYTES = 512
"""About what a frame takes in a queue besides its records."""
BYTES_PER_WORK = 16 << 10
"""So many bytes count as one more message."""

log = structlog.get_logger("tallymq.service.core.overload")


class Admission:
    """Sees a node's publishes and prepares. Decisions, acknowledgements and check answers never pass through it."""

    def __init__(self, cluster: Cluster, metrics: Metrics, target_ms: int, queue_bytes_max: int) -> None:
        self._queues = defaultdict[int, TenantShares](
            lambda: TenantShares(queue_bytes_max, "bytes that wait to be stored")
        )
        """What the topics of each tenant have in a shard's queue of proposals."""
        self._is_short_of_memory = False
        self.policy = OverloadPolicy(target_ms / 1_000)
        self._cluster = cluster
        self._metrics = metrics
        self._limits = TopicLimits()
        self._timer: asyncio.TimerHandle | None = None
        self._episode_began_s = 0.0
        self._worst = Stage.NONE
        self._shed = 0

    def stop(self) -> None:
        """Stop measuring."""
        if self._timer is not None:
            self._timer.cancel()

    def set_memory_alarm(self, is_raised: bool) -> None:
        """While it is raised, only critical topics get new messages."""
        self._is_short_of_memory = is_raised

    def admit(self, frame: Frame) -> bool:
        """Raise Refused if a frame must be retried later. Return whether to call `proposed` for it.

        It runs before validation, so that a rejection costs no parsing of records.
        """
        is_limited = self._is_short_of_memory
        for batch in frame.batches:
            topic = self._cluster.find_topic(batch.topic)
            if topic is not None and ((options := topic.options).topic_class or options.max_rate or options.paused):
                is_limited = True
                if options.topic_class:
                    self._saw(TopicClass(options.topic_class))
        if is_limited or (self._timer is not None and self.policy.stage is Stage.SHED_NORMAL):
            self._check(frame)
        return is_limited or self._timer is not None

    def admits_joined(self, topic: TopicInfo) -> bool:
        """Return whether `admit` would pass a joined frame. If not, each frame is judged, and counted, alone."""
        # A rate lets a frame of any size pass, so a joined frame would exceed it by many frames.
        return not topic.options.max_rate and self._error_of(topic, monotonic()) is None

    def propose_within_share[Outcome](
        self, shard: Shard, frame: Frame, propose: Callable[[], asyncio.Future[Outcome]], frames: int = 1
    ) -> asyncio.Future[Outcome]:
        """Call `propose` if the tenant of the frame's first topic has room in the shard's queue. Raises Refused.

        `frames` is the number of frames that a joined frame stands for.
        """
        queue, topic = self._queues[shard.number], frame.batches[0].topic
        size = sum([len(batch.records) for batch in frame.batches]) + frames * FRAME_BYTES
        queue.require(topic, size)
        try:
            future = propose()
        except BaseException:
            queue.give_back(topic, size)
            raise
        future.add_done_callback(lambda _: queue.give_back(topic, size))
        return future

    def proposed(self, shard: Shard, batches: Sequence[Batch], future: asyncio.Future[Any]) -> None:
        """Count a frame against its topics' rates, and measure how long it queues."""
        now_s, work = monotonic(), 0
        for batch in batches:
            work += batch.count + batch.length // BYTES_PER_WORK
            topic = self._cluster.topic(batch.topic)
            if topic.options.max_rate:
                self._limits.count(topic, led_share(self._cluster, topic), batch.count, now_s)
        if self._timer is not None:
            self.policy.started(work)
            future.add_done_callback(partial(self._finished, shard.number, work, now_s, thread_time()))

    def _finished(self, shard: int, work: int, proposed_s: float, cpu_s: float, _: object) -> None:
        self.policy.finished(shard, work, monotonic() - proposed_s, thread_time() - cpu_s)

    def _check(self, frame: Frame) -> None:
        now_s = monotonic()
        for batch in frame.batches:
            topic = self._cluster.find_topic(batch.topic)
            if topic is None:
                return
            error = self._error_of(topic, now_s)
            if error is not None and self.would_store(frame, batch, topic):
                topic_class = TopicClass(topic.options.topic_class)
                messages = sum(len(each.record_lengths) for each in frame.batches if each.topic == topic.name)
                self._metrics.messages_rejected.labels(error.name, topic_class.name.lower()).inc(messages)
                self._shed += messages if error.name == Error.LOAD_SHED else 0
                raise error

    def _error_of(self, topic: TopicInfo, now_s: float) -> Refused | None:
        """Return why a topic gets no new messages now, if so."""
        topic_class = TopicClass(topic.options.topic_class)
        if (error := self._limits.error(topic, now_s)) is not None:
            return error
        if self._is_short_of_memory and topic_class != TopicClass.CRITICAL:
            detail = "its memory alarm is raised"
        elif self.policy.sheds(topic_class, now_s):
            detail = f"{topic.name} is a {topic_class.name.lower()} topic"
        else:
            return None
        return Refused(Error.LOAD_SHED, detail, retry_after_ms=SHED_RETRY_MS, topic=topic.name)

    def would_store(self, frame: Frame, batch: EncodedBatch, topic: TopicInfo) -> bool:
        """Return False if the frame belongs to another node, or was stored before and only needs its reply again."""
        numbers = topic.queue_shards[batch.queue : batch.queue + 1] if batch.queue_count else set(topic.queue_shards)
        led = [shard for number in numbers if (shard := self._cluster.shards[number]).is_leader]
        return bool(led) and not any(lookup.has_frame(shard.view, frame.identity) for shard in led)

    def _saw(self, topic_class: TopicClass) -> None:
        now_s = monotonic()
        self.policy.saw(topic_class, now_s)
        if self._timer is None and self.policy.is_active(now_s):
            self._tick()

    def _tick(self) -> None:
        now_s = monotonic()
        self.policy.tick(now_s)
        self._report(now_s)
        is_active = self.policy.is_active(now_s)
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._tick) if is_active else None

    def _report(self, now_s: float) -> None:
        """Warn when an episode begins, and sum it up when it ends."""
        stage = self.policy.stage
        if stage and not self._worst:
            self._episode_began_s, self._shed = now_s, 0
            self._metrics.overload_episodes.inc()
            log.warning("node is overloaded", queueing_delay_ms=round(self.policy.delay_s * 1_000))
        elif self._worst and not stage:
            seconds = round(now_s - self._episode_began_s)
            log.info("overload has ended", seconds=seconds, stage=self._worst.name.lower(), messages_shed=self._shed)
        self._worst = max(self._worst, stage) if stage else Stage.NONE


def led_share(cluster: Cluster, topic: TopicInfo) -> float:
    """Return this node's part of a cluster-wide rate: the fraction of the topic's queues that it leads, never 0."""
    led = sum(count for number, count in Counter(topic.queue_shards).items() if cluster.shards[number].is_leader)
    return max(led, 1) / len(topic.queue_shards)

"""Decides when a node is overloaded and what it gives up. Pure: the caller supplies the time.

As in CoDel, the signal is the *least* queueing delay of an interval. A burst or a stall leaves some fast frames, and
only a standing queue delays them all. Work is counted in messages, with a surcharge for large ones.
"""

from enum import IntEnum

from tallymq.txn.model.types import TopicClass

INTERVAL_S = 0.5
INTERVALS_PER_STAGE = 2
"""Consecutive intervals with a standing queue that begin the next stage."""
WORK_MIN = 128
"""With less in flight there is no queue, however slow the machine is, and shedding would gain nothing."""
CALM_S = 10.0
"""A stage ends this long after it was last needed."""
CLASS_SEEN_S = 10.0
"""A class counts as in use for this long after its last frame."""
NORMAL_FACTOR = 2
"""Normal topics may fill a queue of this many times the target delay, so that bulk topics give way first."""
BUSY_FACTOR = 10
"""While a critical topic is in use, the event loop's own CPU time during a frame's wait counts this many times.

A stream is read once per loop iteration. Long iterations therefore leave frames in its receive buffer, where their
delay cannot be measured. CPU time tells such iterations from a machine that gives the node no core.
"""
THROUGHPUT_DECAY = 0.95
"""Per interval. Shedding lowers the measured throughput, which must not lower the limit just as fast."""
_NEVER = float("-inf")


class Stage(IntEnum):
    """What a node gives up. Each stage includes those before it."""

    NONE = 0
    SLOW_BACKLOG = 1
    SHED_BULK = 2
    SHED_NORMAL = 3


class OverloadPolicy:
    """The overload state of one node. With a `target_s` of 0 it never leaves `Stage.NONE`."""

    def __init__(self, target_s: float) -> None:
        self.stage = Stage.NONE
        self.delay_s = 0.0
        """The standing delay of the last interval, on the slowest shard."""
        self._target_s = target_s
        self._in_flight = 0
        self._throughput = 0.0
        self._finished = 0
        self._began_s = _NEVER
        self._least_s: dict[int, float] = {}
        self._waited_s = self._weighted_s = 0.0
        self._weight = 1.0
        """By how much `BUSY_FACTOR` raised the delays of the last interval."""
        self._standing = 0
        self._needed_s = dict.fromkeys(Stage, _NEVER)
        self._seen_s = dict.fromkeys((TopicClass.CRITICAL, TopicClass.BULK), _NEVER)

    def saw(self, topic_class: TopicClass, now_s: float) -> None:
        """Note a frame for a critical or bulk topic."""
        self._seen_s[topic_class] = now_s

    def is_active(self, now_s: float) -> bool:
        """Return whether classes are in use. Otherwise nothing needs to be measured."""
        return self._target_s > 0 and now_s - max(self._seen_s.values()) < CLASS_SEEN_S

    def started(self, work: int) -> None:
        """Note that a frame was proposed."""
        self._in_flight += work

    def finished(self, shard: int, work: int, delay_s: float, busy_s: float = 0.0) -> None:
        """Note that a frame was answered `delay_s` after it was proposed, of which the loop worked for `busy_s`."""
        loop_s = BUSY_FACTOR * busy_s if self._has_critical(self._began_s) else 0.0
        self._waited_s += delay_s
        self._weighted_s += max(delay_s, loop_s)
        queued_s = max(delay_s if self._in_flight >= WORK_MIN else 0.0, loop_s)
        self._least_s[shard] = min(queued_s, self._least_s.get(shard, queued_s))
        self._in_flight -= work
        self._finished += work

    def sheds(self, topic_class: TopicClass, now_s: float) -> bool:
        """Return whether to reject a frame: its class is being shed, and the queue is as long as that class may see."""
        is_bulk = topic_class == TopicClass.BULK
        stage = Stage.SHED_BULK if is_bulk else Stage.SHED_NORMAL
        if topic_class == TopicClass.CRITICAL or self.stage < stage:
            return False
        # Little's law gives the work that the node finishes within the target delay.
        limit = max(WORK_MIN, self._throughput * self._target_s / self._weight) * (1 if is_bulk else NORMAL_FACTOR)
        if self._in_flight < limit:
            return False
        self._needed_s[stage] = now_s
        return True

    def tick(self, now_s: float) -> None:
        """End an interval. Call it every `INTERVAL_S` while the policy is active or a stage is in force."""
        self._throughput = max(self._finished / (now_s - self._began_s), THROUGHPUT_DECAY * self._throughput)
        self._weight = self._weighted_s / self._waited_s if self._waited_s else 1.0
        self._waited_s = self._weighted_s = 0.0
        has_samples = bool(self._least_s)
        self.delay_s = max(self._least_s.values(), default=0.0)
        self._began_s, self._finished, self._least_s = now_s, 0, {}
        if self.delay_s > self._target_s:
            self._needed_s[min(self.stage, Stage.SHED_BULK)] = now_s
        if self.delay_s > self._target_s * (NORMAL_FACTOR if self.stage >= Stage.SHED_BULK else 1):
            self._standing += 1
        elif has_samples or self._in_flight < WORK_MIN:
            # An interval in which a queue did not move at all counts neither way.
            self._standing = 0
        if self._standing >= INTERVALS_PER_STAGE:
            self._standing = 0
            self.stage = Stage(min(self.stage + 1, Stage.SHED_NORMAL))
            self._needed_s[self.stage] = now_s
        while self.stage and now_s - self._needed_s[self.stage] >= CALM_S:
            self.stage = Stage(self.stage - 1)
        self.stage = min(self.stage, self._highest_stage(now_s))

    def _has_critical(self, now_s: float) -> bool:
        return now_s - self._seen_s[TopicClass.CRITICAL] < CLASS_SEEN_S

    def _highest_stage(self, now_s: float) -> Stage:
        if self._has_critical(now_s) and self._target_s:
            return Stage.SHED_NORMAL
        return Stage.SHED_BULK if self.is_active(now_s) else Stage.NONE

"""The graph of the dependency map: what is failing, and what lies downstream of it. `diagrams` draws it.

A consumer group and a producer group of the same name count as one service, so a failure passes from one to the other.
"""

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from tallymq._base.formats import counted, show_rate
from tallymq._shared.cluster.health import GROUP_BEHIND_MS_MAX
from tallymq._shared.cluster.survey import Survey
from tallymq.proto import admin_pb2 as pb
from tallymq.service.fronts.http.console.activity import Rates
from tallymq.service.fronts.http.console.formats import age_text
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import GroupOptions

BEHIND_MS_MIN = 60_000
FAILED_SHARE_MIN = 0.1
"""A group is failing if it fails this share of its deliveries."""
_TONES = ("bad", "warn", "info")

Kind = Literal["producer", "topic", "consumer"]


class Condition(NamedTuple):
    """Something unusual about a group or topic. If it `spreads`, the messages downstream are late or missing."""

    tone: str
    text: str
    spreads: bool = True


@dataclass(eq=False)
class Vertex:
    """A producer group, a topic or a consumer group. `sources` and `targets` have the messages per second."""

    kind: Kind
    name: str
    sources: dict[Vertex, float] = field(default_factory=dict, repr=False)
    targets: dict[Vertex, float] = field(default_factory=dict, repr=False)
    conditions: list[Condition] = field(default_factory=list)
    cause: Vertex | None = None
    """The nearest failing vertex upstream."""
    paused_on: str | None = None
    """If it is paused: the topic for which a group is, otherwise ""."""
    limited_on: str = ""
    """The topic for which a group is throttled, if it is for only one."""

    @property
    def rate(self) -> float:
        """Messages per second."""
        return sum((self.targets if self.kind == "producer" else self.sources).values())

    @property
    def tone(self) -> str:
        """The tone of its worst condition, or ""."""
        return next((tone for tone in _TONES if any(each.tone == tone for each in self.conditions)), "")

    @property
    def states(self) -> list[str]:
        """What its box says about it."""
        downstream = [f"Downstream of {self.cause.name}"] if self.cause else []
        return [each.text for each in self.conditions] + downstream or ["Flowing" if self.rate else "Idle"]

    @property
    def spreads(self) -> bool:
        """Whether it holds up what is downstream."""
        return any(each.spreads for each in self.conditions)

    @property
    def urgency(self) -> int:
        """Lower for what needs attention sooner."""
        return {"bad": 0, "warn": 1}.get(self.tone, 2 if self.cause else 3)


class Graph:
    """The visible topics that have a producer or a consumer, with their groups. `groups` has each one's options."""

    def __init__(
        self, nodes: Survey, rates: Rates, topics: Sequence[TopicInfo], groups: Mapping[str, Sequence[GroupOptions]]
    ) -> None:
        self.vertices: dict[tuple[Kind, str], Vertex] = {}
        known = {topic.name: topic for topic in topics}
        for (group, topic), rate in rates.stored.items():
            if topic in known:
                # Publishers without a group have nothing in common, so each topic gets its own vertex for them.
                producer = self._vertex("producer", group) if group else Vertex("producer", "")
                self._connect(producer, self._vertex("topic", topic), rate)
        for (group, topic), rate in rates.acknowledged.items():
            if topic in known and group in groups:
                self._connect(self._vertex("topic", topic), self._vertex("consumer", group), rate)
        reported = _Reported(nodes, rates)
        for vertex in self.vertices.values():
            if vertex.kind == "producer":
                vertex.conditions += reported.of_producer(vertex)
            elif vertex.kind == "topic":
                vertex.conditions += reported.of_topic(vertex, known[vertex.name])
            else:
                vertex.conditions += reported.of_consumer(vertex, groups[vertex.name])
        self._mark_downstream()

    def _vertex(self, kind: Kind, name: str) -> Vertex:
        if (kind, name) not in self.vertices:
            self.vertices[kind, name] = Vertex(kind, name)
        return self.vertices[kind, name]

    @staticmethod
    def _connect(source: Vertex, target: Vertex, rate: float) -> None:
        source.targets[target] = target.sources[source] = rate

    def _mark_downstream(self) -> None:
        waiting = deque((each, each) for each in sorted(self.vertices.values(), key=rank_of) if each.spreads)
        while waiting:
            vertex, cause = waiting.popleft()
            service = self.vertices.get(("producer", vertex.name)) if vertex.kind == "consumer" else None
            for target in [service] if service else vertex.targets:
                if target.cause is None and target is not cause:
                    target.cause = cause
                    waiting.append((target, cause))

    def troubled(self) -> list[Vertex]:
        """Return what is failing or needs attention, worst first."""
        return sorted((each for each in self.vertices.values() if each.tone in ("bad", "warn")), key=rank_of)

    def topics(self, part: str = "") -> list[Vertex]:
        """Return the topics that have `part` in their name or in a group's. Those that need attention come first."""
        found = []
        for topic in self.vertices.values():
            around = (topic, *topic.sources, *topic.targets) if topic.kind == "topic" else ()
            if any(part.lower() in each.name.lower() for each in around):
                found.append((min(each.urgency for each in around), not topic.rate, topic.name))
        return [self.vertices["topic", name] for *_, name in sorted(found)]


class _Reported:
    """Derives conditions from the nodes' reports."""

    def __init__(self, nodes: Survey, rates: Rates) -> None:
        self._rates = rates
        self._leaderless = {number for number in range(nodes.shard_count) if nodes.leader(number) is None}
        self._silent_ms = defaultdict[str, int](int)
        for answer in nodes.responding:
            for each in answer.report.silent_producers:
                self._silent_ms[each.group] = max(self._silent_ms[each.group], each.duration_ms)
        report = leader[0].report if (leader := nodes.leader(0)) else pb.NodeReport()
        self._idle_ms = {each.group: each.duration_ms for each in report.idle_consumers}
        lags = sorted(report.group_lags, key=lambda lag: lag.overdue_ms)
        self._lag_ms = {lag.group: lag.overdue_ms for lag in lags}

    def of_producer(self, group: Vertex) -> Iterator[Condition]:
        if group.name in self._silent_ms:
            yield Condition("bad", f"Answers no checks for {age_text(self._silent_ms[group.name])}")

    def of_topic(self, topic: Vertex, info: TopicInfo) -> Iterator[Condition]:
        if self._leaderless.intersection(info.queue_shards):
            yield Condition("bad", "A shard has no leader")
        if info.options.paused:
            topic.paused_on = ""
            yield Condition("warn", "Paused")
        if info.options.max_rate:
            yield Condition("info", f"Throttled to {info.options.max_rate:,}/s", spreads=False)

    def of_consumer(self, group: Vertex, options: Sequence[GroupOptions]) -> Iterator[Condition]:
        pairs = [(group.name, topic.name) for topic in group.sources]
        if group.name in self._idle_ms:
            yield Condition("bad", f"No consumer for {age_text(self._idle_ms[group.name])}")
        failed = sum(self._rates.failed[pair] for pair in pairs)
        if failed and (share := failed / (failed + group.rate)) >= FAILED_SHARE_MIN:
            yield Condition("bad", f"Fails {share:.0%} of its deliveries")
        for each in options:
            where = f" on {each.topic}" if each.topic else ""
            if each.paused:
                group.paused_on = each.topic
                yield Condition("warn", f"Paused{where}")
            if each.max_rate:
                group.limited_on = each.topic
                rate = show_rate(each.max_rate, each.max_rate_per_hour)
                yield Condition("info", f"Throttled to {rate}{where}", spreads=False)
        if (lag_ms := self._lag_ms.get(group.name, 0)) >= BEHIND_MS_MIN:
            yield Condition("bad" if lag_ms > GROUP_BEHIND_MS_MAX else "warn", f"Behind by {age_text(lag_ms)}")
        if dead_letters := sum(self._rates.dead_letters[pair] for pair in pairs):
            yield Condition("warn", counted(dead_letters, "dead letter"), spreads=False)


def rank_of(vertex: Vertex) -> tuple[int, str]:
    """Return the sort key of a vertex. Rates are left out, so that a refresh does not reorder the map."""
    return vertex.urgency, vertex.name

"""Counts a node's messages by group and topic, and its write latency. An update costs a few calls per batch."""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import accumulate
from math import ceil

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric

Pair = tuple[str, str]
"""A group and a topic. The group is empty for a publisher that names none."""

PAIRS_MAX = 1_000
OTHERS: Pair = ("", "")
"""Takes the messages of all pairs beyond `PAIRS_MAX`."""
IDLE_S_MAX = 3_600.0
"""A pair is forgotten after this long without a message."""
SNAPSHOTS = 3
"""A rate is measured from the oldest of this many ticks."""
BOUNDS_S = tuple(0.00025 * 2 ** (step / 2) for step in range(33))
"""The upper bounds of the latency buckets, 0.25 ms to 16 s. Prometheus gets every second one."""


class PairCounter:
    """Messages by group and topic, and their recent rates. `total` also includes the forgotten pairs."""

    def __init__(self, now_s: float) -> None:
        self.total = 0
        self.counts: dict[Pair, int] = {}
        self._snapshots = deque[tuple[float, dict[Pair, int]]]([(now_s, {})], SNAPSHOTS)
        self._active_s: dict[Pair, float] = {}
        self._started_s = now_s

    def add(self, pair: Pair, messages: int) -> None:
        """Count messages."""
        self.total += messages
        if pair in self.counts:
            self.counts[pair] += messages
        elif len(self.counts) < PAIRS_MAX:
            self.counts[pair] = messages
        else:
            self.counts[OTHERS] = self.counts.get(OTHERS, 0) + messages

    def tick(self, now_s: float) -> None:
        """Take a snapshot for `rates`, and forget idle pairs."""
        before = self._snapshots[-1][1]
        for pair, count in list(self.counts.items()):
            if count != before.get(pair):
                self._active_s[pair] = now_s
            elif now_s - self._active_s[pair] >= IDLE_S_MAX:
                del self.counts[pair], self._active_s[pair]
                for _, snapshot in self._snapshots:
                    snapshot.pop(pair, None)
        self._snapshots.append((now_s, dict(self.counts)))

    def pair_idle_s(self, pair: Pair, now_s: float) -> float:
        """Return for how long a group has certainly had no message of a topic counted."""
        # It may be, or may have been, among the pairs beyond the limit.
        return min(self._own_idle_s(pair, now_s), self._own_idle_s(OTHERS, now_s))

    def _own_idle_s(self, pair: Pair, now_s: float) -> float:
        if pair not in self.counts:
            return min(now_s - self._started_s, IDLE_S_MAX)
        _, before = self._snapshots[-1]
        return now_s - self._active_s[pair] if self.counts[pair] == before.get(pair) else 0.0

    def rates(self, now_s: float) -> dict[Pair, int]:
        """Return the recent messages per minute of each remembered pair."""
        since_s, before = self._snapshots[0]
        factor = 60 / max(now_s - since_s, 1.0)
        return {pair: ceil((n - before.get(pair, 0)) * factor) for pair, n in self.counts.items() if pair != OTHERS}


class Traffic:
    """The messages that passed through the shards led by this node, since it started."""

    def __init__(self, now_s: float) -> None:
        self.stored = PairCounter(now_s)
        self.acknowledged = PairCounter(now_s)
        self.failed = PairCounter(now_s)
        self.prepared = 0
        """The half messages among the stored ones."""
        self.stored_bytes = 0
        self.latencies = [0] * (len(BOUNDS_S) + 1)
        """Frames per bucket of `BOUNDS_S`, and those that took longer."""
        self._latency_sum_s = 0.0

    def note_latency(self, latency_s: float) -> None:
        """Record how long a frame took from its proposal until it was applied."""
        self.latencies[bisect_left(BOUNDS_S, latency_s)] += 1
        self._latency_sum_s += latency_s

    def tick(self, now_s: float) -> None:
        """Advance the window of the rates."""
        for counter in (self.stored, self.acknowledged, self.failed):
            counter.tick(now_s)

    def collect(self) -> Iterator[Metric]:
        """Yield the counts as Prometheus metrics."""
        for name, help_text, counter in (
            ("tallymq_messages_stored", "Messages and half messages stored", self.stored),
            ("tallymq_messages_acknowledged", "Messages that consumers acknowledged", self.acknowledged),
            ("tallymq_messages_failed", "Messages that consumers negatively acknowledged", self.failed),
        ):
            family = CounterMetricFamily(name, help_text, labels=("group", "topic"))
            for pair, count in counter.counts.items():
                family.add_metric(pair, count)
            yield family
        yield CounterMetricFamily("tallymq_stored_bytes", "Size of the records stored", self.stored_bytes)
        totals = list(accumulate(self.latencies))
        buckets = [(f"{bound_s:g}", total) for bound_s, total in zip(BOUNDS_S[::2], totals[::2], strict=True)]
        yield HistogramMetricFamily(
            "tallymq_write_latency_seconds",
            "Time from proposing a frame until it is applied",
            buckets=[*buckets, ("+Inf", totals[-1])],
            sum_value=self._latency_sum_s,
        )


def quantile_s(latencies: Sequence[int], share: float) -> float:
    """Return a quantile of latency bucket counts, interpolated within its bucket; 0 if all are empty."""
    rank, lower_s = share * sum(latencies), 0.0
    for upper_s, count in zip(BOUNDS_S, latencies, strict=False):
        if rank <= count:
            return lower_s + (upper_s - lower_s) * rank / count if count else 0.0
        rank, lower_s = rank - count, upper_s
    return lower_s

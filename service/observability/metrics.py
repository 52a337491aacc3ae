"""Prometheus metrics. Counters are updated where events happen; gauges are read at each scrape."""

from collections.abc import Callable, Iterable
from functools import cache

from prometheus_client import CollectorRegistry, Counter, Histogram, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallymq.service.observability.loop_lag import RecentLags

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

Samples = Iterable[tuple[dict[str, str], float]]

LAG_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
"""Buckets from imperceptible lag up to lag that costs a leader its leadership."""


class Metrics(Collector):
    """One registry for one node."""

    def __init__(self) -> None:
        self._registry = CollectorRegistry(auto_describe=False)
        self._gauges: list[tuple[str, str, Callable[[], Samples]]] = []
        self._collectors: list[Callable[[], Iterable[Metric]]] = []
        self.calls = self._counter("tallymq_calls", "Calls and stream frames by outcome", ("rpc", "outcome"))
        self._calls_of = cache(self.calls.labels)
        self.checks_sent = self._counter("tallymq_checks_sent", "Checks sent to producers")
        self.checks_unanswered = self._counter(
            "tallymq_checks_unanswered", "Checks that had no producer to go to, or got no answer"
        )
        self.checks_answered = self._counter("tallymq_checks_answered", "Transactions decided by answers", ("answer",))
        self.commits_rejected = self._counter(
            "tallymq_rocketmq_commits_rejected", "Commits of RocketMQ's clients that came after a rollback"
        )
        self.resolutions_refused = self._counter(
            "tallymq_resolutions_refused", "Coordinator decisions that a participant on this node rejected"
        )
        self.records_delivered = self._counter("tallymq_records_delivered", "Records handed to consumers")
        self.record_bytes_delivered = self._counter("tallymq_record_bytes_delivered", "Bytes handed to consumers")
        self.messages_rejected = self._counter(
            "tallymq_messages_rejected", "Messages shed, throttled or sent to a paused topic", ("reason", "class")
        )
        self.overload_episodes = self._counter("tallymq_overload_episodes", "Times that this node became overloaded")
        self.backlog_reads_slowed = self._counter("tallymq_backlog_reads_slowed", "Pauses of backlog reads")
        self._quota_rejections = self._counter(
            "tallymq_quota_rejections", "Frames and subscriptions that exceeded a quota", ("quota", "scope")
        )
        self._lag = self._histogram("tallymq_loop_lag_seconds", "Event loop lag")
        self._lag_cpu = self._histogram(
            "tallymq_loop_lag_cpu_seconds", "Upper bound of the loop thread's CPU time within its lag"
        )
        self.recent_lags = RecentLags()
        self._registry.register(self)

    def count_call(self, rpc: str, outcome: str) -> None:
        """Count a call, or a frame of a stream, by its outcome: OK or the error's name."""
        self._calls_of(rpc, outcome).inc()

    def count_quota_rejection(self, quota: str, is_tenant: bool) -> None:
        """Count a rejection by a tenant's quota, or by a user's."""
        self._quota_rejections.labels(quota, "tenant" if is_tenant else "user").inc()

    def note_lag(self, late_s: float, cpu_s: float) -> None:
        """Record one sample of event loop lag, and the CPU time within it."""
        self._lag.observe(late_s)
        self.recent_lags.add(late_s)
        self._lag_cpu.observe(cpu_s)

    def gauge(self, name: str, help_text: str, read: Callable[[], Samples]) -> None:
        """Add a gauge whose samples `read` gives at each scrape."""
        self._gauges.append((name, help_text, read))

    def total(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        """Add a counter that is kept elsewhere. Its name gets the suffix `_total`."""
        self.add_collector(lambda: [CounterMetricFamily(name, help_text, read())])

    def add_collector(self, collect: Callable[[], Iterable[Metric]]) -> None:
        """Add the metrics that `collect` gives at each scrape."""
        self._collectors.append(collect)

    def collect(self) -> Iterable[Metric]:
        """Return the metrics that are read at each scrape."""
        for collect in self._collectors:
            yield from collect()
        for name, help_text, read in self._gauges:
            samples = list(read())
            labels = list(samples[0][0]) if samples else []
            family = GaugeMetricFamily(name, help_text, labels=labels)
            for values, number in samples:
                family.add_metric([values[label] for label in labels], number)
            yield family

    def page(self) -> bytes:
        """Return the whole text of a scrape."""
        return generate_latest(self._registry)

    def _counter(self, name: str, help_text: str, labels: tuple[str, ...] = ()) -> Counter:
        return Counter(name, help_text, labels, registry=self._registry)

    def _histogram(self, name: str, help_text: str) -> Histogram:
        return Histogram(name, help_text, registry=self._registry, buckets=LAG_S)

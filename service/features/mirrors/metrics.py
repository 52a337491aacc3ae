"""The metrics of mirrors. Every node exports them, so that an alert sees the counter rise from 0."""

from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tallymq.service.features.mirrors.model import Progress
    from tallymq.service.features.mirrors.runner import MirrorRunner
    from tallymq.service.observability.metrics import Metrics


def add_metrics(metrics: Metrics, loaded: Callable[[], MirrorRunner | None]) -> None:
    """Export this node's part of each mirrored topic."""

    def gauge(name: str, text: str, value: Callable[[Progress], float]) -> None:
        def read() -> list[tuple[dict[str, str], float]]:
            totals = runner.by_topic() if (runner := loaded()) else {}
            return [({"mirror": mirror, "topic": topic}, value(each)) for (mirror, topic), each in totals.items()]

        metrics.gauge(name, text, read)

    gauge("tallymq_mirror_lag_messages", "Messages that a mirror has yet to read", lambda each: each.lag_messages)
    gauge("tallymq_mirror_lag_seconds", "How far a mirror is behind its source", lambda each: each.lag_ms / 1_000)
    missed = "Messages that expired at a mirror's source before they were read"
    metrics.total("tallymq_mirror_missed_messages", missed, lambda: runner.target.missed if (runner := loaded()) else 0)

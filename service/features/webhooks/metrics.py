"""The metrics of the webhooks that run on this server."""

from __future__ import annotations

from collections.abc import Iterable

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from tallymq.service.features.webhooks.model import Outcome, Run

_LABELS = ("group", "kind")


def families(runs: Iterable[Run]) -> list[Metric]:
    """Return the samples of one scrape."""
    up = GaugeMetricFamily("tallymq_webhook_up", "0 while a webhook is down, blocked or disabled", labels=_LABELS)
    requests = CounterMetricFamily("tallymq_webhook_requests", "Requests of webhooks", labels=(*_LABELS, "outcome"))
    seconds = CounterMetricFamily("tallymq_webhook_request_seconds", "Time that those requests took", labels=_LABELS)
    for run in runs:
        labels = (run.webhook.name, "checks" if run.webhook.checks else "messages")
        up.add_metric(labels, run.status.state not in ("down", "blocked", "disabled"))
        seconds.add_metric(labels, run.request_s)
        for outcome in Outcome:
            requests.add_metric((*labels, outcome.value), run.requests[outcome])
    return [up, requests, seconds]

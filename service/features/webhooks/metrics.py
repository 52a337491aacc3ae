"""The metrics of the webhooks that run on this server."""

from collections.abc import Iterable

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from tallymq.service.features.webhooks.model import HostedWebhook, Outcome

_LABELS = ("group", "kind")


def families(webhooks: Iterable[HostedWebhook]) -> list[Metric]:
    """Return the samples of one scrape."""
    up = GaugeMetricFamily("tallymq_webhook_up", "0 while a webhook is down, blocked or disabled", labels=_LABELS)
    requests = CounterMetricFamily("tallymq_webhook_requests", "Requests of webhooks", labels=(*_LABELS, "outcome"))
    seconds = CounterMetricFamily("tallymq_webhook_request_seconds", "Time that those requests took", labels=_LABELS)
    for hosted in webhooks:
        labels = (hosted.webhook.name, "checks" if hosted.webhook.checks else "messages")
        up.add_metric(labels, hosted.status.state not in ("down", "blocked", "disabled"))
        seconds.add_metric(labels, hosted.request_s)
        for outcome in Outcome:
            requests.add_metric((*labels, outcome.value), hosted.requests[outcome])
    return [up, requests, seconds]

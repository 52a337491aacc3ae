"""Webhooks. See docs/decisions/webhooks.md.

The leader of shard 0 gives each webhook to one server (`assignment`), whose `worker` runs it as an ordinary client of
the core: a consumer (`delivery`, with its `breaker`) or a check session (`checks`). `front` sends the HTTP requests.
"""

from pathlib import Path

from tallymq.service.features.interface import Feature, FeatureSetting
from tallymq.txn.metadata.webhook import CONCURRENCY_SUM_MAX

TARGETS = FeatureSetting[tuple[str, ...]](
    "webhook_targets", "targets", "", "", "Where this server may send webhooks; without any, it sends none."
)
EXTRA_CA = FeatureSetting[Path | None](
    "webhook_ca", "path", "", "PEM", "Authorities of webhook endpoints, besides the system's."
)

FEATURE = Feature(
    __name__,
    subjects=("admin.webhooks", "admin.webhooks.assigner"),
    settings=(TARGETS, EXTRA_CA),
    admin_methods=("CreateWebhook", "UpdateWebhook", "DeleteWebhook", "GetWebhook", "ListWebhooks"),
    front_setting=TARGETS,
    extra_files=CONCURRENCY_SUM_MAX,
)

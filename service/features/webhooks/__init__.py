"""Webhooks. See docs/decisions/webhooks.md.

The leader of shard 0 gives each webhook to one server (`assignment`), whose `worker` runs it as an ordinary client of
the core: a consumer (`delivery`, with its `breaker`) or a check session (`checks`). `front` sends the HTTP requests.
"""

from tallymq.service.config.settings import Setting
from tallymq.service.features.interface import Feature
from tallymq.txn.metadata.webhook import CONCURRENCY_SUM_MAX

FEATURE = Feature(
    __name__,
    subjects=("admin.webhooks", "admin.webhooks.assigner"),
    settings=(
        Setting(
            "webhook_targets", "targets", "", "", "Where this server may send webhooks; without any, it sends none."
        ),
        Setting("webhook_ca", "path", "", "PEM", "Authorities of webhook endpoints, besides the system's."),
    ),
    admin_methods=("CreateWebhook", "UpdateWebhook", "DeleteWebhook", "GetWebhook", "ListWebhooks"),
    front_setting="webhook_targets",
    extra_files=CONCURRENCY_SUM_MAX,
)

"""The operations of webhooks."""

import json

from tallymq.service.core.access.authorizer import Action
from tallymq.service.core.operations.model import FILTERS, METADATA, RECHECKS, Audit, Operation, Servers, Table
from tallymq.service.core.operations.permissions import both, identified
from tallymq.service.features.webhooks.admin import WebhookAdmin, may_on_group, may_own
from tallymq.service.features.webhooks.assignment import Assigner
from tallymq.service.features.webhooks.values import origin_of

administer, describe = may_on_group(Action.ADMINISTER), may_on_group(Action.DESCRIBE)
_FORMATS = {"url": lambda url: json.dumps(origin_of(url))}
"""The rest of a URL may hold a secret."""

# fmt: off
OPERATIONS = Table({
    WebhookAdmin: (
        Operation("admin.webhooks.create_webhook", WebhookAdmin.create_webhook, METADATA, both(administer, may_own),
                  also=FILTERS, audit=Audit("consumer_group", "name", if_changed=True, formats=_FORMATS)),
        Operation("admin.webhooks.update_webhook", WebhookAdmin.update_webhook, METADATA, administer,
                  also=RECHECKS | FILTERS, audit=Audit("consumer_group", "name", formats=_FORMATS)),
        Operation("admin.webhooks.delete_webhook", WebhookAdmin.delete_webhook, METADATA, administer,
                  audit=Audit("consumer_group", "name")),
        Operation("admin.webhooks.get_webhook", WebhookAdmin.get_webhook, METADATA, describe, also=FILTERS, retry=True),
        Operation("admin.webhooks.list_webhooks", WebhookAdmin.list_webhooks, METADATA, identified,
                  also=FILTERS, retry=True),
    ),
    # It returns secrets.
    Assigner: (
        Operation("admin.webhooks.assigner.heartbeat", Assigner.heartbeat, METADATA, Servers.CERTIFIED, retry=True),
    ),
})
# fmt: on

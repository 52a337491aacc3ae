"""The handlers of the Admin methods for webhooks."""

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.operations.calls import Calls
from tallymq.service.features.webhooks.admin import DescribedWebhook, WebhookAdmin, WebhookSettings
from tallymq.service.features.webhooks.operations import OPERATIONS


class Handlers:
    """Has a method for each of these Admin methods."""

    def __init__(self, call: Calls) -> None:
        self._call = call.using(OPERATIONS)

    async def create_webhook(self, request: pb.CreateWebhookRequest, principal: Principal) -> pb.WebhookReply:
        created = await self._call(
            WebhookAdmin.create_webhook,
            principal,
            request.name,
            _settings(request),
            checks=request.checks,
            topic=request.topic,
            start_at_latest=request.start_at_latest,
            start_at_ms=request.start_at_time_ms,
            dry_run=request.dry_run,
        )
        return pb.WebhookReply(webhook=_message(created))

    async def update_webhook(self, request: pb.UpdateWebhookRequest, principal: Principal) -> pb.WebhookReply:
        overlap_ms = request.overlap_ms if request.HasField("overlap_ms") else None
        changed = await self._call(
            WebhookAdmin.update_webhook,
            principal,
            request.name,
            _settings(request),
            checks=request.checks,
            overlap_ms=overlap_ms,
        )
        return pb.WebhookReply(webhook=_message(changed))

    async def delete_webhook(self, request: pb.DeleteWebhookRequest, principal: Principal) -> pb.DeleteWebhookReply:
        await self._call(WebhookAdmin.delete_webhook, principal, request.name, checks=request.checks)
        return pb.DeleteWebhookReply()

    async def get_webhook(self, request: pb.GetWebhookRequest, principal: Principal) -> pb.WebhookReply:
        found = await self._call(WebhookAdmin.get_webhook, principal, request.name, checks=request.checks)
        return pb.WebhookReply(webhook=_message(found))

    async def list_webhooks(self, _request: pb.ListWebhooksRequest, principal: Principal) -> pb.ListWebhooksReply:
        return pb.ListWebhooksReply(webhooks=map(_message, await self._call(WebhookAdmin.list_webhooks, principal)))


def _settings(request: pb.CreateWebhookRequest | pb.UpdateWebhookRequest) -> WebhookSettings:
    return WebhookSettings(request.url.strip(), request.secret, request.concurrency, request.timeout_ms)


def _message(described: DescribedWebhook) -> pb.Webhook:
    webhook, status = described.webhook, described.status
    return pb.Webhook(
        name=webhook.name,
        checks=webhook.checks,
        topic=webhook.topic,
        url=webhook.url,
        owner=webhook.owner,
        concurrency=webhook.concurrency,
        timeout_ms=webhook.timeout_ms,
        overlap_end_time_ms=webhook.previous_until_ms,
        state=status.state,
        server=status.server,
        succeeded=status.succeeded,
        failed=status.failed,
        last_error=status.last_error,
        last_error_time_ms=status.last_error_time_ms,
        secret_unencrypted=described.is_secret_unencrypted,
    )

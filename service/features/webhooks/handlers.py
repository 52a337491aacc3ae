"""The handlers of the Admin methods for webhooks."""

from __future__ import annotations

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access import Principal
from tallymq.service.core.admin.administration import Administration
from tallymq.service.features.webhooks.admin import DescribedWebhook, WebhookSettings


class WebhookHandlers:
    """A part of `Admin`, whose methods the fronts look up by name."""

    _core: Administration

    async def create_webhook(self, request: pb.CreateWebhookRequest, principal: Principal) -> pb.WebhookReply:
        """Handle CreateWebhook."""
        created = await self._core.webhooks.create_webhook(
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
        """Handle UpdateWebhook."""
        overlap_ms = request.overlap_ms if request.HasField("overlap_ms") else None
        changed = await self._core.webhooks.update_webhook(
            principal, request.name, _settings(request), checks=request.checks, overlap_ms=overlap_ms
        )
        return pb.WebhookReply(webhook=_message(changed))

    async def delete_webhook(self, request: pb.DeleteWebhookRequest, principal: Principal) -> pb.DeleteWebhookReply:
        """Handle DeleteWebhook."""
        await self._core.webhooks.delete_webhook(principal, request.name, checks=request.checks)
        return pb.DeleteWebhookReply()

    async def get_webhook(self, request: pb.GetWebhookRequest, principal: Principal) -> pb.WebhookReply:
        """Handle GetWebhook."""
        found = await self._core.webhooks.get_webhook(principal, request.name, checks=request.checks)
        return pb.WebhookReply(webhook=_message(found))

    async def list_webhooks(self, _request: pb.ListWebhooksRequest, principal: Principal) -> pb.ListWebhooksReply:
        """Handle ListWebhooks."""
        return pb.ListWebhooksReply(webhooks=map(_message, await self._core.webhooks.list_webhooks(principal)))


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
    )

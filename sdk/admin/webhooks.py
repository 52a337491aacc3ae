"""The methods of `tally.admin` for webhooks, and what they return."""

import base64
import secrets
from datetime import datetime, timedelta

from tallymq._base import times
from tallymq.admin._calls import Caller, built, operation, optional_ms
from tallymq.admin._reading import read, read_all, result
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Duration, Time


@result
class Webhook:
    """A webhook, which pushes a group's messages or transaction checks to a URL.

    Attributes:
        name: Its consumer group or, with `checks`, its producer group.
        checks: Whether it gets transaction checks instead of messages.
        topic: Its topic; None with `checks`.
        url: Without the path and query, unless the caller administers the group.
        owner: The principal whose grants and quotas apply.
        concurrency: The most requests in flight.
        timeout: The longest that a request may take.
        state: "starting", "active", "down" (the endpoint), "blocked" (see `last_error`), or until its next update
            "disabled" by a 410 response or "held" by a restore of the cluster.
        server: The node or gateway that runs it.
        succeeded: Successful requests since it last moved or changed.
        failed: The other requests in that time.
        last_error: The latest failure in that time.
        overlap_end_time: Until when the previous secret signs too.
        last_error_time: When the latest failure was.
        secret_unencrypted: Whether its secret is stored in the clear, because the nodes had no `secrets_key`.

    Example:
        for webhook in tally.admin.list_webhooks():
            print(webhook.name, webhook.state)
    """

    name: str
    checks: bool
    topic: str | None
    url: str | None
    owner: str | None
    concurrency: int
    timeout: timedelta
    state: str | None
    server: str | None
    succeeded: int
    failed: int
    last_error: str | None
    overlap_end_time: datetime | None
    last_error_time: datetime | None
    secret_unencrypted: bool


def new_webhook_secret() -> str:
    """Generate a secret with which a webhook signs its requests. The cluster never returns it, so store it.

    Example:
        secret = new_webhook_secret()
        vault.store("billing", secret)
        tally.admin.update_webhook("billing", secret=secret, overlap="1h")
    """
    return "whsec_" + base64.b64encode(secrets.token_bytes(32)).decode()


class WebhookOperations(Caller):
    """The part of `Operations` that handles webhooks."""

    @operation
    async def create_webhook(
        self,
        name: str,
        url: str,
        *,
        secret: str,
        topic: str | None = None,
        checks: bool = False,
        concurrency: int | None = None,
        request_timeout: Duration | None = None,
        start_at: Time | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> Webhook:
        """Push a group's messages, or its transaction checks, to a URL. The webhook acts with the caller's grants.

        A repeat with the same settings and secret succeeds. `update_group` sets the retries, the rate and the filter.

        Args:
            name: The consumer group or, with `checks`, the producer group.
            url: Its host must be in the `webhook_targets` of a node or gateway.
            secret: What signs the requests, from `new_webhook_secret()`.
            topic: The topic, unless `checks` is set.
            checks: Send transaction checks instead of messages.
            concurrency: The most requests in flight, 1 to 256 (default 16).
            request_timeout: The longest that a request may take, 100 ms to 2 minutes (default 15 s).
            start_at: Where a new group starts: "earliest" (the default), "latest" or a time.
            dry_run: Only validate the arguments.
            timeout_s: Overrides the client's timeout.

        Returns:
            The webhook.

        Raises:
            WebhookExists: The group has a webhook with other settings.

        Example:
            tally.admin.create_webhook("billing", "https://billing.example.com/events", topic="orders", secret=secret)
        """
        request = built(
            pb.CreateWebhookRequest,
            name=name,
            checks=checks,
            topic=topic,
            url=url,
            secret=secret,
            concurrency=concurrency,
            timeout_ms=optional_ms("request_timeout", request_timeout),
            start_at_latest=start_at == "latest",
            start_at_time_ms=0 if start_at in (None, "earliest", "latest") else times.time_ms("start_at", start_at),
            dry_run=dry_run,
        )
        return read(Webhook, (await self._call(request, pb.WebhookReply, timeout_s)).webhook)

    @operation
    async def update_webhook(
        self,
        name: str,
        *,
        checks: bool = False,
        url: str | None = None,
        concurrency: int | None = None,
        request_timeout: Duration | None = None,
        secret: str | None = None,
        overlap: Duration | None = None,
        timeout_s: float | None = None,
    ) -> Webhook:
        """Change the settings of a webhook that are given, or rotate its secret. This also resets its circuit breaker.

        Args:
            name: Its group.
            checks: The webhook of a producer group's checks.
            url: The URL. Setting it makes the caller the owner.
            concurrency: The most requests in flight, 1 to 256.
            request_timeout: The longest that a request may take, 100 ms to 2 minutes.
            secret: A new secret, from `new_webhook_secret()`.
            overlap: With `secret`, how long the old one signs too. By default a day.
            timeout_s: Overrides the client's timeout.

        Returns:
            The webhook.

        Raises:
            UnknownWebhook: There is no such webhook.

        Example:
            tally.admin.update_webhook("billing", secret=new_secret, overlap="1h")
        """
        request = built(
            pb.UpdateWebhookRequest,
            name=name,
            checks=checks,
            url=url,
            concurrency=concurrency,
            timeout_ms=optional_ms("request_timeout", request_timeout),
            secret=secret,
            overlap_ms=optional_ms("overlap", overlap),
        )
        return read(Webhook, (await self._call(request, pb.WebhookReply, timeout_s)).webhook)

    @operation
    async def list_webhooks(self, *, timeout_s: float | None = None) -> list[Webhook]:
        """List the webhooks of the groups that the caller may see.

        Args:
            timeout_s: Overrides the client's timeout.

        Returns:
            The webhooks, sorted by name.

        Example:
            down = [hook.name for hook in tally.admin.list_webhooks() if hook.state == "down"]
        """
        return read_all(Webhook, (await self._call(pb.ListWebhooksRequest(), pb.ListWebhooksReply, timeout_s)).webhooks)

    @operation
    async def describe_webhook(self, name: str, *, checks: bool = False, timeout_s: float | None = None) -> Webhook:
        """Describe a webhook.

        Args:
            name: Its group.
            checks: The webhook of a producer group's checks.
            timeout_s: Overrides the client's timeout.

        Returns:
            The webhook, with its state and last error.

        Raises:
            UnknownWebhook: There is no such webhook.

        Example:
            print(tally.admin.describe_webhook("billing").last_error)
        """
        reply = await self._call(built(pb.GetWebhookRequest, name=name, checks=checks), pb.WebhookReply, timeout_s)
        return read(Webhook, reply.webhook)

    @operation
    async def delete_webhook(self, name: str, *, checks: bool = False, timeout_s: float | None = None) -> None:
        """Delete a webhook. Its group keeps its positions and dead letters.

        Args:
            name: Its group.
            checks: The webhook of a producer group's checks.
            timeout_s: Overrides the client's timeout.

        Raises:
            UnknownWebhook: There is no such webhook.

        Example:
            tally.admin.delete_webhook("billing")
        """
        await self._call(built(pb.DeleteWebhookRequest, name=name, checks=checks), pb.DeleteWebhookReply, timeout_s)

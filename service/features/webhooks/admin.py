"""Create, describe, change and delete webhooks."""

from dataclasses import dataclass

from msgspec.structs import replace

from tallymq.proto.broker_logic.validation import TIME_MS_MAX, check_name, check_range
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused, from_outcome
from tallymq.service.core.identity.secrets import Secrets
from tallymq.service.core.operations.model import Permission
from tallymq.service.features.webhooks.assignment import Assigner, Status
from tallymq.service.features.webhooks.values import origin_of, stored_secret, target_of
from tallymq.txn.metadata import webhook as stored
from tallymq.txn.model.commands import CreateWebhook, DeleteWebhook, UpdateWebhook
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.webhook import NO_SECRET, Webhook, webhook_id

CONCURRENCY_DEFAULT, CONCURRENCY_MAX = 16, 256
TIMEOUT_MS_MIN, TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX = 100, 15_000, 120_000
OVERLAP_MS_DEFAULT, OVERLAP_MS_MAX = 86_400_000, 30 * 86_400_000


@dataclass(frozen=True)
class WebhookSettings:
    """What can be changed. An empty value selects the default, or keeps the current one."""

    url: str = ""
    secret: str = ""
    concurrency: int = 0
    timeout_ms: int = 0


@dataclass(frozen=True)
class DescribedWebhook:
    """A webhook without its secrets, and how it is doing."""

    webhook: Webhook
    status: Status
    is_secret_unencrypted: bool = False


class WebhookAdmin:
    """Webhook use cases. `name` is a consumer group or, with `checks`, a producer group."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, secrets: Secrets, targets: tuple[str, ...]) -> None:
        self.assigner = Assigner(cluster, secrets, targets)
        self._cluster = cluster
        self._authorizer = authorizer
        self._secrets = secrets

    async def create_webhook(
        self,
        principal: Principal,
        name: str,
        settings: WebhookSettings,
        *,
        checks: bool = False,
        topic: str = "",
        start_at_latest: bool = False,
        start_at_ms: int = 0,
        dry_run: bool = False,
    ) -> DescribedWebhook:
        """Create a webhook that acts as the caller. A repeat with the same settings and secret succeeds."""
        _check(name, settings)
        check_range(start_at_ms, 0, TIME_MS_MAX, "start_at_time_ms")
        if not checks:
            check_name(topic, "topic")
        elif topic or start_at_latest or start_at_ms:
            raise Refused(Error.OUT_OF_RANGE, "a webhook for checks has no topic and no start position")
        metadata = self._cluster.metadata
        webhook = Webhook(
            name,
            topic,
            settings.url,
            principal.name,
            settings.concurrency or CONCURRENCY_DEFAULT,
            settings.timeout_ms or TIMEOUT_MS_DEFAULT,
            # The position is fixed only at the first delivery, which must not skip what is published until then.
            start_at_ms or (metadata.clock_ms if start_at_latest else 0),
            stored_secret(self._secrets, webhook_id(name, checks), settings.secret),
        )
        await self._require_allowed(settings.url)
        if topic:
            self._cluster.topic(topic)
        if isinstance(outcome := stored.create(reading(metadata.view), CreateWebhook(webhook)), Rejection):
            raise from_outcome(outcome, name)
        if not dry_run:
            await self._cluster.require(metadata, CreateWebhook(webhook))
        return self._described(principal, webhook, Status())

    async def update_webhook(
        self,
        principal: Principal,
        name: str,
        settings: WebhookSettings,
        *,
        checks: bool = False,
        overlap_ms: int | None = None,
    ) -> DescribedWebhook:
        """Change a webhook. With a URL, it acts as the caller from now on. The old secret signs for `overlap_ms`."""
        _check(name, settings)
        overlap_ms = OVERLAP_MS_DEFAULT if overlap_ms is None else overlap_ms
        check_range(overlap_ms, 0, OVERLAP_MS_MAX, "overlap_ms")
        known = await self._find(name, checks)
        secret = stored_secret(self._secrets, known.id, settings.secret) if settings.secret else NO_SECRET
        if settings.url:
            may_own(self._authorizer, principal, name, checks, known.topic)
            await self._require_allowed(settings.url)
        command = UpdateWebhook(
            known.id, settings.url, principal.name, settings.concurrency, settings.timeout_ms, secret, overlap_ms
        )
        await self._cluster.require(self._cluster.metadata, command)
        changed = stored.find(reading(self._cluster.metadata.view), known.id)
        return self._described(principal, changed or known, Status())

    async def delete_webhook(self, principal: Principal, name: str, *, checks: bool = False) -> None:
        """Delete a webhook. Its group keeps its position and its dead letters."""
        known = await self._find(name, checks)
        await self._cluster.require(self._cluster.metadata, DeleteWebhook(known.id))

    async def get_webhook(self, principal: Principal, name: str, *, checks: bool = False) -> DescribedWebhook:
        """Return a webhook."""
        known = await self._find(name, checks)
        (status,) = await self.assigner.statuses([known])
        return self._described(principal, known, status)

    async def list_webhooks(self, principal: Principal) -> list[DescribedWebhook]:
        """Return the webhooks of the groups that the caller may see, sorted by name."""
        await self._cluster.catch_up(self._cluster.metadata)
        found = stored.listed(reading(self._cluster.metadata.view))
        found = [each for each in found if self._authorizer.shows(principal, *_group(each.name, each.checks))]
        statuses = await self.assigner.statuses(found)
        return [self._described(principal, *each) for each in zip(found, statuses, strict=True)]

    async def _require_allowed(self, url: str) -> None:
        host, port = target_of(url)
        if not await self.assigner.allows(url):
            raise Refused(Error.TARGET_NOT_ALLOWED, f"{host}, port {port}")

    async def _find(self, name: str, checks: bool) -> Webhook:
        check_name(name, "name")
        await self._cluster.catch_up(self._cluster.metadata)
        found = stored.find(reading(self._cluster.metadata.view), webhook_id(name, checks))
        if found is None:
            raise Refused(Error.UNKNOWN_WEBHOOK, name)
        return found

    def _described(self, principal: Principal, webhook: Webhook, status: Status) -> DescribedWebhook:
        is_secret_unencrypted = not webhook.secret.is_sealed
        webhook = replace(webhook, secret=NO_SECRET, previous_secret=NO_SECRET)
        if not self._authorizer.allows(principal, Action.ADMINISTER, _group(webhook.name, webhook.checks)):
            webhook = replace(webhook, url=origin_of(webhook.url))
        return DescribedWebhook(webhook, status, is_secret_unencrypted)


def may_on_group(action: Action) -> Permission:
    """Require an action on a webhook's group."""
    return lambda authorizer, principal, name, checks, **_: authorizer.authorize(
        principal, action, _group(name, checks)
    )


def may_own(authorizer: Authorizer, principal: Principal, name: str, checks: bool, topic: str, **_: object) -> None:
    """Require the right to do what the webhook will do as the caller."""
    if checks:
        authorizer.authorize(principal, Action.DECIDE, _group(name, checks))
    else:
        authorizer.authorize(principal, Action.CONSUME, Resource("topic", topic))


def _group(name: str, checks: bool) -> Resource:
    return Resource("producer_group" if checks else "consumer_group", name)


def _check(name: str, settings: WebhookSettings) -> None:
    check_name(name, "name")
    check_range(settings.concurrency, 1, CONCURRENCY_MAX, "concurrency", zero=True)
    check_range(settings.timeout_ms, TIMEOUT_MS_MIN, TIMEOUT_MS_MAX, "timeout_ms", zero=True)

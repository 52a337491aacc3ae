"""Creates, changes and deletes webhooks, which only the metadata shard stores."""

from operator import attrgetter

from msgspec.structs import replace

from tallymq.txn.metadata import owners, versioning
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model import keys
from tallymq.txn.model.commands import CreateWebhook, DeleteWebhook, DisableWebhook, UpdateWebhook
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.types import ACCOUNTING_VERSION
from tallymq.txn.model.webhook import NO_SECRET, Webhook, WebhookSummary

WEBHOOKS_MAX, TENANT_WEBHOOKS_MAX = 1_000, 100
CONCURRENCY_SUM_MAX, TENANT_CONCURRENCY_SUM_MAX = 8_192, 1_024
"""Each request in flight is an open file, and one server may run all webhooks."""

_definition = attrgetter("topic", "url", "concurrency", "timeout_ms", "secret.digest")


def find(draft: Draft, identifier: str) -> Webhook | None:
    """Return the webhook with an ID."""
    return draft.get(keys.webhook_key(identifier), Webhook)


def listed(draft: Draft, prefix: str = "") -> list[Webhook]:
    """Return the webhooks whose names begin with a prefix, sorted by name."""
    start = keys.webhook_key(prefix)
    return [each for _, each in draft.range(start, keys.end_of(start), WEBHOOKS_MAX, Webhook)]


def revision(draft: Draft) -> int:
    """Return a number that grows whenever any webhook changes."""
    return (draft.get(keys.WEBHOOK_SUMMARY, WebhookSummary) or WebhookSummary()).revision


def create(draft: Draft, command: CreateWebhook) -> Done | Rejection:
    """Store a new webhook. A repeat changes nothing, except that it adopts an orphan."""
    known = find(draft, command.webhook.id)
    if known is None:
        return _put(draft, _owned_by(draft, command.webhook, command.webhook.owner))
    if _definition(known) != _definition(command.webhook):
        return Rejection.WEBHOOK_EXISTS
    return _put(draft, _owned_by(draft, known, command.webhook.owner)) if known.is_orphaned else Done()


def update(draft: Draft, command: UpdateWebhook) -> Done | Rejection:
    """Change the fields that are set, and enable it. Repeating a rotation does not displace the previous secret."""
    known = find(draft, command.id)
    if known is None:
        return Rejection.UNKNOWN_WEBHOOK
    wanted = replace(
        known, concurrency=command.concurrency or known.concurrency, timeout_ms=command.timeout_ms or known.timeout_ms
    )
    if command.url:
        wanted = _owned_by(draft, replace(wanted, url=command.url), command.owner)
    if command.secret != NO_SECRET:
        wanted = replace(wanted, secret=command.secret)
        if not command.overlap_ms:
            wanted = replace(wanted, previous_secret=NO_SECRET, previous_until_ms=0)
        elif command.secret.digest != known.secret.digest:
            until_ms = draft.stamped_ms + command.overlap_ms
            wanted = replace(wanted, previous_secret=known.secret, previous_until_ms=until_ms)
    return _put(draft, replace(wanted, disabled_ms=0))


def disable(draft: Draft, command: DisableWebhook) -> Done | Rejection:
    """Disable a webhook. An answer to an earlier revision, which may have had another URL, changes nothing."""
    known = find(draft, command.id)
    if known is None or known.revision != command.revision:
        return Done()
    return _put(draft, replace(known, disabled_ms=max(draft.stamped_ms, 1)))


def hold_all(draft: Draft, earlier_epoch: int) -> int:
    """For a restore, which may be a drill: disable the webhooks as of the new epoch, and return how many."""
    held = [each for each in listed(draft) if each.disabled_ms in (0, earlier_epoch)]
    for each in held:
        draft.put(keys.webhook_key(each.id), replace(each, disabled_ms=draft.stamped_ms, revision=draft.index))
        draft.put(keys.WEBHOOK_SUMMARY, WebhookSummary(draft.index))
    return len(held)


def delete(draft: Draft, command: DeleteWebhook) -> Done | Rejection:
    """Delete a webhook. Its group stays."""
    if find(draft, command.id) is None:
        return Rejection.UNKNOWN_WEBHOOK
    draft.delete(keys.webhook_key(command.id))
    draft.put(keys.WEBHOOK_SUMMARY, WebhookSummary(draft.index))
    return Done()


def _owned_by(draft: Draft, webhook: Webhook, owner: str) -> Webhook:
    # The owner may have been deleted since its call was authorized.
    # Stored data: older entries orphan no webhook.
    is_orphaned = versioning.known(draft) >= ACCOUNTING_VERSION and owners.is_gone(draft, owner)
    return replace(webhook, owner=owner, is_orphaned=is_orphaned)


def _put(draft: Draft, webhook: Webhook) -> Done | Rejection:
    limits = [("", WEBHOOKS_MAX, CONCURRENCY_SUM_MAX)]
    if tenant := tenant_subject(webhook.name):
        limits.append((tenant, TENANT_WEBHOOKS_MAX, TENANT_CONCURRENCY_SUM_MAX))
    for prefix, count_max, concurrency_max in limits:
        others = [each.concurrency for each in listed(draft, prefix) if each.id != webhook.id]
        if len(others) >= count_max or sum(others) + webhook.concurrency > concurrency_max:
            return Rejection.TOO_MANY_WEBHOOKS
    draft.put(keys.webhook_key(webhook.id), replace(webhook, revision=draft.index))
    draft.put(keys.WEBHOOK_SUMMARY, WebhookSummary(draft.index))
    return Done()

"""Ties webhooks and mirrors to their owners.

Both keep working without a credential. So they stop while their owner is suspended, and its deletion *orphans* them: a
later user of that name does not revive them.
"""

from collections.abc import Callable

from msgspec.structs import replace

from tallymq.txn.model import keys
from tallymq.txn.model.access import AccessState, AuthMode, UserState
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.webhook import Webhook, WebhookSummary

_ALL = 1 << 20
"""More than a cluster can have of either."""


def stop_reason(draft: Draft, mirror: Mirror) -> str:
    """Return why its owner keeps a mirror from running, or "". Unlike a webhook, a mirror makes no authorized calls."""
    if mirror.is_orphaned:
        return f"its owner {mirror.owner} was deleted"
    user = draft.get(keys.user_key(mirror.owner), UserState)
    return f"its owner {mirror.owner} is suspended" if user is not None and user.suspended_ms else ""


def is_gone(draft: Draft, owner: str) -> bool:
    """Return whether an owner no longer exists. Unless grants are enforced, a principal needs no record."""
    is_enforcing = (draft.get(keys.ACCESS, AccessState) or AccessState()).mode == AuthMode.ENFORCING
    return is_enforcing and owner != "" and draft.get(keys.user_key(owner), UserState) is None


def orphan(draft: Draft, is_deleted: Callable[[str], bool]) -> None:
    """Orphan the webhooks and mirrors whose owners `is_deleted` selects."""
    for key, webhook in draft.range(keys.WEBHOOKS, keys.end_of(keys.WEBHOOKS), _ALL, Webhook):
        if not webhook.is_orphaned and is_deleted(webhook.owner):
            draft.put(key, replace(webhook, is_orphaned=True, revision=draft.index))
            draft.put(keys.WEBHOOK_SUMMARY, WebhookSummary(draft.index))
    for key, mirror in draft.range(keys.MIRRORS, keys.end_of(keys.MIRRORS), _ALL, Mirror):
        if not mirror.is_orphaned and is_deleted(mirror.owner):
            draft.put(key, replace(mirror, is_orphaned=True))
            draft.metadata_changed()

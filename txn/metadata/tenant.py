"""Tenants and quotas, which only the metadata shard stores.

Quotas belong to a *subject*: a tenant, written as its prefix (`acme/`), or a user (`acme/alice`). A tenant exists while
its subject has a record. A user has a record only while it has a quota. Each new tenant and user gets a copy of the
default quotas of its kind.
"""

from msgspec.structs import replace

from tallymq.txn.messages import usage
from tallymq.txn.metadata import deletions, versioning
from tallymq.txn.model import keys
from tallymq.txn.model.access import UserState
from tallymq.txn.model.commands import DeleteTenant, PutDefaultQuotas, PutQuotas
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import QuotaSummary, TopicState
from tallymq.txn.model.types import ACCOUNTING_VERSION, NO_QUOTAS, Quotas

TENANTS_MAX = 1_000
USERS_WITH_QUOTAS_MAX = 7_000
"""Every user can have the default quotas, and some names need no user."""
OLD_USERS_WITH_QUOTAS_MAX = 2_000
"""Stored data: the limit for the entries before `ACCOUNTING_VERSION`."""
TENANT_USERS_MAX = 500
"""Keeps the administrators of one tenant from using up the cluster's users."""
GROUP_NAME_BYTES = 64
"""What a group's name counts as, in addition to its length."""
_NAME_CHARACTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"
"""Only what can begin a topic's name is a tenant, so `spiffe://host/job` has none."""


def tenant_subject(name: str) -> str:
    """Return the subject of the tenant that a topic, group or principal belongs to, or "" if it has none."""
    tenant, slash, _ = name.removeprefix("jwt:").partition("/")
    return tenant + slash if slash and tenant and not tenant.strip(_NAME_CHARACTERS) else ""


def is_tenant(subject: str) -> bool:
    """Return whether a subject is a tenant and not a user."""
    return subject == tenant_subject(subject) != ""


def is_full(draft: Draft, name: str) -> bool:
    """Return whether the tenant of a new principal, if it has one, already has the most principals."""
    if not (tenant := tenant_subject(name)):
        return False
    starts = (keys.user_key(tenant), keys.user_key(f"jwt:{tenant}"))
    count = sum(len(draft.range(each, keys.end_of(each), TENANT_USERS_MAX, UserState)) for each in starts)
    return count >= TENANT_USERS_MAX


def count_group_name(draft: Draft, name: str) -> None:
    """Count a group name against its tenant, until its tombstone is removed."""
    tenant = tenant_subject(name)
    exists = bool(tenant) and draft.get(keys.quota_key(tenant), Quotas) is not None
    # Stored data: older entries count no names.
    if exists and versioning.known(draft) >= ACCOUNTING_VERSION:
        usage.add(draft, keys.group_names_key(tenant), GROUP_NAME_BYTES + len(name))


def release_group_name(draft: Draft, name: str) -> None:
    """Stop counting a group name. One from an earlier tenant was never counted. Stored data: nor was an old one."""
    key = keys.group_names_key(tenant_subject(name))
    usage.add(draft, key, -min(GROUP_NAME_BYTES + len(name), usage.read(draft, key)))


def put_quotas(draft: Draft, command: PutQuotas) -> Done | Rejection:
    """Change the named quotas of a subject, or create a tenant. Creating it again changes nothing."""
    key, tenant = keys.quota_key(command.subject), tenant_subject(command.subject)
    known = draft.get(key, Quotas)
    if command.create and known is not None:
        return Done()
    if tenant and not command.create and draft.get(keys.quota_key(tenant), Quotas) is None:
        return Rejection.UNKNOWN_TENANT
    base = defaults(draft, "tenant") if command.create else known or NO_QUOTAS
    return _store(draft, command.subject, _changed(base, command), is_user=command.subject != tenant)


def defaults(draft: Draft, kind: str) -> Quotas:
    """Return the quotas that each new "tenant" or "user" gets."""
    return draft.get(keys.default_quota_key(kind), Quotas) or NO_QUOTAS


def put_defaults(draft: Draft, command: PutDefaultQuotas) -> Done:
    """Change the named default quotas. Existing tenants and users keep theirs."""
    draft.put(keys.default_quota_key(command.kind), _changed(defaults(draft, command.kind), command))
    return Done()


def give_defaults(draft: Draft, name: str) -> Done | Rejection:
    """Give a new user the default quotas, unless its name already has quotas."""
    wanted = _defaults_of(draft, name)
    if wanted == NO_QUOTAS or is_tenant(name) or draft.get(keys.quota_key(name), Quotas) is not None:
        return Done()
    return _store(draft, name, wanted, is_user=True)


def drop_quotas(draft: Draft, name: str, *, only_defaults: bool = False) -> None:
    """Delete the quotas of a user that no longer exists."""
    known = None if is_tenant(name) else draft.get(keys.quota_key(name), Quotas)
    if known is not None and (not only_defaults or known == _defaults_of(draft, name)):
        _store(draft, name, NO_QUOTAS, is_user=True)


def delete(draft: Draft, command: DeleteTenant) -> Done | Rejection:
    """Delete a tenant that has no topics, with the quotas of its users."""
    if draft.get(keys.quota_key(command.subject), Quotas) is None:
        return Rejection.UNKNOWN_TENANT
    topics = keys.topic_key(command.subject)
    if draft.range(topics, keys.end_of(topics), 1, TopicState):
        return Rejection.TENANT_NOT_EMPTY
    prefixes = (keys.quota_key(command.subject), keys.quota_key(f"jwt:{command.subject}"))
    found = [
        pair for each in prefixes for pair in draft.range(each, keys.end_of(each), 1 + USERS_WITH_QUOTAS_MAX, Quotas)
    ]
    for key, _ in found:
        draft.delete(key)
    _count(draft, tenants=-1, users=1 - len(found))
    # Stored data: older entries record no deletion.
    if versioning.known(draft) >= ACCOUNTING_VERSION:
        deletions.record(draft, deletions.TENANTS, command.subject)
        draft.delete(keys.group_names_key(command.subject))
    return Done()


def _defaults_of(draft: Draft, name: str) -> Quotas:
    """Only a tenant's user can have a quota on stored bytes or topics."""
    quotas = defaults(draft, "user")
    return quotas if tenant_subject(name) else replace(quotas, stored_bytes=0, topics=0)


def _changed(quotas: Quotas, command: PutQuotas | PutDefaultQuotas) -> Quotas:
    changes = {name: getattr(command.quotas, name) for name in Quotas.__struct_fields__ if name in command.changed}
    return replace(quotas, **changes)


def _store(draft: Draft, subject: str, wanted: Quotas, *, is_user: bool) -> Done | Rejection:
    key, is_kept = keys.quota_key(subject), not is_user or wanted != NO_QUOTAS
    added = is_kept - (draft.get(key, Quotas) is not None)
    if not _count(draft, tenants=0 if is_user else added, users=added if is_user else 0):
        return Rejection.TOO_MANY_QUOTAS
    if is_kept:
        draft.put(key, wanted)
    else:
        draft.delete(key)
    return Done()


def _count(draft: Draft, *, tenants: int, users: int) -> bool:
    """Record a change and its number of new records. Return False, and do nothing, if there would be too many."""
    known = draft.get(keys.QUOTA_SUMMARY, QuotaSummary) or QuotaSummary()
    summary = QuotaSummary(draft.index, known.tenants + tenants, known.users + users)
    users_max = USERS_WITH_QUOTAS_MAX if versioning.known(draft) >= ACCOUNTING_VERSION else OLD_USERS_WITH_QUOTAS_MAX
    if summary.tenants > TENANTS_MAX or summary.users > users_max:
        return False
    draft.put(keys.QUOTA_SUMMARY, summary)
    draft.metadata_changed()
    return True

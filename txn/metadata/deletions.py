"""When the user or tenant of a name was last deleted, so that its successor can be told from it.

Names are kept by *scope*: a tenant's subject for its users, "" for all other users, and `TENANTS`. Each scope has its
own limit, so no tenant displaces the names of another.
"""

from tallymq.txn.model import keys
from tallymq.txn.model.access import Deletion, UserState
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.types import Quotas

TENANTS = "/"
NAMES_MAX = 6_000
"""Per scope. It exceeds the users that a cluster can have, so a name that is in use again is never forgotten."""


def last(draft: Draft, scope: str, name: str) -> Deletion:
    """Return the last deletion of a name, which has index 0 if none is known."""
    return draft.get(_prefix(scope) + name.encode(), Deletion) or Deletion()


def newest(draft: Draft) -> Deletion:
    """Return the last deletion of any name."""
    return draft.get(keys.DELETIONS, Deletion) or Deletion()


def id_of_name(draft: Draft, tenant: str, name: str) -> int:
    """Return the ID of a principal without a key. It changes when the principal or its tenant is deleted."""
    return max(last(draft, tenant, name).index, last(draft, TENANTS, tenant).index)


def record(draft: Draft, scope: str, name: str) -> None:
    """Note a deletion. Beyond `NAMES_MAX`, forget the oldest whose name is unused, and a tenant with its users."""
    prefix = _prefix(scope)
    for key in (keys.DELETIONS, prefix + name.encode()):
        draft.put(key, Deletion(draft.index, draft.stamped_ms))
    known = draft.range(prefix, keys.end_of(prefix), NAMES_MAX + 1, Deletion)
    if len(known) > NAMES_MAX:
        oldest_first = (key for key, _ in sorted(known, key=lambda pair: pair[1].index))
        oldest = next(key for key in oldest_first if not _is_used(draft, scope, key.removeprefix(prefix)))
        draft.delete(oldest)
        if scope == TENANTS:
            _forget_users(draft, oldest.removeprefix(prefix).decode())


def _forget_users(draft: Draft, tenant: str) -> None:
    prefix = _prefix(tenant)
    for key, _ in draft.range(prefix, keys.end_of(prefix), NAMES_MAX, Deletion):
        if not _is_used(draft, tenant, key.removeprefix(prefix)):
            draft.delete(key)


def _is_used(draft: Draft, scope: str, name: bytes) -> bool:
    found = draft.get(keys.QUOTAS + name, Quotas) if scope == TENANTS else draft.get(keys.USERS + name, UserState)
    return found is not None


def _prefix(scope: str) -> bytes:
    return keys.DELETIONS + scope.encode() + b"\0"

"""The error for an exceeded quota."""

from typing import NamedTuple

from tallymq.service.core.errors import Error, Refused
from tallymq.txn.metadata.tenant import is_tenant

RETRY_MS = 1_000
"""For quotas other than rates, which do not tell when there will be capacity again."""
_DELETE_OR_RAISE = "Delete one that is unused, or have the quota raised. `tallymq tenant usage` shows the quotas."
_UNITS = {
    "messages_per_second": "messages/s",
    "bytes_per_second": "bytes/s",
    "stored_bytes": "stored bytes",
    "topics": "topics",
    "connections": "connections per node or gateway",
    "in_doubt": "transactions in doubt",
    "groups": "consumer groups",
    "group_names": "bytes of group names, also of recently deleted groups; use an earlier name, or raise --max-stored",
}


class Rate(NamedTuple):
    """A quota on a rate, and whether it is a tenant's or a user's."""

    quota: str
    is_tenant: bool


def exceeded(subject: str, quota: str, limit: int, retry_after_ms: int = RETRY_MS, topic: str = "") -> Refused:
    """Return QUOTA_EXCEEDED. `quota` is a key of `_UNITS`, and `topic` is the one that must wait."""
    who = f"tenant {subject[:-1]}" if is_tenant(subject) else f"user {subject}"
    detail = f"{who}: {limit:,} {_UNITS[quota]}"
    # Unlike the others, these are not freed by waiting.
    hint = _DELETE_OR_RAISE if quota in ("topics", "groups") else ""
    return Refused(Error.QUOTA_EXCEEDED, detail, hint=hint, retry_after_ms=retry_after_ms, topic=topic)


def exceeded_rate(error: Refused) -> Rate | None:
    """Return the rate that an error of `exceeded` is about, if any. Only its detail brings that from another node."""
    for quota in ("messages_per_second", "bytes_per_second"):
        if error.name == Error.QUOTA_EXCEEDED and error.detail.endswith(f" {_UNITS[quota]}"):
            return Rate(quota, is_tenant=error.detail.startswith("tenant "))
    return None

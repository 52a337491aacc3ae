"""Read the audit log."""

from msgspec import Struct
from msgspec.structs import replace

from tallymq.proto.broker_logic.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    NAME_BYTES_MAX,
    TIME_MS_MAX,
    check_range,
    check_text,
)
from tallymq.service.core.access.authorizer import CLUSTER, Action, Authorizer, Principal, Resource
from tallymq.service.core.access.policy import ANONYMOUS, tenant_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.metadata import audit, deletions
from tallymq.txn.model.audit import AuditRecord
from tallymq.txn.model.draft import reading

SCANNED_AT_ONCE, SCANNED_MAX = 250, 10_000
"""Records read in one time slice, and by one call."""


class AuditFilter(Struct, frozen=True):
    """Which records to list. An empty text matches all, and `PREFIX*` all that begin with the prefix."""

    since_ms: int = 0
    user: str = ""
    action: str = ""
    resource: str = ""
    tenant: str = ""
    denied: bool | None = None

    def matches(self, record: AuditRecord) -> bool:
        """Return whether a record passes the filters by user, action, resource and denial."""
        user = record.user or (ANONYMOUS if self.user == ANONYMOUS else "")
        pairs = ((self.user, user), (self.action, record.action), (self.resource, record.resource))
        return self.denied in (None, record.denied) and all(_matches(*pair) for pair in pairs)


class AuditPage(Struct, frozen=True):
    """Records, newest first. `next` is empty on the last page; any other page may be short or empty."""

    records: list[AuditRecord]
    next: bytes


class AuditAdmin:
    """Audit log use cases."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, kept_ms: int) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._kept_ms = kept_ms

    async def list_audit_records(
        self, principal: Principal, wanted: AuditFilter, after: bytes = b"", limit: int = 0
    ) -> AuditPage:
        """Return a page of the records that the caller may see. This node must lead the metadata shard."""
        tenant = _scope(self._authorizer, principal, wanted)
        _check(wanted, after, limit)
        metadata = self._cluster.metadata
        await self._cluster.catch_up(metadata)
        since_ms, found = max(wanted.since_ms, metadata.clock.cutoff_ms(self._kept_ms)), list[AuditRecord]()
        if tenant and not self._authorizer.allows(principal, Action.MANAGE_ACCESS, CLUSTER):
            # Older records are those of an earlier tenant of this name.
            since_ms = max(
                since_ms, deletions.last(reading(metadata.view), deletions.TENANTS, f"{tenant}/").time_ms + 1
            )
        for _ in range(SCANNED_MAX // SCANNED_AT_ONCE):
            page = audit.page(metadata.view, after, since_ms, SCANNED_AT_ONCE)
            for stored in page:
                record = _for_tenant(stored, tenant) if tenant else stored
                if record is not None and wanted.matches(record):
                    if len(found) == (limit or LIMIT_DEFAULT):
                        return AuditPage(found, audit.place_of(found[-1]))
                    found.append(record)
            if len(page) < SCANNED_AT_ONCE:
                return AuditPage(found, b"")
            after = audit.place_of(page[-1])
            await self._cluster.query_slice.pause()
        return AuditPage(found, after)


def may_read_audit_log(authorizer: Authorizer, principal: Principal, wanted: AuditFilter, **_: object) -> None:
    """Require the right to manage access to the cluster, or to the tenant whose records are read."""
    tenant = _scope(authorizer, principal, wanted)
    authorizer.authorize(principal, Action.MANAGE_ACCESS, Resource("tenant", tenant) if tenant else CLUSTER)


def _scope(authorizer: Authorizer, principal: Principal, wanted: AuditFilter) -> str:
    """Return the tenant whose records are read, or "" for all records."""
    is_limited = not authorizer.allows(principal, Action.MANAGE_ACCESS, CLUSTER)
    return wanted.tenant or (tenant_of(principal.name) if is_limited else "")


def _for_tenant(record: AuditRecord, tenant: str) -> AuditRecord | None:
    """Return what a tenant sees of a record: its users' calls and logins, and others' changes to its resources."""
    owner = record.resource if record.kind == "tenant" else tenant_of(record.resource)
    if record.tenant == tenant:
        # A call by ID is denied under the name of a resource that its caller may not know.
        is_hidden = record.denied and owner != tenant and record.kind != "cluster"
        return replace(record, resource="") if is_hidden else record
    if owner == tenant and record.action == "login":
        return record
    if owner != tenant or record.denied:
        return None
    return replace(record, user="" if record.tenant else record.user, tenant="", credential="", source="")


def _matches(pattern: str, text: str) -> bool:
    return text.startswith(pattern[:-1]) if pattern.endswith("*") else pattern in ("", text)


def _check(wanted: AuditFilter, after: bytes, limit: int) -> None:
    check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
    check_range(wanted.since_ms, 0, TIME_MS_MAX, "since_time_ms")
    for name in ("user", "action", "resource", "tenant"):
        check_text(getattr(wanted, name), 0, NAME_BYTES_MAX, name)
    if len(after) not in (0, audit.PLACE_BYTES):
        raise Refused(Error.OUT_OF_RANGE, "after is not from an earlier reply")

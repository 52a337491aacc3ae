"""Enforces the quotas on stored bytes and on consumer groups.

`Cluster.propose` passes every command through here, so it does not matter which front or feature stores something. A
command that stores nothing new, such as a decision, an acknowledgement or a deletion, is never rejected.
"""

from collections.abc import Sequence
from time import monotonic
from typing import NoReturn

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.quotas.enforcer import COORDINATOR_HEADROOM, Enforcer
from tallymq.service.core.quotas.errors import exceeded
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.metadata.tenant import is_tenant, tenant_subject
from tallymq.txn.model import commands, keys
from tallymq.txn.model.answers import GroupRecord
from tallymq.txn.model.commands import Command, OpenMqttSession, Prepare, Publish, RetainMqttMessage, StoreCopies
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import NO_QUOTAS
from tallymq.txn.mqtt import layout
from tallymq.txn.mqtt.sessions import SESSION_BYTES
from tallymq.txn.queries import lookup
from tallymq.txn.queries import quotas as queries

WILL_BYTES_FREE = 4 << 10
"""A client with a will up to this size can connect beyond the quota, so that it can still consume."""
GROUP_NAME_BYTES_FREE_MIN = 16 << 20
"""A tenant cannot delete a tombstone. So a tenant may have as much of group names as its quota, and at least this."""
ADOPTION_S = 60.0
"""How long a group that was created here counts although the metadata shard does not have it yet."""


class Charges:
    """Implements `cluster.Charges`, with the quotas and the usage that the enforcer has."""

    def __init__(self, cluster: Cluster, enforcer: Enforcer, metrics: Metrics) -> None:
        self._cluster = cluster
        self._enforcer = enforcer
        self._metrics = metrics
        self._new_groups: dict[str, tuple[float, GroupRecord | None]] = {}
        """The groups that were admitted here, each with a deadline and with what the metadata shard had then."""

    def admit(self, shard: Shard, command: Command) -> Sequence[tuple[str, int]]:
        """Return the tenants that a command stores bytes for, and how many. Raises Refused QUOTA_EXCEEDED."""
        if isinstance(command, Publish | Prepare | StoreCopies):
            principal = "" if isinstance(command, StoreCopies) else command.principal
            headroom = COORDINATOR_HEADROOM if getattr(command, "participants", ()) else 1
            for batch in command.batches:
                if (subject := self.full(batch.topic, principal, headroom)) and not _is_repeat(shard, command):
                    self._reject(subject, "stored_bytes", batch.topic)
            return [(tenant_subject(batch.topic), batch.length) for batch in command.batches]
        if isinstance(command, commands.FenceSource) and _is_new_source(shard, command):
            self.require_space(command.topic, "")
        if isinstance(command, RetainMqttMessage):
            # Like a commit, it completes a publish that was admitted.
            return [(tenant_subject(command.topic), len(command.message))]
        if isinstance(command, OpenMqttSession) and _takes_space(shard, command):
            self.require_space(command.tenant, command.principal)
            return [(command.tenant, SESSION_BYTES + len(command.will))]
        return ()

    def count(self, sizes: Sequence[tuple[str, int]]) -> None:
        """Count what `admit` returned, once the command is proposed."""
        for tenant, size in sizes:
            if tenant in self._enforcer.table:
                self._enforcer.added_bytes[tenant] += size

    def full(self, name: str, principal: str, headroom: int = 1) -> str:
        """Return the subject whose quota keeps a principal from storing more under a name, or ""."""
        table = self._enforcer.table
        for subject in (tenant_subject(name), "" if is_tenant(principal) else principal):
            limit = table[subject].stored_bytes if subject in table else 0
            # Messages do not record their producer, so a user's quota applies to what its tenant stores.
            if limit and self._enforcer.stored_bytes(tenant_subject(subject)) >= limit * headroom:
                return subject
        return ""

    def require_space(self, name: str, principal: str) -> None:
        """Raise Refused QUOTA_EXCEEDED if `full` finds a subject."""
        if subject := self.full(name, principal):
            self._reject(subject, "stored_bytes")

    def admit_group(self, name: str) -> None:
        """Count a group that is about to be created, unless it exists. Raises Refused QUOTA_EXCEEDED."""
        view, tenant, now_s = self._cluster.metadata.view, tenant_subject(name), monotonic()
        quotas = self._enforcer.table.get(tenant, NO_QUOTAS)
        if quotas.stored_bytes and lookup.group_record(view, name) is None:
            allowed = max(quotas.stored_bytes, GROUP_NAME_BYTES_FREE_MIN)
            if queries.group_name_bytes(view, tenant) >= allowed:
                self._metrics.count_quota_rejection("stored_bytes", True)
                raise exceeded(tenant, "group_names", allowed)
        limit = quotas.groups
        if not limit or lookup.group(view, name) is not None:
            return
        self._new_groups = {
            each: (until_s, record)
            for each, (until_s, record) in self._new_groups.items()
            if now_s < until_s and lookup.group_record(view, each) == record
        }
        others = sum(each != name and each.startswith(tenant) for each in self._new_groups)
        if queries.group_count(view, tenant, limit) + others >= limit:
            self._reject(tenant, "groups")
        self._new_groups[name] = now_s + ADOPTION_S, lookup.group_record(view, name)

    def _reject(self, subject: str, quota: str, topic: str = "") -> NoReturn:
        self._metrics.count_quota_rejection(quota, is_tenant(subject))
        raise exceeded(subject, quota, getattr(self._enforcer.table[subject], quota), topic=topic)


def _is_repeat(shard: Shard, command: Publish | Prepare | StoreCopies) -> bool:
    """Return whether a frame was stored before, and so only needs its reply again."""
    if isinstance(command, StoreCopies):
        return False
    requests = (command.request,) if isinstance(command, commands.PublishOnce | commands.PrepareOnce) else ()
    return lookup.has_frame(shard.view, command.identity) or any(
        shard.view.get(keys.request_key(command.principal, each.id)) is not None
        for each in getattr(command, "requests", requests)
    )


def _is_new_source(shard: Shard, fence: commands.FenceSource) -> bool:
    return shard.view.get(keys.source_key(fence.topic_id, fence.queue, fence.source)) is None


def _takes_space(shard: Shard, command: OpenMqttSession) -> bool:
    """Return whether a connection brings a large will, or begins a session that will outlast it."""
    known = reading(shard.view).get(layout.SESSIONS + command.session, layout.Session)
    return len(command.will) > WILL_BYTES_FREE or bool(command.expiry_ms and not (known and known.expiry_ms))

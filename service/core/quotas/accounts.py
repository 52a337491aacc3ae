"""Puts the quotas of tenants and users together with their usage, which only the metadata leader knows."""

from collections.abc import Iterable
from time import monotonic

from msgspec.structs import replace

from tallymq.proto.broker_logic.quotas import GROUPS_MAX, TOPICS_MAX, Account
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.quotas.ledger import Ledger
from tallymq.txn.metadata.tenant import is_tenant, tenant_subject
from tallymq.txn.model.types import NO_QUOTAS
from tallymq.txn.queries import quotas as queries


class Accounts:
    """Reads the local replica of the metadata shard, and the ledger."""

    def __init__(self, cluster: Cluster) -> None:
        self.ledger = Ledger()
        self._cluster = cluster

    def tenants(self) -> list[Account]:
        """Return all tenants, sorted by name."""
        subjects = filter(is_tenant, queries.all_quotas(self._cluster.metadata.view))
        return sorted(self.of(subjects), key=lambda account: account.name)

    def of(self, subjects: Iterable[str]) -> list[Account]:
        """Return the account of each subject."""
        view, measured = self._cluster.metadata.view, self.ledger.usage(monotonic())
        counts: dict[str, tuple[int, int]] = {"": (0, 0)}
        accounts = []
        for subject in subjects:
            tenant = tenant_subject(subject)
            if tenant not in counts:
                counts[tenant] = (
                    queries.topic_count(view, tenant, TOPICS_MAX),
                    queries.group_count(view, tenant, GROUPS_MAX),
                )
            topics, groups = counts[tenant]
            stored_bytes = measured.get(tenant, NO_QUOTAS).stored_bytes
            usage = replace(measured.get(subject, NO_QUOTAS), stored_bytes=stored_bytes, topics=topics, groups=groups)
            accounts.append(Account(subject.removesuffix("/"), queries.of(view, subject), usage))
        return accounts

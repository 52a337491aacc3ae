"""The gauges of tenants, which the metadata leader exports."""

from collections.abc import Callable
from heapq import nlargest

from msgspec.structs import asdict, astuple

from tallymq.proto.broker_logic.quotas import Account
from tallymq.service.core.cluster import Cluster
from tallymq.service.observability.metrics import Metrics, Samples

TENANTS_SHOWN_MAX = 100


def add_tenant_gauges(metrics: Metrics, cluster: Cluster, tenants: Callable[[], list[Account]]) -> None:
    """Register the usage and the quotas of the tenants that are closest to a quota."""
    shown: list[Account] = []

    def usage() -> Samples:
        # Gauges are read in the order of their registration, so `quotas` reuses this list.
        shown[:] = nlargest(TENANTS_SHOWN_MAX, tenants(), _closeness) if cluster.metadata.is_leader else []
        for account in shown:
            yield from (({"tenant": account.name, "quota": name}, used) for name, used in asdict(account.usage).items())

    def quotas() -> Samples:
        for account in shown:
            limits = asdict(account.quotas).items()
            yield from (({"tenant": account.name, "quota": name}, limit) for name, limit in limits if limit)

    metrics.gauge("tallymq_tenant_usage", "A tenant's usage, in the unit of the quota", usage)
    metrics.gauge("tallymq_tenant_quota", "A tenant's quota, if it is set", quotas)


def _closeness(account: Account) -> tuple[float, int]:
    pairs = zip(astuple(account.usage), astuple(account.quotas), strict=True)
    return max((used / limit for used, limit in pairs if limit), default=0.0), account.usage.stored_bytes

"""Shrinks the limits that no setting controls, so that a run reaches each within a few minutes."""

import functools
import pkgutil
from collections.abc import Mapping

CACHED_MAX = 64

NODE = {
    "txn.messages.transaction.DECIDED_KEPT_MS": 60_000,
    "txn.messages.delayed_index.KEPT_MS": 60_000,
    "txn.metadata.deletions.NAMES_MAX": 4,
    "raftlog.storage.empty_ranges.RANGES_MAX": 512,
    "proto.broker_logic.lag.HISTORIES_MAX": 32,
    "service.controllers.dead_letters.INTERVAL_MS": 15_000,
    "service.controllers.tombstones.KEPT_MS": 30_000,
    "service.controllers.tombstones.INTERVAL_MS": 10_000,
    "service.core.admin.cluster.monitoring.SAMPLES_MAX": 12,
    "service.core.consume.presence.REMEMBERED_S": 60.0,
    "service.core.forwarding.broker.DESCRIBED_MAX": 64,
    "service.core.produce.stale_routes.REMEMBERED_MAX": 16,
    "service.core.transactions.producers.INSTANCES_REMEMBERED_MAX": 16,
    "service.observability.traffic.IDLE_S_MAX": 60.0,
}
CLIENT = {
    "_transactions.markers.FENCE_KEPT_MS": 60_000,
    "_transactions.markers.SWEEP_S": 20.0,
    "_inbox.sql.key_locks.KEPT_MS": 60_000,
    "_inbox.sql.key_locks.PAGE": 20,
    # A connection remembers its last 65,536 calls, in about 11 MiB.
    "h2.connection:H2Connection.MAX_CLOSED_STREAMS": 64,
}


def shrink(constants: Mapping[str, object]) -> None:
    """Replace constants, and limit every LRU cache. Call it before anything imports TallyMQ."""
    lru_cache = functools.lru_cache

    def small_cache(maxsize=128, typed=False):
        return lru_cache(min(maxsize, CACHED_MAX) if isinstance(maxsize, int) else maxsize, typed)

    functools.lru_cache = small_cache
    for path, value in constants.items():
        setattr(*locate(path), value)


def locate(path: str) -> tuple[object, str]:
    """Return the owner and name of a constant, a library's if there is a colon. Raises AttributeError if it is gone."""
    owner_name, _, name = path.rpartition(".")
    owner = pkgutil.resolve_name(owner_name if ":" in path else f"tallymq.{owner_name}:")
    getattr(owner, name)
    return owner, name

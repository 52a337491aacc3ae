"""Puts state machine version 15 in force on each shard as soon as all nodes support it.

The version cannot wait for a first purge: delayed messages must already have their publication times by then, and a
node may be down.
"""

from __future__ import annotations

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.survey import ask_each
from tallymq.service.core.upgrade import enable_version
from tallymq.txn.model.types import MACHINE_VERSION_15

RETRY_MS = 1_000

log = structlog.get_logger("tallymq.service.controllers.versions")


class Versions:
    """Ring `alarm` when this node begins to lead a shard. It repeats until all led shards have the version."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self.raise_versions, log)

    async def raise_versions(self) -> None:
        """Commit the version to each led shard that lacks it."""
        cluster = self._cluster
        enabled, errors = await ask_each(lambda each: enable_version(cluster, each, MACHINE_VERSION_15), cluster.led())
        if errors or not all(enabled.values()):
            self.alarm.set_due(cluster.now_ms() + RETRY_MS)

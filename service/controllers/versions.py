"""Puts the newest state machine version in force on each shard, once all nodes support it and none holds it.

A version cannot wait for its first command, because a node may be down by then, and some versions have no command.
"""

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.service.core.survey import ask_each
from tallymq.service.core.upgrade import enable_version
from tallymq.txn.model.types import MACHINE_VERSION_MIN, STATE_MACHINE_VERSION

RETRY_MS = 1_000
NEWEST_FIRST = tuple(reversed(range(MACHINE_VERSION_MIN, STATE_MACHINE_VERSION + 1)))

log = structlog.get_logger("tallymq.service.controllers.versions")


class Versions:
    """Ring `alarm` when this node begins to lead a shard. It repeats until all led shards have the latest version."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.alarm = Alarm(cluster.now_ms, self.raise_versions, log)

    async def raise_versions(self) -> None:
        """Commit the highest supported version to each led shard that lacks it."""
        cluster = self._cluster
        enabled, errors = await ask_each(self._raise_version, cluster.led())
        if errors or not all(enabled.values()):
            self.alarm.set_due(cluster.now_ms() + RETRY_MS)

    async def _raise_version(self, shard: Shard) -> bool:
        """Return whether the shard now has the latest version. Raises Refused."""
        for version in NEWEST_FIRST:
            if await enable_version(self._cluster, shard, version):
                return version == NEWEST_FIRST[0]
        return False

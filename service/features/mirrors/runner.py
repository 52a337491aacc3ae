"""Runs a copier for each mirrored stream on the shards that this node leads, and reports their progress."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple

import structlog

from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.identity.secrets import Secrets
from tallymq.service.core.overload.admission import Admission
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mirrors.copier import Copier, Target
from tallymq.service.features.mirrors.model import (
    PAGE_BYTES_MAX,
    Connect,
    CopyFilter,
    Link,
    Login,
    Progress,
    SourceTopic,
)
from tallymq.txn.metadata.mirror import mirrors
from tallymq.txn.model.draft import reading
from tallymq.txn.model.mirror import Mirror

IN_FLIGHT_BYTES_MAX = 64 << 20
"""The total size of the pages that a node's copiers request. Only a page of one batch may exceed its share."""

log = structlog.get_logger("tallymq.service.features.mirrors")


class _Stream(NamedTuple):
    mirror: Mirror
    topic: str
    topic_id: int
    queue: int


class MirrorRunner:
    """The copiers of one node. All copiers of a mirror share one connection."""

    def __init__(
        self,
        cluster: Cluster,
        admission: Admission,
        secrets: Secrets,
        connect: Connect,
        grow: Callable[[str, int], Awaitable[object]],
        copy_filter: CopyFilter,
    ) -> None:
        self.secrets = secrets
        self.connect = connect
        self._cluster = cluster
        self.target = Target(cluster, admission, self._link_of, grow, copy_filter)
        self._links: dict[Mirror, Link] = {}
        self._copiers: dict[_Stream, tuple[Copier, asyncio.Task[None]]] = {}
        self._tasks = Tasks()
        self._alarm = Alarm(cluster.now_ms, self._reconcile, log.bind(work="mirrors"))

    def start(self) -> None:
        """Start copying."""
        self._alarm.start()

    def wake(self, _shard: int, /) -> None:
        """Start or stop copiers after a change of the metadata or of a leader."""
        self._alarm.ring()

    def stop(self) -> None:
        """Stop copying."""
        self._alarm.stop()
        self._run_only(set())

    def progress(self) -> list[tuple[str, int, Progress]]:
        """Return the mirror, queue and progress of each stream that this node replicates."""
        return [(each.mirror.name, each.queue, copier.progress()) for each, (copier, _) in self._copiers.items()]

    def by_topic(self) -> dict[tuple[str, str], Progress]:
        """Return the totals of those streams, by mirror and topic."""
        sums: dict[tuple[str, str], Progress] = {}
        for mirror, _, each in self.progress():
            sums[mirror, each.topic] = sums.get((mirror, each.topic), Progress(each.topic)) + each
        return sums

    async def _reconcile(self) -> None:
        self._run_only(set(self._led_streams()))

    def _led_streams(self) -> Iterator[_Stream]:
        cluster = self._cluster
        led = {shard.number for shard in cluster.led()}
        for mirror in mirrors(reading(cluster.metadata.view)) if led else ():
            for topic in map(cluster.find_topic, mirror.topics):
                if topic is not None and not topic.deleting:
                    for queue in range(SourceTopic.of(cluster.name, topic).stream_count):
                        if topic.queue_shards[queue] in led:
                            yield _Stream(mirror, topic.name, topic.topic_id, queue)

    def _run_only(self, wanted: set[_Stream]) -> None:
        for stream in self._copiers.keys() - wanted:
            self._copiers.pop(stream)[1].cancel()
        for mirror in self._links.keys() - {stream.mirror for stream in wanted}:
            self._tasks.start(self._links.pop(mirror).close())
        self.target.page_bytes_max = min(IN_FLIGHT_BYTES_MAX // max(len(wanted), 1), PAGE_BYTES_MAX)
        for stream in wanted - self._copiers.keys():
            copier = Copier(self.target, stream.mirror, self._cluster.topic(stream.topic), stream.queue)
            self._copiers[stream] = copier, self._tasks.start(copier.run())

    def _link_of(self, mirror: Mirror) -> Link:
        if mirror not in self._links:
            self._links[mirror] = self.connect(mirror, Login.unseal(self.secrets, mirror))
        return self._links[mirror]

"""Create, describe and delete mirrors, at their target."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from tallymq.proto.broker_logic.layout import set_size
from tallymq.proto.broker_logic.validation import check_name
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.operations.calls import Calls
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.upgrade import enable_version
from tallymq.service.features.mirrors.model import Login, Progress, SourceTopic
from tallymq.service.features.mirrors.runner import MirrorRunner
from tallymq.service.features.mirrors.validation import checked_mirror
from tallymq.txn.metadata.mirror import conflict, mirrors
from tallymq.txn.model.commands import DeleteMirror, PutMirror, UpdateGroup
from tallymq.txn.model.draft import reading
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.types import GroupOptions, TopicOptions
from tallymq.txn.model.versions import machine_version

STREAMS_MAX = 1_024
"""The limit on a new mirror's streams. Each holds a long poll at the source."""
PROGRESS_S = 1.5
"""The timeout for another node's progress report."""


@dataclass(frozen=True)
class MirrorStatus:
    """A mirror without its secrets, and the progress of each of its topics."""

    mirror: Mirror
    topics: list[Progress]


class MirrorAdmin:
    """Mirror use cases. `call` runs the core's operations on this node, and `at_node` those of mirrors on any."""

    def __init__(self, cluster: Cluster, runner: MirrorRunner, call: Calls, at_node: Callable[[str], Calls]) -> None:
        self._cluster = cluster
        self._runner = runner
        self._call = call
        self._at_node = at_node

    async def create_mirror(self, principal: Principal, mirror: Mirror, login: Login) -> MirrorStatus:
        """Create or extend a mirror, and its missing topics. The source must be reachable: it reports its name."""
        cluster, mirror = self._cluster, checked_mirror(mirror, login)
        await cluster.catch_up(cluster.metadata)
        sealed = login.seal(self._runner.secrets, mirror.name)
        sources = await self._describe(mirror, login)
        mirror = replace(mirror, source=sources[mirror.topics[0]].site, sealed_secrets=sealed)
        self._check_sources(mirror, sources)
        mirror = replace(mirror, owner="" if principal == SYSTEM else principal.name, is_orphaned=False)
        for name, source in sources.items():
            if cluster.find_topic(name) is None:
                await self._create_topic(principal, name, source)
        await cluster.require(cluster.metadata, PutMirror(mirror))
        return MirrorStatus(replace(mirror, sealed_secrets=b""), list(map(Progress, mirror.topics)))

    async def delete_mirror(self, principal: Principal, name: str) -> None:
        """Stop a mirror. Its topics and positions stay, so a new mirror from the same site continues."""
        mirror = await self._find(name)
        cluster = self._cluster
        # The source may have changed a filter that will now never arrive, so its group's consumers must still wait.
        options = GroupOptions(mirrored_until_ms=cluster.metadata.clock_ms)
        updates = [UpdateGroup(group, options, ("mirrored_until_ms",)) for group in mirror.groups]
        if updates and await enable_version(cluster, cluster.metadata, machine_version(updates)):
            # A group that does not exist here is rejected.
            await asyncio.gather(*(cluster.ask(cluster.metadata, update) for update in updates))
        await cluster.require(cluster.metadata, DeleteMirror(name))

    async def list_mirrors(self, principal: Principal) -> list[MirrorStatus]:
        """Return all mirrors, sorted by name."""
        return await self._statuses(await self._all())

    async def get_mirror(self, principal: Principal, name: str) -> MirrorStatus:
        """Return a mirror."""
        return (await self._statuses([await self._find(name)]))[0]

    async def list_streams(self, principal: Principal) -> list[tuple[str, int, Progress]]:
        """Return the mirror, queue and progress of each stream that this node replicates."""
        return self._runner.progress()

    async def _describe(self, mirror: Mirror, login: Login) -> dict[str, SourceTopic]:
        link = self._runner.connect(mirror, login)
        try:
            with Tasks() as tasks:
                found = await asyncio.gather(
                    *(tasks.start(link.describe(each, mirror.groups)) for each in mirror.topics)
                )
        finally:
            await link.close()
        return dict(zip(mirror.topics, found, strict=True))

    def _check_sources(self, mirror: Mirror, sources: dict[str, SourceTopic]) -> None:
        if mirror.source == self._cluster.name:
            raise Refused(Error.MIRROR_SAME_NAME, mirror.source)
        if reason := conflict(reading(self._cluster.metadata.view), mirror):
            raise Refused(Error.MIRROR_CONFLICT, reason)
        if (count := sum(each.stream_count for each in sources.values())) > STREAMS_MAX:
            raise Refused(Error.OUT_OF_RANGE, f"the topics have {count:,} queues, and a mirror at most {STREAMS_MAX:,}")
        for name, source in sources.items():
            if (topic := self._cluster.find_topic(name)) is not None:
                if topic.deleting:
                    raise Refused(Error.TOPIC_DELETING, name)
                source.check_target(topic)

    async def _create_topic(self, principal: Principal, name: str, source: SourceTopic) -> None:
        options = TopicOptions(priority=source.priority)
        await self._call(
            TopicAdmin.create_topic,
            principal,
            name,
            source.stream_count // set_size(options),
            retention_ms=source.chosen_retention_ms,
            retention_bytes=source.retention_bytes,
            ordered_by_key=bool(source.key_queues),
            options=options,
        )

    async def _all(self) -> list[Mirror]:
        await self._cluster.catch_up(self._cluster.metadata)
        return [replace(each, sealed_secrets=b"") for each in mirrors(reading(self._cluster.metadata.view))]

    async def _find(self, name: str) -> Mirror:
        check_name(name, "name")
        for each in await self._all():
            if each.name == name:
                return each
        raise Refused(Error.UNKNOWN_MIRROR, name)

    async def _statuses(self, found: Sequence[Mirror]) -> list[MirrorStatus]:
        streams: dict[tuple[str, str, int], Progress] = {}

        async def ask(node: str) -> None:
            with suppress(Refused, TimeoutError):
                async with asyncio.timeout(PROGRESS_S):
                    reported = await self._at_node(node)(MirrorAdmin.list_streams, SYSTEM)
                for mirror, queue, each in reported:
                    streams[mirror, each.topic, queue] = each

        def total(mirror: str, name: str) -> Progress:
            topic = self._cluster.find_topic(name)
            if topic is None:
                return Progress(name, error="The topic was deleted here.")
            absent = Progress(name, error="The leader of one of its shards has not reported.")
            queues = range(SourceTopic.of("", topic).stream_count)
            return sum((streams.get((mirror, name, queue), absent) for queue in queues), Progress(name))

        await asyncio.gather(*(ask(each.node) for each in self._cluster.nodes if found))
        return [MirrorStatus(each, [total(each.name, name) for name in each.topics]) for each in found]

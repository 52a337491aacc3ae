"""Start a consumer group where another one stands."""

import structlog

from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.scanning import filter_update
from tallymq.proto.broker_logic.starts import Party, Start, begin_command, check_start, earlier_start, plan_start
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.groups.handlers import GroupAdmin, find_group
from tallymq.service.core.admin.groups.readers import Readers
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.queries.watching import wait_until
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import UpdateGroup
from tallymq.txn.model.types import GroupOptions
from tallymq.txn.queries import resets

log = structlog.get_logger("tallymq.service.core.admin.groups")


class StartAdmin:
    """The use case."""

    def __init__(self, cluster: Cluster, readers: Readers, groups: GroupAdmin) -> None:
        self._cluster = cluster
        self._readers = readers
        self._groups = groups

    async def start_group(
        self,
        principal: Principal,
        group: str,
        topic: str,
        like: str,
        stated: Filter | None = None,
        *,
        dry_run: bool = False,
    ) -> Start:
        """Count what a group gets from another and, unless it is a dry run, copy it on every shard.

        `stated` becomes the group's filter on the topic.

        Counting needs the leaders of all the topic's shards. After TIMED_OUT a logged start still completes, and a
        repeated call waits for it.
        """
        check_start(group, topic, like)
        cluster = self._cluster
        metadata = cluster.metadata
        await cluster.catch_up(metadata)
        info = cluster.topic(topic)
        if earlier_start(metadata.view, group, topic, like):
            start = Start(is_repeat=True)
        else:
            await find_group(cluster, like)
            other = await self._party(like, info)
            start = plan_start(metadata.view, info, await self._party(group, info), other, stated)
            if not dry_run:
                # The filter comes first, so that no consumer finds the position without it.
                unchanged = UpdateGroup(group, GroupOptions(topic), ())
                update = unchanged if stated is None else filter_update(group, topic, stated)
                await self._groups.update_group(principal, update, create=True)
                await cluster.require(metadata, begin_command(group, info, other, principal.name))
                log.info("group starts like another", group=group, topic=topic, like=like, by=principal.name)
        if not dry_run:
            await wait_until(lambda: resets.pending_start(metadata.view, group, topic) is None)
        return start

    async def _party(self, group: str, topic: TopicInfo) -> Party:
        is_read = await self._readers.is_read(group, topic)
        return Party(group, await self._readers.stakes(group, topic), is_read)

"""Take a consumer group off one of its topics."""

import structlog

from tallymq.proto.broker_logic.departures import Departure, plan_departure
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.starts import require_not_copied
from tallymq.proto.broker_logic.validation import check_name
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.groups.handlers import find_group
from tallymq.service.core.admin.groups.readers import Readers
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.filter_claims import FilterClaims
from tallymq.service.core.queries.replica_queries import has_departed, shards_of
from tallymq.service.core.queries.watching import wait_until
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import LeaveTopic
from tallymq.txn.queries import lookup

log = structlog.get_logger("tallymq.service.core.admin.groups")


class DepartureAdmin:
    """The use case."""

    def __init__(self, cluster: Cluster, readers: Readers, filter_claims: FilterClaims) -> None:
        self._cluster = cluster
        self._readers = readers
        self._filter_claims = filter_claims

    async def leave_topic(self, principal: Principal, group: str, topic: str, *, dry_run: bool = False) -> Departure:
        """Count what a group gives up on a topic and, unless it is a dry run, remove its state there from every shard.

        Counting needs the leaders of all the topic's shards. After TIMED_OUT the departure still completes.
        """
        check_name(group, "group")
        check_name(topic, "topic")
        cluster = self._cluster
        await cluster.catch_up(cluster.metadata)
        info = await find_group(cluster, group)
        require_not_copied(cluster.metadata.view, group, topic)
        # A deleted topic has no queues, but the group may still have options for it.
        found = cluster.find_topic(topic)
        is_read = found is not None and await self._readers.is_read(group, found)
        stakes = [] if found is None else await self._readers.stakes(group, found)
        departure = plan_departure(info, topic, stakes, is_read=is_read)
        if dry_run or not departure.was_member:
            return departure
        async with self._filter_claims.changing(group, topic, Filter()):
            await cluster.require(cluster.metadata, LeaveTopic(group, topic))
        log.info("group left a topic", group=group, topic=topic, by=principal.name, **vars(departure))
        if found is not None:
            await self._until_departed(group, found)
        return departure

    async def _until_departed(self, group: str, topic: TopicInfo) -> None:
        cluster = self._cluster
        pending = {shard.number: shard for shard in shards_of(cluster, topic)}

        def options_version() -> int:
            info = lookup.group(cluster.metadata.view, group)
            return 0 if info is None else info.options_version

        version = options_version()

        async def has_ended() -> bool:
            answers, _ = await cluster.query_each(has_departed, [*pending.values()], group, topic, version)
            for number, is_done in answers.items():
                if is_done:
                    del pending[number]
            # The version is lower only if the group has been deleted, which removes its cursors too.
            return not pending or options_version() < version

        await wait_until(has_ended)

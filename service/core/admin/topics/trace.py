"""Search one shard's transactions, or one queue, for a key or an id. Each call needs the shard's leader."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial

from tallymq.proto.broker_logic.trace import Shows, Trace, Tracer, check_trace
from tallymq.proto.broker_logic.validation import check_name
from tallymq.service.core.access.authorizer import UNRESOLVED, Action, Authorizer, Principal, Resource
from tallymq.service.core.access.policy import Kind
from tallymq.service.core.admin.groups.replay import SCANS_MAX
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard, read_if_kept
from tallymq.service.core.shares.pools import Pools


class TraceAdmin:
    """The methods return an encoded TraceReply."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, pools: Pools) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._scans = pools.get("searches", SCANS_MAX, "searches")

    async def trace_transactions(self, principal: Principal, trace: Trace) -> bytes:
        """Search a part of a shard's transactions, on the topics that the caller may read."""
        check_trace(trace)
        if (shard := self._cluster.shards.get(trace.shard)) is None:
            raise Refused(Error.UNKNOWN_SHARD, str(trace.shard))
        return await self._run(principal, shard, trace, lambda tracer, _shows: tracer.transactions())

    async def trace_queue(self, principal: Principal, trace: Trace) -> bytes:
        """Search a part of a queue, and then further queues as far as the call has room."""
        check_name(trace.topic, "topic")
        check_trace(trace)
        topic = self._cluster.topic(trace.topic)
        shard = self._cluster.shard_of_queue(topic, trace.queue)

        def scan(first: Tracer, shows: Shows) -> Iterator[None]:
            yield from first.queue(topic.topic_id)
            tracer = first
            # The caller asks for each queue that is left out, and gets its error then.
            with suppress(Refused):
                for name, queue in trace.further_queues:
                    further = self._cluster.topic(name)
                    is_here = self._cluster.shard_of_queue(further, queue) is shard
                    if tracer.reply.next or not is_here or not shows("topic", name):
                        return
                    tracer = tracer.following(name, queue)
                    yield from tracer.queue(further.topic_id)
                    first.reply.further_replies.append(tracer.reply)
                    yield

        return await self._run(principal, shard, trace, scan)

    async def _run(
        self, principal: Principal, shard: Shard, trace: Trace, scan: Callable[[Tracer, Shows], Iterator[None]]
    ) -> bytes:
        @cache
        def shows(kind: Kind, name: str) -> bool:
            action = Action.BROWSE if kind == "topic" else Action.DESCRIBE
            return self._authorizer.allows(principal, action, Resource(kind, name))

        await self._cluster.catch_up(shard)
        tracer = Tracer(lambda: shard.view, partial(read_if_kept, shard), trace, shows)
        async with self._scans.queue(principal.name):
            for _ in scan(tracer, shows):
                await self._cluster.query_slice.pause()
        return tracer.reply.SerializeToString()


def may_trace(authorizer: Authorizer, principal: Principal, trace: Trace) -> None:
    """Require the right to read the topic if the call names one, and otherwise some topic."""
    authorizer.authorize(principal, Action.BROWSE, Resource("topic", trace.topic or UNRESOLVED))

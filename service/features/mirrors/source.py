"""Serves the reads of mirrors at their source. It stores nothing for them, so a slow target has no effect here."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from tallymq.proto.broker_logic.filter_setters import inherited_filter
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.scanning import SCAN_BYTES_MAX, Batches
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX, WAIT_MS_MAX, check_items, check_name, check_range
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mirrors.model import (
    GROUPS_MAX,
    PAGE_BYTES_MAX,
    CopiedBatch,
    GroupFilter,
    Page,
    Read,
    SourceTopic,
)
from tallymq.txn.consumption.group_options import options_of
from tallymq.txn.model import bits
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.mirror import Checkpoint, Copy, Finished, Origin
from tallymq.txn.queries import lookup, mirror_groups, mirror_stream
from tallymq.txn.queries.apply_cost import APPLY_COST_MAX
from tallymq.txn.queries.mirror_stream import Span, Stream

SPANS_MAX = 512
"""The limit on the batches of a page, which the target stores with one command."""


def find_stream(shard: Shard, topic: TopicInfo, queue: int) -> Stream:
    """Return a stream's queues. Raises Refused while they are being created or deleted."""
    stream = mirror_stream.stream_of(reading(shard.view), topic.name, topic.topic_id, queue)
    if not stream:
        raise Refused(Error.TOPIC_NOT_READY, topic.name)
    return stream


class MirrorSource:
    """The operations that a target cluster calls."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, draining: Draining) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._draining = draining

    async def get_mirror_source(self, principal: Principal, topic: str, groups: Sequence[str]) -> SourceTopic:
        """Describe a topic, if the caller may mirror it with the positions of these groups."""
        await self._cluster.catch_up(self._cluster.metadata)
        return SourceTopic.of(self._cluster.name, self._cluster.topic(topic))

    async def browse_for_mirror(self, principal: Principal, request: Read) -> Page:
        """On a stream's leader: return the next page, waiting up to `wait_ms` for the first message."""
        _check(request)
        cluster = self._cluster
        await cluster.wait_for_topic(request.topic)
        topic = cluster.topic(request.topic)
        described = SourceTopic.of(cluster.name, topic)
        if request.queue >= described.stream_count:
            return await self._read_absent(request, described)
        shard = cluster.shard_of_queue(topic, request.queue)
        cluster.require_leader(shard)
        await self._wait(find_stream(shard, topic, request.queue), request)
        may_read(self._authorizer, principal, request)
        read_ms = shard.clock_ms
        await cluster.catch_up(shard)
        page = await self._read(shard, topic, request, described, read_ms)
        finished: list[Finished] = []
        for group in request.groups:
            await cluster.query_slice.pause()
            stream = find_stream(shard, topic, request.queue)
            # A group with only provisional cursors has yet to choose where it starts, at either site.
            if any(lookup.has_position(shard.view, group, topic.topic_id, number) for number in stream):
                finished += mirror_groups.finished(reading(shard.view), stream, group, cluster.name, page.checkpoints)
        queues = find_stream(shard, topic, request.queue).values()
        purged_until_ms = max((queue.purges.visible_ms for queue in queues if queue.purges), default=0)
        filters = tuple(_filters(shard, request))
        return replace(page, finished=tuple(finished), purged_until_time_ms=purged_until_ms, filters=filters)

    async def _read_absent(self, request: Read, described: SourceTopic) -> Page:
        """The target's topic has more queues than this one, so there is nothing to read."""
        cluster = self._cluster
        with Tasks() as tasks:
            await tasks.until_first(self._draining, timeout_s=request.wait_ms / 1_000)
        read_ms = cluster.clock_ms
        await cluster.catch_up(cluster.metadata)
        if SourceTopic.of(cluster.name, cluster.topic(request.topic)) != described:
            return Page(described, request.checkpoints)
        known = request.checkpoints or (Checkpoint(request.queue, 0),)
        return Page(described, tuple(mirror_stream.idle_at(each, read_ms) for each in known))

    async def _wait(self, stream: Stream, request: Read) -> None:
        offsets = {each.queue: each.offset for each in request.checkpoints}
        if request.wait_ms and all(queue.next_offset == offsets.get(number) for number, queue in stream.items()):
            with Tasks() as tasks:
                grown = [tasks.start(self._cluster.wait_for_growth(request.topic, number)) for number in stream]
                await tasks.until_first(self._draining, *grown, timeout_s=request.wait_ms / 1_000)

    async def _read(self, shard: Shard, topic: TopicInfo, request: Read, described: SourceTopic, read_ms: int) -> Page:
        await self._cluster.query_slice.pause()
        draft, stream = reading(shard.view), find_stream(shard, topic, request.queue)
        checkpoints, missed = mirror_stream.resume(draft, stream, request.checkpoints, shard.clock_ms)
        spans = mirror_stream.spans_after(draft, stream, checkpoints, SPANS_MAX + 1)
        batches, passed = await self._load(shard, spans[:SPANS_MAX], request.record_bytes_max or PAGE_BYTES_MAX)
        for span in spans[:passed]:
            checkpoints[span.queue] = replace(
                checkpoints[span.queue], offset=span.end_offset, visible_time_ms=span.visible_ms
            )
        # Loading has yielded to other entries, so the draft may be outdated.
        draft = reading(shard.view)
        for number, queue in find_stream(shard, topic, request.queue).items():
            if number in checkpoints:
                checkpoints[number] = mirror_stream.with_idle_time(draft, queue, checkpoints[number], read_ms)
        return Page(
            described,
            tuple(checkpoints.values()),
            tuple(batches),
            missed=missed,
            lag_messages=sum(queue.next_offset - checkpoints[number].offset for number, queue in stream.items()),
            lag_ms=max(shard.clock_ms - spans[passed].visible_ms, 0) if passed < len(spans) else 0,
        )

    async def _load(self, shard: Shard, spans: Sequence[Span], bytes_left: int) -> tuple[list[CopiedBatch], int]:
        """Return the batches that fit a page, at least one, and the number of spans that they consume."""
        found: list[CopiedBatch] = []
        stored, records_left = Batches(shard.read), APPLY_COST_MAX
        for passed, span in enumerate(spans):
            if not span.is_copied:
                continue
            await self._cluster.query_slice.pause()
            source, reference = span.entry.source, span.entry.source.reference
            stored.load(reference)
            records, crc32c = stored.sliced.visible(
                reference.crc32c, reference.count, bits.full(span.size) << span.record
            )
            bytes_left, records_left = bytes_left - len(records), records_left - span.size
            if found and min(bytes_left, records_left, SCAN_BYTES_MAX - stored.bytes_read) < 0:
                return found, passed
            origin = Origin(self._cluster.name, span.queue, span.end_offset, span.visible_ms)
            copy = Copy(origin, source.instance, source.sequence, source.first_position + span.record, source.is_plain)
            found.append(CopiedBatch(copy, records, crc32c))
        return found, len(spans)


def _filters(shard: Shard, request: Read) -> Iterator[GroupFilter]:
    """Yield the filters that the groups' consumers inherit. A consumer takes its own along when it fails over."""
    for group in request.groups:
        if (info := lookup.group(shard.view, group)) is not None:
            inherited = inherited_filter(info, request.topic)
            time_ms = options_of(info, request.topic).inherited_filter_ms
            if time_ms or inherited != Filter():
                yield GroupFilter(group, inherited.tags, inherited.where, time_ms)


def may_mirror(authorizer: Authorizer, principal: Principal, topic: str, groups: Sequence[str]) -> None:
    """Require the right to read a topic, and to describe the groups whose positions are copied with it."""
    authorizer.authorize(principal, Action.BROWSE, Resource("topic", topic))
    check_name(topic, "topic")
    check_items(len(groups), 0, GROUPS_MAX, "groups")
    for group in groups:
        authorizer.authorize(principal, Action.DESCRIBE, Resource("consumer_group", group))
        check_name(group, "groups")


def may_read(authorizer: Authorizer, principal: Principal, request: Read) -> None:
    """As `may_mirror`, for the topic and the groups of a read."""
    may_mirror(authorizer, principal, request.topic, request.groups)


def _check(request: Read) -> None:
    check_range(request.wait_ms, 0, WAIT_MS_MAX, "wait_ms")
    check_range(request.record_bytes_max, 0, PAGE_BYTES_MAX, "record_bytes_max")
    check_items(len(request.checkpoints), 0, QUEUE_COUNT_MAX, "checkpoints")

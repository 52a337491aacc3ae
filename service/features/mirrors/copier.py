"""Replicates one stream at the target. Its progress is stored in the shard, so a new leader resumes from there.

Restoring the source from a backup moves its offsets back. The epoch would reveal a restore, but not how much was lost,
and would miss a recreated topic or a copied data directory. So a position includes the visible time of the last message
read. If the source has a different time at that offset, the mirror continues at the first later message. This assumes
that the restored cluster's clock is not behind the last replicated message.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from time import monotonic

import structlog
from google.protobuf.message import DecodeError
from msgspec.structs import replace

from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic.batches import check_batch, describe_batch, hashes_of_keys
from tallymq.proto.broker_logic.filter_setters import mirrored_update
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.layout import first_count, set_size
from tallymq.proto.broker_logic.model import EncodedBatch, Frame
from tallymq.proto.broker_logic.scanning import filter_update
from tallymq.raftlog.node.proposal_future import outcome_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.positions import join_shard
from tallymq.service.core.errors import Error, Refused, from_exception, from_outcome
from tallymq.service.core.overload.admission import Admission
from tallymq.service.features.mirrors.model import PAGE_BYTES_MAX, CopyFilter, GroupFilter, Link, Page, Progress, Read
from tallymq.service.features.mirrors.source import find_stream
from tallymq.txn.messages.copies import position_of
from tallymq.txn.metadata.owners import stop_reason
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import StoreCopies
from tallymq.txn.model.draft import reading
from tallymq.txn.model.mirror import Finished, Mirror, MirrorPosition
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.types import IDLE_TIMES_VERSION, Batch
from tallymq.txn.queries import lookup
from tallymq.txn.queries.cross_shard import recorded_version
from tallymq.txn.queries.departures import left_topic_ms
from tallymq.txn.queries.mirror_groups import ALL_MS, advance_command, has_finished_after, is_member
from tallymq.txn.queries.purges import short_of_purged

IDLE_S = 5.0
"""The long-poll timeout of a read."""
GROUPS_S = 1.0
"""The interval for reading the groups' positions while they have unfinished messages."""
RETRY_S_MIN, RETRY_S_MAX = 0.1, 3.0

log = structlog.get_logger("tallymq.service.features.mirrors")


@dataclass
class Target:
    """The state that all copiers of a node share. `grow(topic, queue_count)` adds queues to a topic.

    `copy_filter(group, topic, wanted, time_ms)` asks the metadata shard's leader to take over a filter.
    """

    cluster: Cluster
    admission: Admission
    link_of: Callable[[Mirror], Link]
    grow: Callable[[str, int], Awaitable[object]]
    copy_filter: CopyFilter
    page_bytes_max: int = PAGE_BYTES_MAX
    missed: int = 0


class Copier:
    """Repeatedly reads a page from the source, stores it, and advances the mirrored consumer groups."""

    def __init__(self, target: Target, mirror: Mirror, topic: TopicInfo, queue: int) -> None:
        self._target = target
        self._cluster = target.cluster
        self._mirror = mirror
        self._topic = topic
        self._queue = queue
        self._shard = self._cluster.shard_of_queue(topic, queue)
        self._error = ""
        self._lag_messages = self._lag_ms = 0
        self._copied_s = monotonic()
        self._wait_s = self._groups_due_s = 0.0

    def progress(self) -> Progress:
        """Return the stream's progress. While the source does not reply, the lag includes the time since it did."""
        silent_s = monotonic() - self._copied_s
        is_current = not self._lag_messages and silent_s < self._wait_s + 1
        lag_ms = 0 if is_current else self._lag_ms + int(silent_s * 1_000)
        position = self._position()
        return Progress(self._topic.name, position.copied, position.missed, self._lag_messages, lag_ms, self._error)

    async def run(self) -> None:
        """Replicate until cancelled. Retry failures with backoff, and log each kind once in a row."""
        pause_s, logged = RETRY_S_MIN, ""
        while True:
            try:
                await self._step()
                pause_s, logged, self._error = RETRY_S_MIN, "", ""
            except Exception as error:
                refused = from_exception(error)
                self._error, self._wait_s = str(refused), 0.0
                if logged != refused.name:
                    stream = {"mirror": self._mirror.name, "topic": self._topic.name, "queue": self._queue}
                    is_bug = refused.name == Error.INTERNAL_ERROR
                    log.warning("mirroring is delayed", **stream, error=self._error, exc_info=is_bug)
                logged = refused.name
                await asyncio.sleep(max(pause_s, refused.retry_after_ms / 1_000))
                pause_s = min(2 * pause_s, RETRY_S_MAX)

    def _position(self) -> MirrorPosition:
        return position_of(reading(self._shard.view), self._topic.topic_id, self._queue, self._mirror.source)

    async def _step(self) -> None:
        name, position = self._topic.name, self._position()
        groups = self._mirror.groups if monotonic() >= self._groups_due_s else ()
        limits = self._target.page_bytes_max, int(self._wait_s * 1_000)
        self._require_active_owner()
        link = self._target.link_of(self._mirror)
        page = await link.read(Read(name, self._queue, position.checkpoints, groups, *limits))
        self._require_active_owner()
        page.topic.check_target(self._topic)
        if recorded_version(self._shard.view) < IDLE_TIMES_VERSION:
            page = replace(page, checkpoints=tuple(replace(each, idle_time_ms=0) for each in page.checkpoints))
        if page.checkpoints != position.checkpoints:
            await self._store(page, position.version)
        self._lag_messages, self._lag_ms, self._copied_s = page.lag_messages, page.lag_ms, monotonic()
        if self._queue == 0 and page.topic.stream_count > len(self._cluster.topic(name).queue_shards):
            await self._target.grow(name, page.topic.queue_count // set_size(self._topic.options))
        for group in groups:
            self._groups_due_s = monotonic() + GROUPS_S
            await self._advance(group, page)
        may_move = groups != self._mirror.groups or any(each.before_time_ms != ALL_MS for each in page.finished)
        self._wait_s = GROUPS_S if may_move else IDLE_S

    def _require_active_owner(self) -> None:
        if reason := stop_reason(reading(self._cluster.metadata.view), self._mirror):
            hint = "To take it over, run its `tallymq mirror create` again."
            raise Refused(Error.UNAUTHENTICATED, message=f"The mirror has stopped, because {reason}.", hint=hint)

    async def _store(self, page: Page, version: int) -> None:
        topic, admission = self._topic, self._target.admission
        encoded = [decode_batch(self._topic.name, each.records) for each in page.batches]
        self._lag_messages = page.lag_messages + sum(len(each.record_lengths) for each in encoded)
        is_tracked = admission.admit(Frame(encoded))
        batches = await self._describe(encoded)
        if [each.crc32c for each in batches] != [each.crc32c for each in page.batches]:
            raise Refused(Error.MIRROR_SOURCE_FAILED, "a batch was damaged in transit")
        stream = topic.name, topic.topic_id, self._queue, self._mirror.source
        copies = tuple(each.copy for each in page.batches)
        command = StoreCopies(*stream, version, page.checkpoints, page.missed, batches, copies)
        future = self._cluster.propose(self._shard, command, [each.records for each in encoded])
        if is_tracked:
            admission.proposed(self._shard, batches, future)
        if isinstance(result := await outcome_of(future), Rejection):
            raise from_outcome(result)
        self._target.missed += page.missed

    async def _describe(self, encoded: Sequence[EncodedBatch]) -> tuple[Batch, ...]:
        found = []
        for each in encoded:
            await self._cluster.query_slice.pause()
            # The source has already accepted these records. Rejecting one here would block the stream forever.
            check_batch(each, validate_records=False)
            hashes = hashes_of_keys(each.topic, each.records) if self._topic.ordered_by_key else ()
            found.append(describe_batch(each, self._queue, first_count(self._topic), hashes))
        return tuple(found)

    async def _advance(self, group: str, page: Page) -> None:
        by_origin = {each.site: each for each in page.finished if each.group == group}
        if not by_origin or self._stays_away(group, by_origin, page.purged_until_time_ms):
            return
        cluster, shard = self._cluster, self._shard
        for each in page.filters:
            if each.group == group:
                await self._copy_filter(each)
        await join_shard(cluster, shard, group, cluster.topic(self._topic.name), latest=False)
        for number, queue in find_stream(shard, self._topic, self._queue).items():
            while command := advance_command(reading(shard.view), queue, number, group, cluster.name, by_origin):
                if not (command := short_of_purged(shard.view, command, page.purged_until_time_ms)):
                    break
                await cluster.require(shard, command)

    async def _copy_filter(self, source: GroupFilter) -> None:
        """Give a group the source's filter if that is newer. This site's replica of the metadata saves most calls."""
        cluster = self._cluster
        topic = self._topic.name
        wanted = Filter(source.tags, source.where)
        info = lookup.group(cluster.metadata.view, source.group)
        if mirrored_update(info, filter_update(source.group, topic, wanted), source.time_ms) is not None:
            await self._target.copy_filter(source.group, topic, wanted, source.time_ms)

    def _stays_away(self, group: str, by_origin: Mapping[str, Finished], purged_until_ms: int) -> bool:
        """Return whether a group has left the topic here, and has consumed at neither site since.

        A position at the source proves nothing, because the opposite mirror may have copied it from here. Such a copy
        never passes a message that was published after the departure.
        """
        cluster = self._cluster
        # Either shard may learn of a departure first, and this one need not know the group.
        known = (lookup.group(each.view, group) for each in (cluster.metadata, self._shard))
        left_ms = max(left_topic_ms(info, self._topic.name) for info in known)
        if not left_ms:
            return False
        draft = reading(self._shard.view)
        stream = find_stream(self._shard, self._topic, self._queue)
        if is_member(draft, stream, group):
            return False
        # The source reports purged messages as finished, although no consumer has had them.
        time_ms = max(left_ms, purged_until_ms)
        return not any(
            has_finished_after(draft, queue, number, cluster.name, by_origin, time_ms)
            for number, queue in stream.items()
        )


def decode_batch(topic: str, records: bytes) -> EncodedBatch:
    """Return a batch from the source with its record lengths. Raises Refused if it is malformed."""
    try:
        lengths = list(map(len, frames_pb2.RawRecordBatch.FromString(records).records))
    except DecodeError:
        raise Refused(Error.MIRROR_SOURCE_FAILED, "a batch is malformed") from None
    return EncodedBatch(topic, records, lengths)

"""A leader's side of consuming by offsets. Reading proposes nothing, except to renew the group's reservation."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import xxhash
from msgspec.structs import replace

from tallymq.proto.broker_logic.broadcast import ReadOptions, ShardReader, check_read, find_queue
from tallymq.proto.broker_logic.filters import Matcher, long_matcher_of
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.validation import TIME_MS_MAX, WAIT_MS_MAX, check_name, check_range, check_text
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.consume.groups import ensure_on_shard
from tallymq.service.core.consume.queue_reads import NO_GROUP
from tallymq.service.core.errors import Error, Refused, from_outcome, ignoring
from tallymq.service.core.host import Shard
from tallymq.service.core.overload.pacing import Pacing, Position
from tallymq.service.core.read_marks import QueueId
from tallymq.service.features.remoting.early_retries import EarlyRetries
from tallymq.service.features.remoting.model import (
    CLIENT_ID_LENGTH_MAX,
    FIRST_RETRY_LEVEL,
    LOCK_MS,
    Place,
    Pull,
    Pulled,
    delay_ms,
)
from tallymq.service.observability.metrics import Metrics
from tallymq.service.observability.traffic import Traffic
from tallymq.txn.consumption.offsets import awaits_reset, excludes_offsets, is_locked_by_other
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.commands import CommitOffset, LockQueue, SendBack
from tallymq.txn.model.outcomes import LeasedSpan, Rejection
from tallymq.txn.queries import lookup, offsets
from tallymq.txn.queries.offsets import Standing

RENEWAL_MS = 25_000
"""A reservation is renewed when less than this is left. Clients wait for at most 20 s in a pull."""
OFFSET_MAX = TIME_MS_MAX

_Wants = Callable[[LeasedSpan], bool] | None
_Read = Callable[[int, int, _Wants], Awaitable[tuple[list[Delivered], int]]]


class Queues:
    """Serves the queues of the shards that this node leads. Every method raises Refused."""

    def __init__(
        self, cluster: Cluster, consumers: Consumers, pacing: Pacing, traffic: Traffic, metrics: Metrics
    ) -> None:
        self._cluster = cluster
        self._watches = consumers.watches
        self._presence = consumers.presence
        self._is_subscribed = consumers.is_subscribed
        self._pacing = pacing
        self._traffic = traffic
        self._metrics = metrics
        self._early = EarlyRetries()

    async def pull(self, principal: Principal, place: Place, shard: int, wanted: Pull, wait_ms: int) -> Pulled:
        """Return the matching messages from an offset on, waiting up to `wait_ms` for the queue to grow beyond it."""
        options = ReadOptions(place.topic, records_max=wanted.records_max, record_bytes_max=wanted.record_bytes_max)
        check_read(options)
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        check_range(max(wanted.offset, wanted.unfinished or 0), 0, OFFSET_MAX, "offset")
        now_s = asyncio.get_running_loop().time
        until_s, matcher = now_s() + wait_ms / 1_000, long_matcher_of(wanted.filter)
        position = Position(shard, place.topic, place.queue, place.group)
        while True:
            led, queue, standing = await self._begin_read(place, shard, wanted)
            ends = queue.first_offset, queue.next_offset
            if (moved := _moved_to(standing, queue, wanted)) is not None:
                return Pulled([], moved, *ends, is_moved=True)
            if not place.group and matcher is None:
                read_queue = QueueId(place.topic, place.topic_id, place.queue)
                self._cluster.read_marks.note(read_queue, wanted.offset, wanted.offset)
            is_held = standing.is_paused or (standing.waits_for_parent and wanted.unfinished is not None)
            if wanted.offset < queue.next_offset and not is_held and (allowed := self._pacing.allowance(position)):
                break
            if (left_ms := int((until_s - now_s()) * 1_000)) <= 0:
                return Pulled([], wanted.offset, *ends)
            await self._watches.wait(place.group or NO_GROUP, place.topic, (shard,), left_ms)
        options = replace(options, records_max=min(allowed, wanted.records_max))
        read = partial(self._read, led, place, options, matcher, standing.group_number)
        if wanted.connection:
            found, next_offset, retries = await self._read_with_retries(led, place, wanted, allowed, read)
        else:
            (found, next_offset), retries = await read(wanted.offset, options.records_max, None), []
        if not place.group and matcher is None:
            self._cluster.read_marks.note(QueueId(place.topic, place.topic_id, place.queue), wanted.offset, next_offset)
        elif not place.group:
            self._cluster.read_marks.note_filtered(place.topic_id, found)
        self._pacing.count(position, count := sum([each.count for each in found + retries]))
        self._metrics.records_delivered.inc(count)
        self._metrics.record_bytes_delivered.inc(sum([len(each.records) for each in found + retries]))
        return Pulled(found, next_offset, ends[0], max(ends[1], next_offset), retries=tuple(retries))

    async def stored_offset(self, principal: Principal, place: Place, shard: int) -> tuple[int | None, int]:
        """Return the group's offset, or None if it has none, and the queue's first offset."""
        await self._cluster.catch_up(self._cluster.shard_of_handle(shard))
        led, queue, (_, cursor, *_) = self._look(place, shard)
        self._early.interrupt(place)
        position = lookup.group_queue(led.view, place.group, place.topic, place.queue)
        if cursor is None or position is None:
            return None, queue.first_offset
        if cursor.offsets is None:
            return position.floor_offset, queue.first_offset
        return cursor.next_offset if cursor.offsets.has_offset or cursor.reset_ms else None, queue.first_offset

    async def commit_offset(
        self, principal: Principal, place: Place, shard: int, offset: int, *, may_rewind: bool
    ) -> None:
        """Store a group's lowest unfinished offset. Only a consumer that `may_rewind` can lower it."""
        check_range(offset, 0, OFFSET_MAX, "offset")
        led, _, before = self._look(place, shard)
        stored = _committed(before)
        if stored is not None and _is_reserved(before, led) and (offset == stored if may_rewind else offset <= stored):
            return
        await self._require(led, CommitOffset(*_fields(place), offset, may_rewind))
        if stored is not None and stored < offset == _committed(offsets.standing(led.view, *_fields(place))):
            self._traffic.acknowledged.add((place.group, place.topic), offset - stored)

    async def send_back(
        self, principal: Principal, place: Place, shard: int, offset: int, *, level: int, retries_max: int
    ) -> None:
        """Retry a message after a delay level, or after the next one in turn for level 0, or make it a dead letter."""
        check_range(offset, 0, OFFSET_MAX, "offset")
        await self._cluster.catch_up(self._cluster.shard_of_handle(shard))
        led, *_ = self._look(place, shard)
        retries = offsets.retries(led.view, *_fields(place), offset)
        delay = delay_ms(level or FIRST_RETRY_LEVEL + retries)
        await self._require(led, SendBack(*_fields(place), offset, delay, dead_letter=retries >= retries_max))
        self._traffic.failed.add((place.group, place.topic), 1)

    async def lock_queue(self, principal: Principal, place: Place, shard: int, client: str, *, release: bool) -> bool:
        """Take, renew or release a client's lock on a queue. Return False if another client has it."""
        check_text(client, 1, CLIENT_ID_LENGTH_MAX, "client")
        led, _, standing = self._look(place, shard)
        holder, state = xxhash.xxh64_intdigest(client.encode()), standing.cursor and standing.cursor.offsets
        if state and is_locked_by_other(state, holder, led.clock_ms):
            return False
        if release and not state:
            return True
        with ignoring(Error.LEASE_LOST):
            await self._require(led, LockQueue(*_fields(place), holder, 0 if release else LOCK_MS))
            return True
        return False

    async def _read(
        self,
        led: Shard,
        place: Place,
        options: ReadOptions,
        matcher: Matcher | None,
        group_number: int,
        offset: int,
        count: int,
        wants: _Wants,
    ) -> tuple[list[Delivered], int]:
        """Return up to `count` messages from an offset on, and the offset to continue from."""
        limits = replace(options, records_max=count)
        reader = ShardReader(led.view, led.read, limits, place.topic_id, matcher, group_number, wants)
        for _ in reader.read({place.queue: offset}):
            await self._cluster.query_slice.pause()
        return reader.page.deliveries, reader.page.offsets[place.queue]

    async def _read_with_retries(
        self, led: Shard, place: Place, wanted: Pull, allowed: int, read: _Read
    ) -> tuple[list[Delivered], int, list[Delivered]]:
        """Like `_read`, and also return the due retries that are stored further on."""
        reading, retries = self._early.begin(place, wanted, led.term), list[Delivered]()
        found, next_offset = await read(wanted.offset, min(allowed, wanted.records_max), reading.is_due)
        start = max(next_offset, reading.handed.stop)
        if (room := reading.room(wanted)) and start < lookup.redriven_until(led.view, place.topic, place.queue):
            retries, end = await read(start, min(room, allowed), lambda span: span.attempt > 0)
            reading.hand(range(start, end), wanted, len(retries))
        reading.next_offset = next_offset
        return found, next_offset, retries

    async def _begin_read(self, place: Place, shard: int, wanted: Pull) -> tuple[Shard, QueueInfo, Standing]:
        """Like `_look`, after storing what the read changes: a new position, a followed reset or a renewal."""
        led, queue, standing = self._look(place, shard)
        if wanted.offset > queue.next_offset:
            # A new leader may not have applied what the consumer has read from the previous one.
            await self._cluster.catch_up(led)
            return self._look(place, shard)
        cursor, is_push = standing.cursor, wanted.unfinished is not None
        if not place.group or (cursor is None and not is_push):
            return led, queue, standing
        if cursor is not None and excludes_offsets(cursor):
            raise _conflict(place.group, place.topic)
        start = wanted.offset if wanted.unfinished is None else wanted.unfinished
        if cursor is not None and awaits_reset(cursor):
            start, is_needed = wanted.offset, _moved_to(standing, queue, wanted) is None
        else:
            is_needed = _committed(standing) is None or not _is_reserved(standing, led)
        if not is_needed:
            return led, queue, standing
        await self._require(led, CommitOffset(*_fields(place), start, is_read=True))
        return self._look(place, shard)

    def _look(self, place: Place, shard: int) -> tuple[Shard, QueueInfo, Standing]:
        """Return the shard, which this node must lead, the queue, and how the group stands on it."""
        check_name(place.topic, "topic")
        led = self._cluster.shard_of_handle(shard)
        if not led.is_leader:
            raise self._cluster.not_leader(led)
        queue = find_queue(led.view, place.topic, place.topic_id, place.queue)
        if not place.group:
            return led, queue, Standing()
        check_name(place.group, "consumer_group")
        self._presence.seen(place.group, place.topic)
        return led, queue, offsets.standing(led.view, *_fields(place))

    async def _require(self, led: Shard, command: CommitOffset | SendBack | LockQueue) -> None:
        check_name(command.group, "consumer_group")
        at = command.group, command.topic, command.topic_id, command.queue
        if not offsets.excludes_leases(led.view, *at, led.clock_ms) and self._is_subscribed(*at[:2]):
            # An open subscription could not be told why it gets nothing more.
            raise Refused(Error.CONSUMER_KIND_CONFLICT, f"another client of group {command.group} is subscribed")
        await ensure_on_shard(self._cluster, led, command.group)
        result = await self._cluster.ask(led, command)
        if result is Rejection.CONSUMER_KIND_CONFLICT:
            raise _conflict(command.group, command.topic)
        if isinstance(result, Rejection):
            raise from_outcome(result)


def _moved_to(standing: Standing, queue: QueueInfo, wanted: Pull) -> int | None:
    """Return where a consumer must continue if not at its offset: after a reset, or if the queue ends before it."""
    cursor, offset = standing.cursor, wanted.offset
    stored = max(0 if cursor is None else cursor.next_offset, queue.first_offset)
    if cursor is not None and awaits_reset(cursor) and max(offset, queue.first_offset) != stored:
        return stored
    if offset <= queue.next_offset:
        return None
    return queue.next_offset if wanted.overflows_to_end else stored


def _committed(standing: Standing) -> int | None:
    cursor = standing.cursor
    return cursor.next_offset if cursor and cursor.offsets and cursor.offsets.has_offset else None


def _is_reserved(standing: Standing, led: Shard) -> bool:
    state = standing.cursor.offsets if standing.cursor else None
    return state is not None and led.clock_ms + RENEWAL_MS < state.claimed_until_ms


def _fields(place: Place) -> tuple[str, str, int, int]:
    return place.group, place.topic, place.topic_id, place.queue


def _conflict(group: str, topic: str) -> Refused:
    return Refused(Error.CONSUMER_KIND_CONFLICT, f"group {group} has unfinished leases or retries on {topic}")

"""ScanGroup and RedeliverMessages, for the server and `memory://`: what a client needs to check a group's inbox."""

import secrets
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec import Struct, structs

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.bounds import FOLLOWING_MAX
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filters import Filter, matcher_of
from tallymq.proto.broker_logic.model import encode_id
from tallymq.proto.broker_logic.overtaking import Check, Finished, Replica
from tallymq.proto.broker_logic.validation import LIMIT_MAX, TIME_MS_MAX, check_items, check_name, check_range
from tallymq.proto.headers import outbox_id
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.txn.consumption import unhandled
from tallymq.txn.model import bits
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Redeliver
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import NO_PURGES, QueueEntry
from tallymq.txn.model.types import Overtaken, Reference, View
from tallymq.txn.queries import lookup, resets
from tallymq.txn.queries.progress import Fates, Progress, progress

OFFSETS_MAX = 4_096
"""Offsets per call."""
READ_BYTES_MAX = 32 << 20
KEY_BYTES_MAX = 1 << 20
"""A call ends once its reply holds this many bytes of keys. One step adds at most 1.3 MiB."""
STEP, STEP_BYTES = 256, 3 << 20
"""What is read without yielding."""
OFFSET_MAX = (1 << 63) - 1


class Scan(Struct, frozen=True):
    """The fields of ScanGroupRequest."""

    group: str
    topic: str
    queue: int = 0
    offset: int = 0
    since_time_ms: int = 0
    with_keys: bool = False
    with_outbox_ids: bool = False


class Redelivery(Struct, frozen=True):
    """The fields of RedeliverMessagesRequest."""

    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: tuple[int, ...]
    skip_held: bool = False
    include_overtaken: bool = False
    following: tuple[tuple[int, int, int], ...] = ()
    """Each is a queue, a first offset and an end."""


class ScannedMessage(Struct, array_like=True, gc=False):
    """The fields of the protobuf message of the same name."""

    offset: int
    message_id: bytes
    fate: int
    visible_time_ms: int
    replay_epoch: int
    redriven: bool
    outbox_id: bytes
    keys: list[bytes]
    repaired: bool = False


@dataclass
class Scanned:
    """The fields of ScanGroupReply."""

    topic_id: int = 0
    first_offset: int = 0
    start_offset: int = 0
    next_offset: int = 0
    stop_offset: int = 0
    end_offset: int = 0
    floor_offset: int = 0
    floor_time_ms: int = 0
    time_ms: int = 0
    redriven_until_offset: int = 0
    messages: list[ScannedMessage] = field(default_factory=list)
    holds_repairs: bool = False
    purged_offset: int = 0
    purged_delayed: int = 0
    purged_until_time_ms: int = 0


def scan_of(request: pb.ScanGroupRequest) -> Scan:
    """Decode a request."""
    return Scan(*[getattr(request, name) for name in Scan.__struct_fields__])


def redelivery_of(request: pb.RedeliverMessagesRequest) -> Redelivery:
    """Decode a request."""
    place = request.group, request.topic, request.topic_id, request.queue
    following = tuple((each.queue, each.first_offset, each.end_offset) for each in request.following)
    return Redelivery(*place, tuple(request.offsets), request.skip_held, request.include_overtaken, following)


def check_scan(request: Scan) -> None:
    """Reject an invalid scan."""
    check_name(request.group, "group")
    check_name(request.topic, "topic")
    check_range(request.since_time_ms, 0, TIME_MS_MAX, "since_time_ms")


def redeliver_command(request: Redelivery) -> Redeliver:
    """Validate a request and return its command. Raises Refused."""
    check_name(request.group, "group")
    check_name(request.topic, "topic")
    check_range(len(request.offsets), 1, LIMIT_MAX, "the number of offsets")
    check_range(max(request.offsets), 0, OFFSET_MAX, "offsets")
    check_items(len(request.following), 0, FOLLOWING_MAX, "following")
    place = request.group, request.topic, request.topic_id, request.queue
    return Redeliver(*place, request.offsets, secrets.randbits(63) + 1, marks_repair=True, skip_held=request.skip_held)


def repair_check(
    replica: Replica, topic: TopicInfo, command: Redeliver, following: Iterable[tuple[int, int, int]]
) -> Check[Finished]:
    """Return the check of a command's messages, on a key-ordered topic. `following` is as in `Redelivery`."""
    offsets = sorted(set(command.offsets))
    ranges = defaultdict[int, list[tuple[int, int]]](list)
    for queue, first, end in (*following, *((command.queue, each, each + 1) for each in offsets)):
        ranges[queue].append((first, end))
    repaired = {queue: unhandled.merged(each) for queue, each in ranges.items()}
    messages = [Finished(command.queue, each) for each in offsets]
    return Check({topic.queue_shards[command.queue]: replica}, topic, command.group, messages, repaired)


def without_overtaken(command: Redeliver, check: Check[Finished]) -> Redeliver:
    """Return a command for only those messages that its check has found not to be overtaken."""
    kept = tuple(each.offset for each in check.marked(redriven_together=True) if each.overtaken is Overtaken.NO)
    return structs.replace(command, offsets=kept, checked_offsets=check.checked_offsets())


def scanned_reply(scanned: Scanned) -> pb.ScanGroupReply:
    """Encode the result of a scan."""
    reply = pb.ScanGroupReply(**dict[str, Any](vars(scanned), messages=None))
    for each in scanned.messages:
        reply.messages.add(**structs.asdict(each))
    return reply


class Scanner:
    """One call of ScanGroup. `view` and `read` are those of the queue's shard."""

    def __init__(self, view: Callable[[], View], read: Callable[[Reference], bytes], request: Scan) -> None:
        self._view, self._read, self._request = view, read, request
        self._read_bytes = self._key_bytes = 0
        self.scanned = Scanned()
        self.filtered: set[int] = set()
        """The listed offsets that the group's filter rejects, whatever their fate."""

    def run(self, topic_id: int, time_ms: int, offsets_max: int | None = None) -> Iterator[None]:
        """Fill `scanned`, yielding after each step. The state may change between steps. Raises Refused."""
        request = self._request
        now = self.progress(topic_id)
        queue, since_ms = now.queue, request.since_time_ms
        since = resets.offset_at(self._view(), request.topic, request.queue, since_ms) if since_ms else 0
        start = min(max(request.offset, queue.first_offset, since), queue.next_offset)
        purges = queue.purges or NO_PURGES
        scanned = self.scanned = Scanned(
            topic_id=topic_id,
            first_offset=queue.first_offset,
            start_offset=start,
            next_offset=start,
            stop_offset=queue.next_offset if request.with_keys else max(now.cursor.next_offset, queue.redriven_until),
            end_offset=queue.next_offset,
            floor_offset=now.watermark,
            floor_time_ms=lookup.earliest_visible_ms(self._view(), topic_id, request.queue, now.watermark) or time_ms,
            time_ms=time_ms,
            redriven_until_offset=queue.redriven_until,
            purged_offset=purges.end_offset,
            purged_delayed=purges.delayed,
            purged_until_time_ms=max(purges.visible_ms, purges.published_ms),
        )
        until = min(scanned.stop_offset, start + (offsets_max or OFFSETS_MAX))
        while scanned.next_offset < until and self._read_bytes < READ_BYTES_MAX and self._key_bytes < KEY_BYTES_MAX:
            now = self.progress(topic_id)
            if now.queue.first_offset > scanned.next_offset:
                # The next call's start_offset shows what retention has removed.
                return
            scanned.next_offset = self._step(now, scanned.next_offset, min(scanned.next_offset + STEP, until))
            yield

    def progress(self, topic_id: int) -> Progress:
        """Return the group's current state on the queue. Raises Refused."""
        found = progress(self._view(), self._request.group, self._request.topic, topic_id, self._request.queue)
        if isinstance(found, Rejection):
            raise Refused(Error.TOPIC_NOT_READY, self._request.topic)
        return found

    def _step(self, now: Progress, start: int, end: int) -> int:
        """List the messages of some of the offsets [start, end), and return the first one that is left."""
        fates, matcher = now.fates(start, end), matcher_of(Filter(*now.filter))
        with_keys, bytes_end = self._request.with_keys, self._read_bytes + STEP_BYTES
        topic, with_outbox_ids = self._request.topic, self._request.with_outbox_ids
        # A consumer that does not state another's filter gets every message, and nothing records which did.
        rejected = pb.MESSAGE_FATE_UNKNOWN if now.has_consumers_filter else pb.MESSAGE_FATE_FILTERED
        for entry in now.entries(start, end):
            first, source, is_redriven = max(entry.first_offset, start), entry.source, entry.redrive is not None
            if self._read_bytes >= bytes_end:
                return first
            if first >= now.cursor.next_offset and not (is_redriven or with_keys):
                continue
            records = self._records(source.reference) if matcher or with_keys or with_outbox_ids else None
            for offset, number in _numbers(entry, first, end):
                record = None if records is None else records[number]
                is_filtered = not (record is None or matcher is None or is_redriven or matcher(record))
                if is_filtered:
                    self.filtered.add(offset)
                self.scanned.messages.append(
                    ScannedMessage(
                        offset,
                        encode_id(source.instance, source.sequence, source.first_position + number),
                        _fate(fates, offset - start, rejected if is_filtered else pb.MESSAGE_FATE_ACKNOWLEDGED),
                        entry.visible_ms,
                        now.epoch(entry, offset),
                        is_redriven,
                        bytes.fromhex(outbox_id(topic, record)) if record is not None and with_outbox_ids else b"",
                        self._keys(record) if record is not None and with_keys else [],
                        entry.redrive is not None and entry.redrive.repair_ms > 0,
                    )
                )
        return end

    def _records(self, reference: Reference) -> Sequence[Record]:
        self._read_bytes += reference.length
        return RecordBatch.FromString(self._read(reference)).records

    def _keys(self, record: Record) -> list[bytes]:
        found = keys_of(record)
        self._key_bytes += sum(map(len, found))
        return found


def keys_of(record: Record) -> list[bytes]:
    """Return the key and the search keys of a record, which a sender's business keys are compared with."""
    return [each for each in (record.key, *(key.encode() for key in record.keys)) if each]


def _numbers(entry: QueueEntry, first: int, end: int) -> Iterator[tuple[int, int]]:
    """Return an entry's offsets in [first, end), each with the number of its record in the batch."""
    numbers = list(bits.numbers(bits.unpack(entry.selected))) if entry.selected else range(entry.count)
    return zip(range(first, end), numbers[first - entry.first_offset :], strict=False)


def _fate(fates: Fates, bit: int, otherwise: int) -> int:
    if fates.unfinished >> bit & 1:
        return pb.MESSAGE_FATE_UNFINISHED
    if fates.dead >> bit & 1:
        return pb.MESSAGE_FATE_DEAD_LETTER
    if fates.unhandled >> bit & 1:
        return pb.MESSAGE_FATE_UNKNOWN
    return otherwise

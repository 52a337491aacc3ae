"""Browsing, redriving and discarding dead letters: the paging and commands that the server and `memory://` share.

The caller walks the topic's queues a page at a time, and holds all the state of its walk in an opaque place.
"""

import secrets
import struct
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from msgspec import Struct, structs

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.batches import hashes_of_keys
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.model import encode_id
from tallymq.proto.broker_logic.overtaking import Check
from tallymq.proto.broker_logic.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    REASON_BYTES_MAX,
    TIME_MS_MAX,
    check_id,
    check_name,
    check_range,
    check_text,
)
from tallymq.proto.headers import INBOX_PRUNED, REPAIR_HELD
from tallymq.proto.messaging_pb2 import RecordBatch
from tallymq.proto.slices import Sliced
from tallymq.txn.model.answers import DeadLetterInfo, QueueInfo, TopicInfo
from tallymq.txn.model.commands import DiscardDeadLetters, RedriveDeadLetters
from tallymq.txn.model.types import Overtaken, Reference, View
from tallymq.txn.queries import lookup
from tallymq.txn.queries.dead_letters import Criteria, by_frame, select

PLACE = struct.Struct(">QIQQQ")
MORE_IDS_MAX = LIMIT_MAX - 1
REPLY_BYTES_MAX = 3 << 20
_LETTER_BYTES = 320
"""The size of a listed dead letter without its reason and record, at most."""

Read = Callable[[Reference], bytes]
RedriveRequest = pb.RedriveDeadLettersRequest | pb.RedriveUnlessOvertakenRequest
AnyRequest = pb.BrowseDeadLettersRequest | RedriveRequest | pb.DiscardDeadLettersRequest


class Selection(Struct, frozen=True):
    """The fields that all these requests share."""

    group: str
    topic: str
    message_id: bytes = b""
    reason: str = ""
    until_time_ms: int = 0
    after: bytes = b""
    limit: int = 0
    ignore_case: bool = False
    more_message_ids: tuple[bytes, ...] = ()
    """They are apart from `message_id`, so that a leader which ignores them selects fewer dead letters, not all."""


class Place(NamedTuple):
    """Where a walk stands. `run` is its random id, which a redrive stores as its `redrive_id`.

    `end` is the queue's next offset when the walk reached it, so that new dead letters cannot keep the walk going.
    `stop` ends a page that a dry run has fixed. Each is 0 if it is not set.
    """

    run: int
    queue: int
    offset: int = 0
    stop: int = 0
    end: int = 0


class Listed(Struct, frozen=True):
    """A page of dead letters, each with its encoded batch of one record. `next` is empty on the last page."""

    letters: Sequence[tuple[DeadLetterInfo, bytes]]
    next: bytes


class Handled(Struct, frozen=True):
    """How many dead letters a call handled, or would. `page` repeats the call for exactly these."""

    count: int
    next: bytes
    page: bytes
    time_ms: int
    overtaken_ids: Sequence[bytes] = ()
    maybe_overtaken_ids: Sequence[bytes] = ()
    checked: bool = False
    left_out: bool = False
    selected_ids: Sequence[bytes] = ()
    lists_ids: bool = False


def selection_of(request: AnyRequest) -> Selection:
    """Decode a request."""
    fields = {name: getattr(request, name) for name in Selection.__struct_fields__ if name != "more_message_ids"}
    return Selection(**fields, more_message_ids=tuple(getattr(request, "more_message_ids", ())))


def check_selection(selection: Selection) -> Place:
    """Validate a selection and return its place. Raises Refused."""
    check_name(selection.group, "group")
    check_name(selection.topic, "topic")
    if selection.message_id or selection.more_message_ids:
        check_id(selection.message_id, "message_id")
    check_range(len(selection.more_message_ids), 0, MORE_IDS_MAX, "the number of more_message_ids")
    for each in selection.more_message_ids:
        check_id(each, "more_message_ids")
    check_text(selection.reason, 0, REASON_BYTES_MAX, "reason")
    check_range(selection.until_time_ms, 0, TIME_MS_MAX, "until_time_ms")
    check_range(selection.limit, 1, LIMIT_MAX, "limit", zero=True)
    if not selection.after:
        return Place(secrets.randbits(63) + 1, 0)
    if len(selection.after) != PLACE.size:
        raise Refused(Error.OUT_OF_RANGE, "after is not the `next` of a page")
    return Place(*PLACE.unpack(selection.after))


class Page:
    """The selected dead letters of one queue from a place on. `view` is that of the queue's shard. Raises Refused."""

    def __init__(self, view: View, topic: TopicInfo, selection: Selection, place: Place, *, for_redrive: bool) -> None:
        queue = lookup.queue(view, topic.name, place.queue)
        if queue is None or queue.topic_id != topic.topic_id:
            raise Refused(Error.TOPIC_NOT_READY, topic.name)
        self._queue: QueueInfo = queue
        self._group, self._queue_count = selection.group, len(topic.queue_shards)
        self._place = place._replace(end=place.end or queue.next_offset)
        guarded = (INBOX_PRUNED, REPAIR_HELD) if for_redrive and not selection.message_id else ()
        reason = selection.reason.casefold() if selection.ignore_case else selection.reason
        excluded = tuple(each for each in guarded if each not in reason)
        ids = (selection.message_id, *selection.more_message_ids) if selection.message_id else ()
        criteria = Criteria(by_frame(ids), reason, selection.until_time_ms, place.run, excluded, selection.ignore_case)
        end, limit = place.stop or self._place.end, selection.limit or LIMIT_DEFAULT
        self.letters, self._stop = select(view, selection.group, queue, criteria, place.offset, end, limit)
        self._selected_ids = [*map(_id_of, self.letters)] if selection.more_message_ids else None
        self._records: list[bytes] = []
        self._for_redrive, self._is_checked = for_redrive, False
        self._leaves_out = False
        self._left_out: list[DeadLetterInfo] = []
        self._checked_offsets: tuple[int, ...] = ()

    def mark_overtaken(self, check: Check) -> None:
        """Take the verdicts from a check of `letters`."""
        self.letters, self._is_checked = check.marked(redriven_together=self._for_redrive), True

    def leave_out_overtaken(self, check: Check) -> None:
        """Keep only the letters that are known not to be overtaken, after `read_records` and `mark_overtaken`."""
        self._leaves_out = True
        self._left_out = [each for each in self.letters if each.overtaken is not Overtaken.NO]
        kept = [pair for pair in zip(self.letters, self._records, strict=True) if pair[0].overtaken is Overtaken.NO]
        self.letters, self._records = [letter for letter, _ in kept], [record for _, record in kept]
        self._checked_offsets = check.checked_offsets()

    def note_refused(self, view: View) -> None:
        """Report the letters that the redrive command has left, because their key got a message after the check."""
        self._left_out += [
            structs.replace(each, overtaken=Overtaken.UNKNOWN)
            for each in self.letters
            if select(view, self._group, self._queue, Criteria(), each.offset, each.offset + 1, 1)[0]
        ]

    def read_records(self, read: Read) -> Iterator[None]:
        """Read the letters' records, yielding after each batch. Raises what `read` raises."""
        for reference, letters in groupby(self.letters, lambda letter: letter.reference):
            batch = Sliced(read(reference))
            self._records += [batch.cut(1 << letter.record) for letter in letters]
            yield

    def listed(self) -> Listed:
        """Return the letters that fit a reply, after `read_records`."""
        pairs, size = list(zip(self.letters, self._records, strict=True)), 0
        for count, (letter, record) in enumerate(pairs):
            size += _LETTER_BYTES + len(letter.reason.encode()) + len(record)
            if count and size > REPLY_BYTES_MAX:
                return Listed(pairs[:count], self._next(letter.offset))
        return Listed(pairs, self._next(self._stop))

    def discard_command(self) -> DiscardDeadLetters:
        """Return the command that deletes the letters."""
        offsets = tuple([letter.offset for letter in self.letters])
        return DiscardDeadLetters(self._group, self._queue.topic, self._queue.topic_id, self._queue.queue, offsets)

    def redrive_command(self) -> RedriveDeadLetters:
        """Return the command that requeues the letters. On a key-ordered topic, call `read_records` first."""
        hashes = hashes_of_keys(self._queue.topic, b"".join(self._records)) if self._queue.ordered_by_key else ()
        selected = structs.asdict(self.discard_command())
        return RedriveDeadLetters(
            **selected, key_hashes=hashes, redrive_id=self._place.run, checked_offsets=self._checked_offsets
        )

    def handled(self, count: int, time_ms: int) -> Handled:
        """Return the result of a call that handled `count` of the letters."""
        page = PLACE.pack(*self._place._replace(stop=self._stop))
        letters = [*self.letters, *self._left_out] if self._is_checked else []
        overtaken = [_id_of(each) for each in letters if each.overtaken is Overtaken.YES]
        unknown = [_id_of(each) for each in letters if each.overtaken is Overtaken.UNKNOWN]
        after = self._next(self._stop)
        handled = Handled(count, after, page, time_ms, overtaken, unknown, self._is_checked, self._leaves_out)
        if self._selected_ids is None:
            return handled
        return structs.replace(handled, selected_ids=self._selected_ids, lists_ids=True)

    def _next(self, offset: int) -> bytes:
        run, queue, _, _, end = self._place
        if offset < end:
            return PLACE.pack(*Place(run, queue, offset, end=end))
        return PLACE.pack(*Place(run, queue + 1)) if queue + 1 < self._queue_count else b""


def _id_of(letter: DeadLetterInfo) -> bytes:
    return encode_id(letter.instance, letter.sequence, letter.position)


def letter_message(info: DeadLetterInfo, record: bytes = b"") -> pb.DeadLetter:
    """Encode a dead letter, with the only record of an encoded batch if that is given."""
    return pb.DeadLetter(
        topic=info.topic,
        queue=info.queue,
        offset=info.offset,
        attempts=info.attempts,
        reason=info.reason,
        time_ms=info.time_ms,
        message_id=_id_of(info),
        overtaken=f"OVERTAKEN_{info.overtaken.name}",
        record=RecordBatch.FromString(record).records[0] if record else None,
    )


def listed_message(listed: Listed) -> pb.BrowseDeadLettersReply:
    """Encode a page of dead letters."""
    return pb.BrowseDeadLettersReply(dead_letters=[letter_message(*each) for each in listed.letters], next=listed.next)


def handled_message(handled: Handled) -> pb.HandledDeadLetters:
    """Encode the result of a redrive or a deletion."""
    return pb.HandledDeadLetters(**structs.asdict(handled))

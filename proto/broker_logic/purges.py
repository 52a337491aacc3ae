"""PurgeTopic, for the server and `memory://`: one call counts or removes a bounded part of one queue."""

import struct
from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec import Struct

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.resets import check_past
from tallymq.proto.broker_logic.validation import LIMIT_MAX, TIME_MS_MAX, check_name, check_range
from tallymq.txn.maintenance.purging import delayed_page
from tallymq.txn.model.commands import PurgeDelayed, PurgeQueue
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Purged, Result
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup, purges, resets

STEP_KEYS = 512
"""The `limit` of one command."""
STEPS_MAX = 64
"""Commands per call."""

_PLACE = struct.Struct(">QH?Q20s")
PLACE_BYTES = _PLACE.size


class Purge(Struct, frozen=True):
    """The fields of PurgeTopicRequest."""

    topic: str = ""
    queue: int = 0
    delayed: bool = False
    since_time_ms: int = 0
    before_time_ms: int = 0
    dry_run: bool = False
    after: bytes = b""


class _Place(NamedTuple):
    """The content of a token. `bound` is `PurgeQueue.end_offset` or `PurgeDelayed.last_index`."""

    topic_id: int
    queue: int
    delayed: bool
    bound: int
    start: bytes = b""


def purge_of(request: pb.PurgeTopicRequest) -> Purge:
    """Decode a request."""
    return Purge(**{field.name: value for field, value in request.ListFields()})


def check_purge(purge: Purge, now_ms: int) -> None:
    """Reject an invalid request."""
    check_name(purge.topic, "topic")
    check_range(purge.since_time_ms, 0, TIME_MS_MAX, "since_time_ms")
    check_range(purge.before_time_ms, 0, TIME_MS_MAX, "before_time_ms")
    hint = "Check the time zone. Delayed messages are selected by when they were published, not by when they are due."
    check_past(max(purge.since_time_ms, purge.before_time_ms), now_ms, hint)
    if purge.since_time_ms and not purge.delayed:
        raise Refused(Error.OUT_OF_RANGE, "since is only for delayed messages: a queue loses its oldest messages first")
    if 0 < purge.before_time_ms <= purge.since_time_ms:
        raise Refused(Error.OUT_OF_RANGE, "since must be earlier than before")
    if len(purge.after) not in (0, PLACE_BYTES):
        raise Refused(Error.OUT_OF_RANGE, "after is not from an earlier reply")


class Purger:
    """One call, which fills `reply`. `view` must reflect all acknowledged writes, which end at `applied_index`."""

    def __init__(self, view: View, applied_index: int, topic_id: int, purge: Purge) -> None:
        """Fix what the purge covers. Raises Refused."""
        queue = lookup.queue(view, purge.topic, purge.queue)
        if queue is None or queue.topic_id != topic_id:
            raise Refused(Error.TOPIC_NOT_READY, purge.topic)
        if queue.dropping:
            raise Refused(Error.TOPIC_DELETING, purge.topic)
        if purge.delayed:
            bound = applied_index
        elif purge.before_time_ms:
            bound = resets.offset_at(view, purge.topic, purge.queue, purge.before_time_ms)
        else:
            bound = queue.next_offset
        self._view = view
        self._purge = purge
        self._first_offset = queue.first_offset
        self._place = _resumed(_Place(topic_id, purge.queue, purge.delayed, bound), purge.after)
        token = _PLACE.pack(*self._place)
        self.reply = pb.PurgeTopicReply(start=token, next=token)

    def commands(self) -> Iterator[PurgeQueue | PurgeDelayed]:
        """Yield the call's commands. Pass the result of each to `applied` before taking the next."""
        purge = self._purge
        for _ in range(STEPS_MAX):
            place = self._place
            target = purge.topic, place.topic_id, place.queue, place.bound
            if purge.delayed:
                yield PurgeDelayed(*target, purge.since_time_ms, purge.before_time_ms, place.start, STEP_KEYS)
            else:
                yield PurgeQueue(*target, STEP_KEYS)
            if not self.reply.next:
                return

    def applied(self, result: Result) -> None:
        """Add the result of a command to the reply."""
        assert isinstance(result, Purged), "the result type of both commands"
        self._place = self._place._replace(start=result.next_start)
        self.reply.messages += result.removed
        self.reply.next = b"" if result.complete else _PLACE.pack(*self._place)

    def preview(self, shows_group: Callable[[str], bool]) -> Iterator[None]:
        """Count what the commands would remove, yielding after each step."""
        for command in self.commands():
            if isinstance(command, PurgeDelayed):
                page = delayed_page(reading(self._view), command)
                self.reply.undated += page.undated
                self.applied(Purged(page.messages, not page.next_start, page.next_start))
            else:
                self.reply.redriven = purges.copies_below(self._view, command.topic, command.queue, command.end_offset)
                offsets = max(command.end_offset - self._first_offset, 0)
                self.applied(Purged(offsets - self.reply.redriven, complete=True))
            yield
        yield from self._count_losses(shows_group)

    def _count_losses(self, shows_group: Callable[[str], bool]) -> Iterator[None]:
        place = self._place
        end = 0 if place.delayed else place.bound
        lost = Counter[str]()
        for group, count, dead_letters in purges.losses(self._view, self._purge.topic, place.queue, end):
            self.reply.dead_letters += dead_letters
            if group in lost or (len(lost) < LIMIT_MAX and shows_group(group)):
                lost[group] += count
            else:
                self.reply.has_hidden = True
            yield
        for group, count in sorted(lost.items()):
            self.reply.groups.add(group=group, messages=self.reply.messages if place.delayed else count)


def _resumed(fresh: _Place, token: bytes) -> _Place:
    """Return the place of a token, which never covers more than a new purge would. Raises Refused."""
    if not token:
        return fresh
    place = _Place(*_PLACE.unpack(token))
    if (place.topic_id, place.queue, place.delayed) != (fresh.topic_id, fresh.queue, fresh.delayed):
        raise Refused(Error.OUT_OF_RANGE, "after is from another purge, or the topic was deleted and created again")
    return place._replace(bound=min(place.bound, fresh.bound))

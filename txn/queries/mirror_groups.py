"""Translates a consumer group's position from the source to the target, where messages have other offsets.

At every site, the messages of one origin are ordered by their visible time at that origin. The source therefore reports
a timestamp for each origin, and the target advances the group's cursor over the messages that are older. Where the
origin's time has stepped back, a later message seems older, so the reported checkpoints also end before the first
unfinished message. That bounds only one of the origin's queues, so for a stream of several queues the timestamp stays
before the `Disorder`. In doubt, both leave a message unfinished: it may be delivered twice, but is never skipped.

No table of offsets would be exact: with mirrors in both directions, the two sites interleave their messages
differently.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.consumption.group import present
from tallymq.txn.consumption.in_flight import entries_at, is_for, watermark_of
from tallymq.txn.messages.queue import offset_at
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.commands import AdvanceGroup
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.mirror import Checkpoint, Disorder, Finished, MirrorPosition, Origin
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.state import CursorState, QueueState
from tallymq.txn.queries.mirror_stream import Stream

ENTRIES_MAX = 1_024
"""The limit on the queue entries that one query scans."""
SITES_MAX = 16
ALL_MS = (1 << 63) - 1
"""As `Finished.before_time_ms`: the group has finished everything up to the checkpoints."""


class _Cursor(NamedTuple):
    id: bytes
    state: CursorState


def finished(draft: Draft, stream: Stream, group: str, site: str, own: tuple[Checkpoint, ...]) -> list[Finished]:
    """At the source `site`: return a group's progress for each origin. `own` is the mirror's read position."""
    cursors = {number: _cursor(draft, group, queue, number) for number, queue in stream.items()}
    if not any(cursors.values()):
        return []
    root = min(stream)
    prefix = keys.mirror_position_key(stream[root].topic_id, root, "")
    copied = [each for _, each in draft.range(prefix, keys.end_of(prefix), SITES_MAX, MirrorPosition)]
    before_time_ms = dict.fromkeys([site, *(each.site for each in copied)], ALL_MS)
    checkpoints = {each.site: each.checkpoints for each in copied} | {site: own}
    # Begin with everything finished, and let each queue lower the times and the checkpoints.
    for number, queue in stream.items():
        cursor = cursors[number]
        watermark = max(watermark_of(draft, cursor.id, cursor.state) if cursor else 0, queue.first_offset)
        queue_id = keys.queue_id_of(queue.topic_id, number)
        retried = _retried(draft, cursor, range(watermark, queue.redriven_until), site, copied) if cursor else ()
        for origin, time_ms in retried:
            before_time_ms[origin] = min(before_time_ms[origin], time_ms)
        for first in _oldest_unfinished(draft, queue_id, number, watermark, site, copied):
            before_time_ms[first.site] = min(before_time_ms[first.site], first.visible_time_ms)
            checkpoints[first.site] = tuple(
                replace(each, offset=min(each.offset, first.end_offset - 1)) if each.queue == first.queue else each
                for each in checkpoints[first.site]
            )
    disorders = {each.site: each.disorder for each in copied}
    return [
        _before_disorder(Finished(group, origin, time_ms, checkpoints[origin]), disorders.get(origin))
        for origin, time_ms in before_time_ms.items()
    ]


def _before_disorder(done: Finished, disorder: Disorder | None) -> Finished:
    if disorder is None or len(done.checkpoints) == 1:
        return done
    return replace(done, before_time_ms=disorder.earliest_ms(done.before_time_ms))


def _oldest_unfinished(
    draft: Draft, queue_id: bytes, number: int, watermark: int, site: str, copied: Sequence[MirrorPosition]
) -> Iterator[Origin]:
    """Yield the first message of each origin at or after `watermark`, or `_start_of` if the scan did not reach it."""
    sought: set[str] = set()
    for count, entry in enumerate(entries_at(draft, queue_id, watermark)):
        if count == 0:
            yield Origin(site, queue=number, end_offset=watermark + 1, visible_time_ms=entry.visible_ms)
            # Only a site whose copies were stored since this entry can have one in the rest of the queue.
            sought = {each.site for each in copied if each.stored_ms >= entry.visible_ms}
        origin = entry.source.origin
        if origin is not None and origin.site in sought and entry.redrive is None:
            sought.remove(origin.site)
            yield origin
        if not sought or count == ENTRIES_MAX:
            yield from map(_start_of, sought)
            return


def _start_of(site: str) -> Origin:
    """Return the earliest message that a site can have. If that is unfinished, so are all of the site's messages."""
    return Origin(site, queue=0, end_offset=1, visible_time_ms=0)


def _retried(
    draft: Draft, cursor: _Cursor, offsets: range, site: str, copied: Sequence[MirrorPosition]
) -> Iterator[tuple[str, int]]:
    """Yield the origins and visible times of the group's retries among `offsets`. Their originals count as finished."""
    origins = {each.site for each in copied}
    for count, entry in enumerate(entries_at(draft, cursor.id[keys.QUEUE_ID], offsets.start) if offsets else ()):
        if entry.first_offset >= offsets.stop:
            return
        if count == ENTRIES_MAX:
            if cursor.state.offsets is not None:
                # An unread entry may be a retry, so the time 0 says that nothing of any origin is finished.
                yield from [(each, 0) for each in (site, *origins)]
            return
        mark = entry.redrive
        origin = entry.source.origin
        if mark is not None and mark.attempts and is_for(draft, cursor.id, entry):
            yield site, mark.visible_ms
            if origin is not None and origin.site in origins:
                yield origin.site, origin.visible_time_ms


def advance_command(
    draft: Draft, queue: QueueState, number: int, group: str, site: str, by_origin: Mapping[str, Finished]
) -> AdvanceGroup | None:
    """At the target `site`: return a command that skips messages that the group finished at the source, or None."""
    found = _cursor(draft, group, queue, number)
    if found is None or found.state.clearing_from:
        return None
    if site in by_origin:
        # Stored data: the source knows of no disorder among the messages that it copied before 0.5.0.
        clock = jumps.state_of(draft)
        by_origin = {**by_origin, site: _before_disorder(by_origin[site], Disorder(clock.lowest_ms, clock.highest_ms))}
    cursor_id, cursor = found
    offset = cursor.next_offset
    for entry in islice(entries_at(draft, cursor_id[keys.QUEUE_ID], offset), ENTRIES_MAX):
        end = entry.first_offset + entry.count
        origin = entry.source.origin or Origin(site, number, end, entry.visible_ms)
        if entry.redrive is not None:
            is_done = not is_for(draft, cursor_id, entry)
        else:
            # After a reset, older messages must be delivered again, even those that were replicated later.
            is_after_reset = min(entry.visible_ms, origin.visible_time_ms) > cursor.reset_ms
            is_done = is_after_reset and _covers(by_origin.get(origin.site), origin, is_original=origin.site == site)
        if not is_done:
            break
        offset = end
    if offset == cursor.next_offset:
        return None
    return AdvanceGroup(group, cursor.topic, queue.topic_id, number, cursor.next_offset, cursor.reset_ms, offset)


def is_member(draft: Draft, stream: Stream, group: str) -> bool:
    """Return whether a group has a cursor on a stream, other than one that its departure is removing."""
    cursors = (_cursor(draft, group, queue, number) for number, queue in stream.items())
    return any(not cursor.state.is_departing for cursor in filter(None, cursors))


def has_finished_after(
    draft: Draft, queue: QueueState, number: int, site: str, by_origin: Mapping[str, Finished], time_ms: int
) -> bool:
    """At the target `site`: return whether the source's group has finished a message from after `time_ms`."""
    queue_id = keys.queue_id_of(queue.topic_id, number)
    for count, entry in enumerate(entries_at(draft, queue_id, offset_at(draft, queue_id, queue, time_ms + 1))):
        if count == ENTRIES_MAX:
            # Only a mirror that was far behind stores so many older messages later. In doubt, the group follows.
            return True
        if entry.redrive is not None:
            continue
        origin = entry.source.origin or Origin(site, number, entry.first_offset + entry.count, entry.visible_ms)
        if not _covers(by_origin.get(origin.site), origin, is_original=origin.site == site):
            return False
        # A copy may have arrived long after its original was published and finished.
        if min(entry.visible_ms, origin.visible_time_ms) > time_ms:
            return True
    return False


def _covers(done: Finished | None, origin: Origin, *, is_original: bool) -> bool:
    """Return whether `done` includes a batch. It excludes a replica whose original may have been lost in a restore."""
    if done is None or origin.visible_time_ms >= done.before_time_ms:
        return False
    return any(
        origin.end_offset <= each.offset
        and origin.visible_time_ms <= each.visible_time_ms
        and (is_original or not each.lost_from_time_ms <= origin.visible_time_ms <= each.lost_until_ms)
        for each in done.checkpoints
        if each.queue == origin.queue
    )


def _cursor(draft: Draft, name: str, queue: QueueState, number: int) -> _Cursor | None:
    group = present(draft, name)
    if isinstance(group, Rejection):
        return None
    cursor_id = keys.cursor_id_of(queue.topic_id, number, group.number)
    cursor = draft.get(keys.cursor_key(cursor_id), CursorState)
    return None if cursor is None else _Cursor(cursor_id, cursor)

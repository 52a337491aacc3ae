"""Stores the messages that a mirror has read from its source.

One command stores the messages and advances the mirror's position, with a compare-and-set on the position's version. A
retry or a former leader therefore cannot store a message twice. Replicated messages bypass the hold queues: they are
already in key order, and they are unordered relative to local transactions in doubt.
"""

from msgspec.structs import replace

from tallymq.txn.messages import hold_queue, queue
from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import bits, jumps, keys
from tallymq.txn.model.commands import StoreCopies
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.mirror import Copy, Disorder, MirrorPosition
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import Source
from tallymq.txn.model.types import Reference


def position_of(draft: Draft, topic_id: int, number: int, site: str) -> MirrorPosition:
    """Return the replication progress for a stream of the source `site`."""
    return draft.get(keys.mirror_position_key(topic_id, number, site), MirrorPosition) or MirrorPosition(site)


def store(draft: Draft, command: StoreCopies, batch_first: int) -> Done | Rejection:
    """Append mirrored batches under their original IDs. `batch_first` is the first batch's number in the entry."""
    append_visible(draft)
    state = queue.find_by_id(draft, command.topic, command.topic_id, command.queue)
    if isinstance(state, Rejection):
        return state
    old = position_of(draft, command.topic_id, command.queue, command.site)
    if old.version != command.version:
        return Rejection.MIRROR_POSITION_CHANGED
    for batch in command.batches:
        if isinstance(rejection := queue.find_for_frame(draft, batch), Rejection):
            return rejection
    if not state.mirrored:
        draft.put(keys.queue_key(command.topic, command.queue), replace(state, mirrored=True))
    for number, (batch, copy) in enumerate(zip(command.batches, command.copies, strict=True), batch_first):
        reference = Reference(draft.index, number, batch.start, batch.length, batch.crc32c, batch.count)
        source = Source(
            reference, copy.instance, copy.sequence, copy.first_position, origin=copy.origin, is_plain=copy.is_plain
        )
        queue.append(draft, batch.topic, batch.queue, source, bits.full(batch.count), hold_queue.pack(batch.key_hashes))
    position = replace(
        _with_times_of(old, command.copies),
        checkpoints=command.checkpoints,
        version=old.version + 1,
        stored_ms=jumps.rising_ms(draft) if command.batches else old.stored_ms,
        copied=old.copied + sum(batch.count for batch in command.batches),
        missed=old.missed + command.missed,
    )
    draft.put(keys.mirror_position_key(command.topic_id, command.queue, command.site), position)
    return Done()


def _with_times_of(position: MirrorPosition, copies: tuple[Copy, ...]) -> MirrorPosition:
    """Note the visible times that new copies had at the source, and whether those times have stepped back."""
    highest_ms = max([position.highest_ms, *(each.visible_time_ms for each in position.checkpoints)])
    disorder = position.disorder
    for copy in copies:
        time_ms = copy.origin.visible_time_ms
        if time_ms < highest_ms:
            lowest_ms = min(time_ms, disorder.lowest_ms) if disorder else time_ms
            disorder = Disorder(lowest_ms, highest_ms)
        highest_ms = max(highest_ms, time_ms)
    return replace(position, highest_ms=highest_ms, disorder=disorder)

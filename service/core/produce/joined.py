"""Which frames may be joined, the frame that they form, and their own commands.

A joined frame has one batch, with the records of all its frames. The checks of a frame must refuse it whenever they
would refuse one of those frames alone. `join_key` ensures that.
"""

from collections.abc import Hashable, Sequence

from msgspec.structs import replace

from tallymq.proto.broker_logic.batches import describe_batch, encoded_size
from tallymq.proto.broker_logic.model import Frame, HalfFrame
from tallymq.txn.model.commands import Decision, Prepare, Publish
from tallymq.txn.model.types import Identity

FRAMES_MAX = 64
"""Of one joined frame. With the next three limits, it stays within the default limits of one entry."""
RECORD_BYTES_MAX = 8 << 10
"""Of one frame. A larger frame costs mostly its bytes, which joining would copy once more."""
RECORDS_MAX = 32
DECISIONS_MAX = 16


def join_key(frame: Frame) -> Hashable | None:
    """Return what joined frames have in common besides their caller, or None if this frame must go alone."""
    if len(frame.batches) != 1 or frame.request is not None or frame.record_requests or frame.shipment is not None:
        return None
    (batch,) = frame.batches
    identity = frame.identity
    # The core must not have to choose a queue, an identity or a deadline.
    if not batch.queue_count or not identity.instance or identity.deadline_ms <= 0 or batch.delivery_times_ms:
        return None
    size = len(batch.records)
    if size > RECORD_BYTES_MAX or not 0 < len(batch.record_lengths) <= RECORDS_MAX:
        return None
    # Otherwise two malformed batches could form a valid one, with a record that begins in the first of them.
    if encoded_size(batch.record_lengths[:]) != size:
        return None
    check_after_ms = None
    if isinstance(frame, HalfFrame):
        if frame.is_cross_shard or frame.is_reserved:
            return None
        check_after_ms = frame.check_after_ms
    return frame.producer_group, batch.topic, batch.queue, batch.queue_count, check_after_ms


def join_key_of_decisions(group: str, decisions: Sequence[tuple[int, Decision]]) -> Hashable | None:
    """Like `join_key`, for a frame of decisions, each with its shard number."""
    return (group, decisions[0][0]) if 0 < len(decisions) <= DECISIONS_MAX else None


def join_frames(frames: Sequence[Frame]) -> Frame:
    """Return the frame that is checked in place of these, which have the same `join_key`."""
    batches = [frame.batches[0] for frame in frames]
    lengths: list[int] = []
    for batch in batches:
        lengths += batch.record_lengths[:]
    joined = replace(batches[0], records=b"".join([batch.records for batch in batches]), record_lengths=lengths)
    # Without an instance it is never taken for a retry, which a quota would let pass.
    identity = Identity(0, 0, max([frame.identity.deadline_ms for frame in frames]))
    return replace(frames[0], batches=[joined], identity=identity)


def own_commands[Store: Publish | Prepare](whole: Store, frames: Sequence[Frame]) -> list[tuple[Store, tuple[bytes]]]:
    """Return the command and the body that each frame would have alone. `whole` is the joined frame's command."""
    (placed,) = whole.batches
    parts = []
    start = 0
    for frame in frames:
        (batch,) = frame.batches
        end = start + len(batch.record_lengths)
        own = describe_batch(batch, placed.queue, placed.queue_count, placed.key_hashes[start:end])
        parts.append((replace(whole, identity=frame.identity, batches=(own,)), (batch.records,)))
        start = end
    return parts

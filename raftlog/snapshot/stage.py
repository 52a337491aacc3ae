"""The progress record of a snapshot that is not installed yet, written in one batch with the data it describes.

The store recovers to a prefix of its writes, so the record never claims a pair or body that is missing. `sweep` deletes
data that no record describes, and the remains of a replaced state.
"""

import struct

import msgspec

from tallymq.raftlog.storage.keys import (
    GENERATION_MAX,
    applied_key,
    location_range,
    stage_key,
    state_range,
)
from tallymq.raftlog.storage.store import Pair, Store

_VERSION = 1
_HEAD = struct.Struct(">IQQIQqII")
_GENERATIONS_SCANNED = 64


class Stage(msgspec.Struct, frozen=True):
    """A partly received snapshot of the state after entry `index`, staged in `generation`.

    All bodies through `bodies_after` and all pairs through `pairs_after` (none if empty) are stored.
    """

    index: int
    term: int
    generation: int
    bodies_after: int
    stamped_ms: int
    configuration: bytes
    pairs_after: bytes = b""


def encode_stage(stage: Stage) -> bytes:
    """Return the value stored under `stage_key`."""
    head = _HEAD.pack(
        _VERSION,
        stage.index,
        stage.term,
        stage.generation,
        stage.bodies_after,
        stage.stamped_ms,
        len(stage.configuration),
        len(stage.pairs_after),
    )
    return head + stage.configuration + stage.pairs_after


def decode_stage(value: bytes) -> Stage | None:
    """Decode a stage record. Return None for another version's format; the snapshot is then fetched again."""
    if len(value) < _HEAD.size:
        return None
    version, index, term, generation, bodies, stamped_ms, configuration, pairs = _HEAD.unpack_from(value)
    rest = value[_HEAD.size :]
    if version != _VERSION or len(rest) != configuration + pairs:
        return None
    return Stage(index, term, generation, bodies, stamped_ms, rest[:configuration], rest[configuration:])


def load_stage(store: Store, shard: int, generation: int, applied_index: int) -> Stage | None:
    """Return the stage if it can be resumed: it targets the next generation and is above the applied index."""
    value = store.get(stage_key(shard))
    stage = None if value is None else decode_stage(value)
    if stage is None or stage.generation != generation + 1 or stage.index <= applied_index:
        return None
    return stage


def sweep(
    store: Store,
    shard: int,
    generation: int,
    applied_index: int,
    stage: Stage | None = None,
    *,
    kept: Stage | None = None,
) -> bool:
    """Delete what belongs neither to the live generation nor to `stage`. Return False if the store is stalled: retry.

    The bodies of `kept`, a stage without pairs, are preserved. Each step is a separate write and may be the last to
    survive a crash, so the record is deleted or reduced before the data it describes.
    """
    record = None if kept is None else encode_stage(kept)
    if stage is None and store.get(stage_key(shard)) != record and not store.write([(stage_key(shard), record)]):
        return False
    last = generation if stage is None else stage.generation
    ranges = [state_range(shard, last + 1, GENERATION_MAX)]
    if generation > 0:
        ranges.append(state_range(shard, 0, generation - 1))
    if stage is None and kept is None:
        # Only a stage can have stored bodies of entries that this node has not applied.
        ranges.append(location_range(shard, applied_index + 1))
    # Delete a discarded or replaced state without checking first for keys. The check could scan old tombstones for
    # seconds, whereas a range tombstone is skipped at once.
    surplus = _surplus_applied(store, shard, generation)
    is_left = len(surplus) > 0 or (generation > 0 and applied_index == 0)
    for start, end in ranges:
        if (is_left or store.range(start, end, 1)) and not store.delete_range(start, end):
            return False
    return not surplus or store.write(surplus)


def _surplus_applied(store: Store, shard: int, generation: int) -> list[Pair]:
    """Return deletions for other generations' applied indexes. They mark that a state exists, so they go last."""
    kept = applied_key(shard, generation)
    found = store.range(applied_key(shard, 0), applied_key(shard, GENERATION_MAX), _GENERATIONS_SCANNED)
    return [(key, None) for key, _ in found if key != kept]

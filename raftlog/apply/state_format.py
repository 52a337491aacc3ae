"""The format version of the states in a store, checked and raised at startup.

The number keeps older versions from opening a store or snapshot that they would misinterpret. A state of format 3 or
later is valid in every later format as it is. Formats 1 and 2 are no longer supported.

- 4: queues may be ordered by key.
- 5: half batches may be parts of a cross-shard transaction.
- 6: a lease may hold several messages of one key, and groups may be deleted.
- 7: lease numbers continue when a queue is recreated (state machine version 8).
- 8: the cluster may have more than five nodes (version 9). An older leader would remove the sixth node's replicas. A
  store gets this number only if it is created for such a cluster, or from an entry or snapshot of one. Other stores
  stay at 7 and can be downgraded.
- 9: leases may be refunded and groups may have topic policies (version 11). An older version would count attempts
  differently from the other replicas. A store gets this number when one of its shards is raised to version 11, or from
  a snapshot.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from tallymq.raftlog.errors import DirectoryFormatUnknown, LogDamaged, StoreFailed
from tallymq.raftlog.storage.keys import applied_generation, applied_range, log_mark_key, state_format_key, state_key
from tallymq.raftlog.storage.store import Pair, Store
from tallymq.raftlog.wal.checkpoint import decode_mark, encode_mark
from tallymq.txn.messages.body import count_all
from tallymq.txn.messages.check_schedule import lines_of

STATE_FORMAT = 7
MORE_NODES_FORMAT = 8
REFUNDS_FORMAT = 9
STATE_FORMAT_MAX = REFUNDS_FORMAT
STATE_FORMAT_MIN = 3
"""The oldest format accepted in a store or a snapshot."""
_FORMAT = struct.Struct("<I")
_BATCH_PAIRS = 1_000
_WRITES_MAX = 100


class _StateView:
    """One generation of a shard's state, read from the store, without the prefix of its keys."""

    def __init__(self, store: Store, prefix: bytes) -> None:
        self._store = store
        self._prefix = prefix

    def get(self, key: bytes) -> bytes | None:
        return self._store.get(self._prefix + key)

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        found = self._store.range(self._prefix + start, self._prefix + end, limit)
        return [(key[len(self._prefix) :], value) for key, value in found]


def format_pair(number: int) -> Pair:
    """Return the key-value pair that records a store's format."""
    return state_format_key(), _FORMAT.pack(number)


def format_of(store: Store) -> int:
    """Return the format of a store that `bring_up_to_date` has checked."""
    return max(_found(store), STATE_FORMAT)


def raised_to(store: Store, number: int) -> list[Pair]:
    """Return the write that raises a store's format to `number`, or no write if it is already that high."""
    return [format_pair(number)] if number > format_of(store) else []


def bring_up_to_date(store: Store, wanted: int = STATE_FORMAT) -> None:
    """Check a store's format and raise it to at least `wanted`. Blocks.

    `wanted` is `MORE_NODES_FORMAT` for the new store of a cluster with more than five bootstrap members. Raises
    DirectoryFormatUnknown if the format is too old or too new, and LogDamaged if the stored number is malformed.
    """
    found = _found(store)
    if found > STATE_FORMAT_MAX:
        raise DirectoryFormatUnknown(
            f"The store has states of format {found}, this version of TallyMQ reads {STATE_FORMAT_MAX}: start the "
            "version that wrote it."
        )
    if found >= wanted:
        return
    for key, _ in store.range(*applied_range(), 1 << 20) if found < STATE_FORMAT_MIN else ():
        prefix = state_key(*applied_generation(key), b"")
        view = _StateView(store, prefix)
        changes: list[Pair] = list(count_all(view)) if found < 2 else []
        changes += lines_of(view)
        for start in range(0, len(changes), _BATCH_PAIRS):
            _write(store, [(prefix + changed, value) for changed, value in changes[start : start + _BATCH_PAIRS]])
    _write(store, [*_mark(store), format_pair(wanted)])


def _found(store: Store) -> int:
    value = store.get(state_format_key())
    if value is None:
        return 1
    if len(value) != _FORMAT.size:
        raise LogDamaged("The store does not say of which format its states are; nothing was changed.")
    return int(_FORMAT.unpack(value)[0])


def _mark(store: Store) -> list[Pair]:
    """Return the log's mark in its present format; nothing where there is none yet."""
    value = store.get(log_mark_key())
    try:
        return [] if value is None else [(log_mark_key(), encode_mark(decode_mark(value)))]
    except (struct.error, UnicodeDecodeError) as error:
        raise LogDamaged(
            f"The log's mark is what no version of TallyMQ writes ({error}); nothing was changed."
        ) from error


def _write(store: Store, pairs: Sequence[Pair]) -> None:
    for _ in range(_WRITES_MAX):
        if store.write(pairs):
            return
        # A flush ends a write stall.
        store.flush()
    raise StoreFailed("The store takes no writes: it could not be brought up to this version's format.")

"""What the states in a store hold, as a number; a store of an earlier one is brought up to date at start.

Format 1: nothing says so. Format 2: how often the bodies of each Raft entry are referred to is counted (txn, rule 10).
Format 3: checks stand in a line for each group (txn, rule 12). Both follow from the rest of a state alone, so each node
works them out for itself, at whatever index it stands: they are what the rules would have left, and the same on every
node that has applied as much.

Format 4: queues may be ordered by key (txn, rule 13). A state of format 3 is one of format 4 as it is; the number keeps
a version that would take no notice of the lines of keys from a state that has some, in a store or in a snapshot.

Format 5: half batches may be parts of a transaction (txn, rules 15 and 16). A state of format 3 or 4 is one of it as it
is; the number keeps it from a version that would decide such parts one by one.

Format 6: a lease may hold several messages of a key (txn, rule 14), and groups may be deleted (txn, rule 18). A state
of format 3, 4 or 5 is one of it as it is; the number keeps it from a version that would let those behind a failure
overtake it, and take what is remembered of a deleted group for a group.

Format 7: the leases of a queue that is made again are counted on (rules version 8). A state of format 3 to 6 is one of
it as it is; the number keeps it from a version that would count them from the beginning, unlike the other copies.

Format 8: the cluster may have more than five nodes (rules version 9). Only a store that took an entry which says so is
of it, and one that a snapshot of such a state came to, or that was made for such a cluster: the number keeps it from a
version whose leaders would take the sixth node's copies away. All others stay of format 7, and can go back.

Format 9: leases may be refunded and groups may have topic policies (rules version 11). A state of an earlier format is
valid as it is. A store gets this number when one of its shards raises its rules version to 11, or from a snapshot; it
keeps out a version that would ignore the new fields and count attempts differently from the other replicas.

An earlier version would go on without counting, and what it stored would then be taken for what nobody needs. So the
log's mark, of which such a version refuses the present format, is brought up to date in the same write.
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
"""The earliest that a snapshot may bring: what is in it needs no bringing up to date."""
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
    """Return what says in a store that its states are of this format."""
    return state_format_key(), _FORMAT.pack(number)


def format_of(store: Store) -> int:
    """Return the format of the states in a store that is up to date."""
    return max(_found(store), STATE_FORMAT)


def raised_to(store: Store, number: int) -> list[Pair]:
    """Return the write that raises a store's format to `number`; nothing if it is as high already."""
    return [format_pair(number)] if number > format_of(store) else []


def bring_up_to_date(store: Store, wanted: int = STATE_FORMAT) -> None:
    """Make every state of a store of this version's format; blocking, reads all of an older one once.

    `wanted`: `MORE_NODES_FORMAT` for a new store of a cluster that more than five nodes found.
    Killed at any moment it begins again: the number is written last. Raises DirectoryFormatUnknown where a later
    version wrote the store, LogDamaged where its number or its mark is none.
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
        # A flush is what a stalled store waits for.
        store.flush()
    raise StoreFailed("The store takes no writes: it could not be brought up to this version's format.")

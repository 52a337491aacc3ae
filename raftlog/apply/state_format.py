"""The format version of the states in a store, checked and raised at startup.

The number keeps older versions from opening a store or snapshot that they would misinterpret. A stored state is valid
in every later format without change, so no data is migrated.

- 7: the oldest supported format (state machine version 8).
- 8: the cluster may have more than five nodes (version 9). An older leader would remove the sixth node's replicas. A
  store gets this number only if it is created for such a cluster, or when it receives an entry or a snapshot of such a
  cluster. Other stores stay at 7 and can be downgraded.
- 9: leases may be refunded, groups may have topic policies and frames may have request ids (version 11). An older
  version would count attempts differently from the other replicas. A store gets this number when one of its shards is
  raised to version 11, or from a snapshot.
- 10: the state of version 12, which an older version would neither keep nor account for. A store gets this number in
  the same way as format 9.
- 11: sources of shipments (version 13), which an older version would not remove with their topic.
- 12: the jumps of a shard's time (version 14), which an older version would count towards retention.
- 13: gaps between the log's segments, sparse copies and provisional cursors (version 15). An older version would take
  the first two for damage, and the cursors for positions.
- 14: spans of purged ids (version 16), whose timer an older version does not know.
- 15: postponed messages and hourly rates (version 17). An older version would lose the timers, and exceed the rates.
- 16: the turn of new messages (version 18). An older version would lease other messages than the other replicas.
- 17: groups that have left a topic (version 19). An older version would keep their cursors, and lose their epochs.
- 18: the setters of filters, inherited redrives and bounded replay epochs (version 20). An older version would lose
  them. It would then apply a consumer's filter to all, and deliver other messages than the other replicas.
- 19: messages that were appended again in a new replay epoch (version 21). An older version would deliver them in the
  group's former epoch. It would also lose the databases that a group excludes, and what former groups had read.
  Nor does it know the timer that the frames of an entry share.

A backup carries the format of the stores that it was taken from. A restore or recovery keeps it, or raises it to 9 or
12; see `txn.epochs.begin`.
"""

import logging
import struct

from tallymq.raftlog.errors import DirectoryFormatUnknown, LogDamaged, StoreFailed
from tallymq.raftlog.storage.keys import applied_range, state_format_key
from tallymq.raftlog.storage.store import Pair, Store
from tallymq.txn.model.types import (
    ACCOUNTING_VERSION,
    DEPARTURES_VERSION,
    FILTER_SETTERS_VERSION,
    POSTPONING_VERSION,
    PURGED_SPANS_VERSION,
    PURGES_VERSION,
    REDELIVERY_CHECKS_VERSION,
    REFUNDS_VERSION,
    SHIPMENTS_VERSION,
    TIME_STEPS_VERSION,
    TURNS_VERSION,
)

LOG = logging.getLogger(__name__)

STATE_FORMAT = 7
MORE_NODES_FORMAT = 8
REFUNDS_FORMAT = 9
ACCOUNTING_FORMAT = 10
SHIPMENTS_FORMAT = 11
JUMPS_FORMAT = 12
SPARSE_LOG_FORMAT = 13
PURGED_SPANS_FORMAT = 14
POSTPONING_FORMAT = 15
TURNS_FORMAT = 16
DEPARTURES_FORMAT = 17
FILTER_SETTERS_FORMAT = 18
REDELIVERY_CHECKS_FORMAT = 19
STATE_FORMAT_MAX = REDELIVERY_CHECKS_FORMAT
STATE_FORMAT_MIN = STATE_FORMAT
"""The oldest format accepted in a store or a snapshot."""
_FORMAT_BY_VERSION = {
    REFUNDS_VERSION: REFUNDS_FORMAT,
    ACCOUNTING_VERSION: ACCOUNTING_FORMAT,
    SHIPMENTS_VERSION: SHIPMENTS_FORMAT,
    TIME_STEPS_VERSION: JUMPS_FORMAT,
    PURGES_VERSION: SPARSE_LOG_FORMAT,
    PURGED_SPANS_VERSION: PURGED_SPANS_FORMAT,
    POSTPONING_VERSION: POSTPONING_FORMAT,
    TURNS_VERSION: TURNS_FORMAT,
    DEPARTURES_VERSION: DEPARTURES_FORMAT,
    FILTER_SETTERS_VERSION: FILTER_SETTERS_FORMAT,
    REDELIVERY_CHECKS_VERSION: REDELIVERY_CHECKS_FORMAT,
}
_FORMAT = struct.Struct("<I")
_WRITES_MAX = 100


def format_pair(number: int) -> Pair:
    """Return the key-value pair that records a store's format."""
    return state_format_key(), _FORMAT.pack(number)


def format_of(store: Store) -> int:
    """Return the format of a store that `check_format` has checked."""
    return max(_stored_format(store), STATE_FORMAT)


def format_for(machine_version: int) -> int:
    """Return the format that a store needs once one of its shards has recorded this state machine version."""
    needed = [number for version, number in _FORMAT_BY_VERSION.items() if version <= machine_version]
    return max(needed, default=STATE_FORMAT)


def raised_to(store: Store, number: int) -> list[Pair]:
    """Return the write that raises a store's format to `number`, or no write if it is already that high."""
    present = format_of(store)
    if number <= present:
        return []
    LOG.info("the state format rises from %d to %d, which earlier versions of TallyMQ may not open", present, number)
    return [format_pair(number)]


def check_format(store: Store, wanted: int = STATE_FORMAT) -> None:
    """Check a store's format and raise it to at least `wanted`. Blocks.

    `wanted` is `MORE_NODES_FORMAT` for the new store of a cluster with more than five bootstrap members. Raises
    DirectoryFormatUnknown if the format is too old or too new, and LogDamaged if the stored number is malformed.
    """
    found = _stored_format(store)
    if found > STATE_FORMAT_MAX:
        raise DirectoryFormatUnknown(
            f"The store has states of format {found}, this version of TallyMQ reads {STATE_FORMAT_MAX}: start the "
            "version that wrote it."
        )
    # A store without a number is new, unless it has applied entries: format 1 stored no number.
    if found < STATE_FORMAT_MIN and (found or store.range(*applied_range(), 1)):
        raise DirectoryFormatUnknown(
            f"The store has states of format {found or 1}, this version of TallyMQ needs {STATE_FORMAT_MIN} or later: "
            f"start it once with a version that writes format {STATE_FORMAT_MIN}. Nothing was changed."
        )
    if found >= wanted:
        return
    for _ in range(_WRITES_MAX):
        if store.write([format_pair(wanted)]):
            return
        # A flush ends a write stall.
        store.flush()
    raise StoreFailed("The store accepts no writes, so its format version could not be recorded.")


def _stored_format(store: Store) -> int:
    value = store.get(state_format_key())
    if value is None:
        return 0
    if len(value) != _FORMAT.size:
        raise LogDamaged("The store's format version is malformed; nothing was changed.")
    return int(_FORMAT.unpack(value)[0])

"""The audit log: stores records, and deletes them by age and by count.

Changes and denials have separate limits. Each kind is divided into shares: by tenant, then by user, then by source and
action. At the limit, the oldest record of the largest share goes, so a flood displaces only its own records.
"""

import struct
from collections.abc import Iterator

from tallymq.txn.model import jumps, keys
from tallymq.txn.model.audit import STARTED, AuditCount, AuditRecord
from tallymq.txn.model.commands import RecordAudit
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.state import MARK, Mark
from tallymq.txn.model.types import View

DELETED_MAX = 100
"""The most records that one command deletes by age."""
PLACE_BYTES = 16

_RECORDS = keys.AUDIT + b"r"
"""By place, which sorts the newest first."""
_COUNTS = keys.AUDIT + b"c"
"""By share."""
_RANKS = keys.AUDIT + b"k"
"""By the depth and name of a share, then its parts from the largest to the smallest."""
_MEMBERS = keys.AUDIT + b"m"
"""By innermost share, then its records from the oldest to the newest."""
_PAIR = struct.Struct(">QQ")
_NUMBER = struct.Struct(">Q")
_DEPTH = 4


def record(draft: Draft, command: RecordAudit) -> Done:
    """Store or update records, then enforce the limits. A late or repeated version of a record changes nothing."""
    for each in command.records:
        key = _RECORDS + place_of(each)
        known = draft.get(key, AuditRecord)
        if known is None:
            draft.put(key, each)
            _count(draft, each, 1)
            _enforce_count(draft, _share_of(each)[0], command.records_max)
        elif _share_of(each) == _share_of(known) and _progress(each) > _progress(known):
            draft.put(key, each)
    for _, expired in _older(draft, jumps.cutoff_ms(draft, draft.stamped_ms, command.kept_ms), DELETED_MAX):
        _delete(draft, expired)
    return Done()


def place_of(found: AuditRecord) -> bytes:
    """Return a record's position in the log."""
    return _place(found.time_ms, found.id)


def page(view: View, after: bytes, since_ms: int, limit: int) -> list[AuditRecord]:
    """Return the records behind a place (empty: from the newest on) and from no earlier than `since_ms`."""
    start, end = _RECORDS + after + b"\0", _RECORDS + _place(since_ms, 0) + b"\0"
    return [each for _, each in reading(view).range(start, end, limit, AuditRecord)] if start < end else []


def has_older(view: View, time_ms: int) -> bool:
    """Return whether there is a record from before a time."""
    return bool(_older(reading(view), time_ms, 1))


def _older(draft: Draft, time_ms: int, limit: int) -> list[tuple[bytes, AuditRecord]]:
    return draft.range(_RECORDS + _place(max(time_ms, 0), 0) + b"\0", keys.end_of(_RECORDS), limit, AuditRecord)


def _place(time_ms: int, number: int) -> bytes:
    return _PAIR.pack(keys.NUMBER_MAX - time_ms, keys.NUMBER_MAX - number)


def _progress(found: AuditRecord) -> tuple[int, bool]:
    return found.count, found.result != STARTED


def _share_of(found: AuditRecord) -> list[bytes]:
    """Return the `_DEPTH` parts of the name of a record's innermost share, each with its length in front."""
    parts = ("d" if found.denied else "c", found.tenant, found.user, f"{found.source} {found.action}")
    return [len(raw).to_bytes(2, "big") + raw for raw in map(str.encode, parts)]


def _ranks_of(share: bytes, depth: int) -> bytes:
    return _RANKS + bytes([depth]) + share


def _levels(found: AuditRecord) -> Iterator[tuple[int, bytes, bytes]]:
    """Yield the depth, the enclosing share and the last part of the name of each share that a record is in."""
    parts = _share_of(found)
    for depth, part in enumerate(parts):
        yield depth, b"".join(parts[:depth]), part


def _count(draft: Draft, found: AuditRecord, change: int) -> None:
    """Add a record to its shares, or with a `change` of -1 remove it."""
    for depth, outer, part in _levels(found):
        before = _size(draft, outer + part)
        after, ranks = before + change, _ranks_of(outer, depth)
        if before and depth:
            draft.delete(ranks + _NUMBER.pack(keys.NUMBER_MAX - before) + part)
        if after and depth:
            draft.put(ranks + _NUMBER.pack(keys.NUMBER_MAX - after) + part, MARK)
        if after:
            draft.put(_COUNTS + outer + part, AuditCount(after))
        else:
            draft.delete(_COUNTS + outer + part)
    member = _MEMBERS + b"".join(_share_of(found)) + _PAIR.pack(found.time_ms, found.id)
    if change > 0:
        draft.put(member, MARK)
    else:
        draft.delete(member)


def _size(draft: Draft, share: bytes) -> int:
    count = draft.get(_COUNTS + share, AuditCount)
    return 0 if count is None else count.records


def _enforce_count(draft: Draft, kind: bytes, records_max: int) -> None:
    """Delete up to two records of a kind that is above its limit, so that a lowered limit is reached in time."""
    for _ in range(min(_size(draft, kind) - records_max, 2)):
        share = kind
        for depth in range(1, _DEPTH):
            share += _first(draft, _ranks_of(share, depth))[_NUMBER.size :]
        oldest = draft.get(_RECORDS + _place(*_PAIR.unpack(_first(draft, _MEMBERS + share))), AuditRecord)
        assert oldest is not None, "a share lists only stored records"
        _delete(draft, oldest)


def _first(draft: Draft, prefix: bytes) -> bytes:
    """Return the rest of the first key with a prefix."""
    ((key, _),) = draft.range(prefix, keys.end_of(prefix), 1, Mark)
    return key[len(prefix) :]


def _delete(draft: Draft, found: AuditRecord) -> None:
    draft.delete(_RECORDS + place_of(found))
    _count(draft, found, -1)

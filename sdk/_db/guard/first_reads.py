"""Notices a handler on MySQL that takes a lock and then reads, which is not safe in a group commit.

At REPEATABLE READ, InnoDB takes the transaction's snapshot at its first plain SELECT. A handler that locks a row first
therefore sees all that the lock's last holder has committed. In a group, an earlier call has taken the snapshot.
"""

import re
from collections.abc import Callable

from tallymq._base.flows import Flow
from tallymq._db.guard.control import WRITES, Kind, Part
from tallymq._db.steps import Statement, text

_LOCKING_CLAUSE = re.compile(r"\b(?:FOR\s+(?:UPDATE|SHARE)|LOCK\s+IN\s+SHARE\s+MODE)\b", re.IGNORECASE)
_FROM = re.compile(r"\bFROM\b", re.IGNORECASE)
_ISOLATION = Statement("SHOW SESSION VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation')")


class FirstReads:
    """Follows each call of a group up to its first plain SELECT."""

    def __init__(self) -> None:
        self._has_locked = False
        self._has_read = False
        self._has_read_after_lock = False

    def begin_call(self) -> None:
        """Forget the statements of the previous call."""
        self._has_locked = False
        self._has_read = False

    def note(self, part: Part) -> None:
        """Record a statement. Those on the client's own tables are a saga's, and not the handler's."""
        if self._has_read or "tallymq_" in part.text:
            return
        is_query = part.kind in {Kind.READ, Kind.MAY_WRITE}
        if is_query and _LOCKING_CLAUSE.search(part.text):
            self._has_locked = True
        elif is_query and _FROM.search(part.text):
            self._has_read = True
            self._has_read_after_lock |= self._has_locked
        elif part.kind in WRITES:
            self._has_locked = True

    def need_own_snapshots(self, execute: Callable[[Statement], object]) -> Flow[bool]:
        """Return whether a call may have read older data than it would have in a transaction of its own."""
        return self._has_read_after_lock and text((yield execute(_ISOLATION)).rows[0][1]) == "REPEATABLE-READ"

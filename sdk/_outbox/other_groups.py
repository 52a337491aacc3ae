"""Finds the outbox rows that wait for the shipper of another producer group."""

from __future__ import annotations

from collections.abc import Generator

from tallymq._db.left_behind import GROUPS_MAX, Work
from tallymq._db.steps import Rows, Statement, text
from tallymq._outbox.reading import ANY_UNCONFIRMED, ANY_WAITING

_NEXT_GROUP = "SELECT producer_group FROM tallymq_outbox WHERE producer_group > ? ORDER BY producer_group LIMIT 1"
"""One step through an index for each group. DISTINCT would read the whole backlog."""
_LEASE = "SELECT {} FROM tallymq_relay WHERE producer_group = ?"
_WORK = (
    f"SELECT COALESCE(({ANY_WAITING}), ({ANY_UNCONFIRMED})), ({_LEASE.format('token')}), ({_LEASE.format('until_ms')})"
)
"""A group's oldest row, and its lease. A shipper changes the lease even while it cannot ship, as for a paused topic."""


def waiting_rows(own: str) -> Generator[Statement, Rows, Work]:
    """Return the work of the groups other than `own`. Rows that were set aside wait for an operator, and are none."""
    work = {}
    group = ""
    for _ in range(GROUPS_MAX + 1):
        found = yield Statement(_NEXT_GROUP, [group])
        if not found.rows:
            break
        group = text(found.rows[0][0])
        if group != own:
            oldest, *lease = (yield Statement(_WORK, [group] * 4)).rows[0]
            if oldest is not None:
                work[group] = (oldest, *lease)
    return work


def describe(group: str) -> str:
    """Return the problem of rows that no shipper sends."""
    return (
        f"Messages of producer group {group} wait in tallymq_outbox, and so do the later messages of their keys. No "
        "client of that group is shipping them. If the service was renamed, run "
        f"`tallymq relay DATABASE_URL --group {group}` until they are sent."
    )

"""Finds the outbox rows and the kept rows that wait for the shipper of another producer group."""

from collections.abc import Generator

from tallymq._db.left_behind import GROUPS_MAX, Work
from tallymq._db.steps import Rows, Statement, text
from tallymq._outbox import keeping, kept_rows
from tallymq._outbox.keeping import History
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
    work: dict[str, object] = {}
    group = ""
    for _ in range(GROUPS_MAX + 1):
        found = yield Statement(_NEXT_GROUP, [group])
        if not found.rows:
            break
        group = text(found.rows[0][0])
        if group != own:
            work |= yield from waiting_rows_of(group)
    return work


def waiting_rows_of(group: str) -> Generator[Statement, Rows, Work]:
    """Return the work of one group, which is empty if none of its rows waits."""
    oldest, *lease = (yield Statement(_WORK, [group] * 4)).rows[0]
    return {} if oldest is None else {group: (oldest, *lease)}


def describe(group: str) -> str:
    """Return the problem of rows that no shipper sends."""
    return (
        f"Messages of producer group {group} wait in tallymq_outbox, and so do the later messages of their keys. No "
        "client of that group is shipping them. If the service was renamed, run "
        f"`tallymq relay DATABASE_URL --group {group}` until they are sent."
    )


def unsent_kept_rows(dialect: str, present: History) -> Generator[Statement, Rows, Work]:
    """Return the work of the groups whose kept rows went to an earlier epoch of the cluster.

    A group that names another cluster may be meant to use that one.
    """
    work = {}
    for known in (yield from keeping.find_all(dialect)):
        is_behind = known.history.cluster == present.cluster and known.history.epoch < present.epoch
        if is_behind and (yield from kept_rows.next_topic(known.producer_group, "")):
            work[known.producer_group] = (known.token, known.resend_rows)
    return work


def describe_kept(group: str) -> str:
    """Return the problem of kept rows that no shipper sends again."""
    return (
        f"The cluster was restored or recovered, and may lack messages that producer group {group} keeps in "
        "tallymq_sent. No client of that group is sending them again. If the service or the relay's group was renamed, "
        f"run `tallymq relay DATABASE_URL --group {group}` until they are sent."
    )

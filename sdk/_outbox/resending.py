"""The transactions that put kept rows back into the outbox, from where the shipper sends them like any others.

A resend for another cluster or epoch has three steps: `begin` stops all shipping, `put_back` runs for each topic, and
`finish` lets the shippers go on. The group's `history` changes only in the last step. So after a kill or a second
restore, any shipper starts over from the same history, and finds fewer rows left to put back.
"""

from collections.abc import Callable, Generator, Iterator
from typing import NamedTuple

from tallymq._base.formats import time_text
from tallymq._db.steps import Plain, Rows, Statement, number
from tallymq._inbox.sql.pruning import clock_ms
from tallymq._outbox import keeping, kept_rows, leases
from tallymq._outbox.keeping import NOWHERE, History, Keeping
from tallymq._outbox.kept_rows import Pack, Selection
from tallymq._outbox.rows import Row, begin_watched

UNKEPT_MS = 10 * 60_000
"""How long a shipper that has kept no rows is reported."""


class Overruled(Exception):
    """Another shipper has begun or finished a resend meanwhile. The transaction was rolled back."""


class Progress(NamedTuple):
    """A group's row, with what the outbox and the database's clock add to it."""

    known: Keeping
    waiting_rows: int
    """The rows of the last resend that are still in the outbox, without rejected ones."""
    database_ms: int

    @property
    def is_resending(self) -> bool:
        """Whether rows are being put back, or wait to be shipped again."""
        return self.known.next_history != NOWHERE or self.waiting_rows > 0

    @property
    def has_gap(self) -> bool:
        """Whether the last resend lacked rows. That is reported for as long as rows are kept."""
        return self.known.gap_until_ms > 0 and self.database_ms < self.known.resend_ms + self.known.keep_ms

    def activity(self) -> Iterator[str]:
        """Yield how far a running resend has got."""
        group = f"Producer group {self.known.producer_group}"
        rows = self.known.resend_rows
        if self.known.next_history != NOWHERE:
            yield f"{group} is putting kept rows back into the outbox, {rows:,} so far."
        elif self.waiting_rows:
            yield f"{group} is sending kept rows again, and {self.waiting_rows:,} of {rows:,} still wait."

    def losses(self) -> Iterator[str]:
        """Yield the problems of rows that were not kept."""
        known = self.known
        if self.has_gap:
            yield describe_gap(known.producer_group, known.gap_from_ms, known.gap_until_ms)
        if self.database_ms < known.unkept_ms + UNKEPT_MS:
            yield (
                f"Producer group {known.producer_group} has a shipper that keeps no rows, so a restore could lose its "
                "messages. Upgrade all its processes and relays, and grant their roles access to tallymq_sent and "
                "tallymq_keeping."
            )


def progress(dialect: str, known: Keeping) -> Generator[Statement, Rows, Progress]:
    """Count how far the group's last resend has got."""
    sql = "SELECT COUNT(*) FROM tallymq_outbox WHERE producer_group = ? AND txn_id = '' AND refusal IS NULL"
    found = yield Statement(f"{sql} AND row_id <= ?", [known.producer_group, known.resend_id_max])
    waiting_rows = min(number(found.rows[0][0]), known.resend_rows)
    return Progress(known, waiting_rows, (yield from clock_ms(dialect)))


def describe_gap(group: str, from_ms: int, until_ms: int) -> str:
    """Return the problem of rows that a resend needs, and that were not kept."""
    start = f"from {time_text(from_ms)} " if from_ms else ""
    return (
        f"Messages that producer group {group} sent {start}until {time_text(until_ms)} may be lost, because its kept "
        "rows do not reach back that far. Find them with `tallymq reconcile --sent-query`."
    )


def begin(dialect: str, known: Keeping, target: History) -> Plain:
    """Stop the group's shippers, and record for which cluster rows are put back. Raises Overruled."""
    yield from _lock(dialect, known.producer_group, known.history, known.next_history)
    if known.next_history == NOWHERE:
        yield from start_counting(dialect, known)
    yield from keeping.update(known.producer_group, next_history=target.stored)
    yield Statement("COMMIT")


def start_counting(dialect: str, known: Keeping) -> Plain:
    """Begin the figures of a resend, in the caller's transaction. Rows that wait from the last one count again."""
    last = yield from progress(dialect, known)
    group = known.producer_group
    if not last.has_gap:
        yield from keeping.update(group, gap_from_ms=0, gap_until_ms=0)
    yield from keeping.update(group, resend_ms=last.database_ms, resend_rows=last.waiting_rows)


def put_back(dialect: str, former: History, target: History, selection: Selection) -> Generator[Statement, Rows, bool]:
    """Put some rows of a selection back, and return whether more may be left. Raises Overruled."""
    yield from _lock(dialect, selection.group, former, target)
    if packs := (yield from kept_rows.page(selection, selection.start)):
        yield from put_back_counted(dialect, selection, packs, lambda _row: True, is_by_hand=False)
    yield Statement("COMMIT")
    return bool(packs)


def put_back_counted(
    dialect: str, selection: Selection, packs: list[Pack], is_wanted: Callable[[Row], bool], *, is_by_hand: bool
) -> Plain:
    """Put the wanted rows of one page back and count them, in the caller's transaction."""
    moved = yield from kept_rows.put_back(dialect, selection, packs, is_wanted, is_by_hand=is_by_hand)
    id_max = max((row.number for row in moved), default=0)
    yield Statement(
        "UPDATE tallymq_keeping SET resend_rows = resend_rows + ?, "
        "resend_id_max = CASE WHEN resend_id_max < ? THEN ? ELSE resend_id_max END WHERE producer_group = ?",
        [len(moved), id_max, id_max, selection.group],
    )


def finish(dialect: str, group: str, former: History, target: History, end_ms: int | None) -> Plain:
    """Let the shippers go on in the target. `end_ms` is the earliest end of its data. Raises Overruled."""
    known = yield from _lock(dialect, group, former, target)
    yield from leases.replace_source(group)
    yield from keeping.update(group, history=target.stored, next_history=NOWHERE.stored)
    if end_ms is not None and end_ms < known.complete_ms:
        from_ms = min(end_ms, known.gap_from_ms) if known.gap_until_ms else end_ms
        yield from keeping.update(group, gap_from_ms=from_ms, gap_until_ms=known.complete_ms)
    yield Statement("COMMIT")


def adopt(dialect: str, group: str, target: History) -> Plain:
    """Record the first cluster that a group reaches. No row was kept before that. Raises Overruled."""
    yield from _lock(dialect, group, NOWHERE, NOWHERE)
    yield from keeping.update(group, history=target.stored)
    yield Statement("COMMIT")


def _lock(dialect: str, group: str, history: History, next_history: History) -> Generator[Statement, Rows, Keeping]:
    """Begin a transaction that no round runs beside, and return the group's row if it still has these histories."""
    yield from begin_watched(dialect)
    yield from leases.supersede(dialect, group)
    known = yield from keeping.read(group)
    if known is None or (known.history, known.next_history) != (history, next_history):
        yield Statement("ROLLBACK")
        raise Overruled
    return known

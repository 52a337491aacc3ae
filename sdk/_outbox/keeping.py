"""A producer group's row in `tallymq_keeping`: how long the group keeps shipped rows, and which cluster got them.

The setting is in the database so that every shipper of the group follows it, whichever process has `keep_sent`. A
shipper reads the row when it acquires the lease. So a process that changes what shippers must do also supersedes the
shipper that is at work: see `leases.supersede`.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

from collections.abc import Generator
from dataclasses import dataclass, fields
from typing import Any, NamedTuple

from tallymq._db.steps import Plain, Rows, Statement, is_readable, number, text

TABLE = "tallymq_keeping"
GROUPS_MAX = 1_000
"""The most groups that are listed."""


class History(NamedTuple):
    """A cluster's name, and the epochs that its data has passed through, oldest first."""

    cluster: str = ""
    epochs: tuple[int, ...] = ()

    @classmethod
    def parse(cls, stored: str) -> History:
        """Return the history whose `stored` text this is."""
        cluster, *epochs = stored.split(" ")
        return cls(cluster, tuple(map(int, epochs)))

    @property
    def stored(self) -> str:
        """The text of a column. It is empty for NOWHERE."""
        return " ".join([self.cluster, *map(str, self.epochs)])

    @property
    def epoch(self) -> int:
        """The present epoch."""
        return self.epochs[-1] if self.epochs else 0


NOWHERE = History()


@dataclass(frozen=True, slots=True)
class Keeping:
    """The row. Times are on the broker's clock, unless they name the database's."""

    producer_group: str
    history: History
    """The cluster that has got the kept rows. NOWHERE until a shipper has reached one."""
    next_history: History
    """The cluster for which kept rows are being put back into the outbox, or NOWHERE. Meanwhile no row is shipped."""
    keep_ms: int
    """0 once keeping is switched off, until the kept rows and this row are deleted."""
    asked_ms: int
    """When a process last asked for `keep_ms`, on the database's clock."""
    token: int
    """The fencing token of the last round that kept its rows. If the source has another, some shipper keeps none."""
    complete_ms: int
    """Every row that was shipped from this time on is kept. Nothing is known of earlier messages."""
    unkept_ms: int
    """When a shipper was last found to keep no rows, on the database's clock."""
    resend_ms: int
    """When the last resend began, on the database's clock."""
    resend_rows: int
    resend_id_max: int
    """The number of rows that the last resend has put back, and their highest id."""
    gap_from_ms: int
    gap_until_ms: int
    """The period that the last resend needed, and for which rows were not kept. Both are 0 if there was none."""


COLUMNS = ", ".join(each.name for each in fields(Keeping))


def _keeping_of(row: Any) -> Keeping:  # noqa: ANN401 - a driver's row
    group, history, next_history, *numbers = row
    return Keeping(text(group), History.parse(text(history)), History.parse(text(next_history)), *map(number, numbers))


def read(group: str) -> Generator[Statement, Rows, Keeping | None]:
    """Return a group's row, if it has one. The driver raises if the table is missing."""
    found = yield Statement(f"SELECT {COLUMNS} FROM {TABLE} WHERE producer_group = ?", [group])
    return _keeping_of(found.rows[0]) if found.rows else None


def find(dialect: str, group: str) -> Generator[Statement, Rows, Keeping | None]:
    """Like `read`, in a database that may lack the table."""
    return (yield from read(group)) if (yield from is_readable(dialect, TABLE)) else None


def find_all(dialect: str) -> Generator[Statement, Rows, list[Keeping]]:
    """Return the rows of the groups that keep what they ship, in a database that may lack the table."""
    if not (yield from is_readable(dialect, TABLE)):
        return []
    found = yield Statement(f"SELECT {COLUMNS} FROM {TABLE} WHERE keep_ms > 0 ORDER BY 1 LIMIT {GROUPS_MAX}")
    return [_keeping_of(row) for row in found.rows]


def update(group: str, **values: int | str) -> Plain:
    """Set columns of a group's row."""
    assignments = ", ".join(f"{column} = ?" for column in values)
    yield Statement(f"UPDATE {TABLE} SET {assignments} WHERE producer_group = ?", [*values.values(), group])


def raise_complete_time(group: str, time_ms: int) -> Plain:
    """Record that rows from before a time may be missing."""
    sql = f"UPDATE {TABLE} SET complete_ms = ? WHERE producer_group = ? AND complete_ms < ?"
    yield Statement(sql, [time_ms, group, time_ms])

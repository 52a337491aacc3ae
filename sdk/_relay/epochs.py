"""Decides when a source table begins a new epoch, and which ended epochs are kept. `identity` defines an epoch."""

# ruff: noqa: S608 - the SQL holds only a TableLayout's fragments and "?"

import secrets
from collections.abc import Generator, Sequence
from dataclasses import replace

from tallymq._db.steps import Rows, Statement, number
from tallymq._relay.catalog import home_schema
from tallymq._relay.identity import Epoch
from tallymq._relay.layout import REJECTED, TableLayout
from tallymq._relay.notes import Registration

EPOCHS_MAX = 20
"""The most epochs that are kept. Each database restart ends an epoch, which is dropped once its rows are sent."""
_HAS_NEW_TABLES = {
    "sqlite": "SELECT 1 FROM pragma_table_info('tallymq_messages') WHERE INSTR(dflt_value, 'random')",
    "postgresql": "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass('tallymq_messages') "
    "AND attname = 'created_at' AND atttypmod = 6",
    "mysql": "SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() "
    "AND table_name = 'tallymq_messages' AND column_name = 'created_at' AND datetime_precision = 6",
}
"""Stored data: whether 0.4.0 or later has created the tables, and so declared a time in microseconds."""


def first_epochs(layout: TableLayout, group: str, database: str) -> Generator[Statement, Rows, list[Epoch]]:
    """Return the epochs of a table that has no registration. It may be a backup from before the first relay ran."""
    current = Epoch(layout.scope, group)
    if (yield Statement(_HAS_NEW_TABLES[layout.dialect])).rows:
        name = layout.name.removeprefix(f"{(yield from home_schema(layout.dialect))}.")
        return [(yield from _ended(layout, Epoch(f" {name}", group, is_unregistered=True))), current]
    # Stored data: a relay before 0.4.0 may have sent the waiting rows, under the name that their database had.
    if database != layout.database:
        return [(yield from _ended(layout, Epoch(f"{database} {layout.name}", group))), current]
    return [current]


def continued_epochs(
    layout: TableLayout, place: str, known: Registration, name: str, database: str
) -> Generator[Statement, Rows, list[Epoch]]:
    """Return the epochs of a table that was registered as `name` in `database`.

    A new epoch begins if the table's name, database or server has changed.
    """
    if known.notes is None:
        epochs = [Epoch(f"{database} {name}", known.default_group)]
        has_moved = epochs[0].scope != layout.scope
    else:
        epochs, has_moved = list(known.notes.epochs), known.notes.place != place
    # Without serial numbers, only rows with a UUID get derived ids, and UUIDs differ in any two databases.
    if not has_moved or layout.serial == "NULL":
        return epochs
    condition = layout.copied_rows if database != layout.database else "1 = 1"
    ended = [*epochs[:-1], (yield from _ended(layout, epochs[-1], condition))]
    return [*(yield from _with_rows(layout, ended))[1 - EPOCHS_MAX :], Epoch(layout.scope, secrets.token_hex(8))]


def _ended(layout: TableLayout, epoch: Epoch, condition: str = "1 = 1") -> Generator[Statement, Rows, Epoch]:
    """Return the epoch, ended after the last row that meets the condition."""
    serial_max, rejected_id_max = yield from _extremes(layout, "MAX", condition)
    return replace(epoch, serial_max=serial_max or 0, rejected_id_max=rejected_id_max or 0)


def _with_rows(layout: TableLayout, epochs: Sequence[Epoch]) -> Generator[Statement, Rows, list[Epoch]]:
    """Return the ended epochs that still have rows."""
    kept: list[Epoch] = []
    serial_after = rejected_id_after = -(2**63)
    for epoch in epochs:
        serial, rejected_id = yield from _extremes(
            layout, "MIN", f"{layout.serial} > {serial_after}", f"id > {rejected_id_after}"
        )
        has_waiting = serial is not None and serial <= epoch.serial_max
        if has_waiting or (rejected_id is not None and rejected_id <= epoch.rejected_id_max):
            kept.append(epoch)
            serial_after = max(serial_after, epoch.serial_max)
            rejected_id_after = max(rejected_id_after, epoch.rejected_id_max)
    return kept


def _extremes(
    layout: TableLayout, function: str, condition: str, rejected_condition: str = "1 = 1"
) -> Generator[Statement, Rows, list[int | None]]:
    """Return the MIN or MAX of the waiting rows' serial numbers, and of the rejected rows' ids."""
    serial = "0" if layout.serial == "NULL" else layout.serial
    found = yield Statement(
        f"SELECT (SELECT {function}({serial}) FROM {layout.table} WHERE {layout.condition} AND {condition}), "
        f"(SELECT {function}(id) FROM {REJECTED} WHERE source_table = ? AND {rejected_condition})",
        [layout.name],
    )
    return [None if each is None else number(each) for each in found.rows[0]]

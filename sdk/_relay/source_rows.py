"""The SQL that addresses rows of a source table by their ids."""

# ruff: noqa: S608 - the SQL holds only a TableLayout's fragments and "?"

from collections.abc import Iterator, Sequence

from tallymq._db.steps import Plain, Statement
from tallymq._outbox import rows as outbox
from tallymq._relay.layout import TableLayout
from tallymq.databases import schema


class RowsChanged(Exception):
    """Deleting by id did not remove exactly the rows that were read. Nothing was moved."""


def copying(layout: TableLayout, condition: str) -> str:
    """Return the insert that copies rows to tallymq_rejected inside the database, since they may be of any size."""
    return (
        f"INSERT INTO tallymq_rejected (source_table, refusal, reason, rejected_ms, {', '.join(layout.content)}) "
        f"SELECT ?, ?, ?, ?, {', '.join(layout.content.values())} FROM {layout.table} WHERE {condition} "
        f"ORDER BY {layout.order}"
    )


def delete(layout: TableLayout, ids: Sequence[object]) -> Plain:
    """Delete exactly these rows, or else roll the transaction back and raise RowsChanged."""
    deleted = 0
    for chunk, condition in by_ids(layout, ids):
        sql = f"DELETE FROM {layout.table} WHERE {condition}"
        if layout.dialect == "mysql" and layout.id_index:
            sql = outbox.delete_by_join(layout.table, layout.id, len(chunk), layout.id_index, layout.id_parameter)
        deleted += (yield Statement(sql, chunk)).count
    if not deleted == len(ids) == len(set(ids)):
        yield Statement("ROLLBACK")
        raise RowsChanged(
            f"Deleting {len(ids)} rows of {layout.name} by {layout.id} removed {deleted}, so none were moved. That "
            "column must be unique and not NULL, and only relays may delete rows."
        )


def by_ids(layout: TableLayout, ids: Sequence[object]) -> Iterator[tuple[Sequence[object], str]]:
    """Yield the ids in chunks that fit one statement, each with its condition."""
    for start in range(0, len(ids), schema.IDS_MAX):
        chunk = ids[start : start + schema.IDS_MAX]
        yield chunk, f"{layout.id} IN ({', '.join('?' * len(chunk))})"


def hashable(identity: object) -> object:
    """Return an id as a driver has read it, in a form that can be a dictionary's key."""
    return bytes(identity) if isinstance(identity, memoryview | bytearray) else identity

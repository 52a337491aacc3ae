"""What a relay keeps in `tallymq_intake` about a source table, so that a backup of the database has it too.

The table's own row has its default producer group and its token. The rows "TABLE notes NN" hold its `Notes` as JSON, in
pieces that fit the column. So they need no migration.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

import json
from collections.abc import Generator, Iterable
from dataclasses import asdict, dataclass

import msgspec

from tallymq._db.steps import Plain, Rows, Statement, number, text
from tallymq._relay import restores
from tallymq._relay.identity import Epoch

PIECE_LENGTH = 255
OF_TABLE = "(source_table = ? OR source_table BETWEEN ? AND ?)"
"""Selects a table's own row and its notes, with the parameters of `keys_of`. In key order, its own row comes first."""


@dataclass(frozen=True, slots=True)
class Notes:
    """Where the table's rows were written, and how the relay that started last reads them."""

    place: str
    """Identifies the server, the database and the table of the last epoch."""
    database: str
    origin: restores.Origin
    epochs: tuple[Epoch, ...]
    created_at_column: str
    where: str
    allows_row_security: bool
    predecessor: str = ""
    """The name under which the table was registered before, if any."""


@dataclass(frozen=True, slots=True)
class Registration:
    """A table that a relay has drained. Stored data: `notes` is None if only relays before 0.4.0 have drained it."""

    default_group: str
    token: int
    notes: Notes | None


def keys_of(table: str) -> list[str]:
    """Return the parameters of OF_TABLE."""
    return [table, f"{table} notes 00", f"{table} notes 99"]


def notes_of(pieces: Iterable[object]) -> Notes | None:
    """Join and parse the pieces of a table's notes. Raises msgspec.DecodeError if they were damaged."""
    joined = "".join(map(text, pieces))
    return msgspec.json.decode(joined, type=Notes) if joined else None


def find(table: str) -> Generator[Statement, Rows, Registration | None]:
    """Return a table's registration, if it has one."""
    sql = f"SELECT source_table, producer_group, token FROM tallymq_intake WHERE {OF_TABLE} ORDER BY source_table"
    rows = (yield Statement(sql, keys_of(table))).rows
    if not rows or text(rows[0][0]) != table:
        return None
    return Registration(text(rows[0][1]), number(rows[0][2]), notes_of(row[1] for row in rows[1:]))


def write(table: str, notes: Notes) -> Plain:
    """Replace a table's notes, in the caller's transaction."""
    # Unlike msgspec, json writes only ASCII, which is all that MySQL's column holds.
    encoded = json.dumps(asdict(notes), separators=(",", ":"))
    yield Statement("DELETE FROM tallymq_intake WHERE source_table BETWEEN ? AND ?", keys_of(table)[1:])
    for piece, start in enumerate(range(0, len(encoded), PIECE_LENGTH)):
        yield Statement(
            "INSERT INTO tallymq_intake (source_table, producer_group, token) VALUES (?, ?, 0)",
            [f"{table} notes {piece:02}", encoded[start : start + PIECE_LENGTH]],
        )

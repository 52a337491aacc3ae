"""The SQL that reads a source table's oldest rows and moves them to the outbox or to tallymq_rejected.

Invariants:
    - A row is deleted in the transaction that inserts its copy, and only if exactly the rows that were read are still
      there. So each row is moved exactly once, no matter when a relay dies.
    - Every read starts at the oldest row. A cursor would miss the row of a slow transaction, which gets its id early
      and becomes visible late.
    - A move replaces the table's token in `tallymq_intake`, and commits only if the token is unchanged since before the
      read. So moves happen one at a time, and each takes the oldest rows. Reading and encoding hold no lock.
    - A move need not be durable. The outbox shipper commits a round between reading outbox rows and publishing them,
      and that COMMIT makes all earlier commits durable. So a crash can undo only a move whose rows were not published.
    - The token is negative after a move under `--where`, so that a relay which is started without that option can be
      refused.
"""

# ruff: noqa: S608 - the SQL holds only a TableLayout's fragments and "?"

import secrets
from collections.abc import Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any

from tallymq._base.records import RECORD_BYTES_MAX, Outgoing
from tallymq._db.steps import Plain, Rows, Statement, begin, now_ms, number, text
from tallymq._outbox import reading
from tallymq._outbox import rows as outbox
from tallymq._relay import registration, source_rows
from tallymq._relay.encoding import Rejection, encode_rows
from tallymq._relay.holding import not_held
from tallymq._relay.identity import Epoch
from tallymq._relay.layout import REJECTED, TableLayout
from tallymq._relay.notes import OF_TABLE, keys_of, notes_of
from tallymq.databases import schema

ROWS_MAX = 2_000
BYTES_MAX = 4 * 1024 * 1024
"""The most rows and bytes per move. They bound the relay's memory."""
WAITING_MAX = 2 * ROWS_MAX
"""No rows are taken while this many wait in the outbox, so that a backlog stays in the source table."""
STALLED_MS = 10_000
"""A topic whose row has waited in the outbox for this long, such as a paused one, is passed over."""
STALLED_ROWS_MAX = 50_000
"""No rows are taken while this many wait in the outbox, including the rows of stalled topics."""

_WAITING = (
    "SELECT topic, COUNT(*), MIN(created_ms) FROM (SELECT topic, created_ms FROM tallymq_outbox "
    f"WHERE producer_group = ? AND txn_id = '' AND refusal IS NULL AND {{}} LIMIT {STALLED_ROWS_MAX}) AS waiting "
    "GROUP BY topic"
)
_OVERVIEW = (
    "SELECT source_table, producer_group, token, waiting, oldest_ms, "
    "(SELECT MIN(id) FROM tallymq_rejected WHERE source_table = ? AND refusal IS NULL), "
    "(SELECT 1 FROM tallymq_rejected WHERE source_table = ? LIMIT 1) "
    "FROM tallymq_intake, (SELECT COUNT(*) AS waiting, MIN(created_ms) AS oldest_ms "
    f"FROM (SELECT created_ms FROM tallymq_outbox {outbox.WAITING} ORDER BY row_id LIMIT {{}}) AS page) AS outbox "
    f"WHERE {OF_TABLE} ORDER BY source_table"
)
"""The first result row has the table's token and the state of the outbox. The further rows hold the table's notes,
which are read each time because another relay may have begun an epoch since the last read.
"""


@dataclass(frozen=True, slots=True)
class Batch:
    """The oldest rows of a table, in order.

    Each entry of `rows` is a row's id and its values without NULLs. The values are None if the row is too large.
    """

    layout: TableLayout
    token: int
    rows: Sequence[tuple[object, Mapping[str, bytes] | None]]
    waiting: int
    """The number of the group's unshipped rows in the outbox."""
    is_full: bool = False
    """Whether no rows were read because the outbox is being shipped and has enough."""
    has_rejected: bool = False
    """Whether the source table has rows in tallymq_rejected."""
    epochs: Sequence[Epoch] = ()
    random_bits: int = field(default_factory=lambda: secrets.randbits(63))

    @property
    def next_token(self) -> int:
        """The table's token after the move of this batch."""
        return -self.random_bits if self.layout.where else self.random_bits

    def encoded(self, *, may_be_restored: bool = False) -> list[Outgoing | Rejection]:
        """Return the message of each row, or why it has none."""
        numbering = self.layout.numbering(self.epochs)
        return encode_rows(self.layout.name, self.rows, numbering, may_be_restored=may_be_restored)


def probe(layout: TableLayout) -> Plain:
    """Run the statements of a move on no rows, so that the driver raises for a missing table or right."""
    yield from begin(layout.dialect)
    for each in (layout, layout.retries()):
        yield Statement(source_rows.copying(each, "1 = 0"), [each.name, "", "", 0])
        yield Statement(f"DELETE FROM {each.table} WHERE 1 = 0")
    yield Statement("UPDATE tallymq_intake SET token = 0 WHERE 1 = 0")
    yield Statement("ROLLBACK")


def read(layout: TableLayout, group: str, holding: Collection[str] = ()) -> Generator[Statement, Rows, Batch]:
    """Read the next rows to move: rejected rows that are to be retried, or else rows of the source table.

    The batch is empty while the outbox has enough rows.

    On the topics in `holding`, the rows behind a rejected row of their key are left out.
    """
    if layout.dialect == "mysql":
        # The server's default may show uncommitted rows.
        yield Statement("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
    parameters = [layout.name, layout.name, group, 0, *keys_of(layout.name)]
    overview = Statement(_OVERVIEW.format(WAITING_MAX), parameters)
    while len(found := (yield overview).rows) < 2 or text(found[0][0]) != layout.name:
        yield from registration.register(layout)
    token, waiting = number(found[0][2]), number(found[0][3])
    oldest_ms, retried_id, has_rejected = found[0][4:]
    stalled: list[str] = []
    flowing = waiting
    if waiting and now_ms() - number(oldest_ms) > STALLED_MS:
        # Rows behind a rejected row must not stall the other keys of their topic.
        counts, stalled = yield from _waiting(group, holding)
        waiting = sum(counts.values())
        flowing = waiting - sum(counts[topic] for topic in stalled)
    if waiting >= STALLED_ROWS_MAX or len(stalled) > schema.IDS_MAX:
        return Batch(layout, token, (), waiting)
    if flowing >= WAITING_MAX:
        return Batch(layout, token, (), waiting, is_full=True)
    for each in (layout,) if retried_id is None else (layout.retries(), layout):
        if sizes := (yield from _oldest(each, stalled, holding)):
            values = yield from _values(each, [identity for identity, size in sizes if size <= RECORD_BYTES_MAX])
            # A row that has gone since the first query fails the move.
            rows = [(identity, values.get(identity)) for identity, _size in sizes]
            notes = notes_of(row[1] for row in found[1:])
            assert notes is not None, "the overview has their rows"
            batch = Batch(each, token, rows, waiting, has_rejected=bool(has_rejected), epochs=notes.epochs)
            return (yield from _with_unique_ids(batch)) if each.reuses_ids else batch
    return Batch(layout, token, (), waiting)


def _waiting(group: str, holding: Collection[str]) -> Generator[Statement, Rows, tuple[dict[str, int], list[str]]]:
    """Return the number of each topic's unshipped rows in the outbox, and the stalled topics."""
    found = yield Statement(_WAITING.format(reading.not_held(holding)), [group, *holding])
    stalled = [text(topic) for topic, _count, created_ms in found.rows if now_ms() - number(created_ms) > STALLED_MS]
    return {text(topic): number(count) for topic, count, _created_ms in found.rows}, stalled


def _with_unique_ids(batch: Batch) -> Generator[Statement, Rows, Batch]:
    """Add a random suffix to each id that an earlier row may have had: consumers drop repeats by the `id` header."""
    found = yield Statement("SELECT token FROM tallymq_intake WHERE source_table = ?", [_highest_id(batch.layout)])
    rows = list(batch.rows)
    for at, (identity, values) in enumerate(rows):
        if values and found.rows and (batch.layout.table == REJECTED or number(identity) <= number(found.rows[0][0])):
            unique = values.get("source_id", b"") + b"-" + secrets.token_hex(8).encode()
            rows[at] = (identity, {**values, "source_id": unique})
    return replace(batch, rows=rows)


def _highest_id(layout: TableLayout) -> str:
    """Return the key of the row of `tallymq_intake` whose token is the highest id that was moved from the table."""
    return f"{layout.name} highest id"


def _oldest(
    layout: TableLayout, stalled: Sequence[str], holding: Collection[str]
) -> Generator[Statement, Rows, list[tuple[object, int]]]:
    """Return the id and size of the oldest rows that fit one move."""
    size = " + ".join(f"COALESCE(LENGTH({layout.as_bytes(part)}), 0)" for part in layout.content)
    others = f" AND {layout.as_bytes('topic')} NOT IN ({', '.join('?' * len(stalled))})" if stalled else ""
    is_free, parameters = not_held(layout, holding)
    found = yield Statement(
        f"SELECT {layout.id}, {size} FROM {layout.table} WHERE {layout.condition}{others} AND {is_free} "
        f"ORDER BY {layout.order} LIMIT {ROWS_MAX}",
        [*(topic.encode() for topic in stalled), *parameters],
    )
    chosen: list[tuple[object, int]] = []
    total = 0
    for identity, length in found.rows:
        total += number(length)
        if chosen and total > BYTES_MAX:
            break
        chosen.append((source_rows.hashable(identity), number(length)))
    return chosen


def _values(layout: TableLayout, ids: Sequence[object]) -> Generator[Statement, Rows, dict[object, dict[str, bytes]]]:
    parts = layout.values()
    columns = ", ".join(parts.values())
    values: dict[object, dict[str, bytes]] = {}
    for chunk, condition in source_rows.by_ids(layout, ids):
        found: Any = yield Statement(f"SELECT {layout.id}, {columns} FROM {layout.table} WHERE {condition}", chunk)
        for identity, *row in found.rows:
            pairs = zip(parts, row, strict=True)
            values[source_rows.hashable(identity)] = {part: bytes(value) for part, value in pairs if value is not None}
    return values


def move(batch: Batch, results: Sequence[Outgoing | Rejection], group: str) -> Generator[Statement, Rows, bool]:
    """Move each row as its result says. Return False, with no change, if another relay was first.

    Raises RowsChanged.
    """
    layout, ids = batch.layout, [identity for identity, _values in batch.rows]
    yield from outbox.begin_watched(layout.dialect, is_durable=False)
    sql = "UPDATE tallymq_intake SET token = ? WHERE source_table = ? AND token = ?"
    if (yield Statement(sql, [batch.next_token, layout.name, batch.token])).count != 1:
        yield Statement("ROLLBACK")
        return False
    rejected = [(each, result) for each, result in zip(ids, results, strict=True) if isinstance(result, Rejection)]
    for why, run in groupby(rejected, key=lambda pair: pair[1]):
        for chunk, condition in source_rows.by_ids(layout, [identity for identity, _why in run]):
            yield _setting_aside(layout, condition, chunk, why)
    if layout.table == REJECTED:
        ids = [each for each, result in zip(ids, results, strict=True) if isinstance(result, Outgoing)]
    elif layout.reuses_ids and ids:
        yield Statement(
            "INSERT INTO tallymq_intake (source_table, producer_group, token) VALUES (?, '', ?) "
            "ON CONFLICT (source_table) DO UPDATE SET token = MAX(token, excluded.token)",
            [_highest_id(layout), max(map(number, ids))],
        )
    yield from source_rows.delete(layout, ids)
    if messages := [each for each in results if isinstance(each, Outgoing)]:
        yield from outbox.defer_many(layout.dialect, group, messages)
    yield Statement("COMMIT")
    return True


def _setting_aside(layout: TableLayout, condition: str, ids: Sequence[object], why: Rejection) -> Statement:
    values = [why.refusal, why.reason, now_ms(), *ids]
    if layout.table == REJECTED:
        # A row that is rejected again keeps its id, which is its place among the rows of its key.
        return Statement(f"UPDATE {REJECTED} SET refusal = ?, reason = ?, rejected_ms = ? WHERE {condition}", values)
    return Statement(source_rows.copying(layout, condition), [layout.name, *values])

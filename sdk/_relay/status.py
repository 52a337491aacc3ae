"""The SQL of `relay status` and `relay retry`. The metrics use the same counts."""

# ruff: noqa: S608 - the SQL holds only a TableLayout's fragments and "?"

from collections.abc import Generator, Sequence
from dataclasses import dataclass

from tallymq._base.formats import time_text
from tallymq._db.reach import require_all_rows
from tallymq._db.source_tables import MESSAGES
from tallymq._db.steps import Rows, Statement, begin, now_ms, number, text
from tallymq._outbox import keeping, resending
from tallymq._relay.catalog import columns_of
from tallymq._relay.encoding import time_of
from tallymq._relay.layout import MIGRATE_HINT, layout_of, text_as_bytes
from tallymq._relay.table import Table
from tallymq.databases import schema
from tallymq.exceptions import ConfigurationError
from tallymq.proto.refusals import BY_NAME, Error

OUTBOX = "tallymq_outbox"
_ROLLED_BACK = Error.ALREADY_ROLLED_BACK.name
_GROUPS = (
    "SELECT producer_group, COUNT(*) - COUNT(refusal), MIN(CASE WHEN refusal IS NULL THEN created_ms END), "
    "COUNT(refusal) FROM tallymq_outbox GROUP BY producer_group ORDER BY producer_group"
)


@dataclass(frozen=True, slots=True)
class Backlog:
    """The rows of a source table, or of one producer group in the outbox."""

    table: str
    group: str | None
    waiting: int
    oldest_age_ms: int | None
    """None if no row waits, or if the table does not record when its rows were created."""
    rejected: int


@dataclass(frozen=True, slots=True)
class RejectedRow:
    """A row that was set aside. `table` is where it is now, and `id` is its id there."""

    table: str
    id: int
    group: str | None
    source_id: str | None
    topic: str
    refusal: str
    reason: str
    time: str | None


@dataclass(frozen=True, slots=True)
class KeptGroup:
    """A producer group that keeps its sent rows, and its last resend."""

    group: str
    keep_ms: int
    complete_since: str | None
    """Every row that was sent since then is kept. None if all that the group has ever sent are."""
    cluster: str
    resend_time: str | None
    resend_rows: int
    resend_waiting: int
    gap_from: str | None
    gap_until: str | None
    """The period that the last resend needed, and for which rows were not kept."""
    problems: Sequence[str]


def kept_groups(dialect: str) -> Generator[Statement, Rows, list[KeptGroup]]:
    """Return the groups that keep their sent rows."""
    groups = []
    for known in (yield from keeping.find_all(dialect)):
        progress = yield from resending.progress(dialect, known)
        groups.append(
            KeptGroup(
                group=known.producer_group,
                keep_ms=known.keep_ms,
                complete_since=time_text(known.complete_ms),
                cluster=known.history.cluster,
                resend_time=time_text(known.resend_ms),
                resend_rows=known.resend_rows,
                resend_waiting=progress.waiting_rows,
                gap_from=time_text(known.gap_from_ms),
                gap_until=time_text(known.gap_until_ms),
                problems=[*progress.activity(), *progress.losses()],
            )
        )
    return groups


def backlogs(dialect: str, table: Table) -> Generator[Statement, Rows, list[Backlog]]:
    """Return the backlog of the table, and then that of each group in the outbox. Raises ConfigurationError."""
    if not (yield from columns_of(dialect, OUTBOX)):
        raise ConfigurationError(f"There is no table {OUTBOX} in the database.", hint=MIGRATE_HINT)
    yield from require_all_rows(dialect, OUTBOX, allow_filter=table.allows_row_security)
    # Programs that only use the SDK's outbox need not have tallymq_messages.
    has_source = table.name != MESSAGES or (yield from columns_of(dialect, MESSAGES))
    found = [(yield from _of_source(dialect, table))] if has_source else []
    groups = yield Statement(_GROUPS)
    for group, waiting, created_ms, rejected in groups.rows:
        age_ms = None if created_ms is None else max(0, now_ms() - number(created_ms))
        found.append(Backlog(OUTBOX, text(group), number(waiting), age_ms, number(rejected)))
    return found


def _of_source(dialect: str, table: Table) -> Generator[Statement, Rows, Backlog]:
    layout = yield from layout_of(dialect, table)
    yield from require_all_rows(dialect, layout.table, allow_filter=table.allows_row_security)
    rows = f"{layout.table} WHERE {layout.condition}"
    found = yield Statement(
        f"SELECT (SELECT COUNT(*) FROM {rows}), COUNT(*) - COUNT(refusal), COUNT(refusal), "
        f"(SELECT {text_as_bytes(dialect, layout.created_at)} FROM {rows} ORDER BY {layout.order} LIMIT 1), "
        f"{schema.CLOCK_MS[dialect]} FROM tallymq_rejected WHERE source_table = ?",
        [table.name],
    )
    ((waiting, retried, rejected, created_at, clock_ms),) = found.rows
    created = time_of(_readable(created_at))
    age_ms = None if created is None else max(0, number(clock_ms) - round(created.timestamp() * 1000))
    return Backlog(table.name, None, number(waiting) + number(retried), age_ms, number(rejected))


def rejected_rows(
    dialect: str, counted: Sequence[Backlog], limit: int
) -> Generator[Statement, Rows, list[RejectedRow]]:
    """Return up to `limit` of the oldest rejected rows of each backlog."""
    rows: list[RejectedRow] = []
    for backlog in (each for each in counted if each.rejected):
        if backlog.group is None:
            table, owner = "tallymq_rejected", backlog.table
            texts = ", ".join(text_as_bytes(dialect, f"SUBSTR({each}, 1, 255)") for each in ("source_id", "topic"))
            sql = f"SELECT id, {texts}, refusal, reason, rejected_ms FROM tallymq_rejected WHERE source_table = ?"
        else:
            table, owner = OUTBOX, backlog.group
            sql = "SELECT row_id, NULL, topic, refusal, NULL, created_ms FROM tallymq_outbox WHERE producer_group = ?"
        found = yield Statement(f"{sql} AND refusal IS NOT NULL ORDER BY 1 LIMIT ?", [owner, limit])
        for identity, source_id, topic, refusal, reason, time_ms in found.rows:
            known = BY_NAME.get(text(refusal))
            why = text(reason or (known.message if known else ""))
            source, time = None if source_id is None else _readable(source_id), time_text(number(time_ms))
            rows.append(
                RejectedRow(table, number(identity), backlog.group, source, _readable(topic), text(refusal), why, time)
            )
    return rows


def _readable(value: object) -> str:
    return bytes(value).decode(errors="replace") if isinstance(value, bytes | memoryview) else text(value)


def retry(dialect: str, table: Table, group: str, ids: Sequence[int]) -> Generator[Statement, Rows, int]:
    """Let the table's rejected rows, or else the group's in the outbox, be tried again. Return their number.

    With `ids`, only those rows are retried. A message that was rolled back, perhaps on purpose, is sent again only if
    `ids` names it.
    """
    if group:
        # `txn_id` must be assigned first, because on MySQL an assignment sees the results of earlier assignments.
        update = f"{OUTBOX} SET txn_id = CASE WHEN refusal = '{_ROLLED_BACK}' THEN '' ELSE txn_id END, refusal = NULL"
        owner, key = "producer_group", "row_id"
    else:
        update, owner, key = "tallymq_rejected SET refusal = NULL", "source_table", "id"
    chosen = f"{key} IN ({', '.join('?' * len(ids))})" if ids else f"refusal <> '{_ROLLED_BACK}'"
    yield from begin(dialect)
    sql = f"UPDATE {update} WHERE {owner} = ? AND refusal IS NOT NULL AND {chosen}"
    updated = yield Statement(sql, [group or table.name, *ids])
    yield Statement("COMMIT")
    return updated.count

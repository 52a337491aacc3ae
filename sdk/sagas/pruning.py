"""The SQL that deletes finished sagas and old barriers, as a part of pruning the inbox.

A participant does not learn when a saga ends, so barriers go by age. A watermark is committed first: a command for an
older step that has no barrier is then refused, and neither runs twice nor passes for one that has nothing to undo.
"""

import logging
from collections.abc import Generator, Sequence
from dataclasses import dataclass

from tallymq._db.steps import Plain, Rows, Statement, begin, number, text
from tallymq._db.visibility import Unreadable, may_have_rows
from tallymq.databases.schema import IDS_MAX, insert_or_ignore
from tallymq.proto.sagas import REPLIES_ENDING
from tallymq.sagas.barrier import watermark_id
from tallymq.sagas.callbacks import CallbackRows
from tallymq.sagas.progress import CLOSED, DONE, FAILED
from tallymq.sagas.protocol import first_step_id
from tallymq.sagas.store import NOTED_MS

log = logging.getLogger("tallymq")


def _is_prunable(dialect: str, table: str) -> Generator[Statement, Rows, bool]:
    """Return whether an optional table can be pruned. Rows that stay do no harm, so hidden ones are only logged."""
    try:
        return (yield from may_have_rows(dialect, table))
    except Unreadable as error:
        log.warning("%s is not pruned: %s", table, error)
        return False


@dataclass(frozen=True, slots=True)
class OldRows:
    """The rows of a table that meet a condition."""

    table: str
    key: str
    condition: str
    values: Sequence[object]
    dependents: Sequence[OldRows] = ()
    """Rows that go with these, at most one of each kind for each. They are not counted."""

    def _select(self, what: str, ending: str = "") -> Statement:
        return Statement(f"SELECT {what} FROM {self.table} WHERE {self.condition}{ending}", self.values)  # noqa: S608 - constants

    def exist(self, dialect: str) -> Generator[Statement, Rows, bool]:
        """Return whether there are any. The table need not exist."""
        return (yield from _is_prunable(dialect, self.table)) and bool((yield self._select("1", " LIMIT 1")).rows)

    def count(self, _dialect: str) -> Generator[Statement, Rows, int]:
        """Return how many there are."""
        return number((yield self._select("COUNT(*)")).rows[0][0])

    def delete_page(self, dialect: str) -> Generator[Statement, Rows, int]:
        """Delete up to IDS_MAX of them by their keys, which locks no others, and return how many."""
        keys = [text(row[0]) for row in (yield self._select(self.key, f" LIMIT {IDS_MAX}")).rows]
        if not keys:
            return 0
        for each in self.dependents:
            if (yield from _is_prunable(dialect, each.table)):
                yield from each.delete_page(dialect)
        target = f"old FROM {self.table} AS old FORCE INDEX (PRIMARY)" if dialect == "mysql" else f"FROM {self.table}"
        marks = ", ".join("?" * len(keys))
        yield from begin(dialect)
        deleted = yield Statement(
            f"DELETE {target} WHERE {self.key} IN ({marks}) AND {self.condition}", [*keys, *self.values]
        )
        yield Statement("COMMIT")
        return deleted.count


def finished_sagas(group: str, topic: str, before_ms: int) -> OldRows | None:
    """Return the sagas that ended before a time, if the group takes their replies on this topic."""
    if not (topic.startswith(f"{group}.") and topic.endswith(REPLIES_ENDING)):
        return None
    name = topic.removeprefix(f"{group}.").removesuffix(REPLIES_ENDING)
    condition = (
        "state IN (?, ?, ?) AND (changed_ms < ? OR changed_ms BETWEEN ? AND ?) AND producer_group = ? AND saga_name = ?"
    )
    rows = CallbackRows(group, name)
    skipped = [_between(rows.skipped_key(state, 0), rows.skipped_key(state, before_ms)) for state in (DONE, FAILED)]
    values = [DONE, FAILED, CLOSED, before_ms, NOTED_MS, NOTED_MS + before_ms, group, name]
    return OldRows("tallymq_saga", "saga_key", condition, values, skipped)


def callback_rows(group: str, name: str, state: str) -> OldRows:
    """Return a callback's registration, and the rows of the sagas that skipped it."""
    first = CallbackRows(group, name).prefix + state
    return _between(first, first + "~")


def _between(first: str, last: str) -> OldRows:
    return OldRows("tallymq_barrier", "step_id", "step_id BETWEEN ? AND ?", [first, last])


def barriers(group: str, topic: str, before_ms: int) -> OldRows:
    """Return the barriers that commands of a topic inserted, for sagas that started before a time."""
    condition = "step_id < ? AND consumer_group = ? AND topic = ?"
    return OldRows("tallymq_barrier", "step_id", condition, [first_step_id(before_ms), group, topic])


def advance_watermark(dialect: str, group: str, before_ms: int) -> Plain:
    """Record that the group's barriers of earlier sagas may be gone, unless its watermark is later already."""
    verb, ending = insert_or_ignore(dialect, "tallymq_barrier")
    key, watermark = watermark_id(group), first_step_id(before_ms)
    yield from begin(dialect)
    yield Statement(f"{verb} tallymq_barrier (step_id, consumer_group, state) VALUES (?, ?, ''){ending}", [key, group])
    yield Statement("UPDATE tallymq_barrier SET state = ? WHERE step_id = ? AND state < ?", [watermark, key, watermark])
    yield Statement("COMMIT")

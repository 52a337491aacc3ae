"""The SQL of `tallymq_saga`, in the starter's database."""

from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from tallymq._db.keys import require_duplicates
from tallymq._db.left_behind import GROUPS_MAX, Work
from tallymq._db.steps import Plain, Rows, Statement, number, text
from tallymq._inbox.locking import Form, Locking
from tallymq.databases.schema import insert_or_ignore
from tallymq.proto import messaging_pb2
from tallymq.proto.sagas import key_prefix
from tallymq.sagas.progress import STUCK, UNFINISHED, Progress

PAGE = 500
NOTED_MS = 100_000_000_000_000
"""Added to `changed_ms` while the timeline notes a skipped callback, so that the index finds these few sagas."""
_COLUMNS = "producer_group, saga_name, saga_id, progress"


@dataclass(frozen=True, slots=True)
class StoredSaga:
    """A row."""

    group: str
    name: str
    id: str
    progress: Progress
    record: bytes = b""
    """The message that it was started with, as an encoded Record. Listings leave it out."""

    def message(self) -> messaging_pb2.Record:
        """Return a copy of that message."""
        return messaging_pb2.Record.FromString(self.record)


class Place(NamedTuple):
    """A saga's place in the index, among those in its state."""

    changed_ms: int
    key: str


START = Place(0, "")
Selection = Generator[Statement, Rows, list[StoredSaga]]


def _stored(row: Sequence[Any]) -> StoredSaga:
    return StoredSaga(text(row[0]), text(row[1]), text(row[2]), Progress.loads(text(row[3])), *map(bytes, row[4:]))


def insert(dialect: str, saga: StoredSaga, now_ms: int) -> Generator[Statement, Rows, bool]:
    """Insert a saga. Return False if its key exists."""
    verb, ending = insert_or_ignore(dialect, "tallymq_saga")
    progress = saga.progress
    columns = f"{_COLUMNS}, record, saga_key, state, changed_ms"
    inserted = yield Statement(
        f"{verb} tallymq_saga ({columns}) VALUES (?, ?, ?, ?, ?, ?, ?, ?){ending}",
        [saga.group, saga.name, saga.id, progress.dumps(), saga.record, progress.key, progress.state, now_ms],
    )
    if inserted.count != 1:
        yield from require_duplicates(dialect)
    return inserted.count == 1


def read(dialect: str, key: str, *, locking: bool) -> Generator[Statement, Rows, StoredSaga | None]:
    """Return a saga. With `locking`, other transactions that want it wait."""
    ending = " FOR UPDATE" if locking and dialect != "sqlite" else ""
    sql = f"SELECT {_COLUMNS}, record FROM tallymq_saga WHERE saga_key = ?{ending}"  # noqa: S608 - constants
    found = yield Locking(sql, [key], Form.ROWS) if locking else Statement(sql, [key])
    return _stored(found.rows[0]) if found.rows else None


def update(progress: Progress, now_ms: int) -> Plain:
    """Store the progress of a locked saga."""
    sql = "UPDATE tallymq_saga SET progress = ?, state = ?, changed_ms = ? WHERE saga_key = ?"
    changed_ms = now_ms + NOTED_MS if progress.has_skipped else now_ms
    yield Statement(sql, [progress.dumps(), progress.state, changed_ms, progress.key])


def in_states(states: Sequence[str], limit: int, group: str, name: str) -> Selection:
    """Return up to `limit` sagas, state by state, the most recently changed first."""
    sagas: list[StoredSaga] = []
    for state in states:
        sagas += yield from _select("state = ?", [state], group, name, "changed_ms DESC", limit - len(sagas))
    return sagas


def with_id(saga_id: str, group: str, name: str) -> Selection:
    """Return the sagas that have this id."""
    keys = [key_prefix(saga_id) + digit * 16 for digit in "0f"]
    found = yield from _select("saga_key BETWEEN ? AND ?", keys, group, name, "saga_key", PAGE)
    return [each for each in found if each.id == saga_id]


def stuck_after(key: str, group: str, name: str) -> Selection:
    """Return the next page of stuck sagas, in the order of their keys."""
    return _select("state = ? AND saga_key > ?", [STUCK, key], group, name, "saga_key", PAGE)


def changed_before(
    state: str, before_ms: int, after: Place, group: str, name: str, limit: int
) -> Generator[Statement, Rows, list[tuple[Place, Progress]]]:
    """Return the next sagas in a state that have not changed since a time. It reads one range of the index."""
    found = yield Statement(
        "SELECT changed_ms, progress FROM tallymq_saga "
        "WHERE state = ? AND changed_ms >= ? AND changed_ms < ? AND (changed_ms > ? OR saga_key > ?) "
        "AND producer_group = ? AND saga_name = ? ORDER BY changed_ms, saga_key LIMIT ?",
        [state, after.changed_ms, before_ms, after.changed_ms, after.key, group, name, limit],
    )
    sagas = [(number(changed_ms), Progress.loads(text(progress))) for changed_ms, progress in found.rows]
    return [(Place(changed_ms, progress.key), progress) for changed_ms, progress in sagas]


def _select(condition: str, values: Sequence[object], group: str, name: str, order: str, limit: int) -> Selection:
    """Return sagas without their messages. An empty group or name matches any."""
    given = {column: value for column, value in (("producer_group", group), ("saga_name", name)) if value}
    condition += "".join(f" AND {column} = ?" for column in given)
    sql = f"SELECT {_COLUMNS} FROM tallymq_saga WHERE {condition} ORDER BY {order} LIMIT ?"  # noqa: S608 - constants
    found = yield Statement(sql, [*values, *given.values(), limit])
    return [_stored(row) for row in found.rows]


def of_other_groups(group: str, name: str) -> Generator[Statement, Rows, Work]:
    """Return the work of the other groups that have unfinished sagas of this name."""
    found = yield Statement(
        "SELECT producer_group, COUNT(*), MAX(changed_ms) FROM tallymq_saga "
        "WHERE state IN (?, ?, ?, ?) AND saga_name = ? AND producer_group <> ? GROUP BY producer_group LIMIT ?",
        [*UNFINISHED, name, group, GROUPS_MAX],
    )
    return {text(other): (count, changed_ms) for other, count, changed_ms in found.rows}


def count_unfinished() -> Generator[Statement, Rows, dict[tuple[str, str, str], int]]:
    """Count the unfinished sagas by producer group, name and state."""
    found = yield Statement(
        "SELECT producer_group, saga_name, state, COUNT(*) FROM tallymq_saga WHERE state IN (?, ?, ?, ?) "
        "GROUP BY producer_group, saga_name, state",
        UNFINISHED,
    )
    return {(text(group), text(name), text(state)): number(count) for group, name, state, count in found.rows}

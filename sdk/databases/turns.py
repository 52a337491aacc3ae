"""Turns of keys in the consumer's database: the highest attempt token that an effect was committed with, for each key.

Rule 1. A delivery of a topic that is ordered by key has a token that grows with every delivery of its key to the group.
    It is noted in the handler's transaction, before the handler; one that is lower than what is noted changes nothing.
Rule 2. Whoever has noted a token holds the key's row until its transaction ends. So of two handlers of a key the second
    waits, and then finds what the first committed.
Rule 3. A key's row may go when it is old, with its token left in the floor of its queue: tokens are of a whole queue,
    so whatever comes of the key again, and in time, is above that floor, and what was late for the key is not.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass

from tallymq.databases.schema import IDS_MAX
from tallymq.databases.steps import Rows, Statement, now_ms, number, text

KEPT_MS = 7 * 86_400_000
"""For how long the row of a key is kept that nothing comes of. A longer pause is found by the floor of its queue."""
PAGE = 500
"""Rows looked at in one transaction, and turns taken by a worker between two of them: the table stays in proportion."""

_PARAMETERS = 6
_FLOOR = "queue "
"""Floors are rows like those of keys: none is made of hexadecimal digits."""


@dataclass(frozen=True, slots=True)
class Turn:
    """That a message has come, of a key (by its hash) and with a token."""

    queue: int
    key_hash: int
    token: int

    @property
    def name(self) -> str:
        """By which the key's row is found."""
        return f"{self.key_hash:016x}"


def _floor(queue: int) -> str:
    return f"{_FLOOR}{queue}"


def _note(dialect: str, place: Sequence[str], rows: Sequence[Sequence[object]]) -> Statement:
    """Return the statement that notes tokens by row names and queues, and keeps what is higher."""
    values: list[object] = []
    for name, queue, token in rows:
        values += [*place, name, queue, token, now_ms()]
    marks = ", ".join(["(" + ", ".join("?" * _PARAMETERS) + ")"] * len(rows))
    columns = "consumer_group, topic, turn, queue, token, changed_ms"
    if dialect == "mysql":
        # From left to right: the time is set by the token that was there before.
        new = "IF(VALUES(token) > token, VALUES(changed_ms), changed_ms)"
        ending = f"ON DUPLICATE KEY UPDATE changed_ms = {new}, token = GREATEST(token, VALUES(token))"
    elif dialect == "postgresql":
        # Always an update, because RETURNING leaves out a row that was only locked.
        ending = (
            "ON CONFLICT (consumer_group, topic, turn) DO UPDATE "
            "SET token = GREATEST(tallymq_turn.token, excluded.token), changed_ms = CASE "
            "WHEN excluded.token > tallymq_turn.token THEN excluded.changed_ms ELSE tallymq_turn.changed_ms END "
            "RETURNING turn, token, current_setting('transaction_isolation')"
        )
    else:
        # What is not higher leaves the row as it is, but locks it all the same.
        ending = (
            "ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET token = excluded.token, "
            "changed_ms = excluded.changed_ms WHERE excluded.token > tallymq_turn.token"
        )
    return Statement(f"INSERT INTO tallymq_turn ({columns}) VALUES {marks} {ending}", values)  # noqa: S608 - only "?"


def _noted(dialect: str, place: Sequence[str], queue: int, names: Sequence[str]) -> Statement:
    """Return the read of what is noted of these keys of a queue, and of its floor, whatever the isolation.

    The rows are locked by what was noted before, so FOR UPDATE waits for nobody: it reads what is newest. The floor is
    read without a lock, for all handlers of the queue would wait for one another.
    """
    ending = "" if dialect == "sqlite" else " FOR UPDATE"
    floor = "SELECT f.token FROM tallymq_turn f WHERE f.consumer_group = ? AND f.topic = ? AND f.turn = ?"
    select = f"SELECT turn, token, ({floor}) FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn"  # noqa: S608
    if dialect == "mysql":
        # Of a list of them it may look through all keys of the topic, and lock each: so one after the other.
        sql = " UNION ALL ".join([f"({select} = ?{ending})"] * len(names))
        return Statement(sql, [value for name in names for value in (*place, _floor(queue), *place, name)])
    sql = f"{select} IN ({', '.join('?' * len(names))}){ending}"
    return Statement(sql, [*place, _floor(queue), *place, *names])


def take(dialect: str, group: str, topic: str, turns: Sequence[Turn]) -> Generator[Statement, Rows, list[Turn]]:
    """In the handler's transaction, before the handler: note these turns, of different keys. Return those too late."""
    place = (group, topic)
    # In order, so that two who note several of the same keys wait for one another and never in a circle.
    ordered = sorted(turns, key=lambda turn: turn.name)
    late: list[Turn] = []
    for start in range(0, len(ordered), IDS_MAX // _PARAMETERS):
        chunk = ordered[start : start + IDS_MAX // _PARAMETERS]
        noted = yield _note(dialect, place, [(turn.name, turn.queue, turn.token) for turn in chunk])
        if noted.rows and text(noted.rows[0][2]) == "serializable":
            late += yield from _late_at_serializable(place, chunk, noted)
            continue
        for queue, those in _by_queue(chunk).items():
            found = yield _noted(dialect, place, queue, list(those))
            highest = {text(row[0]): max(_number(row[1]), _number(row[2])) for row in found.rows}
            late += [turn for name, turn in those.items() if highest[name] > turn.token]
    return late


def _late_at_serializable(
    place: Sequence[str], turns: Sequence[Turn], noted: Rows
) -> Generator[Statement, Rows, list[Turn]]:
    """Return the late turns without a SELECT, for PostgreSQL at SERIALIZABLE.

    There a SELECT takes a predicate lock on a whole index page, so handlers of unrelated keys would abort one another.
    An upsert takes none. The floors are read by one that is rolled back at once, which releases their row locks.
    """
    yield Statement("SAVEPOINT tallymq_floor")
    floors = yield _note("postgresql", place, [(_floor(queue), queue, 0) for queue in sorted(_by_queue(turns))])
    yield Statement("ROLLBACK TO SAVEPOINT tallymq_floor")
    yield Statement("RELEASE SAVEPOINT tallymq_floor")
    tokens = {text(row[0]): number(row[1]) for row in (*noted.rows, *floors.rows)}
    return [turn for turn in turns if max(tokens[turn.name], tokens[_floor(turn.queue)]) > turn.token]


def _by_queue(turns: Iterable[Turn]) -> dict[int, dict[str, Turn]]:
    found: dict[int, dict[str, Turn]] = {}
    for turn in turns:
        found.setdefault(turn.queue, {})[turn.name] = turn
    return found


def _number(value: object) -> int:
    return 0 if value is None else number(value)


def clean(dialect: str, group: str, topic: str, after: str, before_ms: int) -> Generator[Statement, Rows, str]:
    """In a transaction: look at a page of rows behind `after`, and let those go that nothing came of since `before_ms`.

    Return where the next page begins, "" behind the last. Floors first: whoever waits for a row that goes finds them.
    """
    place = (group, topic)
    page = yield Statement(
        "SELECT turn, queue, token, changed_ms FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn > ? "
        "AND turn < ? ORDER BY turn LIMIT ?",
        [*place, after, _FLOOR, PAGE],
    )
    old = [row for row in page.rows if _number(row[3]) < before_ms]
    delete = "DELETE FROM tallymq_turn"
    if dialect == "mysql":
        # As `schema` does it: without the hint it may wait at the rows of all that is being handled.
        delete = "DELETE gone FROM tallymq_turn AS gone FORCE INDEX (PRIMARY)"
    if old:
        floors: dict[int, int] = {}
        for _turn, queue, token, _changed_ms in old:
            floors[_number(queue)] = max(floors.get(_number(queue), 0), _number(token))
        yield from _raise_floors(dialect, place, floors)
        for start in range(0, len(old), IDS_MAX // 2):
            names = [text(row[0]) for row in old[start : start + IDS_MAX // 2]]
            # One that was noted anew meanwhile is not old any more.
            where = f"consumer_group = ? AND topic = ? AND changed_ms < ? AND turn IN ({', '.join('?' * len(names))})"
            yield Statement(f"{delete} WHERE {where}", [*place, before_ms, *names])
    return text(page.rows[-1][0]) if len(page.rows) == PAGE else ""


def _raise_floors(dialect: str, place: Sequence[str], floors: dict[int, int]) -> Generator[Statement, Rows, None]:
    rows = [(_floor(queue), queue, token) for queue, token in sorted(floors.items())]
    for start in range(0, len(rows), IDS_MAX // _PARAMETERS):
        yield _note(dialect, place, rows[start : start + IDS_MAX // _PARAMETERS])


def probe_turns() -> Generator[Statement, Rows, None]:
    """Touch the table; the driver's error says if it is not there."""
    yield Statement("SELECT token FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn = ?", ["", "", ""])

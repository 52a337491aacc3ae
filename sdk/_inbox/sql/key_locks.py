"""The SQL of key locks (table `tallymq_turn`): the highest committed fencing token of each key.

Invariants:
    - Each delivery of a key-ordered topic has a token that grows with every delivery of its key to the group. It is
        recorded in the handler's transaction, before the handler runs. A delivery with a lower token changes nothing.
    - Recording a token locks the key's row until the transaction ends. A second handler of the key waits, and then sees
        what the first committed.
    - An old row may be deleted once its token is merged into its queue's watermark. Tokens grow across the whole queue,
      so a timely delivery of the key is above the watermark, and a stale delivery is not.
    - The watermark is read after the key's row was locked, and without a lock, which would make the handlers of a queue
      wait for one another. On MySQL such a read takes the transaction's snapshot, so there it follows the handler.
      On PostgreSQL it may: see `_inbox.watermarks`.
"""

from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass

from tallymq._db.steps import Rows, Statement, insert_as_json, now_ms, number, text
from tallymq._inbox.locking import Form, Locking
from tallymq._inbox.session import Session
from tallymq.databases.schema import IDS_MAX

KEPT_MS = 7 * 86_400_000
"""How long the row of an idle key is kept. After that, its queue's watermark detects stale deliveries."""
PAGE = 500
"""The rows that one cleanup scans."""

_PARAMETERS = 6
_WATERMARK = "queue "
"""The name prefix of watermark rows. It cannot collide with key rows, whose names are hexadecimal."""
_COLUMNS = "consumer_group, topic, turn, queue, token, changed_ms"
_ISOLATION = "current_setting('transaction_isolation')"
_RAISE_ON_POSTGRESQL = (
    "ON CONFLICT (consumer_group, topic, turn) DO UPDATE "
    "SET token = GREATEST(tallymq_turn.token, excluded.token), changed_ms = CASE "
    "WHEN excluded.token > tallymq_turn.token THEN excluded.changed_ms ELSE tallymq_turn.changed_ms END "
    f"RETURNING turn, token, {_ISOLATION}"
)
"""Always an update, because RETURNING leaves out a row that was only locked."""
_SELECT_ROW = "SELECT f.token FROM tallymq_turn f WHERE f.consumer_group = ? AND f.topic = ? AND f.turn = ?"


@dataclass(frozen=True, slots=True)
class FencingToken:
    """The fencing token of one delivery, with its key's hash and its queue."""

    queue: int
    key_hash: int
    token: int

    @property
    def name(self) -> str:
        """The name of the key's row."""
        return f"{self.key_hash:016x}"


@dataclass(frozen=True, slots=True)
class Page:
    """The rows of idle keys that a scan found, and the start of the next page, which is empty after the last."""

    idle: Sequence[Sequence[object]]
    next: str


@dataclass(frozen=True, slots=True)
class Locked:
    """What is known of a delivery once its key is locked. `has_watermark` is False if that must still be read."""

    is_stale: bool
    has_watermark: bool


def _watermark(queue: int) -> str:
    return f"{_WATERMARK}{queue}"


def _upsert(dialect: str, place: Sequence[str], rows: Sequence[Sequence[object]]) -> Locking:
    """Return the upsert of (name, queue, token) rows that keeps the higher token."""
    changed_ms = now_ms()
    whole = [(*place, *row, changed_ms) for row in rows]
    if dialect == "mysql":
        # MySQL assigns from left to right, so the time is set while `token` is still the old value.
        new = "IF(VALUES(token) > token, VALUES(changed_ms), changed_ms)"
        ending = f"ON DUPLICATE KEY UPDATE changed_ms = {new}, token = GREATEST(token, VALUES(token))"
    elif dialect == "postgresql":
        ending = _RAISE_ON_POSTGRESQL
        if len(rows) > 1:
            insert = insert_as_json("tallymq_turn", _COLUMNS, whole, f" {ending}")
            return Locking(insert.sql, insert.parameters, Form.ROWS)
    else:
        # A token that is not higher leaves the row unchanged, but still locks it.
        ending = (
            "ON CONFLICT (consumer_group, topic, turn) DO UPDATE SET token = excluded.token, "
            "changed_ms = excluded.changed_ms WHERE excluded.token > tallymq_turn.token"
        )
    marks = ", ".join(["(" + ", ".join("?" * _PARAMETERS) + ")"] * len(rows))
    values = [value for row in whole for value in row]
    sql = f"INSERT INTO tallymq_turn ({_COLUMNS}) VALUES {marks} {ending}"  # noqa: S608 - only "?"
    return Locking(sql, values, Form.ROWS)


def _select_tokens(dialect: str, place: Sequence[str], queue: int, names: Sequence[str], more: str) -> Statement:
    """Return the query for the latest tokens of these keys of one queue and, except on MySQL, for its watermark.

    The upsert has already locked the rows, so FOR UPDATE never waits; it only bypasses the snapshot. `more` has further
    columns.
    """
    if dialect == "mysql":
        # With an IN list, MySQL may scan and lock all keys of the topic. So query each key separately.
        where = "consumer_group = ? AND topic = ? AND turn = ?"
        own = f"(SELECT turn, token, 0{more} FROM tallymq_turn WHERE {where} FOR UPDATE)"  # noqa: S608 - constants
        return Statement(" UNION ALL ".join([own] * len(names)), [value for name in names for value in (*place, name)])
    ending = "" if dialect == "sqlite" else " FOR UPDATE"
    columns = f"turn, token, ({_SELECT_ROW}){more}"
    select = f"SELECT {columns} FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn"  # noqa: S608 - constants
    sql = f"{select} IN ({', '.join('?' * len(names))}){ending}"
    return Locking(sql, [*place, _watermark(queue), *place, *names], Form.ROWS)


def take(
    dialect: str, group: str, topic: str, deliveries: Sequence[FencingToken], session: Session | None = None
) -> Generator[Statement, Rows, list[FencingToken]]:
    """Record the tokens of distinct keys, in the handler's transaction and before it runs. Return the stale ones.

    On MySQL, `below_watermarks` must follow the handler.
    """
    place = (group, topic)
    # Sorted, so that concurrent handlers of overlapping keys cannot deadlock.
    ordered = sorted(deliveries, key=lambda delivery: delivery.name)
    stale: list[FencingToken] = []
    step = IDS_MAX if dialect == "postgresql" else IDS_MAX // _PARAMETERS
    for start in range(0, len(ordered), step):
        chunk = ordered[start : start + step]
        upserted = yield _upsert(
            dialect, place, [(delivery.name, delivery.queue, delivery.token) for delivery in chunk]
        )
        if upserted.rows and text(upserted.rows[0][2]) == "serializable":
            stale += yield from _stale_at_serializable(place, chunk, upserted)
            continue
        for queue, by_name in _by_queue(chunk).items():
            found = yield _select_tokens(dialect, place, queue, list(by_name), session.columns if session else "")
            if session is not None:
                session.note(found.rows[0])
            highest = {text(row[0]): max(_number(row[1]), _number(row[2])) for row in found.rows}
            stale += [delivery for name, delivery in by_name.items() if highest[name] > delivery.token]
    return stale


def take_with_insert(
    group: str, topic: str, delivery: FencingToken, insert: Locking, row_count: int, session: Session
) -> Generator[Statement, Rows, Locked | None]:
    """On PostgreSQL, insert a message's inbox rows and record its token in one statement. Return None for a duplicate.

    `insert` inserts `row_count` rows and returns the new ones. The upsert waits for their count, so the inbox rows are
    locked before the key's row, and a duplicate leaves that row alone.
    """
    place = (group, topic)
    # These reads see the statement's snapshot, which is older than the lock. So they do not replace the later read of
    # the watermark, but they keep a stale delivery from the handler. At REPEATABLE READ they are also the only trace of
    # a key's row that the cleanup has deleted since the snapshot. For SERIALIZABLE, see `_stale_at_serializable`.
    seen = f"CASE WHEN {_ISOLATION} <> 'serializable' THEN GREATEST(({_SELECT_ROW}), ({_SELECT_ROW})) END"
    change = (
        f"changed AS (INSERT INTO tallymq_turn ({_COLUMNS}) SELECT ?, ?, ?, ?, ?, ? "  # noqa: S608 - constants
        f"WHERE (SELECT count(*) FROM inserted) = {row_count} {_RAISE_ON_POSTGRESQL}, {seen}{session.columns}) "
        "SELECT * FROM changed"
    )
    new_row = (*place, delivery.name, delivery.queue, delivery.token, now_ms())
    seen_rows = (*place, delivery.name, *place, _watermark(delivery.queue))
    upserted = yield Locking(
        f"WITH inserted AS ({insert.sql}), {change}",
        [*insert.parameters, *new_row, *seen_rows],
        Form.CHANGED,
        sql_without_set_config=f"WITH inserted AS ({insert.sql_without_set_config}), {change}",
    )
    if not upserted.rows:
        return None
    session.note(upserted.rows[0])
    _name, token, isolation, seen_token = upserted.rows[0][:4]
    if text(isolation) == "serializable":
        stale = yield from _stale_at_serializable(place, [delivery], upserted)
        return Locked(is_stale=bool(stale), has_watermark=True)
    return Locked(is_stale=max(number(token), _number(seen_token)) > delivery.token, has_watermark=False)


def select_watermark(group: str, topic: str, queue: int) -> Statement:
    """Return the query for a queue's watermark. It finds no row if the queue has none."""
    return Statement(_SELECT_ROW, [group, topic, _watermark(queue)])


def below_watermarks(
    group: str, topic: str, deliveries: Sequence[FencingToken]
) -> Generator[Statement, Rows, list[FencingToken]]:
    """Return the deliveries that are stale by their queue's watermark. Their keys must be locked."""
    names = [_watermark(queue) for queue in _by_queue(deliveries)]
    select = "SELECT queue, token FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn IN"
    found = yield Statement(f"{select} ({', '.join('?' * len(names))})", [group, topic, *names])
    watermarks = {number(queue): number(token) for queue, token in found.rows}
    return [delivery for delivery in deliveries if watermarks.get(delivery.queue, 0) > delivery.token]


def _stale_at_serializable(
    place: Sequence[str], deliveries: Sequence[FencingToken], upserted: Rows
) -> Generator[Statement, Rows, list[FencingToken]]:
    """Return the stale tokens without a SELECT, for PostgreSQL at SERIALIZABLE.

    At that level a SELECT takes a predicate lock on a whole index page, so handlers of unrelated keys would abort one
    another. An upsert takes none. So the watermarks are read by an upsert that is rolled back at once, which releases
    their row locks.
    """
    yield Statement("SAVEPOINT tallymq_floor")
    watermarks = yield _upsert(
        "postgresql", place, [(_watermark(queue), queue, 0) for queue in sorted(_by_queue(deliveries))]
    )
    yield Statement("ROLLBACK TO SAVEPOINT tallymq_floor")
    yield Statement("RELEASE SAVEPOINT tallymq_floor")
    tokens = {text(row[0]): number(row[1]) for row in (*upserted.rows, *watermarks.rows)}
    return [
        delivery
        for delivery in deliveries
        if max(tokens[delivery.name], tokens[_watermark(delivery.queue)]) > delivery.token
    ]


def _by_queue(deliveries: Iterable[FencingToken]) -> dict[int, dict[str, FencingToken]]:
    found: dict[int, dict[str, FencingToken]] = {}
    for delivery in deliveries:
        found.setdefault(delivery.queue, {})[delivery.name] = delivery
    return found


def _number(value: object) -> int:
    return 0 if value is None else number(value)


def groups_and_topics() -> Generator[Statement, Rows, list[tuple[str, str]]]:
    """Return each group and topic that has rows."""
    found = yield Statement("SELECT DISTINCT consumer_group, topic FROM tallymq_turn")
    return [(text(group), text(topic)) for group, topic in found.rows]


def scan(group: str, topic: str, after: str, before_ms: int) -> Generator[Statement, Rows, Page]:
    """Read a page of rows after `after`, and select those unchanged since `before_ms`."""
    page = yield Statement(
        "SELECT turn, queue, token, changed_ms FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn > ? "
        "AND turn < ? ORDER BY turn LIMIT ?",
        [group, topic, after, _WATERMARK, PAGE],
    )
    idle = [row for row in page.rows if _number(row[3]) < before_ms]
    return Page(idle, text(page.rows[-1][0]) if len(page.rows) == PAGE else "")


def clean(dialect: str, group: str, topic: str, after: str, before_ms: int) -> Generator[Statement, Rows, str]:
    """In a transaction, scan a page of rows after `after` and delete those unchanged since `before_ms`.

    Return the start of the next page, or "" after the last.
    """
    page = yield from scan(group, topic, after, before_ms)
    yield from delete_idle(dialect, group, topic, page, before_ms)
    return page.next


def delete_idle(dialect: str, group: str, topic: str, page: Page, before_ms: int) -> Generator[Statement, Rows]:
    """Delete a page's idle rows. The watermarks are raised first, so that a handler that waits for a row sees them."""
    place = (group, topic)
    delete = "DELETE FROM tallymq_turn"
    if dialect == "mysql":
        # Without the hint, MySQL may scan the table and wait for the rows of running handlers.
        delete = "DELETE gone FROM tallymq_turn AS gone FORCE INDEX (PRIMARY)"
    if old := page.idle:
        watermarks: dict[int, int] = {}
        for _name, queue, token, _changed_ms in old:
            watermarks[_number(queue)] = max(watermarks.get(_number(queue), 0), _number(token))
        yield from _raise_watermarks(dialect, place, watermarks)
        for start in range(0, len(old), IDS_MAX // 2):
            names = [text(row[0]) for row in old[start : start + IDS_MAX // 2]]
            # Test the age again: the row may have been updated since the scan.
            where = f"consumer_group = ? AND topic = ? AND changed_ms < ? AND turn IN ({', '.join('?' * len(names))})"
            yield Locking(f"{delete} WHERE {where}", [*place, before_ms, *names])


def _raise_watermarks(dialect: str, place: Sequence[str], watermarks: dict[int, int]) -> Generator[Statement, Rows]:
    rows = [(_watermark(queue), queue, token) for queue, token in sorted(watermarks.items())]
    for start in range(0, len(rows), IDS_MAX // _PARAMETERS):
        yield _upsert(dialect, place, rows[start : start + IDS_MAX // _PARAMETERS])


def probe_key_locks() -> Generator[Statement, Rows]:
    """Query the table, so that the driver raises if it is missing."""
    yield Statement("SELECT token FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn = ?", ["", "", ""])

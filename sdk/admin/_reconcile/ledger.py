"""What a reconciliation has found so far, in a temporary SQLite file, so that memory stays constant."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from tallymq._base.threads import DaemonThreads
from tallymq._inbox.sql.pruning import Row
from tallymq.admin._reconcile.tasks import Task
from tallymq.exceptions import Unavailable
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.bounds import FOLLOWING_MAX
from tallymq.proto.headers import inbox_id

PAGE = 1_000
_TABLES = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE missing (id BLOB PRIMARY KEY, queue, offset, visible_ms, epoch, reason) WITHOUT ROWID;
    CREATE TABLE task (id BLOB PRIMARY KEY, name, is_marked) WITHOUT ROWID;
    CREATE TABLE inbox_task (name PRIMARY KEY, since_ms) WITHOUT ROWID;
    CREATE TABLE sent (key BLOB PRIMARY KEY, time_ms, is_matched, visible_ms) WITHOUT ROWID;
    CREATE TABLE stored (inbox_id PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE orphan (inbox_id PRIMARY KEY, queue, offset, created_ms) WITHOUT ROWID;
    CREATE TABLE unmatched (id BLOB, key BLOB, number, queue, offset, visible_ms, PRIMARY KEY (id, key)) WITHOUT ROWID;
    CREATE TABLE pending (id BLOB, key BLOB, PRIMARY KEY (id, key)) WITHOUT ROWID;
    CREATE TABLE lost_range (queue, first_offset, end_offset, PRIMARY KEY (queue, end_offset)) WITHOUT ROWID;
"""
"""`missing` has the finished messages without an inbox row. `reason` is why that proves nothing, or else NULL.

`stored` has the inbox ids of the messages that were read, and `orphan` the inbox rows that belong to none of them.
`pending` has the keys of the messages that are not visible yet.
"""

LOST = "SELECT id, queue, offset, visible_ms FROM missing WHERE reason IS NULL ORDER BY queue, offset"
UNPROVEN = (
    "SELECT queue, MIN(offset), MAX(offset) + 1, COUNT(*), reason FROM missing WHERE reason IS NOT NULL "
    "GROUP BY queue, reason"
)
UNSENT = "SELECT key, time_ms FROM sent WHERE NOT is_matched AND (time_ms IS NULL OR time_ms >= ?) ORDER BY key"
UNRECORDED = (
    "SELECT id, queue, offset, visible_ms, key FROM unmatched AS message WHERE number = 0 AND NOT EXISTS "
    "(SELECT 1 FROM unmatched AS same JOIN sent USING (key) WHERE same.id = message.id) ORDER BY queue, offset"
)
UNMATCHED_PENDING = "SELECT id FROM pending LEFT JOIN sent USING (key) GROUP BY id HAVING NOT COUNT(sent.key)"


class Orphans(NamedTuple):
    """The inbox rows without a message: when the newest was written, and how many messages the topic has lost."""

    newest_ms: int
    lost: int


class Ledger:
    """Its work runs on one thread of its own. SQLite deletes the file, even if the program is killed."""

    def __init__(self) -> None:
        self._thread = DaemonThreads(1, "tallymq-reconcile")
        self._connection = sqlite3.connect("", check_same_thread=False)
        self._connection.executescript(_TABLES)

    def close(self) -> None:
        """Delete the file once the thread's work has ended."""
        self._thread.submit(self._connection.close)
        self._thread.shutdown(wait=False)

    async def note(self, queue: int, redriven: Iterable[bytes], missing: Iterable[pb.ScannedMessage]) -> None:
        """Forget the earlier offsets of redriven messages, then add those that have no row."""
        rows = [
            (m.message_id, queue, m.offset, m.visible_time_ms, m.replay_epoch, m.fate == pb.MESSAGE_FATE_UNKNOWN)
            for m in missing
        ]
        await self._write("DELETE FROM missing WHERE id = ?", [(each,) for each in redriven])
        await self._write("REPLACE INTO missing VALUES (?, ?, ?, ?, ?, CASE WHEN ? THEN 'skipped' END)", rows)

    async def note_pruned(self, horizons: Mapping[int, int]) -> None:
        """Excuse the messages from before each queue's horizon."""
        sql = "UPDATE missing SET reason = 'pruned' WHERE queue = ? AND MAX(visible_ms, epoch) < ?"
        await self._write(sql, list(horizons.items()))

    async def note_tasks(self, tasks: Sequence[Task], with_row: Mapping[bytes, int]) -> None:
        """Add the tasks of a Celery queue. `with_row` has the time of each that has an inbox row."""
        await self._write("INSERT OR IGNORE INTO task VALUES (?, ?, ?)", tasks)
        await self._write(
            "INSERT INTO inbox_task VALUES (?, ?) ON CONFLICT (name) "
            "DO UPDATE SET since_ms = MIN(since_ms, excluded.since_ms)",
            [(each.name, with_row[each.message_id]) for each in tasks if each.name and each.message_id in with_row],
        )

    async def excuse_plain_tasks(self) -> None:
        """Keep as lost only the tasks that were sent as an InboxTask, or follow one of their name that has a row."""
        sql = (
            "UPDATE missing SET reason = 'no_inbox' WHERE reason IS NULL AND NOT EXISTS (SELECT 1 FROM task "
            "LEFT JOIN inbox_task USING (name) WHERE task.id = missing.id AND (is_marked OR since_ms <= visible_ms))"
        )
        await self._write(sql, [()])

    async def note_sent(self, keys: Sequence[tuple[bytes, int | None]], *, is_late: bool) -> None:
        """Add the sender's keys and times. Those that are read after the topic need no message."""
        await self._write("INSERT OR IGNORE INTO sent VALUES (?, ?, ?, NULL)", [(*each, is_late) for each in keys])

    async def match(self, queue: int, messages: Iterable[pb.ScannedMessage]) -> None:
        """Tick off the sender's keys that these messages have, and add the messages that have none of them."""
        listed = [(m.message_id, m.offset, m.visible_time_ms, list(m.keys)) for m in messages]
        tick_off = "UPDATE sent SET is_matched = 1, visible_ms = MAX(IFNULL(visible_ms, 0), ?) WHERE key = ?"

        def match() -> None:
            execute = self._connection.execute
            for message_id, offset, visible_ms, keys in listed:
                if not sum(execute(tick_off, [visible_ms, key]).rowcount for key in keys):
                    rows = [(message_id, key, n, queue, offset, visible_ms) for n, key in enumerate(keys or [b""])]
                    self._connection.executemany("INSERT OR IGNORE INTO unmatched VALUES (?, ?, ?, ?, ?, ?)", rows)

        await self._run(match)

    async def match_pending(self, messages: Iterable[pb.TracedMessage]) -> None:
        """Tick off the sender's keys that these messages have, which are in doubt, delayed or held."""
        rows = [(each.message_id, key) for each in messages for key in each.keys or [b""]]
        await self._write("INSERT OR IGNORE INTO pending VALUES (?, ?)", rows)
        await self._write("UPDATE sent SET is_matched = 1 WHERE key = ?", [(key,) for _, key in rows if key])

    async def note_lost_ranges(self) -> None:
        """Join the consecutive offsets of the lost messages, for `lost_ranges_after`."""
        sql = (
            "INSERT INTO lost_range SELECT queue, MIN(offset), MAX(offset) + 1 FROM (SELECT queue, offset, "
            "offset - ROW_NUMBER() OVER (PARTITION BY queue ORDER BY offset) AS run FROM missing WHERE reason IS NULL) "
            "GROUP BY queue, run"
        )
        await self._write(sql, [()])

    async def lost_ranges_after(self, queue: int, offset: int) -> list[pb.OffsetRange]:
        """Return the first ranges with a lost message that a repair delivers after this one."""
        sql = "SELECT * FROM lost_range WHERE (queue, end_offset) > (?, ?) ORDER BY queue, end_offset LIMIT ?"
        rows = await self._run(lambda: self._connection.execute(sql, [queue, offset + 1, FOLLOWING_MAX]).fetchall())
        return [pb.OffsetRange(queue=number, first_offset=first, end_offset=end) for number, first, end in rows]

    async def note_stored(self, messages: Iterable[pb.ScannedMessage]) -> None:
        """Add the ids under which an inbox may have rows for these messages."""
        names = [
            (inbox_id(identifier.hex(), epoch),)
            for each in messages
            for identifier in filter(None, (each.message_id, each.outbox_id))
            for epoch in {0, each.replay_epoch}
        ]
        await self._write("INSERT OR IGNORE INTO stored VALUES (?)", names)

    async def note_inbox(self, rows: Sequence[Row]) -> None:
        """Add the inbox rows whose messages have not been read so far."""
        sql = "INSERT INTO orphan SELECT ?, ?, ?, ? WHERE NOT EXISTS (SELECT 1 FROM stored WHERE inbox_id = ?)"
        await self._write(sql, [(*each, each.message_id) for each in rows])

    async def orphans(self, start_offsets: Mapping[int, int], read_from_ms: int) -> Orphans:
        """Sum up the rows that still have no message. The queues were read from `start_offsets` on."""
        await self._write("DELETE FROM orphan WHERE inbox_id IN stored", [()])
        newest_ms = await self._number("SELECT MAX(created_ms) FROM orphan")
        # A message that was not read is not lost. One from an outbox has two rows.
        await self._write("DELETE FROM orphan WHERE queue = ? AND offset < ?", list(start_offsets.items()))
        places = "SELECT DISTINCT queue, offset FROM orphan WHERE created_ms >= ?"
        return Orphans(newest_ms, await self._number(f"SELECT COUNT(*) FROM ({places})", read_from_ms))  # noqa: S608 - a constant

    async def sender_ahead_ms(self) -> int:
        """Return how far the sender's times lie after those of their messages at most, as with a wrong time zone."""
        return max(await self._number("SELECT MAX(time_ms - visible_ms) FROM sent"), 0)

    async def unmatched_until(self, time_ms: int) -> int:
        """Return how many keys without a message have no time, or none after `time_ms`."""
        return await self._number("SELECT COUNT(*) FROM sent WHERE NOT is_matched AND IFNULL(time_ms, 0) <= ?", time_ms)

    async def pages(self, sql: str, *parameters: object) -> AsyncIterator[list[Any]]:
        """Yield the rows of one of this module's queries."""
        cursor = await self._run(lambda: self._connection.execute(sql, parameters))
        while rows := await self._run(lambda: cursor.fetchmany(PAGE)):
            yield rows

    async def has_any(self, sql: str, *parameters: object) -> bool:
        """Return whether such a query has a row."""
        return bool(await self._run(lambda: self._connection.execute(f"{sql} LIMIT 1", parameters).fetchall()))

    async def _number(self, sql: str, *parameters: object) -> int:
        return int(await self._run(lambda: self._connection.execute(sql, parameters).fetchone()[0]) or 0)

    async def _write(self, sql: str, rows: Sequence[Sequence[object]]) -> None:
        if rows:
            await self._run(lambda: self._connection.executemany(sql, rows))

    async def _run[Result](self, work: Callable[[], Result]) -> Result:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)
        except sqlite3.OperationalError as error:
            hint = "Point TMPDIR at a disk with free space."
            raise Unavailable(f"The temporary file cannot be written: {error}.", hint=hint) from error

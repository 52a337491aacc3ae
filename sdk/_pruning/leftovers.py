"""Deletes the key locks, fence rows and markers that a client without a library leaves behind.

The rules are those by which the SDK cleans up while it runs, with one addition. The broker forgets a transaction an
hour after its decision, so a pass may well find markers that the broker does not know. The broker never forgets a
transaction in doubt, so no check needs such a marker, unless the cluster is restored from a backup. It is therefore
kept for as long as inbox rows are. Another cluster would not know the marker either, so the broker must first prove
that it serves the database, by knowing a recent marker.
"""

import secrets
from collections.abc import AsyncIterator, Generator
from contextlib import suppress
from functools import partial

from tallymq._base.records import checked_id
from tallymq._base.tasks import complete_all
from tallymq._db import steps, txn_table
from tallymq._db.access import OwnConnection
from tallymq._db.steps import Rows, Statement
from tallymq._db.visibility import may_have_rows
from tallymq._inbox.sql import key_locks, pruning
from tallymq._pruning.pruning import Call, Skipped
from tallymq._transactions.markers import FENCE_KEPT_MS, LEFT_AFTER_MS
from tallymq.databases import schema
from tallymq.exceptions import REFUSAL_CLASSES, ConfigurationError, UnknownTransaction
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.refusals import Error

LOOKUPS_MAX = 16
"""The most concurrent calls to the broker."""
HIDDEN = "old markers stay, because only a caller with `describe` on all producer groups sees what is in doubt"
UNPROVEN = (
    "old markers stay, because this cluster knows none of the recent markers and may be the wrong one. "
    "If it is the right one, prune more often: it forgets a commit after an hour"
)


def tables_to_prune(dialect: str) -> Generator[Statement, Rows, list[str]]:
    """Return the tables that the database has, since a sender or a receiver needs only some. Raises TallyError."""
    found = []
    for table in ("tallymq_inbox", "tallymq_turn", "tallymq_txn"):
        if (yield from may_have_rows(dialect, table)):
            found += [table]
    if not found:
        raise ConfigurationError("The database has none of the tables to prune.", hint="Is the URL right?")
    return found


class Leftovers:
    """One pass over a database. Each method yields the number of rows of each batch, and raises TallyError."""

    def __init__(self, call: Call, database: OwnConnection, *, dry_run: bool) -> None:
        self._call = call
        self._database = database
        self._dry_run = dry_run

    async def idle_key_locks(self, group: str | None, topic: str | None) -> AsyncIterator[int]:
        """Merge the locks of idle keys into their queues' watermarks, for all groups and topics or the named ones."""
        before_ms = await self._database.run(pruning.clock_ms) - key_locks.KEPT_MS
        for place in await self._database.run(lambda _dialect: key_locks.groups_and_topics()):
            if group not in (None, place[0]) or topic not in (None, place[1]):
                continue
            after = ""
            while True:
                clean = partial(self._clean_key_locks, place=place, after=after, before_ms=before_ms)
                page = await self._database.run(clean)
                yield len(page.idle)
                if not (after := page.next):
                    break

    def _clean_key_locks(
        self, dialect: str, place: tuple[str, str], after: str, before_ms: int
    ) -> Generator[Statement, Rows, key_locks.Page]:
        page = yield from key_locks.scan(*place, after, before_ms)
        if page.idle and not self._dry_run:
            yield from steps.begin(dialect)
            yield from key_locks.clean(dialect, *place, after, before_ms)
            yield Statement("COMMIT")
        return page

    async def fence_rows(self) -> AsyncIterator[int]:
        """Delete the fence rows that have outlived any database transaction."""
        before_ms = await self._database.run(pruning.clock_ms) - FENCE_KEPT_MS
        async for ids in self._pages(schema.ABORTED, 0, before_ms):
            yield await self._delete(schema.ABORTED, ids)

    async def markers(self, keep_ms: int) -> AsyncIterator[int]:
        """Delete the markers that no check will need. Raises Skipped if one needs an operator's attention."""
        now_ms = await self._database.run(pruning.clock_ms)
        recent = self._pages(schema.COMMITTED, now_ms - txn_table.ASKED_MS, now_ms - LEFT_AFTER_MS)
        old = self._pages(schema.COMMITTED, 0, now_ms - max(keep_ms, FENCE_KEPT_MS))
        obstacle = await self._why_unknown_markers_stay(now_ms)
        problem = ""
        for pages in (recent, old):
            async for ids in pages:
                states = await self._states(ids)
                finished = [each for each in states if states[each] == pb.TRANSACTION_STATE_COMMITTED]
                if pages is old and (unknown := set(ids).difference(states)):
                    if obstacle:
                        raise Skipped(problem or obstacle)
                    finished += unknown
                for each, state in states.items():
                    if state == pb.TRANSACTION_STATE_ROLLED_BACK:
                        problem = f"transaction {each} is committed in the database but was rolled back in the broker"
                yield await self._delete(schema.COMMITTED, finished)
        if problem:
            raise Skipped(problem)

    async def _why_unknown_markers_stay(self, now_ms: int) -> str:
        """Return why a transaction that the broker calls unknown may still be in doubt, or an empty string."""
        if not await self._sees_all_groups():
            return HIDDEN
        # An old marker proves nothing: a cluster that was restored from the right one's backup may know it too.
        async for ids in self._pages(schema.COMMITTED, now_ms - txn_table.ASKED_MS, now_ms + LEFT_AFTER_MS):
            if await self._states(ids):
                return ""
        return UNPROVEN

    async def _states(self, ids: list[str]) -> dict[str, int]:
        """Return the state of each transaction that the broker knows."""
        states: dict[str, int] = {}

        async def look_up(identity: str) -> None:
            request = pb.GetTransactionRequest(transaction_id=checked_id(identity))
            with suppress(UnknownTransaction):
                states[identity] = (await self._call(request, pb.GetTransactionReply)).transaction.state

        for start in range(0, len(ids), LOOKUPS_MAX):
            await complete_all(map(look_up, ids[start : start + LOOKUPS_MAX]))
        return states

    async def _sees_all_groups(self) -> bool:
        """Return whether the caller may see every transaction: the broker calls a forbidden one unknown."""
        # Only a grant on all groups covers a random name.
        request = pb.ListTransactionsRequest(producer_group=f"-{secrets.token_hex(8)}", limit=1)
        try:
            await self._call(request, pb.ListTransactionsReply)
        except REFUSAL_CLASSES[Error.PERMISSION_DENIED]:
            return False
        return True

    async def _pages(self, state: int, since_ms: int, before_ms: int) -> AsyncIterator[list[str]]:
        select = partial(txn_table.old_rows, state=state, since_ms=since_ms, before_ms=before_ms)
        after = ""
        while ids := await self._database.run(partial(select, after=after)):
            yield ids
            after = ids[-1]

    async def _delete(self, state: int, ids: list[str]) -> int:
        if ids and not self._dry_run:
            await self._database.run(partial(txn_table.delete_rows, state=state, ids=ids))
        return len(ids)

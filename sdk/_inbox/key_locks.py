"""A worker's use of the key locks: one row per key, with the highest fencing token that was committed for the key."""

from collections.abc import Generator, Sequence

from tallymq._db.steps import Plain, Rows, Statement, now_ms
from tallymq._inbox.locking import Locking
from tallymq._inbox.session import Session
from tallymq._inbox.sql import key_locks
from tallymq._inbox.watermarks import Watermarks
from tallymq.exceptions import StaleAttempt
from tallymq.types import Message

SCANS_PER_TOKEN = 4
"""How many rows the cleanup scans for each recorded token, while it finds old rows.

Most rows of a page are too young. With one scanned row for each new row, the table would therefore grow for ever. With
four it levels off at a sixth more than KEPT_MS.
"""
OWED_PAGES_MAX = 10
"""Limits the scans that follow one large batch."""


class SplitBatch(Exception):
    """Part of a batch was already handled or is stale, so its messages must be handled singly."""


class KeyLocks:
    """The key locks of one consumer group and topic."""

    def __init__(self, group: str, topic: str) -> None:
        self._group = group
        self._topic = topic
        self._taken = 0
        """The recorded tokens that no scan has answered yet."""
        self._finds_old_rows = True
        self._after: str | None = None
        self.watermarks = Watermarks(group, topic)

    def take(self, dialect: str, messages: Sequence[Message], session: Session | None = None) -> Plain:
        """Lock the keys before the handler runs. Raises StaleAttempt, or SplitBatch for a batch."""
        wanted = _tokens_of(messages)
        self.watermarks.defer(wanted if dialect == "mysql" else ())
        if not wanted:
            return
        if (yield from key_locks.take(dialect, self._group, self._topic, wanted, session)):
            raise self._stale(messages)
        self._count(wanted)

    def take_with_insert(
        self, message: Message, insert: Locking, row_count: int, session: Session, *, may_commit: bool
    ) -> Generator[Statement, Rows, bool]:
        """On PostgreSQL, run `insert` and lock the key at once. Return False for a duplicate. Raises StaleAttempt.

        Args:
            may_commit: Whether the handler may commit by itself, after which no test could stop it.
        """
        wanted = _tokens_of([message])
        locked = yield from key_locks.take_with_insert(self._group, self._topic, wanted[0], insert, row_count, session)
        if locked is None:
            return False
        is_stale = locked.is_stale
        if is_stale or locked.has_watermark:
            self.watermarks.defer(())
        elif self.watermarks.may_defer and not may_commit:
            self.watermarks.defer(wanted)
        else:
            self.watermarks.defer(())
            is_stale = bool((yield from key_locks.below_watermarks(self._group, self._topic, wanted)))
        if is_stale:
            raise self._stale([message])
        self._count(wanted)
        return True

    def _count(self, wanted: Sequence[key_locks.FencingToken]) -> None:
        self._taken = min(self._taken + len(wanted), OWED_PAGES_MAX * key_locks.PAGE)
        if self._after is None:
            # Workers start their cleanup at different keys.
            self._after = wanted[0].name

    def check_watermarks(
        self, dialect: str, messages: Sequence[Message], session: Session, found: Sequence[object]
    ) -> Plain:
        """Do the part of `take` that follows the handler: see `Watermarks.after_handler`. Raises the same errors."""
        if (yield from self.watermarks.after_handler(dialect, session.namespace, found)):
            raise self._stale(messages)

    def _stale(self, messages: Sequence[Message]) -> Exception:
        if len(messages) > 1:
            return SplitBatch()
        message = messages[0]
        return StaleAttempt(
            f"Message {message.id} of {message.topic}, attempt {message.attempt}, came too late: "
            f"group {self._group} has handled a later delivery of its key. Nothing was changed."
        )

    def begin_cleaning(self) -> bool:
        """Return whether a page is due. If so, `clean` must follow."""
        tokens = key_locks.PAGE // SCANS_PER_TOKEN if self._finds_old_rows else key_locks.PAGE
        if self._taken < tokens:
            return False
        self._taken -= tokens
        return True

    def clean(self, dialect: str) -> Plain:
        """Delete the old rows of one page. The next call continues after it and wraps around."""
        before_ms = now_ms() - key_locks.KEPT_MS
        page = yield from key_locks.scan(self._group, self._topic, self._after or "", before_ms)
        # Move on first, so that one locked row cannot stop the cleanup.
        self._after = page.next
        self._finds_old_rows = bool(page.idle)
        yield from key_locks.delete_idle(dialect, self._group, self._topic, page, before_ms)


def _tokens_of(messages: Sequence[Message]) -> list[key_locks.FencingToken]:
    """Return the fencing token of each key. Raises SplitBatch."""
    tokens: dict[int, key_locks.FencingToken] = {}
    for each in messages:
        fencing_token = key_locks.FencingToken(each.queue, each.key_hash, each.attempt_token)
        if fencing_token.token and tokens.setdefault(each.key_hash, fencing_token) != fencing_token:
            # Two messages of a key from different leases: one lease has ended.
            raise SplitBatch
    return list(tokens.values())

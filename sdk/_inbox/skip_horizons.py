"""Keeps a message that the group has passed over from being applied when it returns by itself.

A message that was skipped, purged or filtered has no inbox row. It returns as a copy, or from a restored cluster, and
would then be applied after later messages of its key. The broker tells with each delivery up to when the group has
passed over messages of the queue. The inbox stores that *skip horizon*, because a restore may take it from the cluster.

A horizon is an inbox row whose id has a hash of the topic, the queue and the time. So it needs no grant of its own.
"""

import hashlib
from collections.abc import Generator, Sequence

from tallymq._base.clock import monotonic
from tallymq._db.steps import Rows, Statement, number, text
from tallymq._inbox.dead_letter_rows import Place, RejectedBefore
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.rows import InboxRows
from tallymq.proto.headers import SKIPPED_BEFORE
from tallymq.types import Message

REASON = f"{SKIPPED_BEFORE}: the group has passed over messages of its time, and may have applied later ones of its key"
CACHED_S = 2.0
"""A restore or a failover takes longer, so a reading has every horizon that the former cluster has told."""

_HASH_DIGITS = 15
_QUEUE_DIGITS = 4
_TIME_DIGITS = 13


class SkipHorizons:
    """One worker's view of the skip horizons of its group and topic."""

    def __init__(self, group: str, topic: str) -> None:
        self._group = group
        self._topic = topic
        self._prefix = hashlib.sha256(f"{topic}:skipped".encode()).hexdigest()[:_HASH_DIGITS]
        self._stored_ms: dict[int, int] = {}
        self._expiry = 0.0

    def is_due(self, messages: Sequence[Message]) -> bool:
        """Return whether `exchange` must commit before these messages are handled."""
        return any(
            each.skip_horizon_time_ms > self._stored_ms.get(each.queue, 0)
            or (each.returning_time_ms and monotonic() >= self._expiry)
            for each in messages
        )

    def exchange(self, dialect: str, messages: Sequence[Message]) -> Generator[Statement, Rows, dict[int, int]]:
        """Store the horizons of these messages, and return those of all queues.

        This needs a transaction of its own. In the handler's it would take MySQL's snapshot, and hold up the queue.
        """
        told = {
            f"{self._prefix}{each.queue:0{_QUEUE_DIGITS}}{each.skip_horizon_time_ms:0{_TIME_DIGITS}}": each.queue
            for each in messages
            if each.skip_horizon_time_ms > self._stored_ms.get(each.queue, 0)
        }
        if told:
            rows = [(name, Place(self._topic, queue)) for name, queue in told.items()]
            yield from InboxRows(self._group).insert(dialect, rows)
        found = yield Statement(
            "SELECT queue, MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? "
            "AND message_id BETWEEN ? AND ? GROUP BY queue",
            [self._group, self._prefix.ljust(32, "0"), self._prefix.ljust(32, "9")],
        )
        return {number(queue): int(text(name)[-_TIME_DIGITS:]) for queue, name in found.rows}

    def remember(self, stored_ms: dict[int, int]) -> None:
        """Take the result of an `exchange` that has committed."""
        self._stored_ms = stored_ms
        self._expiry = monotonic() + CACHED_S

    def refuse(self, messages: Sequence[Message]) -> None:
        """Raise RejectedBefore for a message that has returned, or SplitBatch. The messages had no inbox rows."""
        for each in messages:
            if 0 < each.returning_time_ms <= self._stored_ms.get(each.queue, 0):
                raise SplitBatch if len(messages) > 1 else RejectedBefore(REASON)

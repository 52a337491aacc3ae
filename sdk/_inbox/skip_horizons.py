"""Keeps a message that the group has passed over from being applied when it returns by itself.

A message that was skipped, purged or filtered has no inbox row. It returns as a copy, or from a restored cluster, and
would then be applied after later messages of its key. The broker tells with each delivery up to when the group has
passed over messages of the queue. The inbox stores that *skip horizon*, because a restore may take it from the cluster.

A horizon that rises after a restore or a failover spans the lost time too, but the group has not passed over the lost
messages. So each horizon has a *source*, and only those of other sources stop what a shipper sends again.

A horizon is an inbox row, so it needs no grant of its own. Its id has a hash of the topic, and then the queue in 4
digits, the source in 4 and the time in 13.
"""

import hashlib
from collections.abc import Generator, Sequence

from tallymq._base.clock import monotonic
from tallymq._db.steps import Rows, Statement, text
from tallymq._inbox.dead_letter_rows import Place, RejectedBefore
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.rows import InboxRows
from tallymq.proto.headers import SKIPPED_BEFORE
from tallymq.types import Message

REASON = f"{SKIPPED_BEFORE}: the group has passed over messages of its time, and may have applied later ones of its key"
CACHED_S = 2.0
"""A restore or a failover takes longer, so a reading has every horizon that the former cluster has told."""

_HASH_DIGITS = 11
_SELECT = (
    "SELECT MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? AND message_id BETWEEN ? AND ? "
    "GROUP BY SUBSTR(message_id, 1, 19)"
)

type Horizons = dict[int, dict[int, int]]
"""The latest horizon by queue and then by source."""


class SkipHorizons:
    """One worker's view of the skip horizons of its group and topic."""

    def __init__(self, group: str, topic: str) -> None:
        self._group = group
        self._topic = topic
        self._prefix = hashlib.sha256(f"{topic}:skipped".encode()).hexdigest()[:_HASH_DIGITS]
        self._stored: Horizons = {}
        self._expiry = 0.0

    def is_due(self, messages: Sequence[Message]) -> bool:
        """Return whether `exchange` must commit before these messages are handled."""
        return any(
            (each.skip_horizon_time_ms and self._is_news(each))
            or (each.returning_time_ms and monotonic() >= self._expiry)
            for each in messages
        )

    def _is_news(self, message: Message) -> bool:
        return message.skip_horizon_time_ms > self._stored.get(message.queue, {}).get(message.skip_horizon_source, 0)

    def exchange(self, dialect: str, messages: Sequence[Message]) -> Generator[Statement, Rows, Horizons]:
        """Store the horizons of these messages, and return those of all queues.

        This needs a transaction of its own. In the handler's it would take MySQL's snapshot, and hold up the queue.
        """
        told = {
            f"{self._prefix}{each.queue:04}{each.skip_horizon_source:04}{each.skip_horizon_time_ms:013}": each.queue
            for each in messages
            if self._is_news(each)
        }
        if told:
            rows = [(name, Place(self._topic, queue)) for name, queue in told.items()]
            yield from InboxRows(self._group).insert(dialect, rows)
        found = yield Statement(_SELECT, [self._group, self._prefix.ljust(32, "0"), self._prefix.ljust(32, "9")])
        stored: Horizons = {}
        for row in found.rows:
            digits = text(row[0])[_HASH_DIGITS:]
            queue = int(digits[:4])
            source = int(digits[4:8])
            stored.setdefault(queue, {})[source] = int(digits[8:])
        return stored

    def remember(self, stored: Horizons) -> None:
        """Take the result of an `exchange` that has committed."""
        self._stored = stored
        self._expiry = monotonic() + CACHED_S

    def refuse(self, messages: Sequence[Message]) -> None:
        """Raise RejectedBefore for a message that has returned, or SplitBatch. The messages had no inbox rows."""
        if any(each.returning_time_ms and self._is_skipped(each) for each in messages):
            raise SplitBatch if len(messages) > 1 else RejectedBefore(REASON)

    def _is_skipped(self, message: Message) -> bool:
        return any(
            message.returning_time_ms <= horizon_ms
            for source, horizon_ms in self._stored.get(message.queue, {}).items()
            if not (message.may_be_lost and source == message.skip_horizon_source)
        )

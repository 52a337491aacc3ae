"""A worker's use of the key locks: one row per key, with the highest fencing token that was committed for the key."""

from __future__ import annotations

from collections.abc import Sequence

from tallymq._db.steps import Plain, now_ms
from tallymq._inbox.sql import key_locks
from tallymq.exceptions import StaleAttempt
from tallymq.types import Message


class SplitBatch(Exception):
    """Part of a batch was already handled or is stale, so its messages must be handled singly."""


class KeyLocks:
    """The key locks of one consumer group and topic."""

    def __init__(self, group: str, topic: str) -> None:
        self._group = group
        self._topic = topic
        self._taken = 0
        self._after: str | None = None

    def take(self, dialect: str, messages: Sequence[Message]) -> Plain:
        """Lock the keys before the handler runs. Raises StaleAttempt, or SplitBatch for a batch."""
        if not (wanted := _tokens_of(messages)):
            return
        if (yield from key_locks.take(dialect, self._group, self._topic, wanted)):
            raise self._stale(messages)
        self._taken += len(wanted)
        if self._after is None:
            # Workers start their cleanup at different keys.
            self._after = wanted[0].name

    def check_watermarks(self, messages: Sequence[Message]) -> Plain:
        """Do the part of `take` that must follow the handler on MySQL. Raises the same errors."""
        wanted = _tokens_of(messages)
        if wanted and (yield from key_locks.below_watermarks(self._group, self._topic, wanted)):
            raise self._stale(messages)

    def _stale(self, messages: Sequence[Message]) -> Exception:
        if len(messages) > 1:
            return SplitBatch()
        message = messages[0]
        return StaleAttempt(
            f"Message {message.id} of {message.topic}, attempt {message.attempt}, came too late: "
            f"group {self._group} has handled a later delivery of its key. Nothing was changed."
        )

    @property
    def cleaning_is_due(self) -> bool:
        """Whether a page's worth of keys was locked since the last cleanup."""
        return self._taken >= key_locks.PAGE

    def clean(self, dialect: str) -> Plain:
        """Delete the old rows of one page. The next call continues after it and wraps around."""
        self._taken = 0
        self._after = yield from key_locks.clean(
            dialect, self._group, self._topic, self._after or "", now_ms() - key_locks.KEPT_MS
        )


def _tokens_of(messages: Sequence[Message]) -> list[key_locks.FencingToken]:
    """Return the fencing token of each key. Raises SplitBatch."""
    tokens: dict[int, key_locks.FencingToken] = {}
    for each in messages:
        fencing_token = key_locks.FencingToken(each.queue, each.key_hash, each.attempt_token)
        if fencing_token.token and tokens.setdefault(each.key_hash, fencing_token) != fencing_token:
            # Two messages of a key from different leases: one lease has ended.
            raise SplitBatch
    return list(tokens.values())

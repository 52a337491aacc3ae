"""Keeps a message from being applied again after its inbox row was pruned.

A queue's horizon is the time before which inbox rows may have been deleted. For a message older than the horizon, a
missing row does not prove that the message is new.
"""

import logging
from collections.abc import Generator, Sequence
from datetime import datetime
from typing import Protocol

from tallymq._db.steps import Rows, Statement, now_ms
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.sql import pruning
from tallymq.proto.headers import INBOX_PRUNED
from tallymq.types import Reject

log = logging.getLogger("tallymq")

YOUNG_MS = 10_000
"""A message younger than this needs no check, because rows are kept for much longer."""
WARN_MS = 60_000
REASON = f"{INBOX_PRUNED}: it may have been applied before. Only a redrive by its id or this reason applies it"


class Pruned(Reject):
    """The inbox cannot tell whether the message was handled. It becomes a dead letter."""


class Delivered(Protocol):
    """What the check reads of a `Message`."""

    @property
    def id(self) -> str: ...
    @property
    def queue(self) -> int: ...
    @property
    def visible_time(self) -> datetime: ...
    @property
    def replay_epoch(self) -> int: ...
    @property
    def first_copy_time_ms(self) -> int: ...


def time_of(message: Delivered) -> int:
    """Return the message's time, to compare with a horizon.

    A replayed message has inbox rows of its own, so its time is its replay epoch, which is the time of the reset.
    """
    return max(round(message.visible_time.timestamp() * 1000), message.replay_epoch)


class Horizon:
    """One worker's view of how far the inbox of its group and topic was pruned."""

    def __init__(self, group: str, topic: str) -> None:
        self._group = group
        self._topic = topic
        self._before_ms: dict[int, int] = {}
        self._read_ms = self._warned_ms = 0

    def check(
        self, dialect: str, messages: Sequence[Delivered], inserted_ms: int, *, may_restart: bool
    ) -> Generator[Statement, Rows, bool]:
        """Verify that messages without an inbox row are newer than the horizon, and so are really new.

        Call this after an insert that began at `inserted_ms` and found no earlier rows. Raises Pruned, or SplitBatch
        for a batch.

        Return whether the caller must roll back and insert again, this time without `may_restart`. On MySQL, reading
        the horizons takes the snapshot that the handler would then read from. The second insert finds them cached,
        unless it is very slow. Only then are they read with a lock, which keeps a pruner waiting until the handler
        ends.
        """
        has_read = False
        for message in messages:
            time_ms = time_of(message)
            if message.first_copy_time_ms:
                # This message is or may be a copy. The row that matters is that of the first copy.
                time_ms = min(time_ms, max(message.first_copy_time_ms, message.replay_epoch))
            if time_ms > inserted_ms - YOUNG_MS:
                continue
            if not 0 <= now_ms() - self._read_ms < pruning.HORIZON_CACHED_MS and self._read_ms != inserted_ms:
                self._before_ms = yield from pruning.horizons_for_consumer(
                    dialect, self._group, self._topic, avoids_snapshot=not may_restart
                )
                self._read_ms = inserted_ms
                has_read = True
            if time_ms < self._before_ms.get(message.queue, 0):
                if len(messages) > 1:
                    raise SplitBatch
                self._warn(message, inserted_ms)
                raise Pruned(REASON)
        return has_read and may_restart and dialect == "mysql"

    def _warn(self, message: Delivered, time_ms: int) -> None:
        if time_ms >= self._warned_ms + WARN_MS:
            self._warned_ms = time_ms
            log.warning(
                "Group %s got messages of %s, such as %s, from before its inbox was pruned. They may have been "
                'applied, so they become dead letters with the reason "inbox pruned"',
                self._group,
                self._topic,
                message.id,
            )

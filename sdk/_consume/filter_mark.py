"""Keeps a record of the group's filter in the inbox, so that the broker can tell if a restore has lost that filter.

A *filter mark* is 24 hex digits from the broker. Its row belongs to no group, so no pruner and no check for a rename
reads it. The row's id is a hash of the group and the topic, and then the mark.
"""

import asyncio
import hashlib
import logging

from tallymq._base.tasks import end_tasks
from tallymq._consume.inbox_identity import LOOK_S_MAX
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.tables import is_inbox_closed
from tallymq._inbox import prefixed_rows
from tallymq.proto.headers import UNREAD_FILTER_MARK

log = logging.getLogger("tallymq")

_HASH_DIGITS = 8


class FilterMark:
    """The filter mark of one consumer. Use it only on the engine's loop."""

    def __init__(self, spec: ConsumerSpec, sql: BackgroundSql, *, can_be_lost: bool) -> None:
        self._group = spec.group
        self._sql = sql
        self._prefix = hashlib.sha256(f"{spec.group} {spec.topic}:filter".encode()).hexdigest()[:_HASH_DIGITS]
        self._can_be_lost = can_be_lost
        self._stored = None if can_be_lost else ""
        """The highest mark in the inbox, or None until that has been read."""
        self._told = ""
        self._exchanging: asyncio.Task[None] | None = None

    @property
    def value(self) -> str:
        """What the consumer states."""
        return UNREAD_FILTER_MARK if self._stored is None else max(self._stored, self._told)

    def learn(self, mark: str) -> None:
        """Take the mark of a reply."""
        if self._can_be_lost:
            self._told = max(self._told, mark)

    async def exchange(self) -> None:
        """Read or store the mark if that is due. After LOOK_S_MAX, this goes on in the background."""
        if self._stored != self.value:
            if self._exchanging is None or self._exchanging.done():
                self._exchanging = asyncio.create_task(self._exchange(self._told))
            await asyncio.wait([self._exchanging], timeout=LOOK_S_MAX)

    async def _exchange(self, told: str) -> None:
        try:
            if self._stored is None:
                self._stored = await self._sql.run_in_time(
                    lambda _: prefixed_rows.highest("", self._prefix, digit_max="f")
                )
            if told > self._stored:
                await self._sql.run_in_time(lambda dialect: prefixed_rows.insert(dialect, "", "", self._prefix + told))
                self._stored = told
        except Exception as error:  # noqa: BLE001 - after any driver error, the next claim tries again
            level = logging.WARNING if told else logging.INFO
            log.log(level, "The inbox cannot record the filter of group %s: %s", self._group, type(error).__name__)
            if self._stored is None and is_inbox_closed(error):
                self._stored = ""

    async def close(self) -> None:
        """Stop an exchange."""
        await end_tasks([self._exchanging] if self._exchanging else [])

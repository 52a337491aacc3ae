"""What one worker knows of the turns of keys in its consumer's database: it takes them, and lets old ones go."""

from __future__ import annotations

from collections.abc import Sequence

from tallymq.databases import turns
from tallymq.databases.steps import Plain, now_ms
from tallymq.exceptions import StaleAttempt
from tallymq.types import Message


class NotTogether(Exception):
    """Some of several messages were done before, by the inbox, or came too late: they are to be handled each alone."""


class Turns:
    """Of one worker's consumer group and topic."""

    def __init__(self, group: str, topic: str) -> None:
        self._group = group
        self._topic = topic
        self._taken = 0
        self._after: str | None = None

    def take(self, dialect: str, messages: Sequence[Message]) -> Plain:
        """In the handler's transaction, before the handler. Raises StaleAttempt, or NotTogether of several messages."""
        wanted: dict[int, turns.Turn] = {}
        for each in messages:
            turn = turns.Turn(each.queue, each.key_hash, each.attempt_token)
            if turn.token and wanted.setdefault(each.key_hash, turn) != turn:
                # Two of a key, of two leases: one of them has ended.
                raise NotTogether
        if not wanted:
            return
        late = yield from turns.take(dialect, self._group, self._topic, list(wanted.values()))
        if late and len(messages) > 1:
            raise NotTogether
        if late:
            message = messages[0]
            raise StaleAttempt(
                f"Message {message.id} of {message.topic}, attempt {message.attempt}, came too late: "
                f"group {self._group} has handled a later delivery of its key. Nothing was changed."
            )
        self._taken += len(wanted)
        if self._after is None:
            # Workers begin anywhere, each somewhere else.
            self._after = next(iter(wanted.values())).name

    @property
    def cleaning_is_due(self) -> bool:
        """Whether as many turns were taken as are looked at in one go."""
        return self._taken >= turns.PAGE

    def clean(self, dialect: str) -> Plain:
        """In a transaction: let old rows go, of one page; the next goes on there, and around."""
        self._taken = 0
        self._after = yield from turns.clean(
            dialect, self._group, self._topic, self._after or "", now_ms() - turns.KEPT_MS
        )

"""Remembers which leaders have told a principal to wait, so that its next batch can be refused before it is encoded."""

from __future__ import annotations

import math
from collections.abc import Iterable
from time import monotonic
from typing import NamedTuple

from tallymq.service.core.bounded import Bounded
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.shares.refusals import with_retry_time

WAITS_MAX = 10_000
_LASTING = frozenset({Error.QUOTA_EXCEEDED, Error.TOPIC_THROTTLED, Error.TOPIC_PAUSED})
"""The errors that a leader gives to every new frame until their retry time. It sheds only a part of the frames."""


class _Key(NamedTuple):
    principal: str
    topic: str
    is_prepare: bool
    """The quota on transactions in doubt lets publishes pass."""
    leader: str
    """Each node has its own share of a rate."""


class _Wait(NamedTuple):
    until_s: float
    error: Refused


class KnownWaits:
    """The latest refusals of the frames that this server has sent."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._waits = Bounded[_Key, _Wait](WAITS_MAX)

    def note(self, principal: str, shard: int, error: Refused, *, is_prepare: bool) -> None:
        """Take note of the error with which a shard's leader has answered a frame."""
        if error.name in _LASTING and error.topic:
            key = _Key(principal, error.topic, is_prepare, self._directory.leader(shard))
            # A copy, because the error's traceback holds the frame.
            self._waits.put(key, _Wait(monotonic() + error.retry_after_ms / 1_000, error.amended()))

    def check(self, principal: str, topics: Iterable[str], *, is_prepare: bool) -> None:
        """Raise Refused if every leader of these topics would, with the retry time of the first that will not."""
        now_s = monotonic()
        waits = []
        for name in topics:
            if (topic := self._directory.topic(name)) is None:
                return
            for leader in {self._directory.leader(shard) for shard in set(topic.queue_shards)}:
                wait = self._waits.get(_Key(principal, name, is_prepare, leader))
                if wait is None or wait.until_s <= now_s:
                    return
                waits.append(wait)
        if waits:
            first = min(waits, key=lambda wait: wait.until_s)
            raise with_retry_time(first.error, math.ceil((first.until_s - now_s) * 1_000))

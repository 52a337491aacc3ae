"""The retained messages whose publishes are in progress. Only the metadata shard's leader has them, in memory.

A message is retained after its publish has succeeded. A new subscriber whose position is just behind that publish would
miss both, so its read of the retained messages waits for the reservations that exist by then.
"""

import asyncio
from collections import Counter
from typing import NamedTuple

from tallymq.service.core.errors import Error, Refused

LIFETIME_S = 5.0
"""A reservation ends by itself after this long, because its server may have died."""
TOPIC_RESERVATIONS_MAX = 20_000
TAKEOVER_S = 2.0
"""How long a new leader holds reads, so that the publishes that its predecessor knew of can finish."""


class _Reservation(NamedTuple):
    name: str
    size: int
    ended: asyncio.Event
    timer: asyncio.TimerHandle


class Reservations:
    """Each has a random token, which its publisher chooses."""

    def __init__(self) -> None:
        self.reserved_bytes = Counter[str]()
        """By topic."""
        self._by_topic: dict[str, dict[int, _Reservation]] = {}
        self._held_until_s = 0.0

    def begin(self, topic: str, token: int, name: str, size: int) -> None:
        """Add a reservation whose token is not in use. Raises Refused OVERLOADED."""
        known = self._by_topic.setdefault(topic, {})
        if len(known) >= TOPIC_RESERVATIONS_MAX:
            raise Refused(Error.OVERLOADED, f"{len(known):,} retained messages of {topic} are being published")
        timer = asyncio.get_running_loop().call_later(LIFETIME_S, self.end, topic, token)
        known[token] = _Reservation(name, size, asyncio.Event(), timer)
        self.reserved_bytes[topic] += size

    def end(self, topic: str, token: int) -> None:
        """Remove a reservation, if it exists."""
        known = self._by_topic.get(topic, {})
        if (found := known.pop(token, None)) is not None:
            found.timer.cancel()
            found.ended.set()
            self.reserved_bytes[topic] -= found.size
            if not known:
                del self._by_topic[topic], self.reserved_bytes[topic]

    def took_over(self) -> None:
        """Note that this node has replaced another leader."""
        self._held_until_s = asyncio.get_running_loop().time() + TAKEOVER_S

    async def wait(self, topic: str, prefix: str) -> None:
        """Wait for the present reservations of names with a prefix."""
        for ended in [each.ended for each in self._by_topic.get(topic, {}).values() if each.name.startswith(prefix)]:
            await ended.wait()
        if (left_s := self._held_until_s - asyncio.get_running_loop().time()) > 0:
            await asyncio.sleep(left_s)

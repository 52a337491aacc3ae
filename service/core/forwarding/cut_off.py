"""Keeps polls from leaving out, in silence, the shards whose leader this server is cut off from.

Another server may reach those shards, and clients try another one after NOT_LEADER. But to refuse every poll would also
strand the shards that this server does reach. So a group gets the error now and then, and instead of an empty answer.
The first errors come quickly, because a balancer may send the client to this server again.
A shard without any leader causes no error here: no other server could serve it, and health names it.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Collection
from dataclasses import dataclass

from tallymq.service.core.errors import Error, Refused, shards_text
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.forwarding.router import KNOWN_CUT_OFF_S

SERVING_S = 5.0
"""The longest time for which a group's polls are served from the other shards between two errors."""
SERVING_SHARE = 0.25
"""Up to that limit, they are served for this share of the time for which the group has kept coming back."""
LEFT_S = 10.0
"""A group that has not polled for this long had found another server. Clients retry sooner."""
GROUPS_MAX = 16_384
"""How many pairs of a group and a topic are remembered. A forgotten one gets its next error early."""


class CutOff(Refused):
    """The error that names the shards which a poll cannot reach."""

    def __init__(self, shards: Collection[int]) -> None:
        detail = f"this server is cut off from the leader of shard {shards_text(shards)}; poll another server"
        super().__init__(Error.NOT_LEADER, detail)


@dataclass
class _Stay:
    """The time that the consumers of a group and a topic spend at this server while it lacks a shard."""

    began_s: float
    polled_s: float
    due_s: float | None
    """When the group gets its next error; None from an error until the next poll."""


class CutOffShards:
    """Decides when the polls of one server fail."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._stays = OrderedDict[tuple[str, str], _Stay]()

    def check(self, group: str, topic: str, shards: Collection[int]) -> CutOff | None:
        """Return the error that replaces an empty answer, if there is one. Raise it when the group's turn has come."""
        key = group, topic
        cut_off = self._directory.cut_off_shards(shards)
        if not cut_off:
            self._stays.pop(key, None)
            return None
        now_s = asyncio.get_running_loop().time()
        stay = self._stays.get(key)
        if stay is None or now_s - stay.polled_s > LEFT_S:
            stay = self._stays[key] = _Stay(began_s=now_s, polled_s=now_s, due_s=now_s)
            if len(self._stays) > GROUPS_MAX:
                self._stays.popitem(last=False)
        stay.polled_s = now_s
        if stay.due_s is None:
            # The period begins only now, so that the poll after an error is served however late it comes.
            has_other_shards = any(shard not in cut_off for shard in shards)
            serving_s = SERVING_SHARE * (now_s - stay.began_s) if has_other_shards else 0
            stay.due_s = now_s + min(max(serving_s, KNOWN_CUT_OFF_S), SERVING_S)
        elif stay.due_s <= now_s:
            stay.due_s = None
            raise CutOff(cut_off)
        return CutOff(cut_off)

"""Keeps polls from leaving out, in silence, the shards whose leader this server is cut off from.

Another server may reach those shards, and clients try another one after NOT_LEADER. But to refuse every poll would also
strand the shards that this server does reach. So a group gets the error now and then, and instead of an empty answer.
A shard without any leader causes no error here: no other server could serve it, and health names it.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Collection

from tallymq.service.core.errors import Error, Refused, shards_text
from tallymq.service.core.forwarding.directory import Directory

SERVING_S = 5.0
"""How long a group's polls are served from the other shards between two errors."""
GROUPS_MAX = 16_384
"""How many pairs of a group and a topic are remembered. A forgotten one gets its next error early."""


class CutOff(Refused):
    """The error that names the shards which a poll cannot reach."""

    def __init__(self, shards: Collection[int]) -> None:
        detail = f"this server is cut off from the leader of shard {shards_text(shards)}; poll another server"
        super().__init__(Error.NOT_LEADER, detail)


class CutOffShards:
    """Decides when the polls of one server fail."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._due_s = OrderedDict[tuple[str, str], float | None]()
        """When each group and topic gets its next error; None from an error until the next poll."""

    def check(self, group: str, topic: str, shards: Collection[int]) -> CutOff | None:
        """Return the error that replaces an empty answer, if there is one. Raise it when the group's turn has come."""
        key = group, topic
        cut_off = self._directory.cut_off_shards(shards)
        if not cut_off:
            self._due_s.pop(key, None)
            return None
        now_s = asyncio.get_running_loop().time()
        due_s = self._due_s.get(key, now_s)
        if due_s is None:
            # The period begins only now, so that the poll after an error is served however late it comes.
            self._due_s[key] = now_s + SERVING_S
        elif due_s <= now_s:
            self._due_s[key] = None
            if len(self._due_s) > GROUPS_MAX:
                self._due_s.popitem(last=False)
            raise CutOff(cut_off)
        return CutOff(cut_off)

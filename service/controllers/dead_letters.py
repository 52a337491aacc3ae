"""Expires dead letters, warns before that, and compacts those that outlive their topic's retention.

Each shard's leader scans its dead letters periodically. The state machine knows no retention time: the leader names the
offsets to delete.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import structlog

from tallymq.service.controllers.dead_letter_compaction import compact
from tallymq.service.controllers.dead_letter_counts import SHOWN_MAX
from tallymq.service.core.admin.groups.handlers import DROPPED_AT_ONCE
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import POSITIONS_AT_ONCE
from tallymq.service.observability.metrics import Samples
from tallymq.txn.consumption.group_options import dead_letters_kept_ms, expires_after_ms
from tallymq.txn.model.answers import GroupInfo, GroupPosition
from tallymq.txn.model.commands import DiscardDeadLetters
from tallymq.txn.model.outcomes import DeadLettersRemoved
from tallymq.txn.model.state import DeadState
from tallymq.txn.queries import dead_letters, lookup

INTERVAL_MS = 300_000
"""Interval between scans. It can be long, because dead letters are kept for days."""
WARNING_MS = 3 * 86_400_000
"""A dead letter counts as expiring for this long before it is deleted."""
PAGE = 256
NEVER_MS = 1 << 63

log = structlog.get_logger("tallymq.service.controllers.dead_letters")


@dataclass
class Expiry:
    """What the shards of a node share. `kept_ms` is the cluster's setting, where 0 means for ever."""

    kept_ms: int
    expired: int = 0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """All shards are due at the same times, so they read in turn."""

    def due_ms(self, dead: DeadState, group_kept_ms: int) -> int:
        """Return when dead letters expire."""
        kept_ms = group_kept_ms or self.kept_ms
        return dead.time_ms + kept_ms if kept_ms else NEVER_MS

    def note(self, count: int, group: str, **details: object) -> None:
        """Log and count dead letters that were deleted for their age, or with an expired group."""
        if count:
            self.expired += count
            log.warning("dead letters expired and were deleted", group=group, count=count, **details)


class ShardDeadLetters:
    """Scans one shard while this node leads it."""

    def __init__(self, cluster: Cluster, shard: Shard, expiry: Expiry) -> None:
        self._cluster = cluster
        self._shard = shard
        self._expiry = expiry
        self._after = b""
        self._found: dict[GroupPosition, int] = {}
        self._expiring: dict[GroupPosition, int] = {}
        self.alarm = Alarm(lambda: shard.clock_ms, self._scan, log.bind(work="dead letters", shard=shard.number))

    @property
    def expiring(self) -> Mapping[GroupPosition, int]:
        """The dead letters that expire within `WARNING_MS`, as of the last scan."""
        return self._expiring if self._shard.is_leader else {}

    async def _scan(self) -> None:
        """Scan all group positions. After an error the next scan resumes from the same page."""
        after: bytes | None = self._after
        while after is not None and self._shard.is_leader:
            self._after = after
            await self._take_turn()
            positions, after = dead_letters.positions(self._shard.view, after, POSITIONS_AT_ONCE)
            for position in positions:
                if expiring := await self._visit(position):
                    self._found[position] = expiring
        self._after, self._expiring, self._found = b"", self._found, {}
        self.alarm.set_due(self._shard.clock_ms + INTERVAL_MS)

    async def _take_turn(self) -> None:
        async with self._expiry.lock:
            await asyncio.sleep(0)

    async def _visit(self, position: GroupPosition) -> int:
        """Expire or compact the dead letters of one group on one queue. Return how many will expire soon."""
        shard, start, expiring = self._shard, 0, 0
        while shard.is_leader and (page := dead_letters.stored(shard.view, position, start, PAGE)):
            group, now_ms = lookup.group(shard.view, position.group), shard.clock_ms
            assert group is not None, "`stored` finds nothing of a deleted group"
            kept_ms, expired, kept = dead_letters_kept_ms(group, position.topic), list[int](), list[DeadState]()
            is_abandoned = self._is_abandoned(group, now_ms)
            for dead in page:
                due_ms, offsets = self._expiry.due_ms(dead, kept_ms), dead_letters.offsets_of(dead)
                if due_ms <= now_ms and dead.time_ms <= shard.clock.cutoff_ms(due_ms - dead.time_ms):
                    expired += offsets
                else:
                    kept.append(dead)
                    expiring += len(offsets) if is_abandoned or due_ms <= now_ms + WARNING_MS else 0
                start = offsets[-1] + 1
            await self._expire(position, expired)
            await self._compact(position, kept)
            await self._take_turn()
        return expiring

    def _is_abandoned(self, group: GroupInfo, now_ms: int) -> bool:
        """Return whether a group will soon expire and take its dead letters with it.

        A group in use always has about its whole lifetime left, which may be less than `WARNING_MS`.
        """
        lifetime_ms = expires_after_ms(group)
        left_ms = lookup.kept_until_ms(self._cluster.metadata.view, group.name) - now_ms
        return lifetime_ms > 0 and left_ms <= min(WARNING_MS, lifetime_ms // 2)

    async def _expire(self, position: GroupPosition, offsets: Sequence[int]) -> None:
        """Delete dead letters.

        There may be millions and no client waits, so pause after each command for as long as it took.
        """
        group, topic, queue = position.group, position.topic, position.queue
        for start in range(0, len(offsets), DROPPED_AT_ONCE):
            began_s, part = asyncio.get_running_loop().time(), tuple(offsets[start : start + DROPPED_AT_ONCE])
            result = await self._cluster.ask(
                self._shard, DiscardDeadLetters(group, topic, position.topic_id, queue, part)
            )
            # The command is rejected if the group or topic is being deleted, which also deletes its dead letters.
            if isinstance(result, DeadLettersRemoved):
                self._expiry.note(result.count, group, topic=topic, queue=queue, offsets=f"{part[0]}-{part[-1]}")
            await asyncio.sleep(asyncio.get_running_loop().time() - began_s)

    async def _compact(self, position: GroupPosition, kept: Sequence[DeadState]) -> None:
        """A full disk or a damaged body must not stop the expiry of other dead letters. The next scan tries again."""
        try:
            await compact(self._cluster, self._shard, position, kept)
        except Refused as refused:
            log.info("cannot compact dead letters yet", group=position.group, topic=position.topic, error=refused.name)


def expiring_samples(shards: Mapping[int, ShardDeadLetters]) -> Samples:
    """Return the largest counts of dead letters that expire soon, by group and topic."""
    counts = Counter[tuple[str, str]]()
    for shard in shards.values():
        for position, count in shard.expiring.items():
            counts[position.group, position.topic] += count
    return [({"group": group, "topic": topic}, count) for (group, topic), count in counts.most_common(SHOWN_MAX)]

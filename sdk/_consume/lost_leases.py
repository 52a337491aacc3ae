"""Finds out why a consumer lost leases, and logs each cause once instead of once per message."""

import asyncio
import logging
import math

from tallymq._consume.spec import ConsumerSpec
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import ADMIN
from tallymq.exceptions import TallyError
from tallymq.proto import admin_pb2

log = logging.getLogger("tallymq")

ASK_S = 2.0
WARN_EVERY_S = 60.0
MARGIN_S = 5.0
"""A lost lease is noticed within one lease time of its cause. This margin allows for a reset to reach the shards, and
for load.
"""

BLOCKED = (
    "The client could not extend the lease, because its event loop was blocked (by an async handler, for example) or "
    "the process was paused. The message is delivered again."
)
UNREACHABLE = (
    "The client could not extend or settle the lease in time, because the shard's leader was unreachable or slow. The "
    "message is delivered again."
)
ENDED = (
    "The client was not late, so the broker ended the lease: an earlier message of the key was given back, the topic "
    "was deleted or purged, the broker's clock jumped, or an operator reset the group or restored the cluster."
)


class LostLeases:
    """Explains the lost leases of one consumer. Use it only on the engine's loop."""

    def __init__(self, cluster: ClusterAccess, spec: ConsumerSpec) -> None:
        self._cluster = cluster
        self._spec = spec
        self._lease_s = spec.lease_ms / 1_000
        self._delay_times = dict.fromkeys((BLOCKED, UNREACHABLE), -math.inf)
        """When each kind of delay last ended, in loop time."""
        self._warned_times: dict[str, float] = {}
        self._warned_reset_ms = 0
        self._warning: asyncio.Task[None] | None = None

    async def watch_loop(self) -> None:
        """Record when the event loop was blocked, until cancelled.

        An extension has at least a quarter of the lease to spare, so only a block of about that length can lose a
        lease.
        """
        pause_s, now = self._lease_s / 8, self._cluster.loop.time
        while True:
            began = now()
            await asyncio.sleep(pause_s)
            if now() - began >= 2 * pause_s:
                self._delay_times[BLOCKED] = now()

    def call_took(self, duration_s: float) -> None:
        """Record how long a call about leases has taken so far, with its retries."""
        if duration_s >= self._lease_s / 4:
            self._delay_times[UNREACHABLE] = self._cluster.loop.time()

    def note(self, queue: int, offset: int) -> None:
        """Report a message that reached its handler although its lease was lost."""
        if self._warning is None or self._warning.done():
            self._warning = asyncio.create_task(self._warn(queue, offset))

    async def close(self) -> None:
        """Wait for a warning that is being prepared."""
        if self._warning is not None:
            await self._warning

    async def _warn(self, queue: int, offset: int) -> None:
        now, recent_s = self._cluster.loop.time(), self._lease_s + MARGIN_S
        if (reset := await self._recent_reset(recent_s)) is not None:
            if reset.time_ms == self._warned_reset_ms:
                return
            self._warned_reset_ms = reset.time_ms
            cause = f"The group was reset to {reset.to}, which ended all its leases on the topic."
        else:
            cause = next((each for each, time in self._delay_times.items() if time >= now - recent_s), ENDED)
            if now < self._warned_times.get(cause, -math.inf) + WARN_EVERY_S:
                return
            self._warned_times[cause] = now
        log.warning(
            "A message of %s, group %s, was handled after it had lost its lease (queue %d, offset %d), and others may "
            "have been too. %s",
            self._spec.topic,
            self._spec.group,
            queue,
            offset,
            cause,
        )

    async def _recent_reset(self, recent_s: float) -> admin_pb2.GroupReset | None:
        """Return the group's latest reset on the topic in the last `recent_s`, or None, also if the call fails."""
        request = admin_pb2.GetGroupRequest(name=self._spec.group)
        try:
            reply = await self._cluster.call(ADMIN + "GetGroup", request, admin_pb2.GetGroupReply, ASK_S)
        except TallyError:
            return None
        since_ms = reply.time_ms - 1_000 * recent_s
        resets = reversed(reply.group.resets)
        return next((each for each in resets if each.topic == self._spec.topic and each.time_ms >= since_ms), None)

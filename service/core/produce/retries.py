"""Lets a leader recognize the retry of a request id before it proposes anything.

Clients retry when a shard is slow, so a command for each retry would slow it further. The state machine still
deduplicates whatever is proposed: missing a retry here costs a command, and never stores a message twice.
"""

import asyncio

from tallymq.proto.broker_logic.model import Frame
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.model.outcomes import Result
from tallymq.txn.queries.requests import is_known

_Key = tuple[int, str, str]
"""A shard, a principal and a request id."""


class Retries:
    """Knows the request ids of this node's proposals in flight. The shards' queues limit their number."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._in_flight: dict[_Key, asyncio.Future[Result]] = {}

    def proposed(self, shard: Shard, principal: str, frame: Frame, proposal: asyncio.Future[Result]) -> None:
        """Remember a frame's request ids until its proposal has ended."""
        keys = _keys(shard, principal, frame)
        self._in_flight.update(dict.fromkeys(keys, proposal))

        def forget(_: object) -> None:
            for key in keys:
                if self._in_flight.get(key) is proposal:
                    del self._in_flight[key]

        proposal.add_done_callback(forget)

    async def wait_for_original(self, shard: Shard, principal: str, frame: Frame) -> bool:
        """Return whether the frame is a retry that the shard's view can answer now. Raises Refused NOT_LEADER."""
        key, *others = _keys(shard, principal, frame)
        if others:
            # One command serves them all. If it is rejected for a retry, each of them comes again alone.
            return False
        if (original := self._in_flight.get(key)) is not None:
            await asyncio.wait([original])
        _, _, request_id = key
        if not is_known(shard.view, principal, request_id):
            return False
        # A new or deposed leader may not know that the transaction was rolled back.
        await self._cluster.catch_up(shard)
        return True


def _keys(shard: Shard, principal: str, frame: Frame) -> list[_Key]:
    requests = frame.record_requests if frame.request is None else [frame.request]
    return [(shard.number, principal, each.id) for each in requests]

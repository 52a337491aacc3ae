"""Erase deleted messages from the files of all nodes. The leader of the metadata shard asks every node.

An erasure is only an id. A node that does not know the id applies all that is committed by then, and erases. So a
repeated call reports the progress, and takes in the nodes that were down or have restarted.
"""

import asyncio
import secrets
import time
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from tallymq.proto.broker_logic.validation import check_text
from tallymq.raftlog.maintenance.erasure import ErasureStatus
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.current_change import current
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import group_pages_of, has_group_remnants
from tallymq.service.core.survey import CallsAt
from tallymq.service.core.upgrade import require_version
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import MACHINE_VERSION_MIN
from tallymq.txn.mqtt import retained
from tallymq.txn.queries import lookup

ID_BYTES_MAX = 64
IDS_MAX = 64
"""The erasures that a node remembers. Its latest run covers them all."""
PAGE = 200
TRIM_WAIT_S = 1.0
ANSWER_S_MAX = 3.0


class Retention(Protocol):
    """The retention controller of one shard."""

    async def scan_after(self, time_s: float, wait_s: float) -> bool:
        """Have all queues trimmed after a monotonic time. Return whether that is done within `wait_s`."""


@dataclass(frozen=True)
class Erasure:
    """An erasure, and the progress of each node."""

    id: str
    nodes: dict[str, ErasureStatus]


class ErasureAdmin:
    """The use case, and the calls between nodes that it makes."""

    def __init__(self, cluster: Cluster, calls_at: CallsAt, retention: Mapping[int, Retention]) -> None:
        self._cluster = cluster
        self._calls_at = calls_at
        self._retention = retention
        # When each erasure first asked this node for a read index.
        self._asked_s: dict[str, float] = {}
        self._ids = deque[str](maxlen=IDS_MAX)

    async def erase_deleted(self, principal: Principal, erasure_id: str = "") -> Erasure:
        """Begin an erasure, or continue the one with this id."""
        check_text(erasure_id, 0, ID_BYTES_MAX, "erasure_id")
        # The list of nodes and shards must be current.
        await self._cluster.catch_up(self._cluster.metadata)
        erasure_id = erasure_id or secrets.token_hex(8)
        found = await self._ask_nodes(erasure_id, [])
        if None in found.values():
            await self._require_no_deletion()
            shards = self._cluster.shards.values()
            answers = await asyncio.gather(*[self._ask_leader(shard, erasure_id) for shard in shards])
            indexes = [index for index in answers if index is not None]
            if None in answers:
                trimming = ErasureStatus(waits_for="retention to trim the expired messages")
                return Erasure(erasure_id, {node: status or trimming for node, status in found.items()})
            if (change := current.get()) is not None:
                await change.before_local()
            found = await self._ask_nodes(erasure_id, indexes)
        return Erasure(erasure_id, {node: status or ErasureStatus() for node, status in found.items()})

    async def read_index(self, shard: int, erasure_id: str) -> int | None:
        """On a leader: return an index that includes every acknowledged deletion, and the version for erasures.

        Return None while retention is still trimming what had expired when this erasure first asked.
        """
        led = self._cluster.shards.get(shard)
        if led is None:
            raise Refused(Error.METADATA_BEHIND, f"shard {shard}")
        # Stored data: the log can be rewritten only once a shard of an older release has left its format.
        await require_version(self._cluster, led, MACHINE_VERSION_MIN)
        await self._cluster.catch_up(led)
        asked_s = self._asked_s.setdefault(erasure_id, time.monotonic())
        if len(self._asked_s) > IDS_MAX:
            del self._asked_s[next(iter(self._asked_s))]
        return led.applied_index if await self._retention[shard].scan_after(asked_s, TRIM_WAIT_S) else None

    async def erase_locally(self, erasure_id: str, indexes: list[int]) -> ErasureStatus | None:
        """Return this node's progress, or None for an unknown id. Given each shard's read index, begin it instead."""
        eraser = self._cluster.host.eraser
        if erasure_id not in self._ids:
            if not indexes:
                return None
            self._ids.append(erasure_id)
            eraser.request(indexes, lambda shard: self._cluster.holds(self._cluster.shards[shard]))
        return eraser.progress()

    async def _require_no_deletion(self) -> None:
        """Raise Refused while a deleted topic or group still has messages, which an erasure would keep."""
        view = self._cluster.metadata.view
        after = ""
        while topics := lookup.topics(view, after, PAGE):
            if deleting := [topic.name for topic in topics if topic.deleting]:
                raise Refused(Error.METADATA_BEHIND, f"topic {deleting[0]} is still being deleted")
            after = topics[-1].name
            await self._cluster.query_slice.pause()
        if retained.deleted_topic(reading(view)):
            raise Refused(Error.METADATA_BEHIND, "the retained messages of a topic are still being deleted")
        shards = list(self._cluster.shards.values())
        async for groups in group_pages_of(self._cluster, self._cluster.metadata):
            for group in groups:
                if group.deletion and any((await self._cluster.query_all(has_group_remnants, shards, group)).values()):
                    raise Refused(Error.METADATA_BEHIND, f"group {group.name} is still being deleted")

    async def _ask_leader(self, shard: Shard, erasure_id: str) -> int | None:
        if not shard.leader:
            raise self._cluster.not_leader(shard)
        call = self._calls_at(shard.leader, ANSWER_S_MAX)
        index: int | None = await call(ErasureAdmin.read_index, shard.number, erasure_id)
        return index

    async def _ask_nodes(self, erasure_id: str, indexes: list[int]) -> dict[str, ErasureStatus | None]:
        async def ask(node: str) -> ErasureStatus | None:
            status: ErasureStatus | None = ErasureStatus(waits_for="the node to answer")
            with suppress(Refused):
                status = await self._calls_at(node, ANSWER_S_MAX)(ErasureAdmin.erase_locally, erasure_id, indexes)
            return status

        nodes = sorted({self._cluster.node, *(each.node for each in self._cluster.nodes)})
        return dict(zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True))

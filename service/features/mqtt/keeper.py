"""On the metadata shard's leader: ends the MQTT connections of dead servers, publishes wills, and expires state."""

import asyncio
from time import monotonic

import structlog
from msgspec import DecodeError, msgpack

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.api import Core
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.leftovers import Leftovers
from tallymq.service.features.mqtt.model import Publication
from tallymq.service.features.mqtt.publisher import Publisher
from tallymq.service.features.mqtt.store import MqttStore, StoredWill
from tallymq.txn.model import jumps
from tallymq.txn.model.commands import DropMqttServer, SweepMqtt
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.keys import end_of
from tallymq.txn.model.state import Mark
from tallymq.txn.mqtt import layout, retained

SILENT_S_MAX = 15.0
"""A server that has not polled for this long counts as dead."""
TICK_MS = 500
STEP = 128
"""Sessions or retained messages per command."""
SERVERS_MAX = 4_096
WILLS_IN_FLIGHT_MAX = 512
WILL_RETRY_MS = 600_000
"""A will is dropped if it still fails this long after it was due."""

log = structlog.get_logger("tallymq.service.features.mqtt.keeper")


class MqttKeeper:
    """Works while its node leads shard 0, and sleeps while there is no MQTT state."""

    def __init__(self, cluster: Cluster, store: MqttStore, core: Core) -> None:
        self._cluster = cluster
        self._store = store
        self._publisher = Publisher(core, waits=False)
        self._alarm = Alarm(lambda: cluster.metadata.clock_ms, self._work, log)
        self._leftovers = Alarm(lambda: cluster.metadata.clock_ms, Leftovers(cluster).delete, log)
        self._tasks = Tasks(lambda error: log.error("publishing a will failed", exc_info=error))
        self._term = 0
        self._may_have_deleted_topic = True
        self._wills: dict[bytes, bool] = {}
        """The keys of the wills in flight, each with whether it is done."""
        self._wills_cursor = layout.DUE_WILLS
        store.on_change = self._alarm.ring

    def start(self) -> None:
        """Start the background work."""
        self._alarm.start()
        self._leftovers.start()

    def stop(self) -> None:
        """Stop the background work."""
        self._alarm.stop()
        self._leftovers.stop()
        self._tasks.cancel()

    def wake(self, shard: int, /) -> None:
        """React to a change of the metadata or of its leader."""
        if shard == METADATA_SHARD:
            self._store.metadata_changed()
            self._may_have_deleted_topic = True
            self._alarm.ring()
            self._leftovers.ring()

    async def _work(self) -> None:
        shard = self._cluster.metadata
        if not shard.is_leader:
            return
        if shard.term != self._term:
            # The servers have polled another leader meanwhile.
            self._term = shard.term
            self._store.seen_s.clear()
        await self._drop_dead_servers()
        await self._sweep()
        draft = self._draft()
        if free := WILLS_IN_FLIGHT_MAX - len(self._wills):
            self._start_wills(draft, free)
        for index in (layout.EXPIRIES, layout.DUE_WILLS):
            if due_ms := layout.next_due_ms(draft, index):
                self._alarm.set_due(due_ms if due_ms > shard.clock_ms else shard.clock_ms + TICK_MS)

    def _draft(self) -> Draft:
        return reading(self._cluster.metadata.view)

    async def _drop_dead_servers(self) -> None:
        shard, seen_s = self._cluster.metadata, self._store.seen_s
        for key, _ in self._draft().range(layout.SERVERS, end_of(layout.SERVERS), SERVERS_MAX, layout.Server):
            server = layout.last_number(key)
            self._alarm.set_due(shard.clock_ms + TICK_MS)
            if monotonic() - seen_s.setdefault(server, monotonic()) > SILENT_S_MAX:
                await self._cluster.require(shard, DropMqttServer(server, STEP))
                self._alarm.ring()
                if shard.view.get(key) is None:
                    del seen_s[server]

    async def _sweep(self) -> None:
        shard, draft = self._cluster.metadata, self._draft()
        topic_id = retained.deleted_topic(draft) if self._may_have_deleted_topic else 0
        self._may_have_deleted_topic = bool(topic_id)
        done = tuple([key for key, is_done in self._wills.items() if is_done])
        if done or topic_id or layout.due(draft, layout.EXPIRIES, jumps.certain_ms(draft, shard.clock_ms), 1):
            await self._cluster.require(shard, SweepMqtt(done, topic_id, STEP))
            for key in done:
                del self._wills[key]
            self._store.wills_published()
            self._alarm.ring()

    def _start_wills(self, draft: Draft, limit: int) -> None:
        """Take the due wills in rotation, so that those of a paused or throttled topic do not block the others."""
        end = layout.key(layout.DUE_WILLS, self._cluster.metadata.clock_ms + 1)
        due = [place for place, _ in draft.range(self._wills_cursor, end, limit, Mark)]
        self._wills_cursor = due[-1] + b"\0" if len(due) == limit else layout.DUE_WILLS
        for _, key in map(layout.split, due):
            if key not in self._wills and (pending := draft.get(key, layout.PendingWill)):
                self._wills[key] = False
                self._tasks.start(self._publish(key, pending))

    async def _publish(self, key: bytes, pending: layout.PendingWill) -> None:
        """Publish a will. Its key is the request id, so that the next leader does not repeat it."""
        try:
            stored = msgpack.decode(pending.will, type=StoredWill)
            message = msgpack.decode(stored.will.message, type=Publication)
            principal = self._store.publisher_of(stored, message.name)
            topic = self._store.topic_of(stored.will, message.name)
            await self._publisher.publish_once(principal, topic, message, key.hex())
        except DecodeError:
            log.warning("dropped an unreadable will")
        except Refused as refused:
            if refused.row.retryable and self._cluster.metadata.clock_ms < pending.due_ms + WILL_RETRY_MS:
                await asyncio.sleep(TICK_MS / 1_000)
                del self._wills[key]
                return
            log.warning("dropped a will", topic=stored.will.topic, error=refused.name)
        self._wills[key] = True
        self._alarm.ring()

"""Takes this node's audit records to the metadata shard's leader, and holds them while that cannot store them."""

import asyncio
import logging
from contextlib import suppress
from contextvars import Context
from itertools import count, islice
from secrets import randbits

import structlog
from msgspec.structs import asdict, replace

from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.tasks import wait_up_to
from tallymq.txn.metadata import audit
from tallymq.txn.model.audit import STARTED, AuditRecord
from tallymq.txn.model.commands import RecordAudit

METHOD = "audit.store"
QUEUED_MAX = 10_000
"""Changes that wait on one node, and as many denials. Further ones are only counted."""
BATCH_MAX = 100
DETAIL_BYTES_MAX = 1_024
ELECTION_S = 3.0
"""How long callers wait for a metadata shard that has stopped storing records."""
ANSWER_S = 2.0
RETRY_S_MIN, RETRY_S_MAX = 0.05, 1.0
EXPIRY_INTERVAL_S = 600.0

log = structlog.get_logger("tallymq.service.core.audit")
_unfiltered_log = structlog.wrap_logger(None, wrapper_class=structlog.make_filtering_bound_logger(logging.INFO))


class Outbox:
    """The records of one node that are not yet stored."""

    def __init__(self, cluster: Cluster, rpc: Rpc, settings: ServerSettings) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._limits = settings.audit_kept_ms, settings.audit_records_max
        self._ids = count(randbits(62))
        self._queued: dict[bool, dict[int, AuditRecord]] = {False: {}, True: {}}
        """Changes and denials, by id."""
        self._overflow: AuditRecord | None = None
        self.dropped = 0
        self._wanted = asyncio.Event()
        self._attempted = asyncio.Event()
        self._waits_until_s: float | None = None
        """Set while attempts fail: when callers stop waiting for them."""
        self._task: asyncio.Task[None] | None = None
        # Only nodes can call this: a gateway's link has its own table of methods.
        rpc.register(METHOD, SIGNATURE, lambda _peer, records: self.store(records))

    @property
    def queued(self) -> int:
        """The number of records that wait."""
        return sum(map(len, self._queued.values()))

    def start(self) -> None:
        """Begin to send records."""
        self._task = asyncio.get_running_loop().create_task(self._run(), context=Context())

    def stop(self) -> None:
        """Stop sending."""
        if self._task is not None:
            self._task.cancel()
        if self.queued:
            log.warning("audit records were not stored, and are only in this log", records=self.queued)

    def new(self, principal: Principal, action: str, kind: str, resource: str, detail: str = "") -> AuditRecord:
        """Return a new record. Its texts may be unvalidated, so they are truncated."""
        now_ms, user = self.now_ms(), _fitted(principal.name)
        return AuditRecord(
            time_ms=now_ms,
            id=next(self._ids),
            node=self._cluster.node,
            user=user,
            tenant=tenant_of(user),
            credential=_fitted(principal.credential),
            source=_fitted(principal.source),
            action=action,
            kind=kind,
            resource=_fitted(resource),
            detail=_fitted(detail, DETAIL_BYTES_MAX),
            last_time_ms=now_ms,
        )

    def now_ms(self) -> int:
        """Return the time for a record."""
        return self._cluster.metadata.clock_ms

    def put(self, record: AuditRecord) -> None:
        """Queue a record, in place of its earlier version."""
        queue = self._queued[record.denied]
        if len(queue) >= QUEUED_MAX and record.id not in queue:
            if record.result == STARTED:
                # It comes again with its result.
                return
            self.dropped += 1
            known = self._overflow or replace(self.new(Principal(), "drop_records", "cluster", ""), count=0)
            record = replace(known, result=Error.OVERLOADED, count=known.count + 1, last_time_ms=self.now_ms())
            self._overflow = record
        self._queued[record.denied][record.id] = record
        self._wanted.set()

    async def wait(self, record: AuditRecord, seconds_max: float) -> bool:
        """Return whether a queued record is stored within a time. During a longer outage, make one attempt."""
        if record.id not in self._queued[record.denied]:
            return False
        loop = asyncio.get_running_loop()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds_max):
                while record.id in self._queued[record.denied]:
                    await self._attempted.wait()
                    if self._waits_until_s is not None and loop.time() >= self._waits_until_s:
                        break
        return record.id not in self._queued[record.denied]

    def propose(self, record: AuditRecord) -> None:
        """On the leader: propose a record, so that no later proposal takes effect without it. Raises Refused."""
        cluster = self._cluster
        proposal = cluster.propose(cluster.metadata, RecordAudit((record,), *self._limits))
        proposal.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def store(self, records: list[AuditRecord]) -> None:
        """On the leader: store records. Raises Refused."""
        cluster = self._cluster
        if cluster.host.write_error is not None and any(each.denied for each in records):
            # The last free space is for the operator's changes.
            raise Refused(Error.DISK_FULL)
        await cluster.require(cluster.metadata, RecordAudit(tuple(records), *self._limits))

    async def _run(self) -> None:
        loop, pause_s = asyncio.get_running_loop(), RETRY_S_MIN
        while True:
            try:
                await self._send_next()
            except Exception as error:
                if not isinstance(error, Refused | TimeoutError):
                    log.exception("storing audit records failed")
                if isinstance(error, Refused) and error.name == Error.DISK_FULL:
                    # Waiting for a moment does not end this error.
                    self._waits_until_s = loop.time()
                self._waits_until_s = self._waits_until_s or loop.time() + ELECTION_S
                pause_s = min(2 * pause_s, RETRY_S_MAX)
            else:
                self._waits_until_s, pause_s = None, RETRY_S_MIN
            self._attempted.set()
            self._attempted = asyncio.Event()
            if self._waits_until_s is not None:
                await self._pause(pause_s)

    async def _pause(self, seconds: float) -> None:
        """Wait until a record is queued, or the time has passed."""
        self._wanted.clear()
        await wait_up_to(seconds, self._wanted.wait())

    async def _send_next(self) -> None:
        """Store a batch of records, changes first. Without any, wait, and then let old records expire."""
        metadata = self._cluster.metadata
        if not self.queued:
            self._waits_until_s = None
            await self._pause(EXPIRY_INTERVAL_S)
        queue = self._queued[False] or self._queued[True]
        if not queue:
            while not self.queued and metadata.is_leader and audit.has_older(metadata.view, self._expired_before_ms()):
                await self.store([])
            return
        batch, leader = list(islice(queue.values(), BATCH_MAX)), metadata.leader
        async with asyncio.timeout(ANSWER_S):
            if metadata.is_leader:
                await self.store(batch)
            else:
                await self._rpc.call(leader, METHOD, SIGNATURE, batch)
        for each in batch:
            if queue[each.id] is each:
                del queue[each.id]
            if each is self._overflow:
                self._overflow = None

    def _expired_before_ms(self) -> int:
        return self._cluster.metadata.clock.cutoff_ms(self._limits[0])


SIGNATURE = Signature(Outbox.store)


def write_to_log(record: AuditRecord) -> None:
    """Write a record to the node's log. One that could not be stored ahead of its change ignores `log_level`."""
    logger = _unfiltered_log if record.result == STARTED else log
    fields = {name: value for name, value in asdict(record).items() if value and name not in _NOT_LOGGED}
    # Readers of JSON may round the id, which is far above 2^53.
    (logger.warning if record.denied else logger.info)("audit", **fields, id_str=str(record.id))


_NOT_LOGGED = frozenset({"time_ms", "last_time_ms", "tenant", "denied"})


def _fitted(text: str, bytes_max: int = NAME_BYTES_MAX) -> str:
    return clipped(text[: bytes_max + 1].encode(errors="replace").decode(), bytes_max)

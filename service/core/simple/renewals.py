"""Renews leases on behalf of clients that never extend their own, for as long as they show signs of life.

Only the server that delivered a message renews it. A client may settle it anywhere; the next renewal finds that out.

For RocketMQ's push consumers, renewal ends after 30 s of silence, or with the Telemetry stream. This state is not
replicated: if the server dies, the lease expires.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import structlog

from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.validation import RANGES_MAX
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.simple.errors import outcomes
from tallymq.service.core.simple.model import Received
from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.commands import LeasedRange

RENEWED_S_MAX = 3 * 3_600
"""How long a message is renewed at most, in case its handler hangs."""
SILENT_S = 30.0
"""A client's leases are not renewed once it has made no call for this long."""
LEASES_MAX = 200_000
"""Leases that one server renews. Further ones last for their group's lease time."""
DUE_SHARE = 1 / 3
"""The part of a lease after which it is renewed."""
TICK_S = 0.25
CALL_S = 1.0
"""How long a shard without a leader holds up a client's other renewals."""

_Client = tuple[str, str]
"""The principal's name and the client's own."""

log = structlog.get_logger("tallymq.service.core.simple.renewals")


class _Batch(NamedTuple):
    """What leases must have in common to be renewed by one call."""

    principal: Principal
    group: str
    topic: str
    lease_ms: int


@dataclass(slots=True)
class _Lease:
    """A lease that is being renewed. Its times are by the event loop's clock."""

    batch: _Batch
    leased: LeasedRange
    began_s: float
    renewed_s: float
    reply: int
    """The hash of the name of the reply that delivered it."""


@dataclass
class _Holder:
    """One client and its leases."""

    alive_until_s: float = 0.0
    leases: dict[str, _Lease] = field(default_factory=dict)
    """By receipt."""


class Renewals:
    """The renewed leases of one node or gateway. `client` is any name that a client keeps between its calls."""

    def __init__(self, forwarding: ForwardingBroker, tokens: Tokens) -> None:
        self._forwarding = forwarding
        self._tokens = tokens
        self._holders: dict[_Client, _Holder] = {}
        self._shares = forwarding.pools.get("renewed_leases", LEASES_MAX, "renewed leases")
        self._tasks = Tasks(lambda error: log.error("renewing leases failed", exc_info=error))

    @property
    def count(self) -> int:
        """The leases that are being renewed."""
        return self._shares.used

    def add(self, principal: Principal, client: str, messages: Sequence[Received], reply: str) -> None:
        """Renew these leases, which have just begun, until they are settled or the client is gone.

        `reply` names the reply that has delivered them, for `lost`.
        """
        key = (principal.name, client)
        now_s = asyncio.get_running_loop().time()
        now_ms = self._forwarding.directory.clock_ms()
        for message in messages:
            if not self._shares.take(principal.name):
                break
            if key not in self._holders:
                self._holders[key] = _Holder()
                self._tasks.start(self._renew_until_done(key, self._holders[key]))
            group, leased = self._tokens.lease(message.receipt, "receipt")
            # Round up to whole seconds, so that leases of the same length share a batch.
            seconds = math.ceil((message.lease_until_ms - now_ms) / 1_000)
            lease_ms = min(max(seconds * 1_000, LEASE_MS_MIN), LEASE_MS_MAX)
            batch = _Batch(principal, group, leased.topic, lease_ms)
            lease = _Lease(batch, leased, began_s=now_s, renewed_s=now_s, reply=hash(reply))
            self._holders[key].leases[message.receipt] = lease
        self.seen(principal, client)

    def remove(self, principal: Principal, client: str, receipt: str) -> None:
        """Stop renewing a message."""
        if holder := self._holders.get((principal.name, client)):
            self._drop(holder, receipt)

    def lost(self, principal: Principal, client: str, reply: str) -> None:
        """Stop renewing the messages of a reply that the client has not got, if there was one of this name.

        Their leases expire, which uses an attempt, so a message that the client cannot decode becomes a dead letter.
        """
        if reply and (holder := self._holders.get((principal.name, client))):
            wanted = hash(reply)
            for receipt in [receipt for receipt, lease in holder.leases.items() if lease.reply == wanted]:
                self._drop(holder, receipt)

    def seen(self, principal: Principal, client: str) -> None:
        """Note that a client is alive."""
        if holder := self._holders.get((principal.name, client)):
            holder.alive_until_s = asyncio.get_running_loop().time() + SILENT_S

    def disconnected(self, principal: Principal, client: str) -> None:
        """Renew nothing of a client unless it is seen again."""
        if holder := self._holders.get((principal.name, client)):
            holder.alive_until_s = 0.0

    async def release(self, principal: Principal, client: str) -> None:
        """Give back the messages of a client that has stopped. If that fails, their leases expire."""
        holder = self._holders.get((principal.name, client), _Holder())
        batches = _batches(holder, list(holder.leases))
        for receipt in list(holder.leases):
            self._drop(holder, receipt)
        await outcomes(
            [self._forwarding.release(principal, batch.group, tuple(each.values())) for batch, each in batches]
        )

    def _drop(self, holder: _Holder, receipt: str) -> None:
        if (lease := holder.leases.pop(receipt, None)) is not None:
            self._shares.give_back(lease.batch.principal.name)

    async def _renew_until_done(self, key: _Client, holder: _Holder) -> None:
        try:
            while holder.leases and not self._forwarding.draining.begun.is_set():
                await asyncio.sleep(TICK_S)
                batches = _batches(holder, self._due(holder))
                await asyncio.gather(*[self._renew(holder, batch, ranges) for batch, ranges in batches])
        finally:
            principal_name, _ = key
            self._shares.give_back(principal_name, len(self._holders.pop(key).leases))

    def _due(self, holder: _Holder) -> list[str]:
        """Return the receipts of the leases that are due, and drop those that are no longer renewed."""
        now_s = asyncio.get_running_loop().time()
        due = []
        is_alive = now_s < holder.alive_until_s
        for receipt, lease in list(holder.leases.items()):
            elapsed_share = (now_s - lease.renewed_s) * 1_000 / lease.batch.lease_ms
            if now_s - lease.began_s > RENEWED_S_MAX or (elapsed_share > 1 and not is_alive):
                self._drop(holder, receipt)
            elif elapsed_share >= DUE_SHARE and is_alive:
                due.append(receipt)
        return due

    async def _renew(self, holder: _Holder, batch: _Batch, ranges: dict[str, LeasedRange]) -> None:
        principal, group, _, lease_ms = batch
        now_s = asyncio.get_running_loop().time()
        try:
            with deadline(CALL_S):
                held = await self._forwarding.renew(principal, group, tuple(ranges.values()), lease_ms=lease_ms)
        except Refused as error:
            if error.row.retryable:
                return
            held = [False] * len(ranges)
        for receipt, is_held in zip(ranges, held, strict=True):
            if not is_held:
                self._drop(holder, receipt)
            elif receipt in holder.leases:
                holder.leases[receipt].renewed_s = now_s


def _batches(holder: _Holder, receipts: list[str]) -> list[tuple[_Batch, dict[str, LeasedRange]]]:
    """Divide leases into calls."""
    shared = defaultdict[_Batch, list[str]](list)
    for receipt in receipts:
        shared[holder.leases[receipt].batch].append(receipt)
    return [
        (batch, {receipt: holder.leases[receipt].leased for receipt in own[start : start + RANGES_MAX]})
        for batch, own in shared.items()
        for start in range(0, len(own), RANGES_MAX)
    ]

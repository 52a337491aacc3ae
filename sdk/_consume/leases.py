"""Acknowledgements, nacks, releases and extensions: batched per shard and retried until its leader takes them."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain
from typing import NamedTuple

from google.protobuf.message import Message as Protobuf

from tallymq._base.tasks import stop_tasks
from tallymq._consume.lost_leases import LostLeases
from tallymq._consume.postponements import Postponement, by_due_time, delay_ms_of
from tallymq._transport.access import ClusterAccess, LeaderOf
from tallymq._transport.channel import MESSAGING
from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import UNRECORDED

log = logging.getLogger("tallymq")

RANGES_MAX = 1_024
OFFSETS_MAX = 16_384
GIVE_UP_S = 60.0
"""A call is given up after this long. The lease then expires and the message is delivered again."""
REASON_BYTES_MAX = 1_024
ACK_INTERVAL_S = 0.05
"""Acknowledgements that nothing waits for are sent at most this often per shard, since each call costs a Raft entry."""
ACKS_MAX = 1_024
"""This many acknowledgements are sent without waiting for the interval."""


class Leased(NamedTuple):
    """Identifies one delivery of a message."""

    queue: int
    lease: int
    offset: int


@dataclass(frozen=True, slots=True)
class Nack:
    """The options of a nack. Messages with equal options share a request."""

    delay_ms: int = 0
    reason: str = ""
    dead_letter: bool = False
    keeps_attempt: bool = False
    """Whether the message is only postponed."""

    def as_unrecorded(self) -> Nack:
        """Return the nack for a dead letter that the inbox could not record."""
        return replace(self, reason=cut_reason(self.reason, UNRECORDED))


def cut_reason(reason: str, ending: str = "") -> str:
    """Return the reason and an ASCII ending, truncated to the protocol's limit at a character boundary."""
    return reason.encode("utf-8", "replace")[: REASON_BYTES_MAX - len(ending)].decode("utf-8", "ignore") + ending


def ranges_of(topic: str, leased: Iterable[Leased], count_max: int = OFFSETS_MAX) -> list[messaging_pb2.LeasedRange]:
    """Return ranges of consecutive offsets, `count_max` at most in each."""
    ranges: list[messaging_pb2.LeasedRange] = []
    for each in sorted(set(leased)):
        last = ranges[-1] if ranges else None
        if (
            last is not None
            and (last.queue, last.lease) == (each.queue, each.lease)
            and last.first_offset + last.count == each.offset
            and last.count < count_max
        ):
            last.count += 1
        else:
            ranges.append(
                messaging_pb2.LeasedRange(
                    topic=topic, queue=each.queue, lease=each.lease, first_offset=each.offset, count=1
                )
            )
    return ranges


class LeaseCalls:
    """Calls about leases of one consumer group and topic, each to the leader of its shard."""

    def __init__(self, group: str, topic: str, cluster: ClusterAccess, lost: LostLeases) -> None:
        self._lost = lost
        self._group = group
        self._topic = topic
        self._cluster = cluster

    async def acknowledge(self, shard: int, leased: Sequence[Leased], *, may_linger: bool = False) -> None:
        """Acknowledge messages. With `may_linger`, the leader waits briefly for an entry that can carry them."""
        for part in _parts(ranges_of(self._topic, leased)):
            request = messaging_pb2.AcknowledgeRequest(consumer_group=self._group, ranges=part, may_linger=may_linger)
            reply = await self.call(shard, "Acknowledge", request, messaging_pb2.LeaseReply)
            if first := min(_lost(part, reply), default=None):
                self._lost.note(first.queue, first.offset)

    async def nack(self, shard: int, leased: Sequence[Leased], outcome: Nack) -> None:
        """Fail an attempt: the messages are retried or become dead letters."""
        for part in _parts(ranges_of(self._topic, leased)):
            request = messaging_pb2.NegativeAcknowledgeRequest(
                consumer_group=self._group,
                ranges=part,
                delay_ms=outcome.delay_ms,
                reason=outcome.reason,
                dead_letter=outcome.dead_letter,
            )
            await self.call(shard, "NegativeAcknowledge", request, messaging_pb2.LeaseReply)

    async def postpone(self, shard: int, leased: Sequence[Leased], delay_ms: int) -> None:
        """Return messages for a later delivery with the same attempt."""
        request = messaging_pb2.PostponeRequest(consumer_group=self._group, delay_ms=delay_ms)
        await self._apply(shard, "Postpone", request, leased)

    async def release(self, shard: int, leased: Sequence[Leased]) -> None:
        """Return unhandled messages. They are due at once and keep their attempt count."""
        await self._apply(shard, "Release", messaging_pb2.ReleaseRequest(consumer_group=self._group), leased)

    async def extend(
        self, shard: int, leased: Sequence[Leased], lease_ms: int, *, begin_attempt: bool = False
    ) -> set[Leased]:
        """Extend leases. Return the messages whose lease is lost."""
        request = messaging_pb2.ExtendRequest(
            consumer_group=self._group, lease_ms=lease_ms, begin_attempt=begin_attempt
        )
        return await self._apply(shard, "Extend", request, leased)

    async def _apply(
        self,
        shard: int,
        method: str,
        request: messaging_pb2.ExtendRequest | messaging_pb2.ReleaseRequest | messaging_pb2.PostponeRequest,
        leased: Iterable[Leased],
    ) -> set[Leased]:
        """Send `request` for all these messages. Return the messages whose lease is lost.

        A range is rejected whole if one of its messages is lost, as happens when an earlier message of its key leaves
        the lease. The messages of rejected ranges are therefore tried again one by one.
        """
        for count_max in (OFFSETS_MAX, 1):
            lost: set[Leased] = set()
            for part in _parts(ranges_of(self._topic, leased, count_max)):
                request.ClearField("ranges")
                request.ranges.extend(part)
                lost |= _lost(part, await self.call(shard, method, request, messaging_pb2.LeaseReply))
            if len(lost) <= 1:
                break
            leased = lost
        return lost

    def call[Reply: Protobuf](
        self, shard: int, method: str, request: Protobuf, reply_type: type[Reply]
    ) -> Awaitable[Reply]:
        """Call the leader of a shard, retrying for GIVE_UP_S. Raises TallyError."""
        at = LeaderOf(shard, self._topic, self._lost.call_took)
        return self._cluster.call(MESSAGING + method, request, reply_type, GIVE_UP_S, at=at)


def _lost(ranges: Sequence[messaging_pb2.LeasedRange], reply: messaging_pb2.LeaseReply) -> set[Leased]:
    return {
        Leased(each.queue, each.lease, offset)
        for each, result in zip(ranges, reply.results, strict=False)
        if result == messaging_pb2.LEASE_RESULT_LOST
        for offset in range(each.first_offset, each.first_offset + each.count)
    }


def _parts(ranges: list[messaging_pb2.LeasedRange]) -> list[list[messaging_pb2.LeasedRange]]:
    return [ranges[start : start + RANGES_MAX] for start in range(0, len(ranges), RANGES_MAX)]


class OutcomeBatcher:
    """Batches the outcomes for one shard, with one request in flight. The consumer's credit bounds the backlog.

    It calls `collect` after acknowledgements have lingered, so that the request includes the results that handlers'
    threads have left in the mailbox meanwhile. It calls `on_returned` with the messages that it has nacked, postponed
    or released, once the broker has answered or the call is given up.
    """

    def __init__(
        self,
        shard: int,
        calls: LeaseCalls,
        collect: Callable[[], None] = lambda: None,
        on_returned: Callable[[Sequence[Leased]], None] = lambda _leased: None,
    ) -> None:
        self._collect = collect
        self._on_returned = on_returned
        self.is_lingering = False
        self._shard = shard
        self._calls = calls
        self._done: list[Leased] = []
        self._back: dict[Nack, list[Leased]] = {}
        self._postponed: list[Postponement[Leased]] = []
        self._released: list[Leased] = []
        self._confirmations: list[asyncio.Future[bool]] = []
        self._wake = asyncio.Event()
        self._urgent = asyncio.Event()
        self._idle = asyncio.Event()
        self._idle.set()
        self._task = asyncio.create_task(self._run())

    def acknowledge(self, leased: Leased, *, may_linger: bool = False) -> None:
        """Queue an acknowledgement. With `may_linger` it waits until ACK_INTERVAL_S after the previous request."""
        self._done.append(leased)
        self._queued(is_urgent=not may_linger or len(self._done) >= ACKS_MAX)

    def nack(self, leased: Leased, outcome: Nack) -> None:
        """Queue a nack or a postponement."""
        if outcome.keeps_attempt:
            due_time = asyncio.get_running_loop().time() + outcome.delay_ms / 1000
            self._postponed.append(Postponement(leased, outcome.delay_ms, due_time))
        else:
            self._back.setdefault(outcome, []).append(leased)
        self._queued(is_urgent=True)

    def release(self, leased: Leased) -> None:
        """Queue a release."""
        self._released.append(leased)
        self._queued(is_urgent=True)

    def _queued(self, *, is_urgent: bool) -> None:
        self._idle.clear()
        self._wake.set()
        if is_urgent:
            self._urgent.set()

    @property
    def is_flushed(self) -> bool:
        """Whether everything queued was sent."""
        return self._idle.is_set()

    async def flush(self) -> None:
        """Send everything queued now, and wait until it was sent."""
        if self._done:
            self._urgent.set()
        await self._idle.wait()

    async def confirm(self, timeout_s: float) -> bool:
        """Return whether the broker takes the outcome that was just queued within `timeout_s`."""
        confirmation: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._confirmations.append(confirmation)
        await asyncio.wait([confirmation], timeout=timeout_s)
        return confirmation.done() and confirmation.result()

    async def close(self) -> None:
        """Stop, and drop what is still queued."""
        await stop_tasks([self._task])

    async def _linger(self, until: float) -> None:
        self.is_lingering = True
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    await self._urgent.wait()
        finally:
            self.is_lingering = False
            self._collect()

    async def _send_back(
        self, nacked: Mapping[Nack, Sequence[Leased]], postponed: Sequence[Postponement[Leased]]
    ) -> None:
        # Dead letters first: a nack takes its key's later messages out of the lease, a dead letter does not.
        for outcome, leased in sorted(nacked.items(), key=lambda item: not item[0].dead_letter):
            await self._calls.nack(self._shard, leased, outcome)
        loop = asyncio.get_running_loop()
        for group in by_due_time(postponed, loop.time()):
            await self._calls.postpone(self._shard, [each.leased for each in group], delay_ms_of(group, loop.time()))

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        next_time = 0.0
        while True:
            await self._wake.wait()
            if loop.time() < next_time and not self._urgent.is_set():
                await self._linger(next_time)
            # Yield once, so that handlers that finish together are acknowledged together.
            await asyncio.sleep(0)
            # Several acknowledgements in one interval show that the shard is busy, so another Raft entry that can carry
            # them will follow soon.
            may_linger = len(self._done) > 1 and not self._urgent.is_set()
            self._wake.clear()
            self._urgent.clear()
            next_time = loop.time() + ACK_INTERVAL_S
            done, self._done = self._done, []
            back, self._back = self._back, {}
            postponed, self._postponed = self._postponed, []
            released, self._released = self._released, []
            confirmations, self._confirmations = self._confirmations, []
            is_reported = True
            try:
                # Acknowledgements first: the broker forgets the attempt and the delay of a nack while an earlier
                # message of its key is still leased.
                if done:
                    await self._calls.acknowledge(self._shard, done, may_linger=may_linger)
                await self._send_back(back, postponed)
                if released:
                    await self._calls.release(self._shard, released)
            except TallyError as error:
                log.warning("Could not report outcomes, so the messages will be delivered again: %s", error)
                is_reported = False
            if returned := [*chain(*back.values()), *(each.leased for each in postponed), *released]:
                self._on_returned(returned)
            for confirmation in confirmations:
                confirmation.set_result(is_reported)
            if not (self._done or self._back or self._postponed or self._released):
                self._idle.set()

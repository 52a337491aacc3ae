"""Operators' questions and decisions about single transactions and messages."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import suppress
from itertools import takewhile

import structlog
from msgspec.structs import replace

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.slices import cut, positions_of
from tallymq.service.auth.access import Principal
from tallymq.service.auth.operators import Operators
from tallymq.service.controllers.watching import hear_out
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused, clipped, from_outcome
from tallymq.service.core.host import Shard
from tallymq.service.core.survey import known
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    check_id,
    check_optional_name,
    check_range,
    check_text,
)
from tallymq.service.fronts.grpc.calls import Calls
from tallymq.service.fronts.native import admin_replies as replies
from tallymq.service.fronts.native.admin_timeline import timeline
from tallymq.service.peers.transaction_queries import decisions_of, halves_of, knows, totals
from tallymq.txn.model.answers import DecisionInfo, HalfInfo
from tallymq.txn.model.bits import of
from tallymq.txn.model.commands import CheckSent, Decide, Decision, RecordChecks
from tallymq.txn.model.outcomes import Decided, DecisionOutcome
from tallymq.txn.model.types import TransactionState
from tallymq.txn.queries import cross_shard, lookup
from tallymq.txn.queries.transactions import Listed

HALVES_SCANNED_MAX = 20_000
"""Half batches looked at for one reply, so that a filter that matches little cannot go on for ever."""
FOLLOW_S = 1.0
"""How long a copy that hears a leader has to come level with it, before others are asked."""
OPERATOR_BYTES_MAX, REASON_BYTES_MAX, DECIDED_BY_BYTES_MAX = 64, 255, 330
AGE_MS_MAX = 1 << 52

_PLACE = struct.Struct(">IQII")

log = structlog.get_logger("tallymq.service.transactions")


class AdminTransactions:
    """The part of the Admin service that is about transactions."""

    def __init__(self, cluster: Cluster, checks: Checks, operators: Operators) -> None:
        self._cluster = cluster
        self._checks = checks
        self._operators = operators

    def add_to(self, calls: Calls) -> None:
        """Add the methods."""
        calls.unary("GetMessage", admin_pb2.GetMessageRequest, self.get_message)
        calls.unary("ListTransactions", admin_pb2.ListTransactionsRequest, self.list_transactions)
        calls.unary("GetTransaction", admin_pb2.GetTransactionRequest, self.get_transaction)
        calls.unary("CheckTransaction", admin_pb2.CheckTransactionRequest, self.check_transaction)
        calls.unary("DecideTransaction", admin_pb2.DecideTransactionRequest, self.decide_transaction)

    async def get_message(
        self, request: admin_pb2.GetMessageRequest, _principal: Principal
    ) -> admin_pb2.GetMessageReply:
        """Return a message by its id; its record only once it is committed or was published."""
        check_id(request.message_id, "message_id")
        async for shard in self._up_to_date(request.message_id):
            info = lookup.message(shard.view, request.message_id, with_decisions=False)
            if info is None:
                continue
            reply = admin_pb2.GetMessageReply(topic=info.topic, queue=info.queue)
            if info.half is None or info.half.state(info.record) is TransactionState.COMMITTED:
                part = cut(shard.read(info.reference), 1 << info.record)
                reply.record.CopyFrom(messaging_pb2.RecordBatch.FromString(part).records[0])
            if info.half is not None:
                half = await _with_decision(self._cluster, shard, info.half, info.record)
                reply.transaction.CopyFrom(replies.transaction(half, info.record, shard.number))
            return reply
        raise Refused("UNKNOWN_MESSAGE", request.message_id.hex())

    async def list_transactions(
        self, request: admin_pb2.ListTransactionsRequest, _principal: Principal
    ) -> admin_pb2.ListTransactionsReply:
        """Return transactions, oldest first within a shard, by copies that are level with their leaders.

        Shards that nobody leads are left out, and named. A copy that hears its leader, but gets no answer from it,
        shows what it has: an operator is better served by that than by a refusal.
        """
        check_range(request.limit, 1, LIMIT_MAX, "limit", zero=True)
        check_range(request.older_ms, 0, AGE_MS_MAX, "older_ms")
        check_optional_name(request.producer_group, "producer_group")

        async def count(shard: Shard) -> tuple[int, int]:
            if self._cluster.can_say(shard):
                await self._catch_up(shard)
            return await self._cluster.query(totals, shard)

        counted, missing = await known(self._cluster, count, [*self._cluster.shards.values()])
        in_doubt, unanswered = (sum(numbers) for numbers in zip(*counted.values(), strict=True))
        reply = admin_pb2.ListTransactionsReply(
            in_doubt_total=in_doubt, unanswered_total=unanswered, missing_shards=missing
        )
        if request.unanswered or request.in_doubt:
            # What was just counted need not be looked for.
            asked = [number for number, found in counted.items() if found[1 if request.unanswered else 0]]
        else:
            asked = [*counted]
        await self._add_transactions(reply, request, sorted(asked))
        await self._add_decisions(reply.transactions)
        return reply

    async def get_transaction(
        self, request: admin_pb2.GetTransactionRequest, _principal: Principal
    ) -> admin_pb2.GetTransactionReply:
        """Return one transaction, and what is kept of what happened to it."""
        shard, half, bit = await self._find(request.transaction_id)
        half = await _with_decision(self._cluster, shard, half, bit)
        events = timeline(half, bit, lookup.standing(shard.view, half, bit))
        return admin_pb2.GetTransactionReply(
            transaction=replies.transaction(half, bit, shard.number), events=list(events)
        )

    async def check_transaction(
        self, request: admin_pb2.CheckTransactionRequest, _principal: Principal
    ) -> admin_pb2.CheckTransactionReply:
        """Ask the producer group now."""
        shard, half, bit = await self._find(request.transaction_id)
        half, bit = cross_shard.decided_by(shard.view, half, bit)
        if half.in_doubt >> bit & 1:
            now = CheckSent(half.index, half.batch, shard.clock_ms, counted=False)
            await self._cluster.require(shard, RecordChecks((now,)))
        return admin_pb2.CheckTransactionReply(sessions=self._checks.producers.instances(half.producer_group))

    async def decide_transaction(
        self, request: admin_pb2.DecideTransactionRequest, principal: Principal
    ) -> admin_pb2.DecideTransactionReply:
        """Decide as an operator; the first decision wins here too."""
        self._operators.check(principal.name)
        check_text(request.operator, 1, OPERATOR_BYTES_MAX, "operator")
        check_text(request.reason, 1, REASON_BYTES_MAX, "reason")
        shard, half, bit = await self._find(request.transaction_id)
        half, bit = cross_shard.decided_by(shard.view, half, bit)
        if half.coordinator is not None:
            raise Refused("NOT_COORDINATOR", f"its transaction is {replies.coordinator_id(half.coordinator).hex()}")
        bits = 1 << bit
        decision = Decision(
            half.index,
            half.batch,
            half.instance,
            half.sequence,
            commit=bits if request.commit else 0,
            roll_back=0 if request.commit else bits,
        )
        result = await self._cluster.require(shard, Decide("", "", _decided_by(request, principal.name), (decision,)))
        if isinstance(result, Decided):
            _refuse_other(result.outcomes[0])
        # What is decided is forgotten after an hour; who did it and why may be asked later.
        log.info(
            "an operator decided a transaction",
            transaction=request.transaction_id.hex(),
            outcome="committed" if request.commit else "rolled back",
            operator=_operator(request, principal.name),
            reason=request.reason,
        )
        after = lookup.half(shard.view, half.index, half.batch, with_decisions=False) or half
        # It is decided: where the lead of the shard is lost meanwhile nobody may say by whom, and that is no refusal.
        with suppress(Refused):
            after = await _with_decision(self._cluster, shard, after, bit)
        return admin_pb2.DecideTransactionReply(transaction=replies.transaction(after, bit, shard.number))

    async def _find(self, transaction_id: bytes) -> tuple[Shard, HalfInfo, int]:
        """Return where a transaction is, without decisions; a shard led here has applied all that was answered."""
        check_id(transaction_id, "transaction_id")
        async for shard in self._up_to_date(transaction_id):
            found = lookup.transaction(shard.view, transaction_id, with_decisions=False)
            if found is not None:
                return shard, found[0], found[1]
        raise Refused("UNKNOWN_TRANSACTION", transaction_id.hex())

    async def _up_to_date(self, message_id: bytes) -> AsyncIterator[Shard]:
        """Yield each shard whose copy here may be asked; raises Refused NOT_LEADER at the end if some may not.

        So it does where a shard without a copy here has the message: its leader is to be asked.
        """
        refused: Refused | None = None
        # Whoever has found what was asked for does not hear what became of the others.
        with Tasks(on_error=lambda _: None) as tasks:
            # All wait at the same time: a node that lags everywhere holds the caller up once.
            here = {number: shard for number, shard in self._cluster.shards.items() if self._cluster.can_say(shard)}
            # Each costs its leader a round of heartbeats: where one has the message already, the others are left alone.
            likely = [shard for shard in here.values() if knows(shard, message_id)] or here.values()
            asked = [(shard, tasks.start(self._catch_up(shard))) for shard in likely]
            for shard, catching_up in asked:
                try:
                    if not await catching_up:
                        # What it shows is true, or was; that it shows nothing does not say that there is nothing.
                        refused = self._cluster.not_leader(shard)
                except Refused as refusal:
                    refused = refusal
                else:
                    yield shard
        elsewhere = [shard for number, shard in self._cluster.shards.items() if number not in here]
        answers, unheard = await self._cluster.query_each(knows, elsewhere, message_id)
        for number, is_there in answers.items():
            if is_there:
                raise self._cluster.not_leader(self._cluster.shards[number])
        refused = next(iter(unheard.values()), refused)
        if refused is not None:
            raise refused

    async def _catch_up(self, shard: Shard) -> bool:
        """Wait until this node's copy may be asked; return whether it is known to have all that was answered before.

        Raises Refused NOT_LEADER where it hears no leader, or is far behind.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + FOLLOW_S
        while not shard.is_leader and shard.leader and loop.time() < until_s:
            if shard.is_following:
                return await hear_out(self._cluster, shard)
            await asyncio.sleep(FOLLOW_S / 100)
        await self._cluster.catch_up(shard)
        return True

    async def _add_transactions(
        self, reply: admin_pb2.ListTransactionsReply, request: admin_pb2.ListTransactionsRequest, shards: Sequence[int]
    ) -> None:
        """Add the transactions asked for, but for who decided them, and where to go on."""
        place = _Place.parse(request.after, self._cluster)
        async for half, shard_number in self._halves(place, request, shards):
            is_start = (shard_number, half.index, half.batch) == (place.shard, place.index, place.batch)
            for bit in positions_of(self._wanted(half, request, shard_number)):
                if is_start and bit <= place.bit:
                    continue
                if len(reply.transactions) == (request.limit or LIMIT_DEFAULT):
                    reply.next = _after(reply.transactions[-1])
                    return
                reply.transactions.append(replies.transaction(half, bit, shard_number))
            place.last = (shard_number, half)
        if place.is_cut_short and place.last is not None:
            shard_number, half = place.last
            reply.next = _PLACE.pack(shard_number, half.index, half.batch, half.reference.count - 1)

    async def _halves(
        self, place: _Place, request: admin_pb2.ListTransactionsRequest, shards: Sequence[int]
    ) -> AsyncIterator[tuple[HalfInfo, int]]:
        """Yield half batches of these shards from `place` on, with their shards; not more than can be looked at."""
        scanned = 0
        for number in shards:
            if number < place.shard:
                continue
            first = (place.index, place.batch) if number == place.shard else (0, 0)
            while page := await self._page(number, first, request):
                for half in page:
                    yield half, number
                scanned += len(page)
                first = (page[-1].index, page[-1].batch + 1)
                if scanned >= HALVES_SCANNED_MAX:
                    place.is_cut_short = True
                    return
                # Between pages others have their turn.
                await asyncio.sleep(0)

    async def _page(
        self, number: int, first: tuple[int, int], request: admin_pb2.ListTransactionsRequest
    ) -> list[HalfInfo]:
        """Return the next half batches of a shard; they lie in the order they were prepared, so the young come last."""
        listed = Listed.IN_DOUBT if request.in_doubt else Listed.ALL
        if request.unanswered:
            listed = Listed.UNANSWERED
        page = await halves_of(self._cluster, self._cluster.shards[number], listed, *first)
        return list(takewhile(lambda half: not self._is_young(half, request, number), page))

    async def _add_decisions(self, transactions: Iterable[admin_pb2.Transaction]) -> None:
        """Say of each who decided it."""
        halves: dict[tuple[int, int, int], dict[int, admin_pb2.Transaction]] = {}
        for each in transactions:
            if each.state != admin_pb2.TRANSACTION_STATE_IN_DOUBT:
                handle = each.handle
                halves.setdefault((handle.shard, handle.index, handle.batch), {})[handle.record] = each
        for (shard_number, index, batch), records in halves.items():
            async for bit, made in _decisions(self._cluster, shard_number, index, batch, of(records)):
                records[bit].decided_by, records[bit].decided_time_ms = made.decided_by, made.time_ms

    def _wanted(self, half: HalfInfo, request: admin_pb2.ListTransactionsRequest, shard: int) -> int:
        if request.producer_group and half.producer_group != request.producer_group:
            return 0
        if self._is_young(half, request, shard):
            return 0
        only_in_doubt = request.in_doubt or request.unanswered
        # What is part of a transaction over several half batches is shown once, where it begins.
        return half.transactions_in_doubt if only_in_doubt else half.transactions

    def _is_young(self, half: HalfInfo, request: admin_pb2.ListTransactionsRequest, shard: int) -> bool:
        return request.older_ms > 0 and half.prepared_ms > self._cluster.shards[shard].clock_ms - request.older_ms


async def _decisions(
    cluster: Cluster, shard: int, index: int, batch: int, wanted: int
) -> AsyncIterator[tuple[int, DecisionInfo]]:
    """Yield these records of a half batch, each with its decision, which may be any of the half batch's many."""
    first = 0
    while wanted and (page := await decisions_of(cluster, cluster.shards[shard], index, batch, first)):
        for made in page:
            for bit in positions_of(made.bits & wanted):
                yield bit, made
            wanted &= ~made.bits
        first += len(page)
        await asyncio.sleep(0)


async def _with_decision(cluster: Cluster, shard: Shard, half: HalfInfo, bit: int) -> HalfInfo:
    """Return the half batch with the one decision that this record's transaction has, if it has any."""
    decided = (half.committed | half.rolled_back) & 1 << bit
    found = [made async for _, made in _decisions(cluster, shard.number, half.index, half.batch, decided)]
    return replace(half, decisions=tuple(found))


class _Place:
    """Where a listing goes on: behind this transaction."""

    def __init__(self, shard: int, index: int, batch: int, bit: int) -> None:
        self.shard = shard
        self.index = index
        self.batch = batch
        self.bit = bit
        self.last: tuple[int, HalfInfo] | None = None
        self.is_cut_short = False

    @classmethod
    def parse(cls, after: bytes, cluster: Cluster) -> _Place:
        """Return the place that an earlier reply gave, or the beginning; raises Refused."""
        if not after:
            return cls(0, 0, 0, 0)
        if len(after) != _PLACE.size:
            raise Refused("OUT_OF_RANGE", "after is not from an earlier reply")
        shard, index, batch, bit = _PLACE.unpack(after)
        if shard not in cluster.shards:
            raise Refused("OUT_OF_RANGE", "after is not from an earlier reply")
        return cls(shard, index, batch, bit)


def _after(transaction: admin_pb2.Transaction) -> bytes:
    handle = transaction.handle
    return _PLACE.pack(handle.shard, handle.index, handle.batch, handle.record)


def _operator(request: admin_pb2.DecideTransactionRequest, principal: str) -> str:
    """Return who decides. What a certificate says comes first: the rest is the client's own word."""
    if principal in ("", request.operator):
        return request.operator
    return f"{clipped(principal, OPERATOR_BYTES_MAX)} ({request.operator})"


def _decided_by(request: admin_pb2.DecideTransactionRequest, principal: str) -> str:
    """Return who decides and why."""
    return clipped(f"operator {_operator(request, principal)}: {request.reason}", DECIDED_BY_BYTES_MAX)


def _refuse_other(outcome: DecisionOutcome) -> None:
    if outcome.refusal is not None:
        raise from_outcome(outcome.refusal)
    if outcome.already_committed:
        raise Refused("ALREADY_COMMITTED")
    if outcome.already_rolled_back:
        raise Refused("ALREADY_ROLLED_BACK")

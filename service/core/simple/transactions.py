"""Reads the transactions that a check asks about, with their messages, from the leaders of their shards."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

import xxhash

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.model import Check, Handle
from tallymq.proto.slices import positions_of
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.service.core.simple.model import StoredMessage, TransactionCheck
from tallymq.service.core.simple.records import database_of, message_id, stored_message
from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.core.transactions.halves import Half
from tallymq.txn.model.types import Role

READ_S = 2.0
"""How long a read waits for a shard's leader. Later checks of the same stream wait meanwhile."""
CHECK_BYTES_MAX = RECORD_BYTES_MAX + 1_024
"""The size of a check's messages: room for the largest record, and still below gRPC's default limit of 4 MiB."""
MESSAGE_OVERHEAD_BYTES = 64
"""What a message's id and framing add to its record and topic."""


class SizedCheck(NamedTuple):
    """A check and an upper bound on the encoded size of its messages."""

    check: TransactionCheck
    size_bytes: int


class TransactionReader:
    """Reads the transactions of one producer group and principal."""

    def __init__(self, forwarding: ForwardingBroker, tokens: Tokens, principal: Principal, group: str) -> None:
        self._forwarding = forwarding
        self._tokens = tokens
        self._principal = principal
        self._group = group

    async def halves(self, shard: int, places: Sequence[tuple[int, int]], bytes_max: int = 0) -> list[Half | None]:
        """Return the half batch at each (index, batch), with None for each that is gone or cannot be read now."""
        try:
            with deadline(READ_S):
                async with asyncio.timeout(READ_S):
                    return await self._forwarding.call(
                        Messaging.read_halves, self._principal, self._group, shard, places, bytes_max
                    )
        except Refused, TimeoutError:
            return [None] * len(places)

    async def read(self, check: Check, bytes_max: int = RECORD_BYTES_MAX) -> list[Half | None]:
        """Return a check's half batch, then the others of its transaction, with their records as far as they fit."""
        halves = await self.halves(check.shard, [(check.index, check.batch)], bytes_max)
        first = halves[0]
        if first is None:
            return halves
        by_shard = defaultdict[int, list[tuple[int, int]]](list)
        for other in first.others:
            by_shard[other.shard].append((other.index, other.batch))
        for shard, places in by_shard.items():
            bytes_read = sum([len(half.records) for half in halves if half])
            halves += await self.halves(shard, places, bytes_max - bytes_read)
        return halves

    async def undecided(self, check: Check, halves: list[Half | None]) -> list[SizedCheck]:
        """Return the transactions of a check that are still in doubt; none if its shard was unavailable.

        `halves` is the result of `read`. If records did not fit there, they are read again with the full limit.
        """
        if any(half and not half.records for half in halves):
            halves = await self.read(check)
        half = halves[0]
        if half is None:
            return []
        in_doubt = positions_of(check.in_doubt & ~(half.committed | half.rolled_back))
        if not in_doubt:
            return []
        if half.role is Role.COORDINATOR:
            return [await self._whole(check, halves)]
        records = messaging_pb2.RecordBatch.FromString(half.records).records
        found = []
        slices = TimeSlices(SLICE_S)
        # A poll may take only the first few, so the first varies. Hashed, because a client may see every nth attempt.
        start = xxhash.xxh64_intdigest(b"", check.attempt) % len(in_doubt)
        for number in in_doubt[start:] + in_doubt[:start]:
            message, size = _message(half, number, records[number])
            transaction = self._check(check, half, number, [message], database_of(records[number]), truncated=False)
            found.append(SizedCheck(transaction, size))
            await slices.pause()
        return found

    async def _whole(self, check: Check, halves: list[Half | None]) -> SizedCheck:
        """Return a transaction of several records with as many of its messages as fit. Record 0 identifies it."""
        readable = [half for half in halves if half and half.records]
        coordinator = readable[0]
        messages: list[StoredMessage] = []
        database = ""
        total = 0
        slices = TimeSlices(SLICE_S)
        for half in readable:
            for number, record in enumerate(messaging_pb2.RecordBatch.FromString(half.records).records):
                if not messages:
                    database = database_of(record)
                message, size = _message(half, number, record)
                if total + size > CHECK_BYTES_MAX:
                    return SizedCheck(self._check(check, coordinator, 0, messages, database, truncated=True), total)
                messages.append(message)
                total += size
                await slices.pause()
        truncated = len(readable) < len(halves)
        return SizedCheck(self._check(check, coordinator, 0, messages, database, truncated=truncated), total)

    def _check(
        self, check: Check, half: Half, number: int, messages: list[StoredMessage], database: str, *, truncated: bool
    ) -> TransactionCheck:
        handle = Handle(check.shard, check.index, check.batch, number, check.instance, check.sequence)
        return TransactionCheck(
            transaction_id=self._tokens.transaction_id(self._group, handle),
            id=message_id(check.instance, check.sequence, check.first_position + number),
            request_id=half.record_request_ids[number] if half.record_request_ids else half.request_id,
            messages=messages,
            truncated=truncated,
            prepare_time_ms=check.prepared_time_ms,
            attempt=check.attempt,
            database=database[:32],
            database_instance=database[32:],
        )


def _message(half: Half, number: int, record: messaging_pb2.Record) -> tuple[StoredMessage, int]:
    identifier = message_id(half.instance, half.sequence, half.first_position + number)
    # A map entry encodes an empty value, which a stored header leaves out.
    size = record.ByteSize() + 2 * len(record.headers) + len(half.topic) + MESSAGE_OVERHEAD_BYTES
    return stored_message(identifier, half.topic, record), size

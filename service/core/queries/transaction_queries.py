"""Queries about the transactions of a shard. They are run like those of `replica_queries`.

Bit sets of records are sent as bytes, because a 16,384-bit number has more digits than Python will parse.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from tallymq.proto.broker_logic.model import Transaction
from tallymq.proto.messaging_pb2 import RecordBatch
from tallymq.raftlog.errors import BodyDamaged
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard, read_if_kept
from tallymq.txn.model.answers import DecisionInfo, HalfInfo
from tallymq.txn.model.bits import pack, unpack
from tallymq.txn.model.types import Participant, Role, Struct
from tallymq.txn.queries import cross_shard, lookup, transactions
from tallymq.txn.queries.transactions import Listed

HALVES_AT_ONCE = 500
"""Small enough that a page of the largest half batches, with the longest names, fits one peer message."""
DECISIONS_AT_ONCE = 1_000
"""Decisions read per event-loop iteration. A half batch that was decided record by record has up to 16,384."""
KEYS_MAX = 10
"""The keys that are reported of a half batch, and of a transaction's topic."""


class Part(Struct, frozen=True):
    """A transaction's messages in one half batch. Only a coordinator has `others`."""

    deciding_id: bytes
    producer_group: str
    principal: str
    topic: str
    message_id: bytes
    count: int
    keys: list[bytes]
    has_all_keys: bool
    read_bytes: int
    others: tuple[Participant, ...]


async def halves_of(cluster: Cluster, shard: Shard, listed: Listed, index: int, batch: int) -> list[HalfInfo]:
    """Return a page of any shard's half batches from `index` and `batch` on, without their decisions."""
    return [
        replace(half, in_doubt=unpack(in_doubt), committed=unpack(committed), rolled_back=unpack(rolled_back))
        for half, in_doubt, committed, rolled_back in await cluster.query(halves, shard, listed.name, index, batch)
    ]


async def decisions_of(cluster: Cluster, shard: Shard, index: int, batch: int, first: int) -> list[DecisionInfo]:
    """Return a page of a half batch's decisions in order, from number `first` on."""
    page = await cluster.query(decisions, shard, index, batch, first)
    return [replace(decision, bits=unpack(bits)) for decision, bits in page]


# Queries. Their wire names, argument order and results must stay compatible between versions, which
# `tests/proto/questions.py` checks.


def totals(shard: Shard) -> tuple[int, int]:
    """Return how many transactions are in doubt, and how many of them have unanswered checks."""
    return lookup.in_doubt_total(shard.view), lookup.unanswered_total(shard.view)


def halves(shard: Shard, listed: str, index: int, batch: int) -> list[tuple[HalfInfo, bytes, bytes, bytes]]:
    """Return half batches, each with its records in doubt, committed and rolled back; `listed` names a `Listed`."""
    if listed not in Listed.__members__:
        raise Refused(Error.MALFORMED_REQUEST, "unknown half batch filter")
    return [
        (
            replace(half, in_doubt=0, committed=0, rolled_back=0),
            pack(half.in_doubt),
            pack(half.committed),
            pack(half.rolled_back),
        )
        for half in transactions.listing(shard.view, Listed[listed], (index, batch), HALVES_AT_ONCE)
    ]


def decisions(shard: Shard, index: int, batch: int, first: int) -> list[tuple[DecisionInfo, bytes]]:
    """Return a page of a half batch's decisions, each with the bit set of its records."""
    found = transactions.decisions(shard.view, index, batch, first, DECISIONS_AT_ONCE)
    return [(replace(decision, bits=0), pack(decision.bits)) for decision in found]


def has_message(shard: Shard, message_id: bytes) -> bool:
    """Return whether the shard has a message or transaction with this ID."""
    return lookup.message(shard.view, message_id, with_decisions=False) is not None


def parts(shard: Shard, places: list[tuple[int, int, int]], bytes_max: int) -> list[Part | None]:
    """Return the part at each index, batch and record, or None if it is gone. Keys are read up to `bytes_max`."""
    found = list[Part | None]()
    for index, batch, record in places:
        half = lookup.half(shard.view, index, batch, with_decisions=False)
        part = None if half is None else _part(shard, half, record, reads_keys=bytes_max > 0)
        bytes_max -= part.read_bytes if part else 0
        found.append(part)
    return found


def _part(shard: Shard, half: HalfInfo, record: int, *, reads_keys: bool) -> Part:
    transaction = Transaction(shard.number, half, record)
    is_alone = half.role is Role.ALONE
    body = b""
    if reads_keys:
        # An operator must still find and decide a transaction whose bytes are damaged.
        with suppress(BodyDamaged):
            body = read_if_kept(shard, half.reference)
    records = RecordBatch.FromString(body).records
    keys = dict[bytes, None]()
    for each in records[record : record + 1] if is_alone else records:
        # Search keys stand in for a missing key.
        keys.update(dict.fromkeys([each.key] if each.key else [key.encode() for key in each.keys]))
        if len(keys) > KEYS_MAX:
            break
    others = cross_shard.transaction_of(shard.view, shard.number, half)[1] if half.role is Role.COORDINATOR else ()
    return Part(
        deciding_id=transaction.deciding_id,
        producer_group=half.producer_group,
        principal=half.principal,
        topic=half.topic,
        message_id=transaction.transaction_id,
        count=1 if is_alone else half.reference.count,
        keys=[*keys][:KEYS_MAX],
        has_all_keys=bool(body) and len(keys) <= KEYS_MAX,
        read_bytes=len(body),
        others=others,
    )


QUERIES: Sequence[tuple[str, Callable[..., Any]]] = (
    ("totals", totals),
    ("halves", halves),
    ("decisions", decisions),
    ("knows", has_message),
    ("parts", parts),
)
"""Each query with its wire name, which must never change."""

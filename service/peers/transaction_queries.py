"""What copies of the shards show of transactions: questions as those of `copies`.

Which records of a half batch are meant is told as bytes: a number of 16,384 bits has more digits than Python reads.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.txn.model.answers import DecisionInfo, HalfInfo
from tallymq.txn.model.bits import pack, unpack
from tallymq.txn.queries import lookup, transactions
from tallymq.txn.queries.transactions import Listed

HALVES_AT_ONCE = 500
"""The largest, with the longest names, fit a message between two nodes."""
DECISIONS_AT_ONCE = 1_000
"""Read in one turn of the loop: a half batch that was decided record by record has 16,384 of them."""


async def halves_of(cluster: Cluster, shard: Shard, listed: Listed, index: int, batch: int) -> list[HalfInfo]:
    """Return half batches of any shard from one on, without their decisions; some at a time."""
    return [
        replace(half, in_doubt=unpack(in_doubt), committed=unpack(committed), rolled_back=unpack(rolled_back))
        for half, in_doubt, committed, rolled_back in await cluster.query(halves, shard, listed.name, index, batch)
    ]


async def decisions_of(cluster: Cluster, shard: Shard, index: int, batch: int, first: int) -> list[DecisionInfo]:
    """Return decisions of a half batch from number `first` on, in their order; some at a time."""
    told = await cluster.query(decisions, shard, index, batch, first)
    return [replace(made, bits=unpack(bits)) for made, bits in told]


# Questions. Name, order of arguments and answer are what nodes of two versions say to each other:
# `tests/proto/questions.py` guards them.


def totals(shard: Shard) -> tuple[int, int]:
    """Return how many transactions are in doubt, and of how many nobody answers."""
    return lookup.in_doubt_total(shard.view), lookup.unanswered_total(shard.view)


def halves(shard: Shard, listed: str, index: int, batch: int) -> list[tuple[HalfInfo, bytes, bytes, bytes]]:
    """Return half batches, each with its records in doubt, committed and rolled back; `listed` names a `Listed`."""
    if listed not in Listed.__members__:
        raise Refused("MALFORMED_REQUEST", "no such listing of half batches")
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
    """Return decisions of a half batch, each with the records that it is about."""
    found = transactions.decisions(shard.view, index, batch, first, DECISIONS_AT_ONCE)
    return [(replace(made, bits=0), pack(made.bits)) for made in found]


def has_message(shard: Shard, message_id: bytes) -> bool:
    """Return whether a message, or a transaction, of this id is there."""
    return lookup.message(shard.view, message_id, with_decisions=False) is not None


QUESTIONS: Sequence[tuple[str, Callable[..., Any]]] = (
    ("totals", totals),
    ("halves", halves),
    ("decisions", decisions),
    ("knows", has_message),
)
"""Each query with its wire name, which must never change."""

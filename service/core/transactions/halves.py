"""Reads half batches for the producers that answer their checks."""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from tallymq.service.core.host import Shard, read_if_kept
from tallymq.service.core.transactions.producers import CheckQueue
from tallymq.txn.model.commands import ANY_PRINCIPAL
from tallymq.txn.model.types import Participant, Role
from tallymq.txn.queries import cross_shard, transactions


class Half(Struct, frozen=True):
    """A half batch, with the bit sets of its decided records."""

    role: Role
    topic: str
    instance: int
    sequence: int
    first_position: int
    committed: int
    rolled_back: int
    records: bytes = b""
    """The encoded RecordBatch; empty if it was not read."""
    request_id: str = ""
    others: tuple[Participant, ...] = ()
    """The other half batches of a coordinator's transaction."""
    record_request_ids: tuple[str, ...] = ()
    """Instead of `request_id`, if each record has its own."""


def read_halves(
    shard: Shard, owner: CheckQueue, places: Sequence[tuple[int, int]], record_bytes_max: int
) -> list[Half | None]:
    """Return the half batch at each (index, batch), or None if it has expired or `owner` did not prepare it.

    Records, request ids and the lists of other half batches are read only as far as `record_bytes_max` allows.
    """
    found: list[Half | None] = []
    for index, batch in places:
        info = transactions.half(shard.view, index, batch, with_decisions=False)
        if info is None or owner not in ((info.producer_group, info.principal), (info.producer_group, ANY_PRINCIPAL)):
            found.append(None)
            continue
        decided = info.committed, info.rolled_back
        half = Half(info.role, info.topic, info.instance, info.sequence, info.first_position, *decided)
        if info.reference.length <= record_bytes_max:
            record_bytes_max -= info.reference.length
            half = replace(half, records=bytes(read_if_kept(shard, info.reference)))
            if info.role is Role.COORDINATOR:
                request_id, others = cross_shard.transaction_of(shard.view, shard.number, info)
                half = replace(half, request_id=_as_given(request_id), others=others)
            else:
                request_ids = cross_shard.record_request_ids(shard.view, info)
                half = replace(half, record_request_ids=tuple(map(_as_given, request_ids)))
        found.append(half)
    return found


def _as_given(request_id: str) -> str:
    """Return a stored request id without the user's id, which `Messaging` puts before it."""
    return request_id.rpartition("\0")[2]

"""Finds the half messages in doubt that have a key. There is no index: their stored batches are read."""

from collections.abc import Callable

from tallymq.proto.broker_logic.model import Transaction
from tallymq.proto.broker_logic.rocketmq_properties import is_found_by
from tallymq.proto.messaging_pb2 import RecordBatch
from tallymq.proto.slices import positions_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.queries.transactions import Listed, listing

HALVES_MAX, BYTES_MAX = 2_000, 32 << 20
"""What one call reads."""
STEP_HALVES, STEP_BYTES = 32, 3 << 20
"""What is read without yielding to the event loop."""

Place = tuple[int, int, int]
"""The log index, batch and record of the last half message that was scanned."""


async def find_in_doubt(
    cluster: Cluster, shard: Shard, key: str, admits: Callable[[HalfInfo], bool], after: Place, limit: int
) -> tuple[list[Transaction], Place | None]:
    """Return the matches on a shard that this node leads, and where to go on, or None at its end. Raises Refused."""
    await cluster.catch_up(shard)
    found, halves, read_bytes, start = list[Transaction](), 0, 0, after[:2]
    # A step reads right after it lists: once a batch is decided, its space may be reclaimed.
    while page := listing(shard.view, Listed.IN_DOUBT, start, STEP_HALVES):
        step_end = read_bytes + STEP_BYTES
        for half in page:
            body = shard.read(half.reference) if admits(half) else b""
            for record in _matches(half, body, key):
                if (half.index, half.batch, record) > after:
                    found.append(Transaction(shard.number, half, record))
                    if len(found) == limit:
                        return found, (half.index, half.batch, record)
            halves, read_bytes, start = halves + 1, read_bytes + len(body), (half.index, half.batch + 1)
            if halves == HALVES_MAX or read_bytes >= BYTES_MAX:
                return found, (half.index, half.batch, half.reference.count - 1)
            if read_bytes >= step_end:
                break
        await cluster.query_slice.pause()
    return found, None


def _matches(half: HalfInfo, body: bytes, key: str) -> list[int]:
    if key.encode() not in body:
        return []
    records = RecordBatch.FromString(body).records
    return [each for each in positions_of(half.in_doubt) if is_found_by(records[each], key)]

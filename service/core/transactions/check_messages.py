"""What a producer is asked about a half batch, in the words of the wire."""

from __future__ import annotations

import structlog

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.slices import visible
from tallymq.service.core.host import Shard
from tallymq.service.core.validation import bits_to_bytes
from tallymq.service.observability.logs import LogThrottle
from tallymq.txn.model.answers import HalfInfo

log = structlog.get_logger("tallymq.service.core.transactions.checks")


def check_of(shard: Shard, half: HalfInfo, unreadable: LogThrottle, *, with_records: bool) -> frames_pb2.Check | None:
    """Return what is to be asked, None if the records cannot be read."""
    number, reference = shard.number, half.reference
    in_doubt = half.transactions_in_doubt
    check = frames_pb2.Check(
        half=messaging_pb2.HalfBatch(
            shard=number,
            index=reference.index,
            batch=reference.batch,
            queue=half.queue,
            first_position=half.first_position,
            count=reference.count,
        ),
        instance=half.instance,
        sequence=half.sequence,
        in_doubt_bits=bits_to_bytes(in_doubt),
        topic=half.topic,
        prepared_time_ms=half.prepared_ms,
        attempt=half.checks + 1,
    )
    if with_records:
        try:
            body = shard.read(reference)
        except Exception as error:
            # A bad disk may have thousands, and may never be mended.
            if times := unreadable.count(1, shard.clock_ms):
                log.error("half batch cannot be read", shard=number, index=reference.index, times=times, exc_info=error)
            return None
        check.records, _ = visible(body, reference.crc32c, reference.count, in_doubt)
    return check

"""Builds transaction checks from a shard's state, and parses the checks that a peer forwards."""

import structlog

from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic.model import Check
from tallymq.proto.broker_logic.translation import check_of
from tallymq.proto.broker_logic.validation import bits_of
from tallymq.service.core.host import Shard
from tallymq.service.observability.logs import LogThrottle
from tallymq.txn.model.answers import HalfInfo

log = structlog.get_logger("tallymq.service.core.transactions.checks")


def read_check(shard: Shard, half: HalfInfo, unreadable: LogThrottle, *, with_records: bool) -> Check | None:
    """Return the check for a half batch, or None if its records cannot be read."""
    number, reference = shard.number, half.reference
    body = None
    if with_records:
        try:
            body = shard.read(reference)
        except Exception as error:
            # The log line is throttled, because a bad disk may have thousands of unreadable batches and may never be
            # repaired.
            if times := unreadable.count(1, shard.clock_ms):
                log.error("half batch cannot be read", shard=number, index=reference.index, times=times, exc_info=error)
            return None
    return check_of(number, half, body)


def parse_check(encoded: bytes) -> Check:
    """Return a check that a peer has forwarded. Raises DecodeError or Refused."""
    message = frames_pb2.Check.FromString(encoded)
    half = message.half
    return Check(
        shard=half.shard,
        index=half.index,
        batch=half.batch,
        queue=half.queue,
        first_position=half.first_position,
        count=half.count,
        instance=message.instance,
        sequence=message.sequence,
        in_doubt=bits_of(message.in_doubt_bits, "in_doubt_bits"),
        topic=message.topic,
        prepared_time_ms=message.prepared_time_ms,
        attempt=message.attempt,
        records=message.records,
    )

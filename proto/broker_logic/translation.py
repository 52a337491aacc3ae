"""Builds state machine commands from the API's values, and those values from the state machine's results."""

import zlib

from tallymq.proto.broker_logic.model import Check, ConsumerOptions, Delivered, HalfFrame
from tallymq.proto.slices import Sliced, are_consecutive, positions_of, visible
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.bits import first
from tallymq.txn.model.commands import Lease, Prepare, PrepareCoordinator, PrepareOnce, PrepareParticipant
from tallymq.txn.model.outcomes import LeasedSpan

HORIZON_SOURCE_MAX = 9_999


def with_role(plain: Prepare, frame: HalfFrame) -> PrepareCoordinator | PrepareParticipant:
    """Return `plain` as the command of the participant or coordinator that a cross-shard frame is."""
    fields = (plain.identity, plain.producer_group, plain.principal, plain.batches, plain.check_after_ms)
    if frame.coordinator is not None:
        return PrepareParticipant(*fields, frame.coordinator)
    if frame.request is not None:
        return PrepareOnce(*fields, frame.participants or (), frame.request)
    return PrepareCoordinator(*fields, frame.participants or ())


def lease_command(options: ConsumerOptions, queue: int, records_max: int, record_bytes_max: int) -> Lease:
    """Return the command that leases messages of one queue for a consumer."""
    return Lease(
        group=options.group,
        topic=options.topic,
        queue=queue,
        consumer=options.consumer,
        records_max=records_max,
        record_bytes_max=record_bytes_max,
        lease_ms=options.lease_ms,
        start_at_latest=options.start_at_latest,
        key_records_max=options.key_run_max or options.key_records_max,
        refund_expired=options.refund_expired,
        start_at_ms=options.start_at_ms,
        no_backoff=options.no_backoff,
        reserves_tokens=options.key_run_max > 1,
    )


def delivery_of(
    span: LeasedSpan, batch: Sliced, ordered_by_key: bool = False, attempts_max: int = 0, cluster_name: str = ""
) -> Delivered:
    """Return a range's delivery, with only its own records of the batch. Without a group, `attempts_max` is 0."""
    records, crc32c = batch.visible(span.reference.crc32c, span.reference.count, span.selected)
    return Delivered(
        topic=span.topic,
        queue=span.queue,
        first_offset=span.first_offset,
        count=span.count,
        attempt=span.attempt,
        lease=span.lease,
        lease_until_ms=span.lease_until_ms,
        instance=span.instance,
        sequence=span.sequence,
        positions=(
            []
            if are_consecutive(span.selected)
            else [span.first_position + position for position in positions_of(span.selected)]
        ),
        first_position=span.first_position + first(span.selected),
        visible_time_ms=span.visible_ms,
        crc32c=crc32c,
        records=records,
        ordered_by_key=ordered_by_key,
        suspect=span.suspect,
        refundable=span.refundable,
        replay_epoch=span.replay_epoch,
        origin=span.origin,
        redrive=span.redrive,
        last_attempt=0 < attempts_max <= span.attempt,
        inherited_time_ms=span.inherited_ms,
        skip_horizon_time_ms=span.skip_horizon_ms,
        skip_horizon_source=_horizon_source(span, cluster_name),
        is_rerun=span.is_rerun,
    )


def _horizon_source(span: LeasedSpan, cluster_name: str) -> int:
    """Return a number for this cluster and epoch, or 0 unless the span has a skip horizon from this epoch.

    A horizon that rises after a restore or a failover also spans the time whose messages were lost. It says nothing
    about those, but the horizons of the former cluster do. So an inbox keeps the horizons of each source apart.
    """
    if not span.skip_horizon_ms or span.skip_horizon_ms < span.epoch_ms:
        return 0
    return zlib.crc32(f"{cluster_name} {span.epoch_ms}".encode()) % HORIZON_SOURCE_MAX + 1


def check_of(shard: int, half: HalfInfo, body: bytes | None) -> Check:
    """Return the check for a half batch. Given the stored batch, it includes the records in doubt."""
    reference, in_doubt = half.reference, half.transactions_in_doubt
    return Check(
        shard=shard,
        index=reference.index,
        batch=reference.batch,
        queue=half.queue,
        first_position=half.first_position,
        count=reference.count,
        instance=half.instance,
        sequence=half.sequence,
        in_doubt=in_doubt,
        topic=half.topic,
        prepared_time_ms=half.prepared_ms,
        attempt=half.checks + 1,
        records=b"" if body is None else visible(body, reference.crc32c, reference.count, in_doubt)[0],
    )

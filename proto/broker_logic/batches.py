"""Validates incoming record batches without re-encoding them.

The cost in Python must be per batch, not per record. The protobuf library parses a batch and its lengths are compared
as lists. Single records are inspected only if their size or a rare field makes a violation possible.
"""

from collections.abc import Sequence

import google_crc32c
from google.protobuf.message import DecodeError

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.model import EncodedBatch
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX, RECORDS_MAX, check_name
from tallymq.proto.key_hashes import KeyMissingError, key_hashes
from tallymq.txn.model.types import Batch

BATCHES_MAX = 256
RECORD_BYTES_MAX = 4 * 1024 * 1024 - 64 * 1024
KEY_BYTES_MAX = 1_024
TAG_BYTES_MAX = 255
SEARCH_KEYS_MAX = 16
SEARCH_KEY_BYTES_MAX = 255
HEADERS_MAX = 128
HEADER_NAME_BYTES_MAX = 255
HEADERS_BYTES_MAX = 32 * 1024
FRAME_HEADERS_MAX = 1_024 * HEADERS_MAX
"""Headers are checked one by one without yielding to the event loop. This allows 1,024 records with the maximum
each."""
LARGE_BATCH_BYTES = 1 << 16
PRIORITY_MAX = 9

_KNOWN_COMPRESSIONS = frozenset(messaging_pb2.Compression.values())


def check_batch_count(count: int) -> None:
    """Reject a frame with no batches or too many."""
    if not 1 <= count <= BATCHES_MAX:
        raise Refused(Error.WRONG_BATCH_COUNT, f"{count} batches")


def check_frame(batches: Sequence[EncodedBatch], validate_records: bool) -> None:
    """Reject a frame with an invalid batch. Whether all batches belong to one shard is checked elsewhere."""
    check_batch_count(len(batches))
    if sum([len(batch.records) for batch in batches]) > RECORD_BYTES_MAX:
        raise Refused(Error.BATCH_TOO_LARGE)
    total = sum([len(batch.record_lengths) for batch in batches])
    if total > RECORDS_MAX:
        # Every replica applies a frame without yielding to its event loop.
        raise Refused(Error.WRONG_RECORD_COUNT, f"{total} records in {len(batches)} batches")
    headers = 0
    for batch in batches:
        headers += check_batch(batch, validate_records)
        _check_header_count(headers)
    chosen = [(batch.topic, batch.queue) for batch in batches if batch.queue_count]
    if len(set(chosen)) != len(chosen):
        raise Refused(Error.QUEUE_TWICE)


def check_batch(batch: EncodedBatch, validate_records: bool) -> int:
    """Reject an invalid batch. Return the number of record headers that were checked."""
    check_name(batch.topic, "topic")
    if batch.queue_count > QUEUE_COUNT_MAX:
        raise Refused(Error.OUT_OF_RANGE, f"queue_count is {batch.queue_count}, at most {QUEUE_COUNT_MAX} are allowed")
    if batch.queue_count and batch.queue >= batch.queue_count:
        raise Refused(Error.OUT_OF_RANGE, f"queue {batch.queue} of {batch.queue_count}")
    _check_delivery_times(batch)
    _check_lengths(batch)
    return _check_records(batch.records, len(batch.record_lengths)) if validate_records else 0


def hashes_of_keys(topic: str, records: bytes) -> tuple[int, ...]:
    """Return the hash of each record's key, for a topic that is ordered by key. Raises Refused."""
    try:
        return key_hashes(records)
    except KeyMissingError:
        raise Refused(Error.KEY_MISSING, topic) from None
    except DecodeError:
        raise Refused(Error.MALFORMED_BATCH, "a record is not an encoded Record") from None


def describe_batch(batch: EncodedBatch, queue: int, queue_count: int, hashes: tuple[int, ...] = ()) -> Batch:
    """Return the state machine's description of a valid batch. The log sets `start`."""
    records = batch.records
    return Batch(
        topic=batch.topic,
        queue=queue,
        queue_count=queue_count,
        count=len(batch.record_lengths),
        start=0,
        length=len(records),
        crc32c=int(google_crc32c.value(records)),
        delivery_times_ms=tuple(batch.delivery_times_ms),
        key_hashes=hashes,
    )


def _check_delivery_times(batch: EncodedBatch) -> None:
    times = batch.delivery_times_ms
    if times and (len(times) != len(batch.record_lengths) or min(times) < 0):
        raise Refused(Error.WRONG_DELIVERY_TIMES, f"{len(times)} times for {len(batch.record_lengths)} records")


def _check_lengths(batch: EncodedBatch) -> None:
    """Reject a batch unless it consists of exactly the records of the stated lengths."""
    records, stated = batch.records, list(batch.record_lengths)
    if not 1 <= len(stated) <= RECORDS_MAX:
        raise Refused(Error.WRONG_RECORD_COUNT, f"{len(stated)} record lengths")
    if len(records) > LARGE_BATCH_BYTES and encoded_size(stated) != len(records):
        # Rejected before parsing, because it may hold millions of records.
        raise Refused(Error.WRONG_RECORD_LENGTHS, batch.topic)
    try:
        raw = frames_pb2.RawRecordBatch.FromString(records)
    except DecodeError:
        raise Refused(Error.MALFORMED_BATCH, batch.topic) from None
    if len(raw.records) != len(stated):
        raise Refused(Error.WRONG_RECORD_COUNT, f"{len(raw.records)} records, {len(stated)} record lengths")
    lengths = list(map(len, raw.records))
    if lengths != stated:
        raise Refused(Error.WRONG_RECORD_LENGTHS, batch.topic)
    if encoded_size(lengths) != len(records):
        raise Refused(Error.MALFORMED_BATCH, "a field other than records, or an overlong length prefix")


def encoded_size(lengths: Sequence[int]) -> int:
    """Return the size in bytes of a batch of records of these sizes."""
    if min(lengths) >= 128 and max(lengths) < 16_384:
        return sum(lengths) + 3 * len(lengths)
    return sum(lengths) + sum(1 + _varint_size(length) for length in lengths)


def _varint_size(value: int) -> int:
    return (value.bit_length() + 6) // 7 or 1


def _check_records(records: bytes, count: int) -> int:
    """Reject records that exceed a limit. Return their number of headers.

    The bodies have no limit of their own, so the protobuf library strips them first.
    """
    try:
        bare = frames_pb2.BareRecordBatch.FromString(records)
        bare.DiscardUnknownFields()
        bodiless = bare.SerializeToString()
        if len(bodiless) > 2 * FRAME_HEADERS_MAX:
            # A smaller batch cannot exceed the header limit.
            _check_counts(bare)
        # This finds invalid UTF-8 and malformed headers. It parses the original records, as consumers will, because the
        # stripped ones keep only the last value of a field that occurs twice.
        typed = messaging_pb2.RecordBatch.FromString(records)
        if len(bodiless) == 2 * count:
            return 0
    except DecodeError:
        raise Refused(Error.MALFORMED_BATCH, "a record is not an encoded Record") from None
    if _uses_rare_fields(bodiless, count):
        for record in typed.records:
            check_record(record)
        return sum([len(record.headers) for record in typed.records])
    lengths = list(map(len, frames_pb2.RawRecordBatch.FromString(bodiless).records))
    if max(lengths) > TAG_BYTES_MAX:
        for record, length in zip(typed.records, lengths, strict=True):
            if length > TAG_BYTES_MAX:
                _check_key_and_tag(record)
    return 0


def _check_header_count(headers: int) -> None:
    if headers > FRAME_HEADERS_MAX:
        raise Refused(Error.TOO_MANY_HEADERS, f"{headers} headers in one frame")


def _check_counts(bare: frames_pb2.BareRecordBatch) -> None:
    """Reject millions of headers or search keys before they are checked one by one."""
    _check_header_count(sum([len(record.headers) for record in bare.records]))
    keys = max([len(record.keys) for record in bare.records])
    if keys > SEARCH_KEYS_MAX:
        raise Refused(Error.ILLEGAL_SEARCH_KEYS, f"{keys} keys")


def _uses_rare_fields(bodiless: bytes, count: int) -> bool:
    """Return whether any record has search keys, headers, a priority or compression, without a Python loop."""
    rare = frames_pb2.RareRecordBatch.FromString(bodiless)
    rare.DiscardUnknownFields()
    return rare.ByteSize() != 2 * count


def _check_key_and_tag(record: messaging_pb2.Record) -> None:
    if len(record.key) > KEY_BYTES_MAX:
        raise Refused(Error.KEY_TOO_LONG, f"{len(record.key)} bytes")
    if len(record.tag) > TAG_BYTES_MAX // 4 and len(record.tag.encode()) > TAG_BYTES_MAX:
        raise Refused(Error.TAG_TOO_LONG, f"{len(record.tag.encode())} bytes")


def check_record(record: messaging_pb2.Record) -> None:
    """Reject a record that exceeds a limit."""
    _check_key_and_tag(record)
    if record.keys:
        sizes = [len(key.encode()) for key in record.keys]
        if len(sizes) > SEARCH_KEYS_MAX or min(sizes) == 0 or max(sizes) > SEARCH_KEY_BYTES_MAX:
            raise Refused(Error.ILLEGAL_SEARCH_KEYS, f"{len(sizes)} keys, the longest has {max(sizes)} bytes")
    if record.headers:
        _check_headers(record)
    if record.priority > PRIORITY_MAX:
        raise Refused(Error.ILLEGAL_RECORD, f"priority is {record.priority}")
    if record.compression not in _KNOWN_COMPRESSIONS:
        raise Refused(Error.ILLEGAL_RECORD, f"compression is {record.compression}")
    if record.compression and not record.plain_bytes:
        raise Refused(Error.ILLEGAL_RECORD, "plain_bytes is missing")


def _check_headers(record: messaging_pb2.Record) -> None:
    if len(record.headers) > HEADERS_MAX:
        raise Refused(Error.TOO_MANY_HEADERS, f"{len(record.headers)} headers")
    total = 0
    for header in record.headers:
        name_bytes = len(header.name.encode())
        if not 1 <= name_bytes <= HEADER_NAME_BYTES_MAX:
            raise Refused(Error.ILLEGAL_HEADER_NAME, f"{name_bytes} bytes")
        total += name_bytes + len(header.value)
    if total > HEADERS_BYTES_MAX:
        raise Refused(Error.HEADERS_TOO_LARGE, f"{total} bytes")

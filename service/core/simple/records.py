"""Converts between messages and stored records."""

from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import accumulate

import xxhash
from msgspec.structs import asdict, replace

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.batches import HEADERS_MAX, RECORD_BYTES_MAX, check_record, encoded_size
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.model import Delivered, EncodedBatch
from tallymq.proto.broker_logic.validation import RECORDS_MAX, check_items, check_name
from tallymq.proto.derived_ids import REPEATED, cause_text, derivation_of, derived_hash
from tallymq.proto.headers import (
    DERIVED_HEADER,
    RESERVED_HEADERS,
    derived_id,
    first_copy_time_ms,
    inbox_id,
    is_reapplied,
    may_be_lost,
    outbox_id,
    repair_time_ms,
    rerun_time_ms,
    returning_time_ms,
)
from tallymq.service.core.shares.time_slices import SLICE_S, TimeSlices
from tallymq.service.core.simple.model import MESSAGES_MAX, Extras, Message, Received, StoredMessage
from tallymq.service.core.simple.tokens import Tokens
from tallymq.txn.messages.frame import DELIVERY_AHEAD_MS_MAX

PLAIN_BYTES_MAX = 16 << 20
"""What the bodies of one reply may have once they are decompressed."""
_STAMPABLE_BYTES_MAX = RECORD_BYTES_MAX - 8 - 18
"""A library cannot name the database in a larger record: the batch's framing takes 8 bytes, and the name 18."""
_INSTANCE_FITS_BYTES_MAX = RECORD_BYTES_MAX - 8 - 9
"""A larger record names its database without the instance, which takes 9 bytes."""
_COMPRESSIONS = {messaging_pb2.COMPRESSION_ZSTD: "zstd", messaging_pb2.COMPRESSION_LZ4: "lz4"}


def message_id(instance: int, sequence: int, position: int) -> str:
    """Return the 32 hex digits of a record's id."""
    return f"{instance:016x}{sequence:08x}{position:08x}"


def database_of(record: messaging_pb2.Record) -> str:
    """Return the id of a half message's database, if any, and then any instance.

    The id is all zeros if the record had no room for one.
    """
    if record.database_instance:
        return f"{record.database:016x}{record.database_server:016x}{record.database_instance:016x}"
    if record.database or record.ByteSize() > _STAMPABLE_BYTES_MAX:
        return f"{record.database:016x}{record.database_server:016x}"
    return ""


def encode_records(messages: Sequence[Message], now_ms: int) -> list[bytes]:
    """Validate the messages and return each as an encoded Record. Raises Refused, which names the message."""
    check_items(len(messages), 1, MESSAGES_MAX, "messages")
    if len(messages) > 1:
        _check_distinct_ids(messages)
    return _within_frame([_encode_nth(message, number, now_ms) for number, message in enumerate(messages)])


async def encode_many_records(messages: Sequence[Message], now_ms: int) -> list[bytes]:
    """Like `encode_records`, in time slices, for as many messages as a frame can hold."""
    check_items(len(messages), 1, RECORDS_MAX, "messages")
    records = []
    slices = TimeSlices(SLICE_S)
    for number, message in enumerate(messages):
        records.append(_encode_nth(message, number, now_ms))
        await slices.pause()
    return _within_frame(records)


def joined(batches: Sequence[EncodedBatch]) -> EncodedBatch:
    """Concatenate batches for the same queue, each with one record. Only a lone batch may have a delivery time."""
    first = batches[0]
    if len(batches) == 1:
        return first
    records = b"".join([each.records for each in batches])
    lengths = [each.record_lengths[0] for each in batches]
    return EncodedBatch(first.topic, records, lengths, first.queue, first.queue_count)


def _check_distinct_ids(messages: Sequence[Message]) -> None:
    """Raise Refused if two messages would get the same derived id."""
    seen: set[tuple[str, str, str]] = set()
    for number, each in enumerate(messages):
        cause, _, _ = each.derived_from.partition(":")
        if not cause:
            continue
        identity = (each.derived_from, each.topic, each.tag)
        if identity in seen:
            raise Refused(Error.MALFORMED_REQUEST, f"messages[{number}] {REPEATED}")
        seen.add(identity)


def _encode_nth(message: Message, number: int, now_ms: int) -> bytes:
    try:
        return _encode(message, now_ms)
    except Refused as error:
        raise Refused(error.name, f"messages[{number}]: {error.detail}") from None


def _within_frame(records: list[bytes]) -> list[bytes]:
    size = encoded_size(list(map(len, records)))
    if size > RECORD_BYTES_MAX:
        raise Refused(Error.BATCH_TOO_LARGE, f"the messages have {size} bytes")
    return records


def _encode(message: Message, now_ms: int) -> bytes:
    check_name(message.topic, "topic")
    if message.delivery_time_ms < 0:
        raise Refused(Error.OUT_OF_RANGE, "delivery_time_ms is negative")
    if message.delivery_time_ms > now_ms + DELIVERY_AHEAD_MS_MAX:
        raise Refused(
            Error.DELIVERY_TIME_TOO_FAR, f"delivery_time_ms is {message.delivery_time_ms}, in Unix milliseconds"
        )
    if len(message.headers) > HEADERS_MAX:
        raise Refused(Error.TOO_MANY_HEADERS, f"{len(message.headers)} headers")
    try:
        record = messaging_pb2.Record(
            key=message.key.encode(),
            tag=message.tag,
            keys=message.keys,
            body=message.body,
            priority=message.priority,
            born_time_ms=message.born_time_ms,
        )
        # Sorted, because a retry must give the same bytes, and the order of a map may change.
        for name, value in sorted(message.headers.items()):
            record.headers.add(name=name, value=value.encode())
    except ValueError:
        raise Refused(Error.MALFORMED_REQUEST, "the key, tag or a header is not valid Unicode") from None
    if DERIVED_HEADER in message.headers and ":" in message.headers[DERIVED_HEADER]:
        raise Refused(Error.MALFORMED_REQUEST, f"only the relay takes a cause in {DERIVED_HEADER}; use derived_from")
    if message.derived_from:
        _add_derived_id(message, record, now_ms)
    if message.database:
        record.database = int(message.database[:16], 16)
        record.database_server = int(message.database[16:32], 16)
        if (instance := message.database[32:]) and record.ByteSize() <= _INSTANCE_FITS_BYTES_MAX:
            record.database_instance = int(instance, 16)
    check_record(record)
    return record.SerializeToString()


def _add_derived_id(message: Message, record: messaging_pb2.Record, now_ms: int) -> None:
    try:
        derivation = derivation_of(message.derived_from, "derived_from")
    except ValueError as error:
        raise Refused(Error.MALFORMED_REQUEST, str(error)) from None
    if derivation is not None:
        # The time binds the header to this record, so that a copy of the header on an equal message does not count.
        record.born_time_ms = now_ms
        derivation.add_headers(message.topic, record, message.delivery_time_ms)


def stored_message(
    identifier: str, topic: str, record: messaging_pb2.Record, hidden: Container[str] = ()
) -> StoredMessage:
    """Return a record as a message, without the `hidden` headers. A repeated header has its last value."""
    headers = {header.name: _text(header.value) for header in record.headers if header.name not in hidden}
    compression = _COMPRESSIONS.get(record.compression, "")
    extras = Extras(tuple(record.keys), record.born_time_ms, record.plain_bytes)
    return StoredMessage(identifier, topic, _text(record.key), record.tag, headers, record.body, compression, extras)


def received_messages(delivered: Delivered, group: str, tokens: Tokens) -> Iterator[Received]:
    """Yield the messages of a delivery, each with its receipt if they are leased to a group."""
    topic = delivered.topic
    is_ordered = delivered.ordered_by_key
    epoch = delivered.replay_epoch
    may_return = is_ordered and delivered.redrive is None
    for number, record in enumerate(messaging_pb2.RecordBatch.FromString(delivered.records).records):
        position = delivered.positions[number] if delivered.positions else delivered.first_position + number
        identifier = message_id(delivered.instance, delivered.sequence, position)
        stored = stored_message(identifier, topic, record, RESERVED_HEADERS)
        offset = delivered.first_offset + number
        # Most records have no reserved header, which saves looking for each.
        may_have_reserved = len(stored.headers) < len(record.headers)
        # A redrive overrides the header: that is how an operator releases a message.
        first_copy_ms = first_copy_time_ms(topic, record) if may_have_reserved and delivered.redrive is None else 0
        own_id = inbox_id(identifier, epoch) if epoch else identifier
        sent_id = outbox_id(topic, record) if may_have_reserved else ""
        second_id = inbox_id(sent_id, epoch) if sent_id else ""
        if delivered.redrive is not None:
            repair_ms = delivered.redrive.repair_ms
        else:
            repair_ms = repair_time_ms(topic, record) if first_copy_ms else 0
        if epoch and is_reapplied(epoch, delivered.visible_time_ms, is_redriven=delivered.redrive is not None):
            repair_ms = repair_ms or delivered.visible_time_ms
        rerun_ms = rerun_time_ms(delivered, record) if delivered.redrive is None else 0
        yield Received(
            **asdict(stored),
            receipt=tokens.receipt(group, topic, delivered.queue, delivered.lease, offset) if group else "",
            attempt=delivered.attempt,
            visible_time_ms=delivered.visible_time_ms,
            lease_until_ms=delivered.lease_until_ms,
            queue=delivered.queue,
            offset=offset,
            key_hash=xxhash.xxh64_hexdigest(record.key, 0) if is_ordered else "",
            fencing_token=delivered.lease if is_ordered else 0,
            outbox_id=second_id,
            original_outbox_id=sent_id if epoch else "",
            replay_epoch=epoch,
            origin=delivered.origin,
            inbox_id=own_id,
            priority=record.priority,
            first_copy_time_ms=min(first_copy_ms, delivered.visible_time_ms),
            suspect=delivered.suspect,
            last_attempt=delivered.last_attempt,
            inherited_time_ms=delivered.inherited_time_ms,
            may_have_returned=may_return and bool(sent_id or delivered.inherited_time_ms),
            skip_horizon_time_ms=delivered.skip_horizon_time_ms,
            returning_time_ms=returning_time_ms(delivered, record, first_copy_ms) if may_return else 0,
            skip_horizon_source=delivered.skip_horizon_source,
            may_be_lost=may_be_lost(delivered, record),
            cause=cause_text(group, sent_id or identifier, repair_ms, rerun_ms) if group else "",
            derived_hash=_derived_hash(topic, record) if second_id else "",
        )


def with_reserved_tokens(messages: Sequence[Received]) -> Iterator[Received]:
    """Yield the messages of leases that have reserved tokens, each with a higher token than its key's previous one."""
    earlier = Counter[tuple[str, int]]()
    for message in messages:
        run = (message.key_hash, message.fencing_token)
        yield replace(message, fencing_token=message.fencing_token + earlier[run])
        if message.key_hash:
            earlier[run] += 1


def _derived_hash(topic: str, record: messaging_pb2.Record) -> str:
    # The hash is that of the original body. Only the libraries compress, and they cannot repeat a number.
    if record.compression or not derived_id(topic, record):
        return ""
    key_hash = xxhash.xxh64_intdigest(record.key) if record.key else 0
    return str(derived_hash(key_hash, record.body))


def plain_size(message: StoredMessage) -> int:
    """Return the size of a body once it is decompressed."""
    return message.extras.plain_bytes if message.compression else len(message.body)


def split_by_plain_size(messages: list[Received]) -> tuple[list[Received], list[Received]]:
    """Return the first messages whose decompressed bodies fit one reply, at least one, and the rest."""
    running_totals = accumulate(map(plain_size, messages))
    fitting = [total for total in running_totals if total <= PLAIN_BYTES_MAX]
    count = max(len(fitting), 1)
    return messages[:count], messages[count:]


def _text(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        # One byte for each invalid one, so that a reply is never larger than its records.
        return raw.decode(errors="surrogateescape").encode(errors="replace").decode()

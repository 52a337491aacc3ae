from tallymq.proto import messaging_pb2 as _messaging_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RawRecordBatch(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, records: _Optional[_Iterable[bytes]] = ...) -> None: ...

class RareRecord(_message.Message):
    __slots__ = ("keys", "headers", "priority", "compression", "plain_bytes")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    COMPRESSION_FIELD_NUMBER: _ClassVar[int]
    PLAIN_BYTES_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    headers: _containers.RepeatedScalarFieldContainer[bytes]
    priority: int
    compression: int
    plain_bytes: int
    def __init__(self, keys: _Optional[_Iterable[bytes]] = ..., headers: _Optional[_Iterable[bytes]] = ..., priority: _Optional[int] = ..., compression: _Optional[int] = ..., plain_bytes: _Optional[int] = ...) -> None: ...

class RareRecordBatch(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[RareRecord]
    def __init__(self, records: _Optional[_Iterable[_Union[RareRecord, _Mapping]]] = ...) -> None: ...

class BareRecord(_message.Message):
    __slots__ = ("key", "tag", "keys", "headers", "priority", "compression", "plain_bytes")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    COMPRESSION_FIELD_NUMBER: _ClassVar[int]
    PLAIN_BYTES_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    tag: bytes
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    headers: _containers.RepeatedScalarFieldContainer[bytes]
    priority: int
    compression: int
    plain_bytes: int
    def __init__(self, key: _Optional[bytes] = ..., tag: _Optional[bytes] = ..., keys: _Optional[_Iterable[bytes]] = ..., headers: _Optional[_Iterable[bytes]] = ..., priority: _Optional[int] = ..., compression: _Optional[int] = ..., plain_bytes: _Optional[int] = ...) -> None: ...

class BareRecordBatch(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[BareRecord]
    def __init__(self, records: _Optional[_Iterable[_Union[BareRecord, _Mapping]]] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("header", "records")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    header: _messaging_pb2.BatchHeader
    records: bytes
    def __init__(self, header: _Optional[_Union[_messaging_pb2.BatchHeader, _Mapping]] = ..., records: _Optional[bytes] = ...) -> None: ...

class IdempotentBatch(_message.Message):
    __slots__ = ("request_id", "fingerprint", "batch")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    request_id: str
    fingerprint: bytes
    batch: Batch
    def __init__(self, request_id: _Optional[str] = ..., fingerprint: _Optional[bytes] = ..., batch: _Optional[_Union[Batch, _Mapping]] = ...) -> None: ...

class PublishRequest(_message.Message):
    __slots__ = ("identity", "producer_group", "batches", "idempotent", "shipment")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENT_FIELD_NUMBER: _ClassVar[int]
    SHIPMENT_FIELD_NUMBER: _ClassVar[int]
    identity: _messaging_pb2.FrameIdentity
    producer_group: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    idempotent: IdempotentBatch
    shipment: Shipment
    def __init__(self, identity: _Optional[_Union[_messaging_pb2.FrameIdentity, _Mapping]] = ..., producer_group: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., idempotent: _Optional[_Union[IdempotentBatch, _Mapping]] = ..., shipment: _Optional[_Union[Shipment, _Mapping]] = ...) -> None: ...

class Shipment(_message.Message):
    __slots__ = ("source", "token", "rows", "batches", "epoch")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    source: bytes
    token: int
    rows: bytes
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    epoch: int
    def __init__(self, source: _Optional[bytes] = ..., token: _Optional[int] = ..., rows: _Optional[bytes] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., epoch: _Optional[int] = ...) -> None: ...

class PrepareRequest(_message.Message):
    __slots__ = ("identity", "producer_group", "batches", "check_after_ms", "coordinator", "participants")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    CHECK_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANTS_FIELD_NUMBER: _ClassVar[int]
    identity: _messaging_pb2.FrameIdentity
    producer_group: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    check_after_ms: int
    coordinator: _messaging_pb2.Coordinator
    participants: _messaging_pb2.Participants
    def __init__(self, identity: _Optional[_Union[_messaging_pb2.FrameIdentity, _Mapping]] = ..., producer_group: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., check_after_ms: _Optional[int] = ..., coordinator: _Optional[_Union[_messaging_pb2.Coordinator, _Mapping]] = ..., participants: _Optional[_Union[_messaging_pb2.Participants, _Mapping]] = ...) -> None: ...

class ProduceRequest(_message.Message):
    __slots__ = ("correlation", "publish", "prepare", "decide", "piggyback", "piggyback_correlation")
    CORRELATION_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_FIELD_NUMBER: _ClassVar[int]
    PREPARE_FIELD_NUMBER: _ClassVar[int]
    DECIDE_FIELD_NUMBER: _ClassVar[int]
    PIGGYBACK_FIELD_NUMBER: _ClassVar[int]
    PIGGYBACK_CORRELATION_FIELD_NUMBER: _ClassVar[int]
    correlation: int
    publish: PublishRequest
    prepare: PrepareRequest
    decide: _messaging_pb2.DecideRequest
    piggyback: _messaging_pb2.DecideRequest
    piggyback_correlation: int
    def __init__(self, correlation: _Optional[int] = ..., publish: _Optional[_Union[PublishRequest, _Mapping]] = ..., prepare: _Optional[_Union[PrepareRequest, _Mapping]] = ..., decide: _Optional[_Union[_messaging_pb2.DecideRequest, _Mapping]] = ..., piggyback: _Optional[_Union[_messaging_pb2.DecideRequest, _Mapping]] = ..., piggyback_correlation: _Optional[int] = ...) -> None: ...

class SessionReply(_message.Message):
    __slots__ = ("welcome", "check", "heartbeat")
    WELCOME_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    welcome: _messaging_pb2.SessionWelcome
    check: Check
    heartbeat: bool
    def __init__(self, welcome: _Optional[_Union[_messaging_pb2.SessionWelcome, _Mapping]] = ..., check: _Optional[_Union[Check, _Mapping]] = ..., heartbeat: bool = ...) -> None: ...

class Check(_message.Message):
    __slots__ = ("check", "half", "instance", "sequence", "in_doubt_bits", "topic", "prepared_time_ms", "attempt", "records")
    CHECK_FIELD_NUMBER: _ClassVar[int]
    HALF_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_BITS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    PREPARED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    check: int
    half: _messaging_pb2.HalfBatch
    instance: int
    sequence: int
    in_doubt_bits: bytes
    topic: str
    prepared_time_ms: int
    attempt: int
    records: bytes
    def __init__(self, check: _Optional[int] = ..., half: _Optional[_Union[_messaging_pb2.HalfBatch, _Mapping]] = ..., instance: _Optional[int] = ..., sequence: _Optional[int] = ..., in_doubt_bits: _Optional[bytes] = ..., topic: _Optional[str] = ..., prepared_time_ms: _Optional[int] = ..., attempt: _Optional[int] = ..., records: _Optional[bytes] = ...) -> None: ...

class SubscribeReply(_message.Message):
    __slots__ = ("correlation", "delivery", "lease", "refusal", "more_deliveries", "open_leases", "heartbeat", "handler_conflict")
    CORRELATION_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    MORE_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    OPEN_LEASES_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    HANDLER_CONFLICT_FIELD_NUMBER: _ClassVar[int]
    correlation: int
    delivery: Delivery
    lease: _messaging_pb2.LeaseReply
    refusal: _messaging_pb2.Refusal
    more_deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    open_leases: _containers.RepeatedCompositeFieldContainer[_messaging_pb2.LeasedRange]
    heartbeat: bool
    handler_conflict: _messaging_pb2.HandlerConflict
    def __init__(self, correlation: _Optional[int] = ..., delivery: _Optional[_Union[Delivery, _Mapping]] = ..., lease: _Optional[_Union[_messaging_pb2.LeaseReply, _Mapping]] = ..., refusal: _Optional[_Union[_messaging_pb2.Refusal, _Mapping]] = ..., more_deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ..., open_leases: _Optional[_Iterable[_Union[_messaging_pb2.LeasedRange, _Mapping]]] = ..., heartbeat: bool = ..., handler_conflict: _Optional[_Union[_messaging_pb2.HandlerConflict, _Mapping]] = ...) -> None: ...

class Delivery(_message.Message):
    __slots__ = ("topic", "queue", "first_offset", "count", "attempt", "lease", "lease_until_ms", "instance", "sequence", "positions", "first_position", "visible_time_ms", "crc32c", "records", "ordered_by_key", "suspect", "refundable", "replay_epoch", "redriven", "repair_time_ms", "skip_held", "last_attempt", "inherited_time_ms", "skip_horizon_time_ms", "skip_horizon_source", "is_rerun", "filter_horizon_time_ms", "origin")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    LEASE_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    FIRST_POSITION_FIELD_NUMBER: _ClassVar[int]
    VISIBLE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    ORDERED_BY_KEY_FIELD_NUMBER: _ClassVar[int]
    SUSPECT_FIELD_NUMBER: _ClassVar[int]
    REFUNDABLE_FIELD_NUMBER: _ClassVar[int]
    REPLAY_EPOCH_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    REPAIR_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    SKIP_HELD_FIELD_NUMBER: _ClassVar[int]
    LAST_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    INHERITED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    SKIP_HORIZON_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    SKIP_HORIZON_SOURCE_FIELD_NUMBER: _ClassVar[int]
    IS_RERUN_FIELD_NUMBER: _ClassVar[int]
    FILTER_HORIZON_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    first_offset: int
    count: int
    attempt: int
    lease: int
    lease_until_ms: int
    instance: int
    sequence: int
    positions: _containers.RepeatedScalarFieldContainer[int]
    first_position: int
    visible_time_ms: int
    crc32c: int
    records: bytes
    ordered_by_key: bool
    suspect: bool
    refundable: bool
    replay_epoch: int
    redriven: bool
    repair_time_ms: int
    skip_held: bool
    last_attempt: bool
    inherited_time_ms: int
    skip_horizon_time_ms: int
    skip_horizon_source: int
    is_rerun: bool
    filter_horizon_time_ms: int
    origin: str
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., first_offset: _Optional[int] = ..., count: _Optional[int] = ..., attempt: _Optional[int] = ..., lease: _Optional[int] = ..., lease_until_ms: _Optional[int] = ..., instance: _Optional[int] = ..., sequence: _Optional[int] = ..., positions: _Optional[_Iterable[int]] = ..., first_position: _Optional[int] = ..., visible_time_ms: _Optional[int] = ..., crc32c: _Optional[int] = ..., records: _Optional[bytes] = ..., ordered_by_key: bool = ..., suspect: bool = ..., refundable: bool = ..., replay_epoch: _Optional[int] = ..., redriven: bool = ..., repair_time_ms: _Optional[int] = ..., skip_held: bool = ..., last_attempt: bool = ..., inherited_time_ms: _Optional[int] = ..., skip_horizon_time_ms: _Optional[int] = ..., skip_horizon_source: _Optional[int] = ..., is_rerun: bool = ..., filter_horizon_time_ms: _Optional[int] = ..., origin: _Optional[str] = ...) -> None: ...

class FetchReply(_message.Message):
    __slots__ = ("deliveries",)
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    def __init__(self, deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ...) -> None: ...

class ReadReply(_message.Message):
    __slots__ = ("deliveries", "cursor", "missed", "more")
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    cursor: str
    missed: int
    more: bool
    def __init__(self, deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ..., cursor: _Optional[str] = ..., missed: _Optional[int] = ..., more: bool = ...) -> None: ...

class BrowseReply(_message.Message):
    __slots__ = ("deliveries", "next_offset")
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    next_offset: int
    def __init__(self, deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ..., next_offset: _Optional[int] = ...) -> None: ...

class FindMessagesReply(_message.Message):
    __slots__ = ("deliveries", "next_offset", "end_offset")
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    next_offset: int
    end_offset: int
    def __init__(self, deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ..., next_offset: _Optional[int] = ..., end_offset: _Optional[int] = ...) -> None: ...

from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Message(_message.Message):
    __slots__ = ("topic", "key", "tag", "headers", "body", "delivery_time_ms", "priority", "derived_from", "keys", "layout")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DERIVED_FROM_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    key: str
    tag: str
    headers: _containers.ScalarMap[str, str]
    body: bytes
    delivery_time_ms: int
    priority: int
    derived_from: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    layout: str
    def __init__(self, topic: _Optional[str] = ..., key: _Optional[str] = ..., tag: _Optional[str] = ..., headers: _Optional[_Mapping[str, str]] = ..., body: _Optional[bytes] = ..., delivery_time_ms: _Optional[int] = ..., priority: _Optional[int] = ..., derived_from: _Optional[str] = ..., keys: _Optional[_Iterable[str]] = ..., layout: _Optional[str] = ...) -> None: ...

class GetLayoutRequest(_message.Message):
    __slots__ = ("topic",)
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    topic: str
    def __init__(self, topic: _Optional[str] = ...) -> None: ...

class GetLayoutReply(_message.Message):
    __slots__ = ("layout",)
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    layout: str
    def __init__(self, layout: _Optional[str] = ...) -> None: ...

class SendRequest(_message.Message):
    __slots__ = ("messages", "request_id")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    request_id: str
    def __init__(self, messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ..., request_id: _Optional[str] = ...) -> None: ...

class SendReply(_message.Message):
    __slots__ = ("message_ids", "duplicate")
    MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    message_ids: _containers.RepeatedScalarFieldContainer[str]
    duplicate: bool
    def __init__(self, message_ids: _Optional[_Iterable[str]] = ..., duplicate: bool = ...) -> None: ...

class CancelRequest(_message.Message):
    __slots__ = ("message_id",)
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    def __init__(self, message_id: _Optional[str] = ...) -> None: ...

class CancelReply(_message.Message):
    __slots__ = ("already_cancelled",)
    ALREADY_CANCELLED_FIELD_NUMBER: _ClassVar[int]
    already_cancelled: bool
    def __init__(self, already_cancelled: bool = ...) -> None: ...

class PrepareTransactionRequest(_message.Message):
    __slots__ = ("producer_group", "messages", "request_id", "check_after_ms", "database", "database_instance")
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    CHECK_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    DATABASE_INSTANCE_FIELD_NUMBER: _ClassVar[int]
    producer_group: str
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    request_id: str
    check_after_ms: int
    database: str
    database_instance: str
    def __init__(self, producer_group: _Optional[str] = ..., messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ..., request_id: _Optional[str] = ..., check_after_ms: _Optional[int] = ..., database: _Optional[str] = ..., database_instance: _Optional[str] = ...) -> None: ...

class PrepareTransactionReply(_message.Message):
    __slots__ = ("transaction_id", "id", "message_ids", "duplicate", "database")
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    transaction_id: str
    id: str
    message_ids: _containers.RepeatedScalarFieldContainer[str]
    duplicate: bool
    database: str
    def __init__(self, transaction_id: _Optional[str] = ..., id: _Optional[str] = ..., message_ids: _Optional[_Iterable[str]] = ..., duplicate: bool = ..., database: _Optional[str] = ...) -> None: ...

class EndTransactionRequest(_message.Message):
    __slots__ = ("transaction_id",)
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    transaction_id: str
    def __init__(self, transaction_id: _Optional[str] = ...) -> None: ...

class EndTransactionReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PrepareBatchRequest(_message.Message):
    __slots__ = ("transactions",)
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    transactions: _containers.RepeatedCompositeFieldContainer[PrepareTransactionRequest]
    def __init__(self, transactions: _Optional[_Iterable[_Union[PrepareTransactionRequest, _Mapping]]] = ...) -> None: ...

class PrepareBatchReply(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[PrepareResult]
    def __init__(self, results: _Optional[_Iterable[_Union[PrepareResult, _Mapping]]] = ...) -> None: ...

class PrepareResult(_message.Message):
    __slots__ = ("reply", "error")
    REPLY_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    reply: PrepareTransactionReply
    error: TransactionError
    def __init__(self, reply: _Optional[_Union[PrepareTransactionReply, _Mapping]] = ..., error: _Optional[_Union[TransactionError, _Mapping]] = ...) -> None: ...

class EndBatchRequest(_message.Message):
    __slots__ = ("transactions",)
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    transactions: _containers.RepeatedCompositeFieldContainer[EndTransactionRequest]
    def __init__(self, transactions: _Optional[_Iterable[_Union[EndTransactionRequest, _Mapping]]] = ...) -> None: ...

class EndBatchReply(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[EndResult]
    def __init__(self, results: _Optional[_Iterable[_Union[EndResult, _Mapping]]] = ...) -> None: ...

class EndResult(_message.Message):
    __slots__ = ("reply", "error")
    REPLY_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    reply: EndTransactionReply
    error: TransactionError
    def __init__(self, reply: _Optional[_Union[EndTransactionReply, _Mapping]] = ..., error: _Optional[_Union[TransactionError, _Mapping]] = ...) -> None: ...

class TransactionError(_message.Message):
    __slots__ = ("status", "code", "name", "message", "hint", "definite", "retryable", "retry_after_ms")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    DEFINITE_FIELD_NUMBER: _ClassVar[int]
    RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    status: int
    code: str
    name: str
    message: str
    hint: str
    definite: bool
    retryable: bool
    retry_after_ms: int
    def __init__(self, status: _Optional[int] = ..., code: _Optional[str] = ..., name: _Optional[str] = ..., message: _Optional[str] = ..., hint: _Optional[str] = ..., definite: bool = ..., retryable: bool = ..., retry_after_ms: _Optional[int] = ...) -> None: ...

class ChecksRequest(_message.Message):
    __slots__ = ("producer_group", "heartbeat_ms")
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_MS_FIELD_NUMBER: _ClassVar[int]
    producer_group: str
    heartbeat_ms: int
    def __init__(self, producer_group: _Optional[str] = ..., heartbeat_ms: _Optional[int] = ...) -> None: ...

class TransactionCheck(_message.Message):
    __slots__ = ("transaction_id", "id", "request_id", "messages", "truncated", "prepare_time_ms", "attempt", "heartbeat", "database", "database_instance")
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    PREPARE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    DATABASE_INSTANCE_FIELD_NUMBER: _ClassVar[int]
    transaction_id: str
    id: str
    request_id: str
    messages: _containers.RepeatedCompositeFieldContainer[CheckedMessage]
    truncated: bool
    prepare_time_ms: int
    attempt: int
    heartbeat: bool
    database: str
    database_instance: str
    def __init__(self, transaction_id: _Optional[str] = ..., id: _Optional[str] = ..., request_id: _Optional[str] = ..., messages: _Optional[_Iterable[_Union[CheckedMessage, _Mapping]]] = ..., truncated: bool = ..., prepare_time_ms: _Optional[int] = ..., attempt: _Optional[int] = ..., heartbeat: bool = ..., database: _Optional[str] = ..., database_instance: _Optional[str] = ...) -> None: ...

class CheckedMessage(_message.Message):
    __slots__ = ("id", "topic", "key", "tag", "headers", "body", "compression")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    COMPRESSION_FIELD_NUMBER: _ClassVar[int]
    id: str
    topic: str
    key: str
    tag: str
    headers: _containers.ScalarMap[str, str]
    body: bytes
    compression: str
    def __init__(self, id: _Optional[str] = ..., topic: _Optional[str] = ..., key: _Optional[str] = ..., tag: _Optional[str] = ..., headers: _Optional[_Mapping[str, str]] = ..., body: _Optional[bytes] = ..., compression: _Optional[str] = ...) -> None: ...

class ClaimGroupRequest(_message.Message):
    __slots__ = ("topic", "consumer_group", "database", "is_fresh", "token", "wait_ms", "filter_mark", "tags", "where")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_GROUP_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    IS_FRESH_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    FILTER_MARK_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    topic: str
    consumer_group: str
    database: InboxDatabase
    is_fresh: bool
    token: bytes
    wait_ms: int
    filter_mark: str
    tags: str
    where: str
    def __init__(self, topic: _Optional[str] = ..., consumer_group: _Optional[str] = ..., database: _Optional[_Union[InboxDatabase, _Mapping]] = ..., is_fresh: bool = ..., token: _Optional[bytes] = ..., wait_ms: _Optional[int] = ..., filter_mark: _Optional[str] = ..., tags: _Optional[str] = ..., where: _Optional[str] = ...) -> None: ...

class InboxDatabase(_message.Message):
    __slots__ = ("dialect", "name", "id", "servers", "instance")
    DIALECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    SERVERS_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    dialect: str
    name: str
    id: str
    servers: _containers.RepeatedCompositeFieldContainer[ServerHeartbeats]
    instance: str
    def __init__(self, dialect: _Optional[str] = ..., name: _Optional[str] = ..., id: _Optional[str] = ..., servers: _Optional[_Iterable[_Union[ServerHeartbeats, _Mapping]]] = ..., instance: _Optional[str] = ...) -> None: ...

class ServerHeartbeats(_message.Message):
    __slots__ = ("row", "first_time_ms", "last_time_ms")
    ROW_FIELD_NUMBER: _ClassVar[int]
    FIRST_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    row: str
    first_time_ms: int
    last_time_ms: int
    def __init__(self, row: _Optional[str] = ..., first_time_ms: _Optional[int] = ..., last_time_ms: _Optional[int] = ...) -> None: ...

class ClaimGroupReply(_message.Message):
    __slots__ = ("must_wait", "problem", "identify_again", "token", "filter_mark", "is_filter_lost")
    MUST_WAIT_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    IDENTIFY_AGAIN_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    FILTER_MARK_FIELD_NUMBER: _ClassVar[int]
    IS_FILTER_LOST_FIELD_NUMBER: _ClassVar[int]
    must_wait: bool
    problem: str
    identify_again: bool
    token: bytes
    filter_mark: str
    is_filter_lost: bool
    def __init__(self, must_wait: bool = ..., problem: _Optional[str] = ..., identify_again: bool = ..., token: _Optional[bytes] = ..., filter_mark: _Optional[str] = ..., is_filter_lost: bool = ...) -> None: ...

class ReceiveRequest(_message.Message):
    __slots__ = ("topic", "consumer_group", "max_messages", "wait_ms", "lease_ms", "start_at_latest", "start_at_time_ms", "tags", "where", "decompress", "manual_attempts", "max_per_key", "filter_mark")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_GROUP_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    START_AT_LATEST_FIELD_NUMBER: _ClassVar[int]
    START_AT_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    DECOMPRESS_FIELD_NUMBER: _ClassVar[int]
    MANUAL_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    MAX_PER_KEY_FIELD_NUMBER: _ClassVar[int]
    FILTER_MARK_FIELD_NUMBER: _ClassVar[int]
    topic: str
    consumer_group: str
    max_messages: int
    wait_ms: int
    lease_ms: int
    start_at_latest: bool
    start_at_time_ms: int
    tags: str
    where: str
    decompress: bool
    manual_attempts: bool
    max_per_key: int
    filter_mark: str
    def __init__(self, topic: _Optional[str] = ..., consumer_group: _Optional[str] = ..., max_messages: _Optional[int] = ..., wait_ms: _Optional[int] = ..., lease_ms: _Optional[int] = ..., start_at_latest: bool = ..., start_at_time_ms: _Optional[int] = ..., tags: _Optional[str] = ..., where: _Optional[str] = ..., decompress: bool = ..., manual_attempts: bool = ..., max_per_key: _Optional[int] = ..., filter_mark: _Optional[str] = ...) -> None: ...

class ReceiveReply(_message.Message):
    __slots__ = ("messages",)
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[ReceivedMessage]
    def __init__(self, messages: _Optional[_Iterable[_Union[ReceivedMessage, _Mapping]]] = ...) -> None: ...

class ReceivedMessage(_message.Message):
    __slots__ = ("id", "topic", "key", "tag", "headers", "body", "compression", "receipt", "attempt", "visible_time_ms", "lease_until_ms", "queue", "offset", "key_hash", "fencing_token", "outbox_id", "replay_epoch", "inbox_id", "priority", "first_copy_time_ms", "suspect", "cause", "derived_hash", "last_attempt", "original_outbox_id", "inherited_time_ms", "may_have_returned", "skip_horizon_time_ms", "returning_time_ms", "skip_horizon_source", "may_be_lost", "origin")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TAG_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    COMPRESSION_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    VISIBLE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    LEASE_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    FENCING_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OUTBOX_ID_FIELD_NUMBER: _ClassVar[int]
    REPLAY_EPOCH_FIELD_NUMBER: _ClassVar[int]
    INBOX_ID_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    FIRST_COPY_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    SUSPECT_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    DERIVED_HASH_FIELD_NUMBER: _ClassVar[int]
    LAST_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    ORIGINAL_OUTBOX_ID_FIELD_NUMBER: _ClassVar[int]
    INHERITED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_RETURNED_FIELD_NUMBER: _ClassVar[int]
    SKIP_HORIZON_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    RETURNING_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    SKIP_HORIZON_SOURCE_FIELD_NUMBER: _ClassVar[int]
    MAY_BE_LOST_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    id: str
    topic: str
    key: str
    tag: str
    headers: _containers.ScalarMap[str, str]
    body: bytes
    compression: str
    receipt: str
    attempt: int
    visible_time_ms: int
    lease_until_ms: int
    queue: int
    offset: int
    key_hash: str
    fencing_token: int
    outbox_id: str
    replay_epoch: int
    inbox_id: str
    priority: int
    first_copy_time_ms: int
    suspect: bool
    cause: str
    derived_hash: str
    last_attempt: bool
    original_outbox_id: str
    inherited_time_ms: int
    may_have_returned: bool
    skip_horizon_time_ms: int
    returning_time_ms: int
    skip_horizon_source: int
    may_be_lost: bool
    origin: str
    def __init__(self, id: _Optional[str] = ..., topic: _Optional[str] = ..., key: _Optional[str] = ..., tag: _Optional[str] = ..., headers: _Optional[_Mapping[str, str]] = ..., body: _Optional[bytes] = ..., compression: _Optional[str] = ..., receipt: _Optional[str] = ..., attempt: _Optional[int] = ..., visible_time_ms: _Optional[int] = ..., lease_until_ms: _Optional[int] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., key_hash: _Optional[str] = ..., fencing_token: _Optional[int] = ..., outbox_id: _Optional[str] = ..., replay_epoch: _Optional[int] = ..., inbox_id: _Optional[str] = ..., priority: _Optional[int] = ..., first_copy_time_ms: _Optional[int] = ..., suspect: bool = ..., cause: _Optional[str] = ..., derived_hash: _Optional[str] = ..., last_attempt: bool = ..., original_outbox_id: _Optional[str] = ..., inherited_time_ms: _Optional[int] = ..., may_have_returned: bool = ..., skip_horizon_time_ms: _Optional[int] = ..., returning_time_ms: _Optional[int] = ..., skip_horizon_source: _Optional[int] = ..., may_be_lost: bool = ..., origin: _Optional[str] = ...) -> None: ...

class BroadcastRequest(_message.Message):
    __slots__ = ("topic", "cursor", "max_messages", "wait_ms", "start_at_earliest", "tags", "where", "start_at_time_ms", "decompress")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    MAX_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    START_AT_EARLIEST_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    START_AT_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    DECOMPRESS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    cursor: str
    max_messages: int
    wait_ms: int
    start_at_earliest: bool
    tags: str
    where: str
    start_at_time_ms: int
    decompress: bool
    def __init__(self, topic: _Optional[str] = ..., cursor: _Optional[str] = ..., max_messages: _Optional[int] = ..., wait_ms: _Optional[int] = ..., start_at_earliest: bool = ..., tags: _Optional[str] = ..., where: _Optional[str] = ..., start_at_time_ms: _Optional[int] = ..., decompress: bool = ...) -> None: ...

class BroadcastReply(_message.Message):
    __slots__ = ("messages", "cursor", "missed", "more")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[ReceivedMessage]
    cursor: str
    missed: int
    more: bool
    def __init__(self, messages: _Optional[_Iterable[_Union[ReceivedMessage, _Mapping]]] = ..., cursor: _Optional[str] = ..., missed: _Optional[int] = ..., more: bool = ...) -> None: ...

class AckRequest(_message.Message):
    __slots__ = ("receipts",)
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    receipts: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, receipts: _Optional[_Iterable[str]] = ...) -> None: ...

class NackRequest(_message.Message):
    __slots__ = ("receipts", "delay_ms", "reason", "dead_letter")
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_FIELD_NUMBER: _ClassVar[int]
    receipts: _containers.RepeatedScalarFieldContainer[str]
    delay_ms: int
    reason: str
    dead_letter: bool
    def __init__(self, receipts: _Optional[_Iterable[str]] = ..., delay_ms: _Optional[int] = ..., reason: _Optional[str] = ..., dead_letter: bool = ...) -> None: ...

class ReleaseLeaseRequest(_message.Message):
    __slots__ = ("receipts", "delay_ms")
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    receipts: _containers.RepeatedScalarFieldContainer[str]
    delay_ms: int
    def __init__(self, receipts: _Optional[_Iterable[str]] = ..., delay_ms: _Optional[int] = ...) -> None: ...

class ExtendLeaseRequest(_message.Message):
    __slots__ = ("receipts", "lease_ms", "begin_attempt")
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    BEGIN_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    receipts: _containers.RepeatedScalarFieldContainer[str]
    lease_ms: int
    begin_attempt: bool
    def __init__(self, receipts: _Optional[_Iterable[str]] = ..., lease_ms: _Optional[int] = ..., begin_attempt: bool = ...) -> None: ...

class SettleReply(_message.Message):
    __slots__ = ("delayed",)
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    delayed: bool
    def __init__(self, delayed: bool = ...) -> None: ...

from tallymq.proto import messaging_pb2 as _messaging_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TopicClass(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TOPIC_CLASS_NORMAL: _ClassVar[TopicClass]
    TOPIC_CLASS_CRITICAL: _ClassVar[TopicClass]
    TOPIC_CLASS_BULK: _ClassVar[TopicClass]

class TopicOrder(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TOPIC_ORDER_NONE: _ClassVar[TopicOrder]
    TOPIC_ORDER_KEY: _ClassVar[TopicOrder]

class TopicState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TOPIC_STATE_UNSPECIFIED: _ClassVar[TopicState]
    TOPIC_STATE_READY: _ClassVar[TopicState]
    TOPIC_STATE_DELETING: _ClassVar[TopicState]

class FilterSetter(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FILTER_SETTER_UNKNOWN: _ClassVar[FilterSetter]
    FILTER_SETTER_OPERATOR: _ClassVar[FilterSetter]
    FILTER_SETTER_CONSUMER: _ClassVar[FilterSetter]

class ResetTo(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RESET_TO_UNSPECIFIED: _ClassVar[ResetTo]
    RESET_TO_EARLIEST: _ClassVar[ResetTo]
    RESET_TO_LATEST: _ClassVar[ResetTo]
    RESET_TO_TIME: _ClassVar[ResetTo]
    RESET_TO_OFFSET: _ClassVar[ResetTo]

class MessageFate(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MESSAGE_FATE_UNKNOWN: _ClassVar[MessageFate]
    MESSAGE_FATE_ACKNOWLEDGED: _ClassVar[MessageFate]
    MESSAGE_FATE_UNFINISHED: _ClassVar[MessageFate]
    MESSAGE_FATE_DEAD_LETTER: _ClassVar[MessageFate]
    MESSAGE_FATE_FILTERED: _ClassVar[MessageFate]

class MessageState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MESSAGE_STATE_UNSPECIFIED: _ClassVar[MessageState]
    MESSAGE_STATE_IN_DOUBT: _ClassVar[MessageState]
    MESSAGE_STATE_ROLLED_BACK: _ClassVar[MessageState]
    MESSAGE_STATE_ACCEPTED: _ClassVar[MessageState]
    MESSAGE_STATE_DELAYED: _ClassVar[MessageState]
    MESSAGE_STATE_CANCELLED: _ClassVar[MessageState]
    MESSAGE_STATE_HELD: _ClassVar[MessageState]
    MESSAGE_STATE_VISIBLE: _ClassVar[MessageState]
    MESSAGE_STATE_EXPIRED: _ClassVar[MessageState]

class DeliveryState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DELIVERY_STATE_UNSPECIFIED: _ClassVar[DeliveryState]
    DELIVERY_STATE_WAITING: _ClassVar[DeliveryState]
    DELIVERY_STATE_IN_FLIGHT: _ClassVar[DeliveryState]
    DELIVERY_STATE_RETRYING: _ClassVar[DeliveryState]
    DELIVERY_STATE_DEAD: _ClassVar[DeliveryState]
    DELIVERY_STATE_ACKNOWLEDGED: _ClassVar[DeliveryState]
    DELIVERY_STATE_FILTERED: _ClassVar[DeliveryState]
    DELIVERY_STATE_SKIPPED: _ClassVar[DeliveryState]
    DELIVERY_STATE_PASSED: _ClassVar[DeliveryState]

class Overtaken(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OVERTAKEN_UNKNOWN: _ClassVar[Overtaken]
    OVERTAKEN_NO: _ClassVar[Overtaken]
    OVERTAKEN_YES: _ClassVar[Overtaken]

class UnfinishedState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    UNFINISHED_STATE_UNSPECIFIED: _ClassVar[UnfinishedState]
    UNFINISHED_STATE_WAITING: _ClassVar[UnfinishedState]
    UNFINISHED_STATE_RUNNING: _ClassVar[UnfinishedState]
    UNFINISHED_STATE_RETRYING: _ClassVar[UnfinishedState]
    UNFINISHED_STATE_POSTPONED: _ClassVar[UnfinishedState]

class TransactionState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TRANSACTION_STATE_UNSPECIFIED: _ClassVar[TransactionState]
    TRANSACTION_STATE_IN_DOUBT: _ClassVar[TransactionState]
    TRANSACTION_STATE_COMMITTED: _ClassVar[TransactionState]
    TRANSACTION_STATE_ROLLED_BACK: _ClassVar[TransactionState]

class TransactionEventKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TRANSACTION_EVENT_KIND_UNSPECIFIED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_PREPARED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_CHECKED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_LEFT_IN_DOUBT: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_DECIDED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_VISIBLE: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_DELIVERED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_ACKNOWLEDGED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_DEAD_LETTER: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_WAITING: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_EARLIER_EPOCH: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_FILTERED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_SKIPPED: _ClassVar[TransactionEventKind]
    TRANSACTION_EVENT_KIND_PASSED: _ClassVar[TransactionEventKind]

class NodeStage(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NODE_STAGE_UNSPECIFIED: _ClassVar[NodeStage]
    NODE_STAGE_WAITING: _ClassVar[NodeStage]
    NODE_STAGE_JOINED: _ClassVar[NodeStage]
    NODE_STAGE_LEAVING: _ClassVar[NodeStage]
    NODE_STAGE_REMOVED: _ClassVar[NodeStage]

class BackupPart(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BACKUP_PART_UNSPECIFIED: _ClassVar[BackupPart]
    BACKUP_PART_STATE: _ClassVar[BackupPart]
    BACKUP_PART_BODIES: _ClassVar[BackupPart]
    BACKUP_PART_FINGERPRINT: _ClassVar[BackupPart]

class OperationKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OPERATION_KIND_UNSPECIFIED: _ClassVar[OperationKind]
    OPERATION_KIND_ADD: _ClassVar[OperationKind]
    OPERATION_KIND_REMOVE: _ClassVar[OperationKind]
    OPERATION_KIND_REPLACE: _ClassVar[OperationKind]

class OperationStage(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OPERATION_STAGE_UNSPECIFIED: _ClassVar[OperationStage]
    OPERATION_STAGE_RUNNING: _ClassVar[OperationStage]
    OPERATION_STAGE_DONE: _ClassVar[OperationStage]
    OPERATION_STAGE_CANCELLED: _ClassVar[OperationStage]
    OPERATION_STAGE_FAILED: _ClassVar[OperationStage]
    OPERATION_STAGE_CANCELLING: _ClassVar[OperationStage]

class PlanStepKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PLAN_STEP_KIND_UNSPECIFIED: _ClassVar[PlanStepKind]
    PLAN_STEP_KIND_JOIN: _ClassVar[PlanStepKind]
    PLAN_STEP_KIND_COPY: _ClassVar[PlanStepKind]
    PLAN_STEP_KIND_COUNT: _ClassVar[PlanStepKind]
    PLAN_STEP_KIND_HAND_OVER: _ClassVar[PlanStepKind]
    PLAN_STEP_KIND_TAKE_AWAY: _ClassVar[PlanStepKind]

class AuthMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    AUTH_MODE_UNSPECIFIED: _ClassVar[AuthMode]
    AUTH_MODE_OFF: _ClassVar[AuthMode]
    AUTH_MODE_AUDIT_ONLY: _ClassVar[AuthMode]
    AUTH_MODE_ENFORCING: _ClassVar[AuthMode]
TOPIC_CLASS_NORMAL: TopicClass
TOPIC_CLASS_CRITICAL: TopicClass
TOPIC_CLASS_BULK: TopicClass
TOPIC_ORDER_NONE: TopicOrder
TOPIC_ORDER_KEY: TopicOrder
TOPIC_STATE_UNSPECIFIED: TopicState
TOPIC_STATE_READY: TopicState
TOPIC_STATE_DELETING: TopicState
FILTER_SETTER_UNKNOWN: FilterSetter
FILTER_SETTER_OPERATOR: FilterSetter
FILTER_SETTER_CONSUMER: FilterSetter
RESET_TO_UNSPECIFIED: ResetTo
RESET_TO_EARLIEST: ResetTo
RESET_TO_LATEST: ResetTo
RESET_TO_TIME: ResetTo
RESET_TO_OFFSET: ResetTo
MESSAGE_FATE_UNKNOWN: MessageFate
MESSAGE_FATE_ACKNOWLEDGED: MessageFate
MESSAGE_FATE_UNFINISHED: MessageFate
MESSAGE_FATE_DEAD_LETTER: MessageFate
MESSAGE_FATE_FILTERED: MessageFate
MESSAGE_STATE_UNSPECIFIED: MessageState
MESSAGE_STATE_IN_DOUBT: MessageState
MESSAGE_STATE_ROLLED_BACK: MessageState
MESSAGE_STATE_ACCEPTED: MessageState
MESSAGE_STATE_DELAYED: MessageState
MESSAGE_STATE_CANCELLED: MessageState
MESSAGE_STATE_HELD: MessageState
MESSAGE_STATE_VISIBLE: MessageState
MESSAGE_STATE_EXPIRED: MessageState
DELIVERY_STATE_UNSPECIFIED: DeliveryState
DELIVERY_STATE_WAITING: DeliveryState
DELIVERY_STATE_IN_FLIGHT: DeliveryState
DELIVERY_STATE_RETRYING: DeliveryState
DELIVERY_STATE_DEAD: DeliveryState
DELIVERY_STATE_ACKNOWLEDGED: DeliveryState
DELIVERY_STATE_FILTERED: DeliveryState
DELIVERY_STATE_SKIPPED: DeliveryState
DELIVERY_STATE_PASSED: DeliveryState
OVERTAKEN_UNKNOWN: Overtaken
OVERTAKEN_NO: Overtaken
OVERTAKEN_YES: Overtaken
UNFINISHED_STATE_UNSPECIFIED: UnfinishedState
UNFINISHED_STATE_WAITING: UnfinishedState
UNFINISHED_STATE_RUNNING: UnfinishedState
UNFINISHED_STATE_RETRYING: UnfinishedState
UNFINISHED_STATE_POSTPONED: UnfinishedState
TRANSACTION_STATE_UNSPECIFIED: TransactionState
TRANSACTION_STATE_IN_DOUBT: TransactionState
TRANSACTION_STATE_COMMITTED: TransactionState
TRANSACTION_STATE_ROLLED_BACK: TransactionState
TRANSACTION_EVENT_KIND_UNSPECIFIED: TransactionEventKind
TRANSACTION_EVENT_KIND_PREPARED: TransactionEventKind
TRANSACTION_EVENT_KIND_CHECKED: TransactionEventKind
TRANSACTION_EVENT_KIND_LEFT_IN_DOUBT: TransactionEventKind
TRANSACTION_EVENT_KIND_DECIDED: TransactionEventKind
TRANSACTION_EVENT_KIND_VISIBLE: TransactionEventKind
TRANSACTION_EVENT_KIND_DELIVERED: TransactionEventKind
TRANSACTION_EVENT_KIND_ACKNOWLEDGED: TransactionEventKind
TRANSACTION_EVENT_KIND_DEAD_LETTER: TransactionEventKind
TRANSACTION_EVENT_KIND_WAITING: TransactionEventKind
TRANSACTION_EVENT_KIND_EARLIER_EPOCH: TransactionEventKind
TRANSACTION_EVENT_KIND_FILTERED: TransactionEventKind
TRANSACTION_EVENT_KIND_SKIPPED: TransactionEventKind
TRANSACTION_EVENT_KIND_PASSED: TransactionEventKind
NODE_STAGE_UNSPECIFIED: NodeStage
NODE_STAGE_WAITING: NodeStage
NODE_STAGE_JOINED: NodeStage
NODE_STAGE_LEAVING: NodeStage
NODE_STAGE_REMOVED: NodeStage
BACKUP_PART_UNSPECIFIED: BackupPart
BACKUP_PART_STATE: BackupPart
BACKUP_PART_BODIES: BackupPart
BACKUP_PART_FINGERPRINT: BackupPart
OPERATION_KIND_UNSPECIFIED: OperationKind
OPERATION_KIND_ADD: OperationKind
OPERATION_KIND_REMOVE: OperationKind
OPERATION_KIND_REPLACE: OperationKind
OPERATION_STAGE_UNSPECIFIED: OperationStage
OPERATION_STAGE_RUNNING: OperationStage
OPERATION_STAGE_DONE: OperationStage
OPERATION_STAGE_CANCELLED: OperationStage
OPERATION_STAGE_FAILED: OperationStage
OPERATION_STAGE_CANCELLING: OperationStage
PLAN_STEP_KIND_UNSPECIFIED: PlanStepKind
PLAN_STEP_KIND_JOIN: PlanStepKind
PLAN_STEP_KIND_COPY: PlanStepKind
PLAN_STEP_KIND_COUNT: PlanStepKind
PLAN_STEP_KIND_HAND_OVER: PlanStepKind
PLAN_STEP_KIND_TAKE_AWAY: PlanStepKind
AUTH_MODE_UNSPECIFIED: AuthMode
AUTH_MODE_OFF: AuthMode
AUTH_MODE_AUDIT_ONLY: AuthMode
AUTH_MODE_ENFORCING: AuthMode

class TopicSettings(_message.Message):
    __slots__ = ("retention_ms", "retention_bytes", "order", "priority", "dedup_window_ms", "topic_class", "max_rate", "paused")
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DEDUP_WINDOW_MS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_CLASS_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    retention_ms: int
    retention_bytes: int
    order: TopicOrder
    priority: bool
    dedup_window_ms: int
    topic_class: TopicClass
    max_rate: int
    paused: bool
    def __init__(self, retention_ms: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., order: _Optional[_Union[TopicOrder, str]] = ..., priority: bool = ..., dedup_window_ms: _Optional[int] = ..., topic_class: _Optional[_Union[TopicClass, str]] = ..., max_rate: _Optional[int] = ..., paused: bool = ...) -> None: ...

class Topic(_message.Message):
    __slots__ = ("name", "id", "queue_shards", "settings", "state", "queues", "size_bytes", "has_default_retention")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_SHARDS_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    HAS_DEFAULT_RETENTION_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    queue_shards: _containers.RepeatedScalarFieldContainer[int]
    settings: TopicSettings
    state: TopicState
    queues: _containers.RepeatedCompositeFieldContainer[Queue]
    size_bytes: int
    has_default_retention: bool
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., queue_shards: _Optional[_Iterable[int]] = ..., settings: _Optional[_Union[TopicSettings, _Mapping]] = ..., state: _Optional[_Union[TopicState, str]] = ..., queues: _Optional[_Iterable[_Union[Queue, _Mapping]]] = ..., size_bytes: _Optional[int] = ..., has_default_retention: bool = ...) -> None: ...

class Queue(_message.Message):
    __slots__ = ("queue", "shard", "leader", "first_offset", "next_offset", "in_doubt", "delayed", "record_bytes", "held", "delayed_bytes", "redriven")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    RECORD_BYTES_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    DELAYED_BYTES_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    queue: int
    shard: int
    leader: str
    first_offset: int
    next_offset: int
    in_doubt: int
    delayed: int
    record_bytes: int
    held: int
    delayed_bytes: int
    redriven: int
    def __init__(self, queue: _Optional[int] = ..., shard: _Optional[int] = ..., leader: _Optional[str] = ..., first_offset: _Optional[int] = ..., next_offset: _Optional[int] = ..., in_doubt: _Optional[int] = ..., delayed: _Optional[int] = ..., record_bytes: _Optional[int] = ..., held: _Optional[int] = ..., delayed_bytes: _Optional[int] = ..., redriven: _Optional[int] = ...) -> None: ...

class CreateTopicRequest(_message.Message):
    __slots__ = ("name", "queue_count", "settings", "spread", "beside")
    NAME_FIELD_NUMBER: _ClassVar[int]
    QUEUE_COUNT_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    SPREAD_FIELD_NUMBER: _ClassVar[int]
    BESIDE_FIELD_NUMBER: _ClassVar[int]
    name: str
    queue_count: int
    settings: TopicSettings
    spread: bool
    beside: str
    def __init__(self, name: _Optional[str] = ..., queue_count: _Optional[int] = ..., settings: _Optional[_Union[TopicSettings, _Mapping]] = ..., spread: bool = ..., beside: _Optional[str] = ...) -> None: ...

class CreateTopicReply(_message.Message):
    __slots__ = ("topic", "is_beside")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    IS_BESIDE_FIELD_NUMBER: _ClassVar[int]
    topic: Topic
    is_beside: bool
    def __init__(self, topic: _Optional[_Union[Topic, _Mapping]] = ..., is_beside: bool = ...) -> None: ...

class UpdateTopicRequest(_message.Message):
    __slots__ = ("name", "dry_run", "retention_ms", "retention_bytes", "dedup_window_ms", "topic_class", "max_rate", "paused", "queue_count")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    DEDUP_WINDOW_MS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_CLASS_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    QUEUE_COUNT_FIELD_NUMBER: _ClassVar[int]
    name: str
    dry_run: bool
    retention_ms: int
    retention_bytes: int
    dedup_window_ms: int
    topic_class: TopicClass
    max_rate: int
    paused: bool
    queue_count: int
    def __init__(self, name: _Optional[str] = ..., dry_run: bool = ..., retention_ms: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., dedup_window_ms: _Optional[int] = ..., topic_class: _Optional[_Union[TopicClass, str]] = ..., max_rate: _Optional[int] = ..., paused: bool = ..., queue_count: _Optional[int] = ...) -> None: ...

class UpdateTopicReply(_message.Message):
    __slots__ = ("topic", "previous")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    topic: Topic
    previous: Topic
    def __init__(self, topic: _Optional[_Union[Topic, _Mapping]] = ..., previous: _Optional[_Union[Topic, _Mapping]] = ...) -> None: ...

class DeleteTopicRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteTopicReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTopicsRequest(_message.Message):
    __slots__ = ("after", "limit", "with_sizes")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    WITH_SIZES_FIELD_NUMBER: _ClassVar[int]
    after: str
    limit: int
    with_sizes: bool
    def __init__(self, after: _Optional[str] = ..., limit: _Optional[int] = ..., with_sizes: bool = ...) -> None: ...

class ListTopicsReply(_message.Message):
    __slots__ = ("topics",)
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedCompositeFieldContainer[Topic]
    def __init__(self, topics: _Optional[_Iterable[_Union[Topic, _Mapping]]] = ...) -> None: ...

class GetTopicRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetTopicReply(_message.Message):
    __slots__ = ("topic", "missing_shards", "retention_holders")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_HOLDERS_FIELD_NUMBER: _ClassVar[int]
    topic: Topic
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    retention_holders: _containers.RepeatedCompositeFieldContainer[RetentionHolder]
    def __init__(self, topic: _Optional[_Union[Topic, _Mapping]] = ..., missing_shards: _Optional[_Iterable[int]] = ..., retention_holders: _Optional[_Iterable[_Union[RetentionHolder, _Mapping]]] = ...) -> None: ...

class PurgeTopicRequest(_message.Message):
    __slots__ = ("topic", "queue", "delayed", "since_time_ms", "before_time_ms", "dry_run", "after")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    BEFORE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    delayed: bool
    since_time_ms: int
    before_time_ms: int
    dry_run: bool
    after: bytes
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., delayed: bool = ..., since_time_ms: _Optional[int] = ..., before_time_ms: _Optional[int] = ..., dry_run: bool = ..., after: _Optional[bytes] = ...) -> None: ...

class PurgeTopicReply(_message.Message):
    __slots__ = ("messages", "groups", "has_hidden", "undated", "start", "next", "redriven", "dead_letters")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    HAS_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    UNDATED_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    messages: int
    groups: _containers.RepeatedCompositeFieldContainer[PurgeLoss]
    has_hidden: bool
    undated: int
    start: bytes
    next: bytes
    redriven: int
    dead_letters: int
    def __init__(self, messages: _Optional[int] = ..., groups: _Optional[_Iterable[_Union[PurgeLoss, _Mapping]]] = ..., has_hidden: bool = ..., undated: _Optional[int] = ..., start: _Optional[bytes] = ..., next: _Optional[bytes] = ..., redriven: _Optional[int] = ..., dead_letters: _Optional[int] = ...) -> None: ...

class PurgeLoss(_message.Message):
    __slots__ = ("group", "messages")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    group: str
    messages: int
    def __init__(self, group: _Optional[str] = ..., messages: _Optional[int] = ...) -> None: ...

class RetentionHolder(_message.Message):
    __slots__ = ("group", "messages", "age_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    messages: int
    age_ms: int
    def __init__(self, group: _Optional[str] = ..., messages: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class GroupSettings(_message.Message):
    __slots__ = ("attempts_max", "lease_ms", "backoff_ms_min", "backoff_ms_max")
    ATTEMPTS_MAX_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MS_MIN_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MS_MAX_FIELD_NUMBER: _ClassVar[int]
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    def __init__(self, attempts_max: _Optional[int] = ..., lease_ms: _Optional[int] = ..., backoff_ms_min: _Optional[int] = ..., backoff_ms_max: _Optional[int] = ...) -> None: ...

class Group(_message.Message):
    __slots__ = ("name", "settings", "queues", "consumers", "topic_settings", "default_settings", "options", "topic_options", "resets", "lags", "handler_conflicts", "held_topics", "read_topics")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_OPTIONS_FIELD_NUMBER: _ClassVar[int]
    RESETS_FIELD_NUMBER: _ClassVar[int]
    LAGS_FIELD_NUMBER: _ClassVar[int]
    HANDLER_CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    HELD_TOPICS_FIELD_NUMBER: _ClassVar[int]
    READ_TOPICS_FIELD_NUMBER: _ClassVar[int]
    name: str
    settings: GroupSettings
    queues: _containers.RepeatedCompositeFieldContainer[GroupQueue]
    consumers: int
    topic_settings: _containers.RepeatedCompositeFieldContainer[GroupTopicSettings]
    default_settings: GroupSettings
    options: GroupOptions
    topic_options: _containers.RepeatedCompositeFieldContainer[GroupTopicOptions]
    resets: _containers.RepeatedCompositeFieldContainer[GroupReset]
    lags: _containers.RepeatedCompositeFieldContainer[GroupLag]
    handler_conflicts: _containers.RepeatedCompositeFieldContainer[_messaging_pb2.HandlerConflict]
    held_topics: _containers.RepeatedScalarFieldContainer[str]
    read_topics: ReadTopics
    def __init__(self, name: _Optional[str] = ..., settings: _Optional[_Union[GroupSettings, _Mapping]] = ..., queues: _Optional[_Iterable[_Union[GroupQueue, _Mapping]]] = ..., consumers: _Optional[int] = ..., topic_settings: _Optional[_Iterable[_Union[GroupTopicSettings, _Mapping]]] = ..., default_settings: _Optional[_Union[GroupSettings, _Mapping]] = ..., options: _Optional[_Union[GroupOptions, _Mapping]] = ..., topic_options: _Optional[_Iterable[_Union[GroupTopicOptions, _Mapping]]] = ..., resets: _Optional[_Iterable[_Union[GroupReset, _Mapping]]] = ..., lags: _Optional[_Iterable[_Union[GroupLag, _Mapping]]] = ..., handler_conflicts: _Optional[_Iterable[_Union[_messaging_pb2.HandlerConflict, _Mapping]]] = ..., held_topics: _Optional[_Iterable[str]] = ..., read_topics: _Optional[_Union[ReadTopics, _Mapping]] = ...) -> None: ...

class ReadTopics(_message.Message):
    __slots__ = ("started", "unstarted", "missing_shards")
    STARTED_FIELD_NUMBER: _ClassVar[int]
    UNSTARTED_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    started: _containers.RepeatedScalarFieldContainer[str]
    unstarted: _containers.RepeatedScalarFieldContainer[str]
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, started: _Optional[_Iterable[str]] = ..., unstarted: _Optional[_Iterable[str]] = ..., missing_shards: _Optional[_Iterable[int]] = ...) -> None: ...

class GroupTopicSettings(_message.Message):
    __slots__ = ("topic", "settings")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    settings: GroupSettings
    def __init__(self, topic: _Optional[str] = ..., settings: _Optional[_Union[GroupSettings, _Mapping]] = ...) -> None: ...

class GroupOptions(_message.Message):
    __slots__ = ("paused", "expires_after_ms", "max_rate", "tags", "where", "dead_letters_kept_ms", "max_rate_per_hour")
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_KEPT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_PER_HOUR_FIELD_NUMBER: _ClassVar[int]
    paused: bool
    expires_after_ms: int
    max_rate: int
    tags: str
    where: str
    dead_letters_kept_ms: int
    max_rate_per_hour: int
    def __init__(self, paused: bool = ..., expires_after_ms: _Optional[int] = ..., max_rate: _Optional[int] = ..., tags: _Optional[str] = ..., where: _Optional[str] = ..., dead_letters_kept_ms: _Optional[int] = ..., max_rate_per_hour: _Optional[int] = ...) -> None: ...

class GroupTopicOptions(_message.Message):
    __slots__ = ("topic", "options", "filter_setter")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    FILTER_SETTER_FIELD_NUMBER: _ClassVar[int]
    topic: str
    options: GroupOptions
    filter_setter: FilterSetter
    def __init__(self, topic: _Optional[str] = ..., options: _Optional[_Union[GroupOptions, _Mapping]] = ..., filter_setter: _Optional[_Union[FilterSetter, str]] = ...) -> None: ...

class GroupQueue(_message.Message):
    __slots__ = ("topic", "queue", "floor_offset", "next_offset", "end_offset", "leased", "waiting", "dead_letters", "behind", "unstarted")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FLOOR_OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    UNSTARTED_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    floor_offset: int
    next_offset: int
    end_offset: int
    leased: int
    waiting: int
    dead_letters: int
    behind: int
    unstarted: bool
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., floor_offset: _Optional[int] = ..., next_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., leased: _Optional[int] = ..., waiting: _Optional[int] = ..., dead_letters: _Optional[int] = ..., behind: _Optional[int] = ..., unstarted: bool = ...) -> None: ...

class PutGroupRequest(_message.Message):
    __slots__ = ("name", "settings", "topic")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    name: str
    settings: GroupSettings
    topic: str
    def __init__(self, name: _Optional[str] = ..., settings: _Optional[_Union[GroupSettings, _Mapping]] = ..., topic: _Optional[str] = ...) -> None: ...

class PutGroupReply(_message.Message):
    __slots__ = ("group", "group_wide", "replaced")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    GROUP_WIDE_FIELD_NUMBER: _ClassVar[int]
    REPLACED_FIELD_NUMBER: _ClassVar[int]
    group: Group
    group_wide: bool
    replaced: GroupSettings
    def __init__(self, group: _Optional[_Union[Group, _Mapping]] = ..., group_wide: bool = ..., replaced: _Optional[_Union[GroupSettings, _Mapping]] = ...) -> None: ...

class UpdateGroupRequest(_message.Message):
    __slots__ = ("name", "topic", "create", "settings", "options")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    CREATE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic: str
    create: bool
    settings: GroupSettings
    options: GroupOptions
    def __init__(self, name: _Optional[str] = ..., topic: _Optional[str] = ..., create: bool = ..., settings: _Optional[_Union[GroupSettings, _Mapping]] = ..., options: _Optional[_Union[GroupOptions, _Mapping]] = ...) -> None: ...

class UpdateGroupReply(_message.Message):
    __slots__ = ("group", "missing_shards")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    group: Group
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, group: _Optional[_Union[Group, _Mapping]] = ..., missing_shards: _Optional[_Iterable[int]] = ...) -> None: ...

class ResetGroupRequest(_message.Message):
    __slots__ = ("group", "topic", "to", "time_ms", "offset", "queue", "reapply", "dry_run", "operator", "request_id", "until_time_ms", "until_offset", "planned_offsets", "include_overtaken", "include_second_copies")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    REAPPLY_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_OFFSET_FIELD_NUMBER: _ClassVar[int]
    PLANNED_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_SECOND_COPIES_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    to: ResetTo
    time_ms: int
    offset: int
    queue: int
    reapply: bool
    dry_run: bool
    operator: str
    request_id: str
    until_time_ms: int
    until_offset: int
    planned_offsets: _containers.RepeatedScalarFieldContainer[int]
    include_overtaken: bool
    include_second_copies: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., to: _Optional[_Union[ResetTo, str]] = ..., time_ms: _Optional[int] = ..., offset: _Optional[int] = ..., queue: _Optional[int] = ..., reapply: bool = ..., dry_run: bool = ..., operator: _Optional[str] = ..., request_id: _Optional[str] = ..., until_time_ms: _Optional[int] = ..., until_offset: _Optional[int] = ..., planned_offsets: _Optional[_Iterable[int]] = ..., include_overtaken: bool = ..., include_second_copies: bool = ...) -> None: ...

class ResetGroupReply(_message.Message):
    __slots__ = ("reset", "queues")
    RESET_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    reset: GroupReset
    queues: _containers.RepeatedCompositeFieldContainer[QueueReset]
    def __init__(self, reset: _Optional[_Union[GroupReset, _Mapping]] = ..., queues: _Optional[_Iterable[_Union[QueueReset, _Mapping]]] = ...) -> None: ...

class GroupReset(_message.Message):
    __slots__ = ("topic", "to", "by", "time_ms", "reapply", "replayed", "skipped", "finished", "until")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    REAPPLY_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    topic: str
    to: str
    by: str
    time_ms: int
    reapply: bool
    replayed: int
    skipped: int
    finished: bool
    until: str
    def __init__(self, topic: _Optional[str] = ..., to: _Optional[str] = ..., by: _Optional[str] = ..., time_ms: _Optional[int] = ..., reapply: bool = ..., replayed: _Optional[int] = ..., skipped: _Optional[int] = ..., finished: bool = ..., until: _Optional[str] = ...) -> None: ...

class QueueReset(_message.Message):
    __slots__ = ("queue", "first_offset", "end_offset", "floor_offset", "next_offset", "target_offset", "replayed", "skipped", "is_trimmed", "reapplied", "overtaken")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    FLOOR_OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    TARGET_OFFSET_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    IS_TRIMMED_FIELD_NUMBER: _ClassVar[int]
    REAPPLIED_FIELD_NUMBER: _ClassVar[int]
    OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    queue: int
    first_offset: int
    end_offset: int
    floor_offset: int
    next_offset: int
    target_offset: int
    replayed: int
    skipped: int
    is_trimmed: bool
    reapplied: int
    overtaken: int
    def __init__(self, queue: _Optional[int] = ..., first_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., floor_offset: _Optional[int] = ..., next_offset: _Optional[int] = ..., target_offset: _Optional[int] = ..., replayed: _Optional[int] = ..., skipped: _Optional[int] = ..., is_trimmed: bool = ..., reapplied: _Optional[int] = ..., overtaken: _Optional[int] = ...) -> None: ...

class ListGroupsRequest(_message.Message):
    __slots__ = ("after", "limit", "with_topics")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    WITH_TOPICS_FIELD_NUMBER: _ClassVar[int]
    after: str
    limit: int
    with_topics: bool
    def __init__(self, after: _Optional[str] = ..., limit: _Optional[int] = ..., with_topics: bool = ...) -> None: ...

class ListGroupsReply(_message.Message):
    __slots__ = ("groups",)
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[Group]
    def __init__(self, groups: _Optional[_Iterable[_Union[Group, _Mapping]]] = ...) -> None: ...

class GetGroupRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetGroupReply(_message.Message):
    __slots__ = ("group", "missing_shards", "time_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    group: Group
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    time_ms: int
    def __init__(self, group: _Optional[_Union[Group, _Mapping]] = ..., missing_shards: _Optional[_Iterable[int]] = ..., time_ms: _Optional[int] = ...) -> None: ...

class DeleteGroupRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteGroupReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LeaveTopicRequest(_message.Message):
    __slots__ = ("group", "topic", "dry_run")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    dry_run: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., dry_run: bool = ...) -> None: ...

class LeaveTopicReply(_message.Message):
    __slots__ = ("unread", "dead_letters", "was_member")
    UNREAD_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    WAS_MEMBER_FIELD_NUMBER: _ClassVar[int]
    unread: int
    dead_letters: int
    was_member: bool
    def __init__(self, unread: _Optional[int] = ..., dead_letters: _Optional[int] = ..., was_member: bool = ...) -> None: ...

class MoveGroupRequest(_message.Message):
    __slots__ = ("group", "database")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    group: str
    database: str
    def __init__(self, group: _Optional[str] = ..., database: _Optional[str] = ...) -> None: ...

class MoveGroupReply(_message.Message):
    __slots__ = ("topics",)
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, topics: _Optional[_Iterable[str]] = ...) -> None: ...

class StartGroupRequest(_message.Message):
    __slots__ = ("group", "topic", "like", "dry_run", "tags", "where")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    LIKE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    like: str
    dry_run: bool
    tags: str
    where: str
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., like: _Optional[str] = ..., dry_run: bool = ..., tags: _Optional[str] = ..., where: _Optional[str] = ...) -> None: ...

class StartGroupReply(_message.Message):
    __slots__ = ("unread", "dead_letters", "is_repeat")
    UNREAD_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    IS_REPEAT_FIELD_NUMBER: _ClassVar[int]
    unread: int
    dead_letters: int
    is_repeat: bool
    def __init__(self, unread: _Optional[int] = ..., dead_letters: _Optional[int] = ..., is_repeat: bool = ...) -> None: ...

class ListDeadLettersRequest(_message.Message):
    __slots__ = ("group", "topic", "limit")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    limit: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListDeadLettersReply(_message.Message):
    __slots__ = ("dead_letters", "missing_shards")
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    dead_letters: _containers.RepeatedCompositeFieldContainer[DeadLetter]
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, dead_letters: _Optional[_Iterable[_Union[DeadLetter, _Mapping]]] = ..., missing_shards: _Optional[_Iterable[int]] = ...) -> None: ...

class DeleteDeadLettersRequest(_message.Message):
    __slots__ = ("group", "topic", "queue", "until_time_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    queue: int
    until_time_ms: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., until_time_ms: _Optional[int] = ...) -> None: ...

class DeleteDeadLettersReply(_message.Message):
    __slots__ = ("deleted", "left", "more", "time_ms")
    DELETED_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    deleted: int
    left: int
    more: bool
    time_ms: int
    def __init__(self, deleted: _Optional[int] = ..., left: _Optional[int] = ..., more: bool = ..., time_ms: _Optional[int] = ...) -> None: ...

class BrowseDeadLettersRequest(_message.Message):
    __slots__ = ("group", "topic", "message_id", "reason", "until_time_ms", "after", "limit", "unchecked", "ignore_case")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_FIELD_NUMBER: _ClassVar[int]
    IGNORE_CASE_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    message_id: bytes
    reason: str
    until_time_ms: int
    after: bytes
    limit: int
    unchecked: bool
    ignore_case: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., message_id: _Optional[bytes] = ..., reason: _Optional[str] = ..., until_time_ms: _Optional[int] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ..., unchecked: bool = ..., ignore_case: bool = ...) -> None: ...

class BrowseDeadLettersReply(_message.Message):
    __slots__ = ("dead_letters", "next")
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    dead_letters: _containers.RepeatedCompositeFieldContainer[DeadLetter]
    next: bytes
    def __init__(self, dead_letters: _Optional[_Iterable[_Union[DeadLetter, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class RedriveDeadLettersRequest(_message.Message):
    __slots__ = ("group", "topic", "message_id", "reason", "until_time_ms", "after", "limit", "dry_run", "include_overtaken", "ignore_case", "more_message_ids")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    IGNORE_CASE_FIELD_NUMBER: _ClassVar[int]
    MORE_MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    message_id: bytes
    reason: str
    until_time_ms: int
    after: bytes
    limit: int
    dry_run: bool
    include_overtaken: bool
    ignore_case: bool
    more_message_ids: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., message_id: _Optional[bytes] = ..., reason: _Optional[str] = ..., until_time_ms: _Optional[int] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ..., dry_run: bool = ..., include_overtaken: bool = ..., ignore_case: bool = ..., more_message_ids: _Optional[_Iterable[bytes]] = ...) -> None: ...

class RedriveUnlessOvertakenRequest(_message.Message):
    __slots__ = ("group", "topic", "message_id", "reason", "until_time_ms", "after", "limit", "dry_run", "ignore_case", "more_message_ids")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    IGNORE_CASE_FIELD_NUMBER: _ClassVar[int]
    MORE_MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    message_id: bytes
    reason: str
    until_time_ms: int
    after: bytes
    limit: int
    dry_run: bool
    ignore_case: bool
    more_message_ids: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., message_id: _Optional[bytes] = ..., reason: _Optional[str] = ..., until_time_ms: _Optional[int] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ..., dry_run: bool = ..., ignore_case: bool = ..., more_message_ids: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ScanGroupRequest(_message.Message):
    __slots__ = ("group", "topic", "queue", "offset", "since_time_ms", "with_keys", "with_outbox_ids")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    WITH_KEYS_FIELD_NUMBER: _ClassVar[int]
    WITH_OUTBOX_IDS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    queue: int
    offset: int
    since_time_ms: int
    with_keys: bool
    with_outbox_ids: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., since_time_ms: _Optional[int] = ..., with_keys: bool = ..., with_outbox_ids: bool = ...) -> None: ...

class ScanGroupReply(_message.Message):
    __slots__ = ("topic_id", "first_offset", "start_offset", "next_offset", "stop_offset", "end_offset", "floor_offset", "floor_time_ms", "time_ms", "redriven_until_offset", "messages", "holds_repairs", "purged_offset", "purged_delayed", "purged_until_time_ms")
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    START_OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    STOP_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    FLOOR_OFFSET_FIELD_NUMBER: _ClassVar[int]
    FLOOR_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_UNTIL_OFFSET_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    HOLDS_REPAIRS_FIELD_NUMBER: _ClassVar[int]
    PURGED_OFFSET_FIELD_NUMBER: _ClassVar[int]
    PURGED_DELAYED_FIELD_NUMBER: _ClassVar[int]
    PURGED_UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    topic_id: int
    first_offset: int
    start_offset: int
    next_offset: int
    stop_offset: int
    end_offset: int
    floor_offset: int
    floor_time_ms: int
    time_ms: int
    redriven_until_offset: int
    messages: _containers.RepeatedCompositeFieldContainer[ScannedMessage]
    holds_repairs: bool
    purged_offset: int
    purged_delayed: int
    purged_until_time_ms: int
    def __init__(self, topic_id: _Optional[int] = ..., first_offset: _Optional[int] = ..., start_offset: _Optional[int] = ..., next_offset: _Optional[int] = ..., stop_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., floor_offset: _Optional[int] = ..., floor_time_ms: _Optional[int] = ..., time_ms: _Optional[int] = ..., redriven_until_offset: _Optional[int] = ..., messages: _Optional[_Iterable[_Union[ScannedMessage, _Mapping]]] = ..., holds_repairs: bool = ..., purged_offset: _Optional[int] = ..., purged_delayed: _Optional[int] = ..., purged_until_time_ms: _Optional[int] = ...) -> None: ...

class TraceTransactionsRequest(_message.Message):
    __slots__ = ("topic", "shard", "key", "since_time_ms", "until_time_ms", "pending_only", "id_only", "after")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    PENDING_ONLY_FIELD_NUMBER: _ClassVar[int]
    ID_ONLY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    topic: str
    shard: int
    key: str
    since_time_ms: int
    until_time_ms: int
    pending_only: bool
    id_only: bool
    after: bytes
    def __init__(self, topic: _Optional[str] = ..., shard: _Optional[int] = ..., key: _Optional[str] = ..., since_time_ms: _Optional[int] = ..., until_time_ms: _Optional[int] = ..., pending_only: bool = ..., id_only: bool = ..., after: _Optional[bytes] = ...) -> None: ...

class TraceQueueRequest(_message.Message):
    __slots__ = ("topic", "queue", "key", "since_time_ms", "until_time_ms", "pending_only", "id_only", "after", "group", "skip_finished", "further_queues")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    PENDING_ONLY_FIELD_NUMBER: _ClassVar[int]
    ID_ONLY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SKIP_FINISHED_FIELD_NUMBER: _ClassVar[int]
    FURTHER_QUEUES_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    key: str
    since_time_ms: int
    until_time_ms: int
    pending_only: bool
    id_only: bool
    after: bytes
    group: str
    skip_finished: bool
    further_queues: _containers.RepeatedCompositeFieldContainer[TopicQueue]
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., key: _Optional[str] = ..., since_time_ms: _Optional[int] = ..., until_time_ms: _Optional[int] = ..., pending_only: bool = ..., id_only: bool = ..., after: _Optional[bytes] = ..., group: _Optional[str] = ..., skip_finished: bool = ..., further_queues: _Optional[_Iterable[_Union[TopicQueue, _Mapping]]] = ...) -> None: ...

class TopicQueue(_message.Message):
    __slots__ = ("topic", "queue")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ...) -> None: ...

class TraceReply(_message.Message):
    __slots__ = ("messages", "next", "scanned_count", "has_hidden", "is_trimmed", "purge_time_ms", "further_replies")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    SCANNED_COUNT_FIELD_NUMBER: _ClassVar[int]
    HAS_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    IS_TRIMMED_FIELD_NUMBER: _ClassVar[int]
    PURGE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    FURTHER_REPLIES_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[TracedMessage]
    next: bytes
    scanned_count: int
    has_hidden: bool
    is_trimmed: bool
    purge_time_ms: int
    further_replies: _containers.RepeatedCompositeFieldContainer[TraceReply]
    def __init__(self, messages: _Optional[_Iterable[_Union[TracedMessage, _Mapping]]] = ..., next: _Optional[bytes] = ..., scanned_count: _Optional[int] = ..., has_hidden: bool = ..., is_trimmed: bool = ..., purge_time_ms: _Optional[int] = ..., further_replies: _Optional[_Iterable[_Union[TraceReply, _Mapping]]] = ...) -> None: ...

class TracedMessage(_message.Message):
    __slots__ = ("message_id", "state", "topic", "queue", "offset", "time_ms", "key", "outbox_id", "producer_group", "transaction_id", "redriven", "may_be_redriven", "groups", "keys")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    OUTBOX_ID_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    MAY_BE_REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    message_id: bytes
    state: MessageState
    topic: str
    queue: int
    offset: int
    time_ms: int
    key: bytes
    outbox_id: bytes
    producer_group: str
    transaction_id: bytes
    redriven: bool
    may_be_redriven: bool
    groups: _containers.RepeatedCompositeFieldContainer[TracedDelivery]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, message_id: _Optional[bytes] = ..., state: _Optional[_Union[MessageState, str]] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., time_ms: _Optional[int] = ..., key: _Optional[bytes] = ..., outbox_id: _Optional[bytes] = ..., producer_group: _Optional[str] = ..., transaction_id: _Optional[bytes] = ..., redriven: bool = ..., may_be_redriven: bool = ..., groups: _Optional[_Iterable[_Union[TracedDelivery, _Mapping]]] = ..., keys: _Optional[_Iterable[bytes]] = ...) -> None: ...

class TracedDelivery(_message.Message):
    __slots__ = ("group", "state", "attempts", "time_ms", "error", "detail", "paused", "redriven", "replay_epoch", "behind_key")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    REPLAY_EPOCH_FIELD_NUMBER: _ClassVar[int]
    BEHIND_KEY_FIELD_NUMBER: _ClassVar[int]
    group: str
    state: DeliveryState
    attempts: int
    time_ms: int
    error: str
    detail: str
    paused: bool
    redriven: bool
    replay_epoch: int
    behind_key: bool
    def __init__(self, group: _Optional[str] = ..., state: _Optional[_Union[DeliveryState, str]] = ..., attempts: _Optional[int] = ..., time_ms: _Optional[int] = ..., error: _Optional[str] = ..., detail: _Optional[str] = ..., paused: bool = ..., redriven: bool = ..., replay_epoch: _Optional[int] = ..., behind_key: bool = ...) -> None: ...

class ScannedMessage(_message.Message):
    __slots__ = ("offset", "message_id", "fate", "visible_time_ms", "replay_epoch", "redriven", "outbox_id", "keys", "repaired")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    FATE_FIELD_NUMBER: _ClassVar[int]
    VISIBLE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    REPLAY_EPOCH_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    OUTBOX_ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_FIELD_NUMBER: _ClassVar[int]
    offset: int
    message_id: bytes
    fate: MessageFate
    visible_time_ms: int
    replay_epoch: int
    redriven: bool
    outbox_id: bytes
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    repaired: bool
    def __init__(self, offset: _Optional[int] = ..., message_id: _Optional[bytes] = ..., fate: _Optional[_Union[MessageFate, str]] = ..., visible_time_ms: _Optional[int] = ..., replay_epoch: _Optional[int] = ..., redriven: bool = ..., outbox_id: _Optional[bytes] = ..., keys: _Optional[_Iterable[bytes]] = ..., repaired: bool = ...) -> None: ...

class RedeliverMessagesRequest(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "offsets", "skip_held", "include_overtaken", "following")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    SKIP_HELD_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    FOLLOWING_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    skip_held: bool
    include_overtaken: bool
    following: _containers.RepeatedCompositeFieldContainer[OffsetRange]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ..., skip_held: bool = ..., include_overtaken: bool = ..., following: _Optional[_Iterable[_Union[OffsetRange, _Mapping]]] = ...) -> None: ...

class OffsetRange(_message.Message):
    __slots__ = ("queue", "first_offset", "end_offset")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    queue: int
    first_offset: int
    end_offset: int
    def __init__(self, queue: _Optional[int] = ..., first_offset: _Optional[int] = ..., end_offset: _Optional[int] = ...) -> None: ...

class RedeliverMessagesReply(_message.Message):
    __slots__ = ("count",)
    COUNT_FIELD_NUMBER: _ClassVar[int]
    count: int
    def __init__(self, count: _Optional[int] = ...) -> None: ...

class DiscardDeadLettersRequest(_message.Message):
    __slots__ = ("group", "topic", "message_id", "reason", "until_time_ms", "after", "limit", "dry_run", "ignore_case", "more_message_ids")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    IGNORE_CASE_FIELD_NUMBER: _ClassVar[int]
    MORE_MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    message_id: bytes
    reason: str
    until_time_ms: int
    after: bytes
    limit: int
    dry_run: bool
    ignore_case: bool
    more_message_ids: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., message_id: _Optional[bytes] = ..., reason: _Optional[str] = ..., until_time_ms: _Optional[int] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ..., dry_run: bool = ..., ignore_case: bool = ..., more_message_ids: _Optional[_Iterable[bytes]] = ...) -> None: ...

class HandledDeadLetters(_message.Message):
    __slots__ = ("count", "next", "page", "time_ms", "overtaken_ids", "maybe_overtaken_ids", "checked", "left_out", "selected_ids", "lists_ids")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    OVERTAKEN_IDS_FIELD_NUMBER: _ClassVar[int]
    MAYBE_OVERTAKEN_IDS_FIELD_NUMBER: _ClassVar[int]
    CHECKED_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    SELECTED_IDS_FIELD_NUMBER: _ClassVar[int]
    LISTS_IDS_FIELD_NUMBER: _ClassVar[int]
    count: int
    next: bytes
    page: bytes
    time_ms: int
    overtaken_ids: _containers.RepeatedScalarFieldContainer[bytes]
    maybe_overtaken_ids: _containers.RepeatedScalarFieldContainer[bytes]
    checked: bool
    left_out: bool
    selected_ids: _containers.RepeatedScalarFieldContainer[bytes]
    lists_ids: bool
    def __init__(self, count: _Optional[int] = ..., next: _Optional[bytes] = ..., page: _Optional[bytes] = ..., time_ms: _Optional[int] = ..., overtaken_ids: _Optional[_Iterable[bytes]] = ..., maybe_overtaken_ids: _Optional[_Iterable[bytes]] = ..., checked: bool = ..., left_out: bool = ..., selected_ids: _Optional[_Iterable[bytes]] = ..., lists_ids: bool = ...) -> None: ...

class DeadLetter(_message.Message):
    __slots__ = ("topic", "queue", "offset", "attempts", "reason", "time_ms", "message_id", "record", "overtaken")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    offset: int
    attempts: int
    reason: str
    time_ms: int
    message_id: bytes
    record: _messaging_pb2.Record
    overtaken: Overtaken
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., attempts: _Optional[int] = ..., reason: _Optional[str] = ..., time_ms: _Optional[int] = ..., message_id: _Optional[bytes] = ..., record: _Optional[_Union[_messaging_pb2.Record, _Mapping]] = ..., overtaken: _Optional[_Union[Overtaken, str]] = ...) -> None: ...

class BrowseRequest(_message.Message):
    __slots__ = ("topic", "queue", "offset", "records_max", "wait_ms", "from_end")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RECORDS_MAX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    FROM_END_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    offset: int
    records_max: int
    wait_ms: int
    from_end: int
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., records_max: _Optional[int] = ..., wait_ms: _Optional[int] = ..., from_end: _Optional[int] = ...) -> None: ...

class BrowseReply(_message.Message):
    __slots__ = ("deliveries", "next_offset")
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    deliveries: _containers.RepeatedCompositeFieldContainer[_messaging_pb2.Delivery]
    next_offset: int
    def __init__(self, deliveries: _Optional[_Iterable[_Union[_messaging_pb2.Delivery, _Mapping]]] = ..., next_offset: _Optional[int] = ...) -> None: ...

class FindMessagesRequest(_message.Message):
    __slots__ = ("topic", "queue", "key", "since_time_ms", "offset", "records_max")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RECORDS_MAX_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    key: str
    since_time_ms: int
    offset: int
    records_max: int
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., key: _Optional[str] = ..., since_time_ms: _Optional[int] = ..., offset: _Optional[int] = ..., records_max: _Optional[int] = ...) -> None: ...

class FindMessagesReply(_message.Message):
    __slots__ = ("deliveries", "next_offset", "end_offset")
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    deliveries: _containers.RepeatedCompositeFieldContainer[_messaging_pb2.Delivery]
    next_offset: int
    end_offset: int
    def __init__(self, deliveries: _Optional[_Iterable[_Union[_messaging_pb2.Delivery, _Mapping]]] = ..., next_offset: _Optional[int] = ..., end_offset: _Optional[int] = ...) -> None: ...

class GetMessageRequest(_message.Message):
    __slots__ = ("message_id",)
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    message_id: bytes
    def __init__(self, message_id: _Optional[bytes] = ...) -> None: ...

class GetMessageReply(_message.Message):
    __slots__ = ("transaction", "topic", "queue", "record")
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    transaction: Transaction
    topic: str
    queue: int
    record: _messaging_pb2.Record
    def __init__(self, transaction: _Optional[_Union[Transaction, _Mapping]] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., record: _Optional[_Union[_messaging_pb2.Record, _Mapping]] = ...) -> None: ...

class ListMqttSessionsRequest(_message.Message):
    __slots__ = ("tenant", "after", "limit")
    TENANT_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    tenant: str
    after: bytes
    limit: int
    def __init__(self, tenant: _Optional[str] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class ListMqttSessionsReply(_message.Message):
    __slots__ = ("sessions", "next")
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    sessions: _containers.RepeatedCompositeFieldContainer[MqttSession]
    next: bytes
    def __init__(self, sessions: _Optional[_Iterable[_Union[MqttSession, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class MqttSession(_message.Message):
    __slots__ = ("session_id", "tenant", "user", "client_id", "connected", "expiry_time_ms", "counted_bytes")
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    COUNTED_BYTES_FIELD_NUMBER: _ClassVar[int]
    session_id: bytes
    tenant: str
    user: str
    client_id: str
    connected: bool
    expiry_time_ms: int
    counted_bytes: int
    def __init__(self, session_id: _Optional[bytes] = ..., tenant: _Optional[str] = ..., user: _Optional[str] = ..., client_id: _Optional[str] = ..., connected: bool = ..., expiry_time_ms: _Optional[int] = ..., counted_bytes: _Optional[int] = ...) -> None: ...

class DeleteMqttSessionRequest(_message.Message):
    __slots__ = ("session_id", "tenant")
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    session_id: bytes
    tenant: str
    def __init__(self, session_id: _Optional[bytes] = ..., tenant: _Optional[str] = ...) -> None: ...

class DeleteMqttSessionReply(_message.Message):
    __slots__ = ("deleted",)
    DELETED_FIELD_NUMBER: _ClassVar[int]
    deleted: bool
    def __init__(self, deleted: bool = ...) -> None: ...

class ListRetainedMessagesRequest(_message.Message):
    __slots__ = ("topic", "prefix", "after", "limit")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    prefix: str
    after: str
    limit: int
    def __init__(self, topic: _Optional[str] = ..., prefix: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListRetainedMessagesReply(_message.Message):
    __slots__ = ("messages", "next")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[RetainedMessage]
    next: str
    def __init__(self, messages: _Optional[_Iterable[_Union[RetainedMessage, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class RetainedMessage(_message.Message):
    __slots__ = ("name", "counted_bytes", "time_ms", "expiry_time_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    COUNTED_BYTES_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    counted_bytes: int
    time_ms: int
    expiry_time_ms: int
    def __init__(self, name: _Optional[str] = ..., counted_bytes: _Optional[int] = ..., time_ms: _Optional[int] = ..., expiry_time_ms: _Optional[int] = ...) -> None: ...

class DeleteRetainedMessageRequest(_message.Message):
    __slots__ = ("topic", "name")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    topic: str
    name: str
    def __init__(self, topic: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class DeleteRetainedMessageReply(_message.Message):
    __slots__ = ("deleted",)
    DELETED_FIELD_NUMBER: _ClassVar[int]
    deleted: bool
    def __init__(self, deleted: bool = ...) -> None: ...

class ListUnfinishedMessagesRequest(_message.Message):
    __slots__ = ("group", "topic", "after", "limit")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    after: bytes
    limit: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class ListUnfinishedMessagesReply(_message.Message):
    __slots__ = ("messages", "next", "missing_shards", "has_hidden")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    HAS_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[UnfinishedMessage]
    next: bytes
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    has_hidden: bool
    def __init__(self, messages: _Optional[_Iterable[_Union[UnfinishedMessage, _Mapping]]] = ..., next: _Optional[bytes] = ..., missing_shards: _Optional[_Iterable[int]] = ..., has_hidden: bool = ...) -> None: ...

class UnfinishedMessage(_message.Message):
    __slots__ = ("message_id", "topic", "queue", "offset", "key", "state", "attempts", "visible_time_ms", "next_attempt_time_ms", "error", "behind", "has_more_behind")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    VISIBLE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    NEXT_ATTEMPT_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_BEHIND_FIELD_NUMBER: _ClassVar[int]
    message_id: bytes
    topic: str
    queue: int
    offset: int
    key: bytes
    state: UnfinishedState
    attempts: int
    visible_time_ms: int
    next_attempt_time_ms: int
    error: str
    behind: int
    has_more_behind: bool
    def __init__(self, message_id: _Optional[bytes] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., key: _Optional[bytes] = ..., state: _Optional[_Union[UnfinishedState, str]] = ..., attempts: _Optional[int] = ..., visible_time_ms: _Optional[int] = ..., next_attempt_time_ms: _Optional[int] = ..., error: _Optional[str] = ..., behind: _Optional[int] = ..., has_more_behind: bool = ...) -> None: ...

class RetryMessagesRequest(_message.Message):
    __slots__ = ("group", "topic", "queue", "message_id", "first_offset", "end_offset")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    queue: int
    message_id: bytes
    first_offset: int
    end_offset: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., message_id: _Optional[bytes] = ..., first_offset: _Optional[int] = ..., end_offset: _Optional[int] = ...) -> None: ...

class RetryMessagesReply(_message.Message):
    __slots__ = ("messages", "next_offset")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    messages: int
    next_offset: int
    def __init__(self, messages: _Optional[int] = ..., next_offset: _Optional[int] = ...) -> None: ...

class ListDelayedMessagesRequest(_message.Message):
    __slots__ = ("topic", "after", "limit")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    after: bytes
    limit: int
    def __init__(self, topic: _Optional[str] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class ListDelayedMessagesReply(_message.Message):
    __slots__ = ("messages", "next", "missing_shards")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    messages: _containers.RepeatedCompositeFieldContainer[DelayedMessage]
    next: bytes
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, messages: _Optional[_Iterable[_Union[DelayedMessage, _Mapping]]] = ..., next: _Optional[bytes] = ..., missing_shards: _Optional[_Iterable[int]] = ...) -> None: ...

class DelayedMessage(_message.Message):
    __slots__ = ("message_id", "queue", "delivery_time_ms")
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    message_id: bytes
    queue: int
    delivery_time_ms: int
    def __init__(self, message_id: _Optional[bytes] = ..., queue: _Optional[int] = ..., delivery_time_ms: _Optional[int] = ...) -> None: ...

class ListConnectionsRequest(_message.Message):
    __slots__ = ("server", "address", "protocol", "user", "tenant", "client_id", "after", "limit")
    SERVER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    server: str
    address: str
    protocol: str
    user: str
    tenant: str
    client_id: str
    after: bytes
    limit: int
    def __init__(self, server: _Optional[str] = ..., address: _Optional[str] = ..., protocol: _Optional[str] = ..., user: _Optional[str] = ..., tenant: _Optional[str] = ..., client_id: _Optional[str] = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class ListConnectionsReply(_message.Message):
    __slots__ = ("connections", "next", "missing_servers")
    CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    MISSING_SERVERS_FIELD_NUMBER: _ClassVar[int]
    connections: _containers.RepeatedCompositeFieldContainer[Connection]
    next: bytes
    missing_servers: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, connections: _Optional[_Iterable[_Union[Connection, _Mapping]]] = ..., next: _Optional[bytes] = ..., missing_servers: _Optional[_Iterable[str]] = ...) -> None: ...

class Connection(_message.Message):
    __slots__ = ("server", "address", "protocol", "user", "credential", "client_id", "since_time_ms")
    SERVER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    SINCE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    server: str
    address: str
    protocol: str
    user: str
    credential: str
    client_id: str
    since_time_ms: int
    def __init__(self, server: _Optional[str] = ..., address: _Optional[str] = ..., protocol: _Optional[str] = ..., user: _Optional[str] = ..., credential: _Optional[str] = ..., client_id: _Optional[str] = ..., since_time_ms: _Optional[int] = ...) -> None: ...

class CloseConnectionsRequest(_message.Message):
    __slots__ = ("server", "address", "protocol", "user", "tenant", "client_id")
    SERVER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    server: str
    address: str
    protocol: str
    user: str
    tenant: str
    client_id: str
    def __init__(self, server: _Optional[str] = ..., address: _Optional[str] = ..., protocol: _Optional[str] = ..., user: _Optional[str] = ..., tenant: _Optional[str] = ..., client_id: _Optional[str] = ...) -> None: ...

class CloseConnectionsReply(_message.Message):
    __slots__ = ("count", "missing_servers")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    MISSING_SERVERS_FIELD_NUMBER: _ClassVar[int]
    count: int
    missing_servers: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, count: _Optional[int] = ..., missing_servers: _Optional[_Iterable[str]] = ...) -> None: ...

class TopicSpace(_message.Message):
    __slots__ = ("topic", "size_bytes", "retention_ms", "delayed", "in_doubt", "slowest_group", "unfinished", "dead_letter_group", "dead_letters", "dead_letter_bytes", "outside_queues_bytes")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_FIELD_NUMBER: _ClassVar[int]
    SLOWEST_GROUP_FIELD_NUMBER: _ClassVar[int]
    UNFINISHED_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_GROUP_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_BYTES_FIELD_NUMBER: _ClassVar[int]
    OUTSIDE_QUEUES_BYTES_FIELD_NUMBER: _ClassVar[int]
    topic: str
    size_bytes: int
    retention_ms: int
    delayed: int
    in_doubt: int
    slowest_group: str
    unfinished: int
    dead_letter_group: str
    dead_letters: int
    dead_letter_bytes: int
    outside_queues_bytes: int
    def __init__(self, topic: _Optional[str] = ..., size_bytes: _Optional[int] = ..., retention_ms: _Optional[int] = ..., delayed: _Optional[int] = ..., in_doubt: _Optional[int] = ..., slowest_group: _Optional[str] = ..., unfinished: _Optional[int] = ..., dead_letter_group: _Optional[str] = ..., dead_letters: _Optional[int] = ..., dead_letter_bytes: _Optional[int] = ..., outside_queues_bytes: _Optional[int] = ...) -> None: ...

class EraseDeletedRequest(_message.Message):
    __slots__ = ("erasure_id",)
    ERASURE_ID_FIELD_NUMBER: _ClassVar[int]
    erasure_id: str
    def __init__(self, erasure_id: _Optional[str] = ...) -> None: ...

class EraseDeletedReply(_message.Message):
    __slots__ = ("erasure_id", "done", "nodes")
    ERASURE_ID_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    erasure_id: str
    done: bool
    nodes: _containers.RepeatedCompositeFieldContainer[NodeErasure]
    def __init__(self, erasure_id: _Optional[str] = ..., done: bool = ..., nodes: _Optional[_Iterable[_Union[NodeErasure, _Mapping]]] = ...) -> None: ...

class NodeErasure(_message.Message):
    __slots__ = ("node", "done", "remaining_bytes", "waits_for", "unerased_messages", "unerased_topics")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    REMAINING_BYTES_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    UNERASED_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    UNERASED_TOPICS_FIELD_NUMBER: _ClassVar[int]
    node: str
    done: bool
    remaining_bytes: int
    waits_for: str
    unerased_messages: int
    unerased_topics: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, node: _Optional[str] = ..., done: bool = ..., remaining_bytes: _Optional[int] = ..., waits_for: _Optional[str] = ..., unerased_messages: _Optional[int] = ..., unerased_topics: _Optional[_Iterable[str]] = ...) -> None: ...

class ListAuditRecordsRequest(_message.Message):
    __slots__ = ("since_time_ms", "user", "action", "resource", "tenant", "denied", "after", "limit")
    SINCE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    DENIED_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    since_time_ms: int
    user: str
    action: str
    resource: str
    tenant: str
    denied: bool
    after: bytes
    limit: int
    def __init__(self, since_time_ms: _Optional[int] = ..., user: _Optional[str] = ..., action: _Optional[str] = ..., resource: _Optional[str] = ..., tenant: _Optional[str] = ..., denied: bool = ..., after: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class ListAuditRecordsReply(_message.Message):
    __slots__ = ("records", "next")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[AuditRecord]
    next: bytes
    def __init__(self, records: _Optional[_Iterable[_Union[AuditRecord, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class AuditRecord(_message.Message):
    __slots__ = ("time_ms", "last_time_ms", "user", "credential", "source", "node", "action", "kind", "resource", "detail", "result", "denied", "count")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    DENIED_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    last_time_ms: int
    user: str
    credential: str
    source: str
    node: str
    action: str
    kind: str
    resource: str
    detail: str
    result: str
    denied: bool
    count: int
    def __init__(self, time_ms: _Optional[int] = ..., last_time_ms: _Optional[int] = ..., user: _Optional[str] = ..., credential: _Optional[str] = ..., source: _Optional[str] = ..., node: _Optional[str] = ..., action: _Optional[str] = ..., kind: _Optional[str] = ..., resource: _Optional[str] = ..., detail: _Optional[str] = ..., result: _Optional[str] = ..., denied: bool = ..., count: _Optional[int] = ...) -> None: ...

class CancelMessageRequest(_message.Message):
    __slots__ = ("message_id",)
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    message_id: bytes
    def __init__(self, message_id: _Optional[bytes] = ...) -> None: ...

class CancelMessageReply(_message.Message):
    __slots__ = ("topic", "delivery_time_ms", "already_cancelled")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ALREADY_CANCELLED_FIELD_NUMBER: _ClassVar[int]
    topic: str
    delivery_time_ms: int
    already_cancelled: bool
    def __init__(self, topic: _Optional[str] = ..., delivery_time_ms: _Optional[int] = ..., already_cancelled: bool = ...) -> None: ...

class Transaction(_message.Message):
    __slots__ = ("transaction_id", "handle", "state", "topic", "queue", "producer_group", "prepared_time_ms", "checks", "next_check_time_ms", "decided_by", "decided_time_ms")
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PREPARED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_CHECK_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    DECIDED_BY_FIELD_NUMBER: _ClassVar[int]
    DECIDED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    transaction_id: bytes
    handle: _messaging_pb2.Handle
    state: TransactionState
    topic: str
    queue: int
    producer_group: str
    prepared_time_ms: int
    checks: int
    next_check_time_ms: int
    decided_by: str
    decided_time_ms: int
    def __init__(self, transaction_id: _Optional[bytes] = ..., handle: _Optional[_Union[_messaging_pb2.Handle, _Mapping]] = ..., state: _Optional[_Union[TransactionState, str]] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., producer_group: _Optional[str] = ..., prepared_time_ms: _Optional[int] = ..., checks: _Optional[int] = ..., next_check_time_ms: _Optional[int] = ..., decided_by: _Optional[str] = ..., decided_time_ms: _Optional[int] = ...) -> None: ...

class TransactionEvent(_message.Message):
    __slots__ = ("kind", "time_ms", "last_time_ms", "by", "checks", "text", "offset", "attempts")
    KIND_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    kind: TransactionEventKind
    time_ms: int
    last_time_ms: int
    by: str
    checks: int
    text: str
    offset: int
    attempts: int
    def __init__(self, kind: _Optional[_Union[TransactionEventKind, str]] = ..., time_ms: _Optional[int] = ..., last_time_ms: _Optional[int] = ..., by: _Optional[str] = ..., checks: _Optional[int] = ..., text: _Optional[str] = ..., offset: _Optional[int] = ..., attempts: _Optional[int] = ...) -> None: ...

class ListTransactionsRequest(_message.Message):
    __slots__ = ("in_doubt", "older_ms", "producer_group", "limit", "after", "unanswered", "earlier_epoch")
    IN_DOUBT_FIELD_NUMBER: _ClassVar[int]
    OLDER_MS_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    UNANSWERED_FIELD_NUMBER: _ClassVar[int]
    EARLIER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    in_doubt: bool
    older_ms: int
    producer_group: str
    limit: int
    after: bytes
    unanswered: bool
    earlier_epoch: bool
    def __init__(self, in_doubt: bool = ..., older_ms: _Optional[int] = ..., producer_group: _Optional[str] = ..., limit: _Optional[int] = ..., after: _Optional[bytes] = ..., unanswered: bool = ..., earlier_epoch: bool = ...) -> None: ...

class ListTransactionsReply(_message.Message):
    __slots__ = ("transactions", "next", "in_doubt_total", "unanswered_total", "missing_shards")
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_TOTAL_FIELD_NUMBER: _ClassVar[int]
    UNANSWERED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    MISSING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    transactions: _containers.RepeatedCompositeFieldContainer[Transaction]
    next: bytes
    in_doubt_total: int
    unanswered_total: int
    missing_shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, transactions: _Optional[_Iterable[_Union[Transaction, _Mapping]]] = ..., next: _Optional[bytes] = ..., in_doubt_total: _Optional[int] = ..., unanswered_total: _Optional[int] = ..., missing_shards: _Optional[_Iterable[int]] = ...) -> None: ...

class GetTransactionRequest(_message.Message):
    __slots__ = ("transaction_id",)
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    transaction_id: bytes
    def __init__(self, transaction_id: _Optional[bytes] = ...) -> None: ...

class GetTransactionReply(_message.Message):
    __slots__ = ("transaction", "events")
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    transaction: Transaction
    events: _containers.RepeatedCompositeFieldContainer[TransactionEvent]
    def __init__(self, transaction: _Optional[_Union[Transaction, _Mapping]] = ..., events: _Optional[_Iterable[_Union[TransactionEvent, _Mapping]]] = ...) -> None: ...

class CheckTransactionRequest(_message.Message):
    __slots__ = ("transaction_id",)
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    transaction_id: bytes
    def __init__(self, transaction_id: _Optional[bytes] = ...) -> None: ...

class CheckTransactionReply(_message.Message):
    __slots__ = ("sessions",)
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    sessions: int
    def __init__(self, sessions: _Optional[int] = ...) -> None: ...

class DecideTransactionRequest(_message.Message):
    __slots__ = ("transaction_id", "commit", "operator", "reason")
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    transaction_id: bytes
    commit: bool
    operator: str
    reason: str
    def __init__(self, transaction_id: _Optional[bytes] = ..., commit: bool = ..., operator: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class DecideTransactionReply(_message.Message):
    __slots__ = ("transaction",)
    TRANSACTION_FIELD_NUMBER: _ClassVar[int]
    transaction: Transaction
    def __init__(self, transaction: _Optional[_Union[Transaction, _Mapping]] = ...) -> None: ...

class Mirror(_message.Message):
    __slots__ = ("name", "source", "servers", "groups", "tls", "topics", "owner")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    SERVERS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    name: str
    source: str
    servers: _containers.RepeatedScalarFieldContainer[str]
    groups: _containers.RepeatedScalarFieldContainer[str]
    tls: bool
    topics: _containers.RepeatedCompositeFieldContainer[MirroredTopic]
    owner: str
    def __init__(self, name: _Optional[str] = ..., source: _Optional[str] = ..., servers: _Optional[_Iterable[str]] = ..., groups: _Optional[_Iterable[str]] = ..., tls: bool = ..., topics: _Optional[_Iterable[_Union[MirroredTopic, _Mapping]]] = ..., owner: _Optional[str] = ...) -> None: ...

class MirroredTopic(_message.Message):
    __slots__ = ("topic", "copied", "missed", "lag_messages", "lag_ms", "error")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    COPIED_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    LAG_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    topic: str
    copied: int
    missed: int
    lag_messages: int
    lag_ms: int
    error: str
    def __init__(self, topic: _Optional[str] = ..., copied: _Optional[int] = ..., missed: _Optional[int] = ..., lag_messages: _Optional[int] = ..., lag_ms: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class CreateMirrorRequest(_message.Message):
    __slots__ = ("name", "servers", "topics", "groups", "tls_ca", "tls_certificate", "tls_key", "credential")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SERVERS_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    TLS_CA_FIELD_NUMBER: _ClassVar[int]
    TLS_CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    TLS_KEY_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    name: str
    servers: _containers.RepeatedScalarFieldContainer[str]
    topics: _containers.RepeatedScalarFieldContainer[str]
    groups: _containers.RepeatedScalarFieldContainer[str]
    tls_ca: str
    tls_certificate: str
    tls_key: str
    credential: str
    def __init__(self, name: _Optional[str] = ..., servers: _Optional[_Iterable[str]] = ..., topics: _Optional[_Iterable[str]] = ..., groups: _Optional[_Iterable[str]] = ..., tls_ca: _Optional[str] = ..., tls_certificate: _Optional[str] = ..., tls_key: _Optional[str] = ..., credential: _Optional[str] = ...) -> None: ...

class GetMirrorRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class MirrorReply(_message.Message):
    __slots__ = ("mirror",)
    MIRROR_FIELD_NUMBER: _ClassVar[int]
    mirror: Mirror
    def __init__(self, mirror: _Optional[_Union[Mirror, _Mapping]] = ...) -> None: ...

class ListMirrorsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListMirrorsReply(_message.Message):
    __slots__ = ("mirrors",)
    MIRRORS_FIELD_NUMBER: _ClassVar[int]
    mirrors: _containers.RepeatedCompositeFieldContainer[Mirror]
    def __init__(self, mirrors: _Optional[_Iterable[_Union[Mirror, _Mapping]]] = ...) -> None: ...

class DeleteMirrorRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteMirrorReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetMirrorSourceRequest(_message.Message):
    __slots__ = ("topic", "groups")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    groups: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, topic: _Optional[str] = ..., groups: _Optional[_Iterable[str]] = ...) -> None: ...

class MirrorSource(_message.Message):
    __slots__ = ("site", "queue_count", "key_queues", "priority", "retention_ms", "retention_bytes", "is_retention_explicit")
    SITE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_COUNT_FIELD_NUMBER: _ClassVar[int]
    KEY_QUEUES_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_RETENTION_EXPLICIT_FIELD_NUMBER: _ClassVar[int]
    site: str
    queue_count: int
    key_queues: int
    priority: bool
    retention_ms: int
    retention_bytes: int
    is_retention_explicit: bool
    def __init__(self, site: _Optional[str] = ..., queue_count: _Optional[int] = ..., key_queues: _Optional[int] = ..., priority: bool = ..., retention_ms: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., is_retention_explicit: bool = ...) -> None: ...

class MirrorCheckpoint(_message.Message):
    __slots__ = ("queue", "offset", "visible_time_ms", "lost_from_time_ms", "lost_until_ms", "idle_time_ms")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    VISIBLE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    LOST_FROM_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    LOST_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    IDLE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    queue: int
    offset: int
    visible_time_ms: int
    lost_from_time_ms: int
    lost_until_ms: int
    idle_time_ms: int
    def __init__(self, queue: _Optional[int] = ..., offset: _Optional[int] = ..., visible_time_ms: _Optional[int] = ..., lost_from_time_ms: _Optional[int] = ..., lost_until_ms: _Optional[int] = ..., idle_time_ms: _Optional[int] = ...) -> None: ...

class BrowseForMirrorRequest(_message.Message):
    __slots__ = ("topic", "queue", "checkpoints", "groups", "record_bytes_max", "wait_ms")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    RECORD_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    checkpoints: _containers.RepeatedCompositeFieldContainer[MirrorCheckpoint]
    groups: _containers.RepeatedScalarFieldContainer[str]
    record_bytes_max: int
    wait_ms: int
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., checkpoints: _Optional[_Iterable[_Union[MirrorCheckpoint, _Mapping]]] = ..., groups: _Optional[_Iterable[str]] = ..., record_bytes_max: _Optional[int] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class MirrorOrigin(_message.Message):
    __slots__ = ("site", "queue", "end_offset", "visible_time_ms")
    SITE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    VISIBLE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    site: str
    queue: int
    end_offset: int
    visible_time_ms: int
    def __init__(self, site: _Optional[str] = ..., queue: _Optional[int] = ..., end_offset: _Optional[int] = ..., visible_time_ms: _Optional[int] = ...) -> None: ...

class MirrorCopy(_message.Message):
    __slots__ = ("origin", "instance", "sequence", "first_position", "is_plain")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    FIRST_POSITION_FIELD_NUMBER: _ClassVar[int]
    IS_PLAIN_FIELD_NUMBER: _ClassVar[int]
    origin: MirrorOrigin
    instance: int
    sequence: int
    first_position: int
    is_plain: bool
    def __init__(self, origin: _Optional[_Union[MirrorOrigin, _Mapping]] = ..., instance: _Optional[int] = ..., sequence: _Optional[int] = ..., first_position: _Optional[int] = ..., is_plain: bool = ...) -> None: ...

class MirrorBatch(_message.Message):
    __slots__ = ("copy", "records", "crc32c")
    COPY_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    copy: MirrorCopy
    records: bytes
    crc32c: int
    def __init__(self, copy: _Optional[_Union[MirrorCopy, _Mapping]] = ..., records: _Optional[bytes] = ..., crc32c: _Optional[int] = ...) -> None: ...

class MirrorFinished(_message.Message):
    __slots__ = ("group", "site", "before_time_ms", "checkpoints")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    BEFORE_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    group: str
    site: str
    before_time_ms: int
    checkpoints: _containers.RepeatedCompositeFieldContainer[MirrorCheckpoint]
    def __init__(self, group: _Optional[str] = ..., site: _Optional[str] = ..., before_time_ms: _Optional[int] = ..., checkpoints: _Optional[_Iterable[_Union[MirrorCheckpoint, _Mapping]]] = ...) -> None: ...

class MirrorPage(_message.Message):
    __slots__ = ("topic", "checkpoints", "batches", "finished", "missed", "lag_messages", "lag_ms", "purged_until_time_ms", "filters")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    LAG_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    PURGED_UNTIL_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    topic: MirrorSource
    checkpoints: _containers.RepeatedCompositeFieldContainer[MirrorCheckpoint]
    batches: _containers.RepeatedCompositeFieldContainer[MirrorBatch]
    finished: _containers.RepeatedCompositeFieldContainer[MirrorFinished]
    missed: int
    lag_messages: int
    lag_ms: int
    purged_until_time_ms: int
    filters: _containers.RepeatedCompositeFieldContainer[MirrorFilter]
    def __init__(self, topic: _Optional[_Union[MirrorSource, _Mapping]] = ..., checkpoints: _Optional[_Iterable[_Union[MirrorCheckpoint, _Mapping]]] = ..., batches: _Optional[_Iterable[_Union[MirrorBatch, _Mapping]]] = ..., finished: _Optional[_Iterable[_Union[MirrorFinished, _Mapping]]] = ..., missed: _Optional[int] = ..., lag_messages: _Optional[int] = ..., lag_ms: _Optional[int] = ..., purged_until_time_ms: _Optional[int] = ..., filters: _Optional[_Iterable[_Union[MirrorFilter, _Mapping]]] = ...) -> None: ...

class MirrorFilter(_message.Message):
    __slots__ = ("group", "tags", "where", "time_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    tags: str
    where: str
    time_ms: int
    def __init__(self, group: _Optional[str] = ..., tags: _Optional[str] = ..., where: _Optional[str] = ..., time_ms: _Optional[int] = ...) -> None: ...

class Webhook(_message.Message):
    __slots__ = ("name", "checks", "topic", "url", "owner", "concurrency", "timeout_ms", "overlap_end_time_ms", "state", "server", "succeeded", "failed", "last_error", "last_error_time_ms", "secret_unencrypted")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_END_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SERVER_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    SECRET_UNENCRYPTED_FIELD_NUMBER: _ClassVar[int]
    name: str
    checks: bool
    topic: str
    url: str
    owner: str
    concurrency: int
    timeout_ms: int
    overlap_end_time_ms: int
    state: str
    server: str
    succeeded: int
    failed: int
    last_error: str
    last_error_time_ms: int
    secret_unencrypted: bool
    def __init__(self, name: _Optional[str] = ..., checks: bool = ..., topic: _Optional[str] = ..., url: _Optional[str] = ..., owner: _Optional[str] = ..., concurrency: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., overlap_end_time_ms: _Optional[int] = ..., state: _Optional[str] = ..., server: _Optional[str] = ..., succeeded: _Optional[int] = ..., failed: _Optional[int] = ..., last_error: _Optional[str] = ..., last_error_time_ms: _Optional[int] = ..., secret_unencrypted: bool = ...) -> None: ...

class CreateWebhookRequest(_message.Message):
    __slots__ = ("name", "checks", "topic", "url", "secret", "concurrency", "timeout_ms", "start_at_latest", "start_at_time_ms", "dry_run")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    START_AT_LATEST_FIELD_NUMBER: _ClassVar[int]
    START_AT_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    name: str
    checks: bool
    topic: str
    url: str
    secret: str
    concurrency: int
    timeout_ms: int
    start_at_latest: bool
    start_at_time_ms: int
    dry_run: bool
    def __init__(self, name: _Optional[str] = ..., checks: bool = ..., topic: _Optional[str] = ..., url: _Optional[str] = ..., secret: _Optional[str] = ..., concurrency: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., start_at_latest: bool = ..., start_at_time_ms: _Optional[int] = ..., dry_run: bool = ...) -> None: ...

class UpdateWebhookRequest(_message.Message):
    __slots__ = ("name", "checks", "url", "secret", "concurrency", "timeout_ms", "overlap_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    checks: bool
    url: str
    secret: str
    concurrency: int
    timeout_ms: int
    overlap_ms: int
    def __init__(self, name: _Optional[str] = ..., checks: bool = ..., url: _Optional[str] = ..., secret: _Optional[str] = ..., concurrency: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., overlap_ms: _Optional[int] = ...) -> None: ...

class GetWebhookRequest(_message.Message):
    __slots__ = ("name", "checks")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    name: str
    checks: bool
    def __init__(self, name: _Optional[str] = ..., checks: bool = ...) -> None: ...

class WebhookReply(_message.Message):
    __slots__ = ("webhook",)
    WEBHOOK_FIELD_NUMBER: _ClassVar[int]
    webhook: Webhook
    def __init__(self, webhook: _Optional[_Union[Webhook, _Mapping]] = ...) -> None: ...

class DeleteWebhookRequest(_message.Message):
    __slots__ = ("name", "checks")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    name: str
    checks: bool
    def __init__(self, name: _Optional[str] = ..., checks: bool = ...) -> None: ...

class DeleteWebhookReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListWebhooksRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListWebhooksReply(_message.Message):
    __slots__ = ("webhooks",)
    WEBHOOKS_FIELD_NUMBER: _ClassVar[int]
    webhooks: _containers.RepeatedCompositeFieldContainer[Webhook]
    def __init__(self, webhooks: _Optional[_Iterable[_Union[Webhook, _Mapping]]] = ...) -> None: ...

class Quotas(_message.Message):
    __slots__ = ("messages_per_second", "bytes_per_second", "stored_bytes", "topics", "connections", "in_doubt", "groups")
    MESSAGES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    messages_per_second: int
    bytes_per_second: int
    stored_bytes: int
    topics: int
    connections: int
    in_doubt: int
    groups: int
    def __init__(self, messages_per_second: _Optional[int] = ..., bytes_per_second: _Optional[int] = ..., stored_bytes: _Optional[int] = ..., topics: _Optional[int] = ..., connections: _Optional[int] = ..., in_doubt: _Optional[int] = ..., groups: _Optional[int] = ...) -> None: ...

class Account(_message.Message):
    __slots__ = ("name", "quotas", "usage")
    NAME_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    USAGE_FIELD_NUMBER: _ClassVar[int]
    name: str
    quotas: Quotas
    usage: Quotas
    def __init__(self, name: _Optional[str] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ..., usage: _Optional[_Union[Quotas, _Mapping]] = ...) -> None: ...

class CreateTenantRequest(_message.Message):
    __slots__ = ("name", "quotas")
    NAME_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    name: str
    quotas: Quotas
    def __init__(self, name: _Optional[str] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ...) -> None: ...

class CreateTenantReply(_message.Message):
    __slots__ = ("tenant",)
    TENANT_FIELD_NUMBER: _ClassVar[int]
    tenant: Account
    def __init__(self, tenant: _Optional[_Union[Account, _Mapping]] = ...) -> None: ...

class UpdateTenantRequest(_message.Message):
    __slots__ = ("name", "quotas")
    NAME_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    name: str
    quotas: Quotas
    def __init__(self, name: _Optional[str] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ...) -> None: ...

class UpdateTenantReply(_message.Message):
    __slots__ = ("tenant",)
    TENANT_FIELD_NUMBER: _ClassVar[int]
    tenant: Account
    def __init__(self, tenant: _Optional[_Union[Account, _Mapping]] = ...) -> None: ...

class DeleteTenantRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteTenantReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTenantsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTenantsReply(_message.Message):
    __slots__ = ("tenants",)
    TENANTS_FIELD_NUMBER: _ClassVar[int]
    tenants: _containers.RepeatedCompositeFieldContainer[Account]
    def __init__(self, tenants: _Optional[_Iterable[_Union[Account, _Mapping]]] = ...) -> None: ...

class GetTenantRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetTenantReply(_message.Message):
    __slots__ = ("tenant", "users", "administrators")
    TENANT_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    ADMINISTRATORS_FIELD_NUMBER: _ClassVar[int]
    tenant: Account
    users: _containers.RepeatedCompositeFieldContainer[Account]
    administrators: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, tenant: _Optional[_Union[Account, _Mapping]] = ..., users: _Optional[_Iterable[_Union[Account, _Mapping]]] = ..., administrators: _Optional[_Iterable[str]] = ...) -> None: ...

class UpdateUserQuotasRequest(_message.Message):
    __slots__ = ("name", "quotas")
    NAME_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    name: str
    quotas: Quotas
    def __init__(self, name: _Optional[str] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ...) -> None: ...

class UpdateUserQuotasReply(_message.Message):
    __slots__ = ("user",)
    USER_FIELD_NUMBER: _ClassVar[int]
    user: Account
    def __init__(self, user: _Optional[_Union[Account, _Mapping]] = ...) -> None: ...

class GetUserQuotasRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetUserQuotasReply(_message.Message):
    __slots__ = ("user",)
    USER_FIELD_NUMBER: _ClassVar[int]
    user: Account
    def __init__(self, user: _Optional[_Union[Account, _Mapping]] = ...) -> None: ...

class GetClusterStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetClusterStatusReply(_message.Message):
    __slots__ = ("cluster", "node", "version", "nodes", "shards")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    version: str
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    shards: _containers.RepeatedCompositeFieldContainer[ShardStatus]
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., version: _Optional[str] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., shards: _Optional[_Iterable[_Union[ShardStatus, _Mapping]]] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ("node", "client_address", "peer_address", "connected", "stage", "zone", "drained")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    DRAINED_FIELD_NUMBER: _ClassVar[int]
    node: str
    client_address: str
    peer_address: str
    connected: bool
    stage: NodeStage
    zone: str
    drained: bool
    def __init__(self, node: _Optional[str] = ..., client_address: _Optional[str] = ..., peer_address: _Optional[str] = ..., connected: bool = ..., stage: _Optional[_Union[NodeStage, str]] = ..., zone: _Optional[str] = ..., drained: bool = ...) -> None: ...

class ShardStatus(_message.Message):
    __slots__ = ("shard", "leader", "term", "majority_index", "applied_index", "last_index", "in_doubt", "health")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    MAJORITY_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    shard: int
    leader: str
    term: int
    majority_index: int
    applied_index: int
    last_index: int
    in_doubt: int
    health: str
    def __init__(self, shard: _Optional[int] = ..., leader: _Optional[str] = ..., term: _Optional[int] = ..., majority_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., last_index: _Optional[int] = ..., in_doubt: _Optional[int] = ..., health: _Optional[str] = ...) -> None: ...

class ListNodesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListNodesReply(_message.Message):
    __slots__ = ("cluster", "node", "nodes")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ...) -> None: ...

class GetNodeRequest(_message.Message):
    __slots__ = ("node", "counts_dead_letters")
    NODE_FIELD_NUMBER: _ClassVar[int]
    COUNTS_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    node: str
    counts_dead_letters: bool
    def __init__(self, node: _Optional[str] = ..., counts_dead_letters: bool = ...) -> None: ...

class GetNodeReply(_message.Message):
    __slots__ = ("cluster", "node", "report")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: NodeStatus
    report: NodeReport
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[_Union[NodeStatus, _Mapping]] = ..., report: _Optional[_Union[NodeReport, _Mapping]] = ...) -> None: ...

class NodeReport(_message.Message):
    __slots__ = ("version", "time_ms", "uptime_ms", "free_bytes", "free_bytes_min", "log_bytes", "state_bytes", "refusal", "certificates", "connected_nodes", "shards_led", "admits", "removed", "dead_letters", "shards", "group_lags", "group_lags_unknown", "refuses_copies", "gateways", "overload_stage", "open_to_anyone", "silent_producers", "idle_consumers", "disk_full_ms", "cpu_ms", "disk", "largest_topics", "stalled_replicas", "blocked_keys", "handler_conflicts", "unprotected_groups", "setup", "load", "upgrade", "stalled_consumers", "unread_topics", "expiring_credentials", "memory_alarm", "unreceived_topics", "database_conflicts", "refused_names")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_MIN_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_NODES_FIELD_NUMBER: _ClassVar[int]
    SHARDS_LED_FIELD_NUMBER: _ClassVar[int]
    ADMITS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    GROUP_LAGS_FIELD_NUMBER: _ClassVar[int]
    GROUP_LAGS_UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    REFUSES_COPIES_FIELD_NUMBER: _ClassVar[int]
    GATEWAYS_FIELD_NUMBER: _ClassVar[int]
    OVERLOAD_STAGE_FIELD_NUMBER: _ClassVar[int]
    OPEN_TO_ANYONE_FIELD_NUMBER: _ClassVar[int]
    SILENT_PRODUCERS_FIELD_NUMBER: _ClassVar[int]
    IDLE_CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    DISK_FULL_MS_FIELD_NUMBER: _ClassVar[int]
    CPU_MS_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    LARGEST_TOPICS_FIELD_NUMBER: _ClassVar[int]
    STALLED_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_KEYS_FIELD_NUMBER: _ClassVar[int]
    HANDLER_CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    UNPROTECTED_GROUPS_FIELD_NUMBER: _ClassVar[int]
    SETUP_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    UPGRADE_FIELD_NUMBER: _ClassVar[int]
    STALLED_CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    UNREAD_TOPICS_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_CREDENTIALS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_ALARM_FIELD_NUMBER: _ClassVar[int]
    UNRECEIVED_TOPICS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_NAMES_FIELD_NUMBER: _ClassVar[int]
    version: str
    time_ms: int
    uptime_ms: int
    free_bytes: int
    free_bytes_min: int
    log_bytes: int
    state_bytes: int
    refusal: str
    certificates: _containers.RepeatedCompositeFieldContainer[CertificateStatus]
    connected_nodes: _containers.RepeatedScalarFieldContainer[str]
    shards_led: int
    admits: bool
    removed: bool
    dead_letters: DeadLetterCounts
    shards: int
    group_lags: _containers.RepeatedCompositeFieldContainer[GroupLag]
    group_lags_unknown: bool
    refuses_copies: bool
    gateways: _containers.RepeatedCompositeFieldContainer[GatewayStatus]
    overload_stage: int
    open_to_anyone: bool
    silent_producers: _containers.RepeatedCompositeFieldContainer[StalledGroup]
    idle_consumers: _containers.RepeatedCompositeFieldContainer[StalledGroup]
    disk_full_ms: int
    cpu_ms: int
    disk: DiskStatus
    largest_topics: _containers.RepeatedCompositeFieldContainer[TopicSpace]
    stalled_replicas: _containers.RepeatedCompositeFieldContainer[StalledReplica]
    blocked_keys: _containers.RepeatedCompositeFieldContainer[BlockedKey]
    handler_conflicts: _containers.RepeatedCompositeFieldContainer[_messaging_pb2.HandlerConflict]
    unprotected_groups: _containers.RepeatedCompositeFieldContainer[UnprotectedGroup]
    setup: NodeSetup
    load: NodeLoad
    upgrade: UpgradeStatus
    stalled_consumers: _containers.RepeatedCompositeFieldContainer[StalledConsumers]
    unread_topics: _containers.RepeatedCompositeFieldContainer[UnreadTopic]
    expiring_credentials: _containers.RepeatedCompositeFieldContainer[ExpiringCredential]
    memory_alarm: bool
    unreceived_topics: _containers.RepeatedScalarFieldContainer[str]
    database_conflicts: _containers.RepeatedCompositeFieldContainer[DatabaseConflict]
    refused_names: _containers.RepeatedCompositeFieldContainer[RefusedName]
    def __init__(self, version: _Optional[str] = ..., time_ms: _Optional[int] = ..., uptime_ms: _Optional[int] = ..., free_bytes: _Optional[int] = ..., free_bytes_min: _Optional[int] = ..., log_bytes: _Optional[int] = ..., state_bytes: _Optional[int] = ..., refusal: _Optional[str] = ..., certificates: _Optional[_Iterable[_Union[CertificateStatus, _Mapping]]] = ..., connected_nodes: _Optional[_Iterable[str]] = ..., shards_led: _Optional[int] = ..., admits: bool = ..., removed: bool = ..., dead_letters: _Optional[_Union[DeadLetterCounts, _Mapping]] = ..., shards: _Optional[int] = ..., group_lags: _Optional[_Iterable[_Union[GroupLag, _Mapping]]] = ..., group_lags_unknown: bool = ..., refuses_copies: bool = ..., gateways: _Optional[_Iterable[_Union[GatewayStatus, _Mapping]]] = ..., overload_stage: _Optional[int] = ..., open_to_anyone: bool = ..., silent_producers: _Optional[_Iterable[_Union[StalledGroup, _Mapping]]] = ..., idle_consumers: _Optional[_Iterable[_Union[StalledGroup, _Mapping]]] = ..., disk_full_ms: _Optional[int] = ..., cpu_ms: _Optional[int] = ..., disk: _Optional[_Union[DiskStatus, _Mapping]] = ..., largest_topics: _Optional[_Iterable[_Union[TopicSpace, _Mapping]]] = ..., stalled_replicas: _Optional[_Iterable[_Union[StalledReplica, _Mapping]]] = ..., blocked_keys: _Optional[_Iterable[_Union[BlockedKey, _Mapping]]] = ..., handler_conflicts: _Optional[_Iterable[_Union[_messaging_pb2.HandlerConflict, _Mapping]]] = ..., unprotected_groups: _Optional[_Iterable[_Union[UnprotectedGroup, _Mapping]]] = ..., setup: _Optional[_Union[NodeSetup, _Mapping]] = ..., load: _Optional[_Union[NodeLoad, _Mapping]] = ..., upgrade: _Optional[_Union[UpgradeStatus, _Mapping]] = ..., stalled_consumers: _Optional[_Iterable[_Union[StalledConsumers, _Mapping]]] = ..., unread_topics: _Optional[_Iterable[_Union[UnreadTopic, _Mapping]]] = ..., expiring_credentials: _Optional[_Iterable[_Union[ExpiringCredential, _Mapping]]] = ..., memory_alarm: bool = ..., unreceived_topics: _Optional[_Iterable[str]] = ..., database_conflicts: _Optional[_Iterable[_Union[DatabaseConflict, _Mapping]]] = ..., refused_names: _Optional[_Iterable[_Union[RefusedName, _Mapping]]] = ...) -> None: ...

class RefusedName(_message.Message):
    __slots__ = ("name", "user", "client_id", "error", "time_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    user: str
    client_id: str
    error: str
    time_ms: int
    def __init__(self, name: _Optional[str] = ..., user: _Optional[str] = ..., client_id: _Optional[str] = ..., error: _Optional[str] = ..., time_ms: _Optional[int] = ...) -> None: ...

class DatabaseConflict(_message.Message):
    __slots__ = ("group", "topic", "message", "is_filter_lost")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    IS_FILTER_LOST_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    message: str
    is_filter_lost: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., message: _Optional[str] = ..., is_filter_lost: bool = ...) -> None: ...

class UnreadTopic(_message.Message):
    __slots__ = ("group", "topic", "duration_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    duration_ms: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., duration_ms: _Optional[int] = ...) -> None: ...

class ExpiringCredential(_message.Message):
    __slots__ = ("user", "credential", "expires_time_ms", "used_time_ms")
    USER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    USED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    user: str
    credential: str
    expires_time_ms: int
    used_time_ms: int
    def __init__(self, user: _Optional[str] = ..., credential: _Optional[str] = ..., expires_time_ms: _Optional[int] = ..., used_time_ms: _Optional[int] = ...) -> None: ...

class UpgradeStatus(_message.Message):
    __slots__ = ("holds", "machine_version_max", "waiting_features")
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_MAX_FIELD_NUMBER: _ClassVar[int]
    WAITING_FEATURES_FIELD_NUMBER: _ClassVar[int]
    holds: bool
    machine_version_max: int
    waiting_features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, holds: bool = ..., machine_version_max: _Optional[int] = ..., waiting_features: _Optional[_Iterable[str]] = ...) -> None: ...

class NodeLoad(_message.Message):
    __slots__ = ("busy_percent", "busy_topics", "loop_lag_ms")
    BUSY_PERCENT_FIELD_NUMBER: _ClassVar[int]
    BUSY_TOPICS_FIELD_NUMBER: _ClassVar[int]
    LOOP_LAG_MS_FIELD_NUMBER: _ClassVar[int]
    busy_percent: int
    busy_topics: _containers.RepeatedCompositeFieldContainer[BusyTopic]
    loop_lag_ms: int
    def __init__(self, busy_percent: _Optional[int] = ..., busy_topics: _Optional[_Iterable[_Union[BusyTopic, _Mapping]]] = ..., loop_lag_ms: _Optional[int] = ...) -> None: ...

class BusyTopic(_message.Message):
    __slots__ = ("topic", "ordered_by_key", "queue_shards", "queue_count_max")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    ORDERED_BY_KEY_FIELD_NUMBER: _ClassVar[int]
    QUEUE_SHARDS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_COUNT_MAX_FIELD_NUMBER: _ClassVar[int]
    topic: str
    ordered_by_key: bool
    queue_shards: _containers.RepeatedScalarFieldContainer[int]
    queue_count_max: int
    def __init__(self, topic: _Optional[str] = ..., ordered_by_key: bool = ..., queue_shards: _Optional[_Iterable[int]] = ..., queue_count_max: _Optional[int] = ...) -> None: ...

class NodeSetup(_message.Message):
    __slots__ = ("public_listeners", "certificate_names", "http_hosts", "authority_end_time_ms", "former_addresses", "settings", "member_zones")
    PUBLIC_LISTENERS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_NAMES_FIELD_NUMBER: _ClassVar[int]
    HTTP_HOSTS_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_END_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    FORMER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ZONES_FIELD_NUMBER: _ClassVar[int]
    public_listeners: _containers.RepeatedScalarFieldContainer[str]
    certificate_names: _containers.RepeatedScalarFieldContainer[str]
    http_hosts: _containers.RepeatedScalarFieldContainer[str]
    authority_end_time_ms: int
    former_addresses: _containers.RepeatedScalarFieldContainer[str]
    settings: str
    member_zones: _containers.RepeatedCompositeFieldContainer[NodeZone]
    def __init__(self, public_listeners: _Optional[_Iterable[str]] = ..., certificate_names: _Optional[_Iterable[str]] = ..., http_hosts: _Optional[_Iterable[str]] = ..., authority_end_time_ms: _Optional[int] = ..., former_addresses: _Optional[_Iterable[str]] = ..., settings: _Optional[str] = ..., member_zones: _Optional[_Iterable[_Union[NodeZone, _Mapping]]] = ...) -> None: ...

class NodeZone(_message.Message):
    __slots__ = ("node", "zone")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    node: str
    zone: str
    def __init__(self, node: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...

class DiskStatus(_message.Message):
    __slots__ = ("sync_ms", "pending_sync_ms", "syncs", "last_sync_ms")
    SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    PENDING_SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    SYNCS_FIELD_NUMBER: _ClassVar[int]
    LAST_SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    sync_ms: int
    pending_sync_ms: int
    syncs: int
    last_sync_ms: int
    def __init__(self, sync_ms: _Optional[int] = ..., pending_sync_ms: _Optional[int] = ..., syncs: _Optional[int] = ..., last_sync_ms: _Optional[int] = ...) -> None: ...

class StalledReplica(_message.Message):
    __slots__ = ("shard", "node", "duration_ms")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    shard: int
    node: str
    duration_ms: int
    def __init__(self, shard: _Optional[int] = ..., node: _Optional[str] = ..., duration_ms: _Optional[int] = ...) -> None: ...

class BlockedKey(_message.Message):
    __slots__ = ("topic", "transaction_id", "duration_ms", "producer_group")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    topic: str
    transaction_id: bytes
    duration_ms: int
    producer_group: str
    def __init__(self, topic: _Optional[str] = ..., transaction_id: _Optional[bytes] = ..., duration_ms: _Optional[int] = ..., producer_group: _Optional[str] = ...) -> None: ...

class StalledConsumers(_message.Message):
    __slots__ = ("group", "duration_ms", "topic", "error", "other_topics")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    OTHER_TOPICS_FIELD_NUMBER: _ClassVar[int]
    group: str
    duration_ms: int
    topic: str
    error: str
    other_topics: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, group: _Optional[str] = ..., duration_ms: _Optional[int] = ..., topic: _Optional[str] = ..., error: _Optional[str] = ..., other_topics: _Optional[_Iterable[str]] = ...) -> None: ...

class StalledGroup(_message.Message):
    __slots__ = ("group", "duration_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    duration_ms: int
    def __init__(self, group: _Optional[str] = ..., duration_ms: _Optional[int] = ...) -> None: ...

class UnprotectedGroup(_message.Message):
    __slots__ = ("group", "topic")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ...) -> None: ...

class GetHistoryRequest(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class GetHistoryReply(_message.Message):
    __slots__ = ("cluster", "node", "samples", "cores", "disk_bytes")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    CORES_FIELD_NUMBER: _ClassVar[int]
    DISK_BYTES_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    samples: _containers.RepeatedCompositeFieldContainer[HistorySample]
    cores: int
    disk_bytes: int
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., samples: _Optional[_Iterable[_Union[HistorySample, _Mapping]]] = ..., cores: _Optional[int] = ..., disk_bytes: _Optional[int] = ...) -> None: ...

class HistorySample(_message.Message):
    __slots__ = ("time_ms", "interval_ms", "stored", "prepared", "stored_bytes", "acknowledged", "failed", "write_p50_us", "write_p99_us", "in_doubt", "dead_letters", "lag_messages", "lag_ms", "free_bytes", "log_bytes", "cpu_ms", "loop_cpu_ms", "has_lags", "is_partial")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    PREPARED_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    WRITE_P50_US_FIELD_NUMBER: _ClassVar[int]
    WRITE_P99_US_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    LAG_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    CPU_MS_FIELD_NUMBER: _ClassVar[int]
    LOOP_CPU_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_LAGS_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    interval_ms: int
    stored: int
    prepared: int
    stored_bytes: int
    acknowledged: int
    failed: int
    write_p50_us: int
    write_p99_us: int
    in_doubt: int
    dead_letters: int
    lag_messages: int
    lag_ms: int
    free_bytes: int
    log_bytes: int
    cpu_ms: int
    loop_cpu_ms: int
    has_lags: bool
    is_partial: bool
    def __init__(self, time_ms: _Optional[int] = ..., interval_ms: _Optional[int] = ..., stored: _Optional[int] = ..., prepared: _Optional[int] = ..., stored_bytes: _Optional[int] = ..., acknowledged: _Optional[int] = ..., failed: _Optional[int] = ..., write_p50_us: _Optional[int] = ..., write_p99_us: _Optional[int] = ..., in_doubt: _Optional[int] = ..., dead_letters: _Optional[int] = ..., lag_messages: _Optional[int] = ..., lag_ms: _Optional[int] = ..., free_bytes: _Optional[int] = ..., log_bytes: _Optional[int] = ..., cpu_ms: _Optional[int] = ..., loop_cpu_ms: _Optional[int] = ..., has_lags: bool = ..., is_partial: bool = ...) -> None: ...

class GetFlowsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetFlowsReply(_message.Message):
    __slots__ = ("cluster", "node", "producers", "consumers")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PRODUCERS_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    producers: _containers.RepeatedCompositeFieldContainer[ProducerFlow]
    consumers: _containers.RepeatedCompositeFieldContainer[ConsumerFlow]
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., producers: _Optional[_Iterable[_Union[ProducerFlow, _Mapping]]] = ..., consumers: _Optional[_Iterable[_Union[ConsumerFlow, _Mapping]]] = ...) -> None: ...

class ProducerFlow(_message.Message):
    __slots__ = ("group", "topic", "stored_per_minute")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    STORED_PER_MINUTE_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    stored_per_minute: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., stored_per_minute: _Optional[int] = ...) -> None: ...

class ConsumerFlow(_message.Message):
    __slots__ = ("group", "topic", "acknowledged_per_minute", "failed_per_minute", "dead_letters")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGED_PER_MINUTE_FIELD_NUMBER: _ClassVar[int]
    FAILED_PER_MINUTE_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    acknowledged_per_minute: int
    failed_per_minute: int
    dead_letters: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., acknowledged_per_minute: _Optional[int] = ..., failed_per_minute: _Optional[int] = ..., dead_letters: _Optional[int] = ...) -> None: ...

class GatewayStatus(_message.Message):
    __slots__ = ("gateway", "client_address", "http_address", "version", "uptime_ms", "admits_anyone", "cut_nodes")
    GATEWAY_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    HTTP_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    ADMITS_ANYONE_FIELD_NUMBER: _ClassVar[int]
    CUT_NODES_FIELD_NUMBER: _ClassVar[int]
    gateway: str
    client_address: str
    http_address: str
    version: str
    uptime_ms: int
    admits_anyone: bool
    cut_nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, gateway: _Optional[str] = ..., client_address: _Optional[str] = ..., http_address: _Optional[str] = ..., version: _Optional[str] = ..., uptime_ms: _Optional[int] = ..., admits_anyone: bool = ..., cut_nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class GroupLag(_message.Message):
    __slots__ = ("group", "topic", "messages", "age_ms", "record_bytes", "drain_ms", "not_draining", "overdue_ms", "paused")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    RECORD_BYTES_FIELD_NUMBER: _ClassVar[int]
    DRAIN_MS_FIELD_NUMBER: _ClassVar[int]
    NOT_DRAINING_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    messages: int
    age_ms: int
    record_bytes: int
    drain_ms: int
    not_draining: bool
    overdue_ms: int
    paused: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., messages: _Optional[int] = ..., age_ms: _Optional[int] = ..., record_bytes: _Optional[int] = ..., drain_ms: _Optional[int] = ..., not_draining: bool = ..., overdue_ms: _Optional[int] = ..., paused: bool = ...) -> None: ...

class DeadLetterCounts(_message.Message):
    __slots__ = ("groups",)
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[DeadLetterCount]
    def __init__(self, groups: _Optional[_Iterable[_Union[DeadLetterCount, _Mapping]]] = ...) -> None: ...

class DeadLetterCount(_message.Message):
    __slots__ = ("group", "messages", "topic")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    group: str
    messages: int
    topic: str
    def __init__(self, group: _Optional[str] = ..., messages: _Optional[int] = ..., topic: _Optional[str] = ...) -> None: ...

class CertificateStatus(_message.Message):
    __slots__ = ("shown_to", "end_time_ms")
    SHOWN_TO_FIELD_NUMBER: _ClassVar[int]
    END_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    shown_to: str
    end_time_ms: int
    def __init__(self, shown_to: _Optional[str] = ..., end_time_ms: _Optional[int] = ...) -> None: ...

class ListShardsRequest(_message.Message):
    __slots__ = ("first_shard", "limit")
    FIRST_SHARD_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    first_shard: int
    limit: int
    def __init__(self, first_shard: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ListShardsReply(_message.Message):
    __slots__ = ("cluster", "node", "shards")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    shards: _containers.RepeatedCompositeFieldContainer[ShardReport]
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., shards: _Optional[_Iterable[_Union[ShardReport, _Mapping]]] = ...) -> None: ...

class BeginBackupRequest(_message.Message):
    __slots__ = ("session", "pause_ms")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    session: int
    pause_ms: int
    def __init__(self, session: _Optional[int] = ..., pause_ms: _Optional[int] = ...) -> None: ...

class BeginBackupReply(_message.Message):
    __slots__ = ("shards", "shard_count")
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    SHARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedCompositeFieldContainer[BackupShard]
    shard_count: int
    def __init__(self, shards: _Optional[_Iterable[_Union[BackupShard, _Mapping]]] = ..., shard_count: _Optional[int] = ...) -> None: ...

class BackupShard(_message.Message):
    __slots__ = ("shard", "index", "term", "time_ms", "state_format", "certain_time_ms")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_FORMAT_FIELD_NUMBER: _ClassVar[int]
    CERTAIN_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    shard: int
    index: int
    term: int
    time_ms: int
    state_format: int
    certain_time_ms: int
    def __init__(self, shard: _Optional[int] = ..., index: _Optional[int] = ..., term: _Optional[int] = ..., time_ms: _Optional[int] = ..., state_format: _Optional[int] = ..., certain_time_ms: _Optional[int] = ...) -> None: ...

class ConfirmBackupRequest(_message.Message):
    __slots__ = ("session",)
    SESSION_FIELD_NUMBER: _ClassVar[int]
    session: int
    def __init__(self, session: _Optional[int] = ...) -> None: ...

class ConfirmBackupReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetBackupPageRequest(_message.Message):
    __slots__ = ("session", "shard", "part", "after_key", "after_index", "until_index", "skip_bytes")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    AFTER_KEY_FIELD_NUMBER: _ClassVar[int]
    AFTER_INDEX_FIELD_NUMBER: _ClassVar[int]
    UNTIL_INDEX_FIELD_NUMBER: _ClassVar[int]
    SKIP_BYTES_FIELD_NUMBER: _ClassVar[int]
    session: int
    shard: int
    part: BackupPart
    after_key: bytes
    after_index: int
    until_index: int
    skip_bytes: int
    def __init__(self, session: _Optional[int] = ..., shard: _Optional[int] = ..., part: _Optional[_Union[BackupPart, str]] = ..., after_key: _Optional[bytes] = ..., after_index: _Optional[int] = ..., until_index: _Optional[int] = ..., skip_bytes: _Optional[int] = ...) -> None: ...

class GetBackupPageReply(_message.Message):
    __slots__ = ("data", "last_key", "last_index", "truncated")
    DATA_FIELD_NUMBER: _ClassVar[int]
    LAST_KEY_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    last_key: bytes
    last_index: int
    truncated: bool
    def __init__(self, data: _Optional[bytes] = ..., last_key: _Optional[bytes] = ..., last_index: _Optional[int] = ..., truncated: bool = ...) -> None: ...

class EndBackupRequest(_message.Message):
    __slots__ = ("session",)
    SESSION_FIELD_NUMBER: _ClassVar[int]
    session: int
    def __init__(self, session: _Optional[int] = ...) -> None: ...

class EndBackupReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetShardRequest(_message.Message):
    __slots__ = ("shard",)
    SHARD_FIELD_NUMBER: _ClassVar[int]
    shard: int
    def __init__(self, shard: _Optional[int] = ...) -> None: ...

class GetShardReply(_message.Message):
    __slots__ = ("cluster", "node", "shard")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    shard: ShardReport
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., shard: _Optional[_Union[ShardReport, _Mapping]] = ...) -> None: ...

class ShardReport(_message.Message):
    __slots__ = ("status", "leads", "voters", "learners", "base_index", "waiting_bytes", "oldest_in_doubt_time_ms", "time_ms", "peers", "unanswered", "earlier_epoch")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    LEADS_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    BASE_INDEX_FIELD_NUMBER: _ClassVar[int]
    WAITING_BYTES_FIELD_NUMBER: _ClassVar[int]
    OLDEST_IN_DOUBT_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    UNANSWERED_FIELD_NUMBER: _ClassVar[int]
    EARLIER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    status: ShardStatus
    leads: bool
    voters: _containers.RepeatedScalarFieldContainer[str]
    learners: _containers.RepeatedScalarFieldContainer[str]
    base_index: int
    waiting_bytes: int
    oldest_in_doubt_time_ms: int
    time_ms: int
    peers: _containers.RepeatedCompositeFieldContainer[PeerCopy]
    unanswered: int
    earlier_epoch: int
    def __init__(self, status: _Optional[_Union[ShardStatus, _Mapping]] = ..., leads: bool = ..., voters: _Optional[_Iterable[str]] = ..., learners: _Optional[_Iterable[str]] = ..., base_index: _Optional[int] = ..., waiting_bytes: _Optional[int] = ..., oldest_in_doubt_time_ms: _Optional[int] = ..., time_ms: _Optional[int] = ..., peers: _Optional[_Iterable[_Union[PeerCopy, _Mapping]]] = ..., unanswered: _Optional[int] = ..., earlier_epoch: _Optional[int] = ...) -> None: ...

class PeerCopy(_message.Message):
    __slots__ = ("node", "connected", "synced_index", "behind_entries", "silent_ms", "waits_for_snapshot")
    NODE_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    SYNCED_INDEX_FIELD_NUMBER: _ClassVar[int]
    BEHIND_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    node: str
    connected: bool
    synced_index: int
    behind_entries: int
    silent_ms: int
    waits_for_snapshot: bool
    def __init__(self, node: _Optional[str] = ..., connected: bool = ..., synced_index: _Optional[int] = ..., behind_entries: _Optional[int] = ..., silent_ms: _Optional[int] = ..., waits_for_snapshot: bool = ...) -> None: ...

class Operation(_message.Message):
    __slots__ = ("operation", "kind", "node", "by", "principal", "begun_time_ms", "stage", "ended_time_ms", "text", "wants", "unwanted", "waits_for", "token_end_time_ms", "wanted_shards")
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BEGUN_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    ENDED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    UNWANTED_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    TOKEN_END_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    WANTED_SHARDS_FIELD_NUMBER: _ClassVar[int]
    operation: int
    kind: OperationKind
    node: str
    by: str
    principal: str
    begun_time_ms: int
    stage: OperationStage
    ended_time_ms: int
    text: str
    wants: str
    unwanted: str
    waits_for: str
    token_end_time_ms: int
    wanted_shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, operation: _Optional[int] = ..., kind: _Optional[_Union[OperationKind, str]] = ..., node: _Optional[str] = ..., by: _Optional[str] = ..., principal: _Optional[str] = ..., begun_time_ms: _Optional[int] = ..., stage: _Optional[_Union[OperationStage, str]] = ..., ended_time_ms: _Optional[int] = ..., text: _Optional[str] = ..., wants: _Optional[str] = ..., unwanted: _Optional[str] = ..., waits_for: _Optional[str] = ..., token_end_time_ms: _Optional[int] = ..., wanted_shards: _Optional[_Iterable[int]] = ...) -> None: ...

class PlanStep(_message.Message):
    __slots__ = ("kind", "node", "shards", "text")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    kind: PlanStepKind
    node: str
    shards: _containers.RepeatedScalarFieldContainer[int]
    text: str
    def __init__(self, kind: _Optional[_Union[PlanStepKind, str]] = ..., node: _Optional[str] = ..., shards: _Optional[_Iterable[int]] = ..., text: _Optional[str] = ...) -> None: ...

class AddNodeRequest(_message.Message):
    __slots__ = ("node", "zone", "token_lifetime_ms", "dry_run")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_LIFETIME_MS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    node: str
    zone: str
    token_lifetime_ms: int
    dry_run: bool
    def __init__(self, node: _Optional[str] = ..., zone: _Optional[str] = ..., token_lifetime_ms: _Optional[int] = ..., dry_run: bool = ...) -> None: ...

class AddNodeReply(_message.Message):
    __slots__ = ("steps", "operation", "token")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    operation: Operation
    token: str
    def __init__(self, steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ..., operation: _Optional[_Union[Operation, _Mapping]] = ..., token: _Optional[str] = ...) -> None: ...

class RemoveNodeRequest(_message.Message):
    __slots__ = ("node", "dry_run")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    node: str
    dry_run: bool
    def __init__(self, node: _Optional[str] = ..., dry_run: bool = ...) -> None: ...

class RemoveNodeReply(_message.Message):
    __slots__ = ("steps", "operation")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    operation: Operation
    def __init__(self, steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ..., operation: _Optional[_Union[Operation, _Mapping]] = ...) -> None: ...

class ReplaceNodeRequest(_message.Message):
    __slots__ = ("node", "by", "zone", "token_lifetime_ms", "dry_run")
    NODE_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_LIFETIME_MS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    node: str
    by: str
    zone: str
    token_lifetime_ms: int
    dry_run: bool
    def __init__(self, node: _Optional[str] = ..., by: _Optional[str] = ..., zone: _Optional[str] = ..., token_lifetime_ms: _Optional[int] = ..., dry_run: bool = ...) -> None: ...

class ReplaceNodeReply(_message.Message):
    __slots__ = ("steps", "operation", "token")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    operation: Operation
    token: str
    def __init__(self, steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ..., operation: _Optional[_Union[Operation, _Mapping]] = ..., token: _Optional[str] = ...) -> None: ...

class TransferShardRequest(_message.Message):
    __slots__ = ("shard", "node", "dry_run")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    shard: int
    node: str
    dry_run: bool
    def __init__(self, shard: _Optional[int] = ..., node: _Optional[str] = ..., dry_run: bool = ...) -> None: ...

class TransferShardReply(_message.Message):
    __slots__ = ("steps", "leader")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    leader: str
    def __init__(self, steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ..., leader: _Optional[str] = ...) -> None: ...

class SyncShardTimeRequest(_message.Message):
    __slots__ = ("shard", "caller_time_ms")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    CALLER_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    shard: int
    caller_time_ms: int
    def __init__(self, shard: _Optional[int] = ..., caller_time_ms: _Optional[int] = ...) -> None: ...

class SyncShardTimeReply(_message.Message):
    __slots__ = ("ahead_ms", "behind_ms")
    AHEAD_MS_FIELD_NUMBER: _ClassVar[int]
    BEHIND_MS_FIELD_NUMBER: _ClassVar[int]
    ahead_ms: int
    behind_ms: int
    def __init__(self, ahead_ms: _Optional[int] = ..., behind_ms: _Optional[int] = ...) -> None: ...

class ResizeClusterRequest(_message.Message):
    __slots__ = ("shard_count", "replication_factor", "dry_run")
    SHARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    REPLICATION_FACTOR_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    shard_count: int
    replication_factor: int
    dry_run: bool
    def __init__(self, shard_count: _Optional[int] = ..., replication_factor: _Optional[int] = ..., dry_run: bool = ...) -> None: ...

class ResizeClusterReply(_message.Message):
    __slots__ = ("shard_count", "replication_factor", "steps")
    SHARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    REPLICATION_FACTOR_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    shard_count: int
    replication_factor: int
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    def __init__(self, shard_count: _Optional[int] = ..., replication_factor: _Optional[int] = ..., steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ...) -> None: ...

class SetZonesRequest(_message.Message):
    __slots__ = ("zones", "dry_run")
    ZONES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    zones: _containers.RepeatedCompositeFieldContainer[NodeZone]
    dry_run: bool
    def __init__(self, zones: _Optional[_Iterable[_Union[NodeZone, _Mapping]]] = ..., dry_run: bool = ...) -> None: ...

class SetZonesReply(_message.Message):
    __slots__ = ("steps", "warnings")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class FinishUpgradeRequest(_message.Message):
    __slots__ = ("dry_run",)
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    dry_run: bool
    def __init__(self, dry_run: bool = ...) -> None: ...

class FinishUpgradeReply(_message.Message):
    __slots__ = ("features",)
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, features: _Optional[_Iterable[str]] = ...) -> None: ...

class DrainNodeRequest(_message.Message):
    __slots__ = ("node", "dry_run")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    node: str
    dry_run: bool
    def __init__(self, node: _Optional[str] = ..., dry_run: bool = ...) -> None: ...

class DrainNodeReply(_message.Message):
    __slots__ = ("steps",)
    STEPS_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    def __init__(self, steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ...) -> None: ...

class UndrainNodeRequest(_message.Message):
    __slots__ = ("node",)
    NODE_FIELD_NUMBER: _ClassVar[int]
    node: str
    def __init__(self, node: _Optional[str] = ...) -> None: ...

class UndrainNodeReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListOperationsRequest(_message.Message):
    __slots__ = ("before", "limit")
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    before: int
    limit: int
    def __init__(self, before: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ListOperationsReply(_message.Message):
    __slots__ = ("operations",)
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    operations: _containers.RepeatedCompositeFieldContainer[Operation]
    def __init__(self, operations: _Optional[_Iterable[_Union[Operation, _Mapping]]] = ...) -> None: ...

class GetOperationRequest(_message.Message):
    __slots__ = ("operation",)
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    operation: int
    def __init__(self, operation: _Optional[int] = ...) -> None: ...

class GetOperationReply(_message.Message):
    __slots__ = ("operation",)
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    operation: Operation
    def __init__(self, operation: _Optional[_Union[Operation, _Mapping]] = ...) -> None: ...

class CancelOperationRequest(_message.Message):
    __slots__ = ("operation", "dry_run")
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    operation: int
    dry_run: bool
    def __init__(self, operation: _Optional[int] = ..., dry_run: bool = ...) -> None: ...

class CancelOperationReply(_message.Message):
    __slots__ = ("steps", "operation")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlanStep]
    operation: Operation
    def __init__(self, steps: _Optional[_Iterable[_Union[PlanStep, _Mapping]]] = ..., operation: _Optional[_Union[Operation, _Mapping]] = ...) -> None: ...

class GetAuthorityRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetAuthorityReply(_message.Message):
    __slots__ = ("authority",)
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    authority: str
    def __init__(self, authority: _Optional[str] = ...) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("token", "certificate_request", "client_address", "peer_address", "version", "format_version", "has_joined", "format_version_max", "machine_version")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    FORMAT_VERSION_FIELD_NUMBER: _ClassVar[int]
    HAS_JOINED_FIELD_NUMBER: _ClassVar[int]
    FORMAT_VERSION_MAX_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    token: str
    certificate_request: str
    client_address: str
    peer_address: str
    version: str
    format_version: int
    has_joined: bool
    format_version_max: int
    machine_version: int
    def __init__(self, token: _Optional[str] = ..., certificate_request: _Optional[str] = ..., client_address: _Optional[str] = ..., peer_address: _Optional[str] = ..., version: _Optional[str] = ..., format_version: _Optional[int] = ..., has_joined: bool = ..., format_version_max: _Optional[int] = ..., machine_version: _Optional[int] = ...) -> None: ...

class JoinReply(_message.Message):
    __slots__ = ("certificate", "authority", "cluster", "node", "shard_count", "nodes", "settings", "client_authority", "epoch")
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SHARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    certificate: str
    authority: str
    cluster: str
    node: str
    shard_count: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    settings: _containers.RepeatedCompositeFieldContainer[Setting]
    client_authority: str
    epoch: int
    def __init__(self, certificate: _Optional[str] = ..., authority: _Optional[str] = ..., cluster: _Optional[str] = ..., node: _Optional[str] = ..., shard_count: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., settings: _Optional[_Iterable[_Union[Setting, _Mapping]]] = ..., client_authority: _Optional[str] = ..., epoch: _Optional[int] = ...) -> None: ...

class Setting(_message.Message):
    __slots__ = ("name", "value")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: str
    def __init__(self, name: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...

class Grant(_message.Message):
    __slots__ = ("permission", "kind", "pattern")
    PERMISSION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    permission: str
    kind: str
    pattern: str
    def __init__(self, permission: _Optional[str] = ..., kind: _Optional[str] = ..., pattern: _Optional[str] = ...) -> None: ...

class UserKey(_message.Message):
    __slots__ = ("key_id", "created_time_ms", "expires_time_ms")
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    key_id: str
    created_time_ms: int
    expires_time_ms: int
    def __init__(self, key_id: _Optional[str] = ..., created_time_ms: _Optional[int] = ..., expires_time_ms: _Optional[int] = ...) -> None: ...

class User(_message.Message):
    __slots__ = ("name", "created_time_ms", "keys", "grants", "suspended_time_ms", "expiring")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CREATED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    SUSPENDED_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_FIELD_NUMBER: _ClassVar[int]
    name: str
    created_time_ms: int
    keys: _containers.RepeatedCompositeFieldContainer[UserKey]
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    suspended_time_ms: int
    expiring: _containers.RepeatedCompositeFieldContainer[ExpiringCredential]
    def __init__(self, name: _Optional[str] = ..., created_time_ms: _Optional[int] = ..., keys: _Optional[_Iterable[_Union[UserKey, _Mapping]]] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., suspended_time_ms: _Optional[int] = ..., expiring: _Optional[_Iterable[_Union[ExpiringCredential, _Mapping]]] = ...) -> None: ...

class UserReply(_message.Message):
    __slots__ = ("user",)
    USER_FIELD_NUMBER: _ClassVar[int]
    user: User
    def __init__(self, user: _Optional[_Union[User, _Mapping]] = ...) -> None: ...

class CreateUserRequest(_message.Message):
    __slots__ = ("name", "key_id", "secret_sha256", "secret", "expires_time_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    SECRET_SHA256_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    key_id: str
    secret_sha256: str
    secret: str
    expires_time_ms: int
    def __init__(self, name: _Optional[str] = ..., key_id: _Optional[str] = ..., secret_sha256: _Optional[str] = ..., secret: _Optional[str] = ..., expires_time_ms: _Optional[int] = ...) -> None: ...

class AddUserKeyRequest(_message.Message):
    __slots__ = ("name", "key_id", "secret_sha256", "secret", "expires_time_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    SECRET_SHA256_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    key_id: str
    secret_sha256: str
    secret: str
    expires_time_ms: int
    def __init__(self, name: _Optional[str] = ..., key_id: _Optional[str] = ..., secret_sha256: _Optional[str] = ..., secret: _Optional[str] = ..., expires_time_ms: _Optional[int] = ...) -> None: ...

class DeleteUserKeyRequest(_message.Message):
    __slots__ = ("name", "key_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    key_id: str
    def __init__(self, name: _Optional[str] = ..., key_id: _Optional[str] = ...) -> None: ...

class DeleteUserRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteUserReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SuspendUserRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ResumeUserRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class UpdateDefaultQuotasRequest(_message.Message):
    __slots__ = ("kind", "quotas")
    KIND_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    kind: str
    quotas: Quotas
    def __init__(self, kind: _Optional[str] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ...) -> None: ...

class GetDefaultQuotasRequest(_message.Message):
    __slots__ = ("kind",)
    KIND_FIELD_NUMBER: _ClassVar[int]
    kind: str
    def __init__(self, kind: _Optional[str] = ...) -> None: ...

class DefaultQuotasReply(_message.Message):
    __slots__ = ("quotas",)
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    quotas: Quotas
    def __init__(self, quotas: _Optional[_Union[Quotas, _Mapping]] = ...) -> None: ...

class GetUserRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListUsersRequest(_message.Message):
    __slots__ = ("after", "limit")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    after: str
    limit: int
    def __init__(self, after: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListUsersReply(_message.Message):
    __slots__ = ("users",)
    USERS_FIELD_NUMBER: _ClassVar[int]
    users: _containers.RepeatedCompositeFieldContainer[User]
    def __init__(self, users: _Optional[_Iterable[_Union[User, _Mapping]]] = ...) -> None: ...

class AddGrantsRequest(_message.Message):
    __slots__ = ("name", "grants")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    def __init__(self, name: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ...) -> None: ...

class RemoveGrantsRequest(_message.Message):
    __slots__ = ("name", "grants")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    def __init__(self, name: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ...) -> None: ...

class SetAuthModeRequest(_message.Message):
    __slots__ = ("mode", "administrator", "key_id", "secret_sha256")
    MODE_FIELD_NUMBER: _ClassVar[int]
    ADMINISTRATOR_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    SECRET_SHA256_FIELD_NUMBER: _ClassVar[int]
    mode: AuthMode
    administrator: str
    key_id: str
    secret_sha256: str
    def __init__(self, mode: _Optional[_Union[AuthMode, str]] = ..., administrator: _Optional[str] = ..., key_id: _Optional[str] = ..., secret_sha256: _Optional[str] = ...) -> None: ...

class SetAuthModeReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetAuthStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetAuthStatusReply(_message.Message):
    __slots__ = ("mode", "principal", "credential", "grants", "administrators")
    MODE_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    ADMINISTRATORS_FIELD_NUMBER: _ClassVar[int]
    mode: AuthMode
    principal: str
    credential: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    administrators: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, mode: _Optional[_Union[AuthMode, str]] = ..., principal: _Optional[str] = ..., credential: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., administrators: _Optional[_Iterable[str]] = ...) -> None: ...

class GetPermissionRequest(_message.Message):
    __slots__ = ("permission", "kind", "pattern", "name")
    PERMISSION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    permission: str
    kind: str
    pattern: str
    name: str
    def __init__(self, permission: _Optional[str] = ..., kind: _Optional[str] = ..., pattern: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class GetPermissionReply(_message.Message):
    __slots__ = ("granted", "mode")
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    granted: bool
    mode: AuthMode
    def __init__(self, granted: bool = ..., mode: _Optional[_Union[AuthMode, str]] = ...) -> None: ...

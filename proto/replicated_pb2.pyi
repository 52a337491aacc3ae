from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Entry(_message.Message):
    __slots__ = ("format_version", "machine_version", "stamped_ms", "commands")
    FORMAT_VERSION_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    STAMPED_MS_FIELD_NUMBER: _ClassVar[int]
    COMMANDS_FIELD_NUMBER: _ClassVar[int]
    format_version: int
    machine_version: int
    stamped_ms: int
    commands: _containers.RepeatedCompositeFieldContainer[Command]
    def __init__(self, format_version: _Optional[int] = ..., machine_version: _Optional[int] = ..., stamped_ms: _Optional[int] = ..., commands: _Optional[_Iterable[_Union[Command, _Mapping]]] = ...) -> None: ...

class Command(_message.Message):
    __slots__ = ("barrier", "publish", "prepare", "decide", "record_checks", "lease", "acknowledge", "negative_acknowledge", "extend", "expire", "create_topic", "delete_topic", "undelete_topic", "remove_topic", "ensure_queue", "drop_queue", "put_group", "confirm_delete", "trim_queue", "put_node", "begin_add", "join", "begin_remove", "begin_replace", "cancel_operation", "end_operation", "prepare_coordinator", "prepare_participant", "inquire", "resolve", "confirm", "raise_version", "delete_group", "drop_group", "drop_dead_letters", "release", "filtered_lease", "put_topic_policy", "join_group", "publish_once", "prepare_once", "publish_each", "prepare_each", "update_topic", "update_group", "expire_group", "forget_groups", "put_layout", "create_webhook", "update_webhook", "delete_webhook", "disable_webhook", "put_quotas", "delete_tenant", "cancel_delayed", "open_mqtt_session", "save_mqtt_session", "close_mqtt_session", "drop_mqtt_server", "retain_mqtt_message", "sweep_mqtt", "record_audit", "begin_reset", "end_reset", "reset_queue", "put_mirror", "delete_mirror", "store_copies", "advance_group", "commit_offset", "send_back", "lock_queue", "discard_dead_letters", "redrive_dead_letters", "redeliver", "create_user", "add_key", "delete_key", "delete_user", "change_grants", "set_auth_mode", "recover_administrator", "compact_dead_letters", "count_usage", "delete_mqtt_session", "suspend_user", "put_default_quotas", "ship", "fence_source", "step_time", "purge_queue", "purge_delayed", "retry_now", "leave_topic", "copy_departure", "copy_position", "reapply_range")
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_FIELD_NUMBER: _ClassVar[int]
    PREPARE_FIELD_NUMBER: _ClassVar[int]
    DECIDE_FIELD_NUMBER: _ClassVar[int]
    RECORD_CHECKS_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGE_FIELD_NUMBER: _ClassVar[int]
    NEGATIVE_ACKNOWLEDGE_FIELD_NUMBER: _ClassVar[int]
    EXTEND_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_FIELD_NUMBER: _ClassVar[int]
    CREATE_TOPIC_FIELD_NUMBER: _ClassVar[int]
    DELETE_TOPIC_FIELD_NUMBER: _ClassVar[int]
    UNDELETE_TOPIC_FIELD_NUMBER: _ClassVar[int]
    REMOVE_TOPIC_FIELD_NUMBER: _ClassVar[int]
    ENSURE_QUEUE_FIELD_NUMBER: _ClassVar[int]
    DROP_QUEUE_FIELD_NUMBER: _ClassVar[int]
    PUT_GROUP_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_DELETE_FIELD_NUMBER: _ClassVar[int]
    TRIM_QUEUE_FIELD_NUMBER: _ClassVar[int]
    PUT_NODE_FIELD_NUMBER: _ClassVar[int]
    BEGIN_ADD_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    BEGIN_REMOVE_FIELD_NUMBER: _ClassVar[int]
    BEGIN_REPLACE_FIELD_NUMBER: _ClassVar[int]
    CANCEL_OPERATION_FIELD_NUMBER: _ClassVar[int]
    END_OPERATION_FIELD_NUMBER: _ClassVar[int]
    PREPARE_COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    PREPARE_PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    INQUIRE_FIELD_NUMBER: _ClassVar[int]
    RESOLVE_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_FIELD_NUMBER: _ClassVar[int]
    RAISE_VERSION_FIELD_NUMBER: _ClassVar[int]
    DELETE_GROUP_FIELD_NUMBER: _ClassVar[int]
    DROP_GROUP_FIELD_NUMBER: _ClassVar[int]
    DROP_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    FILTERED_LEASE_FIELD_NUMBER: _ClassVar[int]
    PUT_TOPIC_POLICY_FIELD_NUMBER: _ClassVar[int]
    JOIN_GROUP_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_ONCE_FIELD_NUMBER: _ClassVar[int]
    PREPARE_ONCE_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_EACH_FIELD_NUMBER: _ClassVar[int]
    PREPARE_EACH_FIELD_NUMBER: _ClassVar[int]
    UPDATE_TOPIC_FIELD_NUMBER: _ClassVar[int]
    UPDATE_GROUP_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FORGET_GROUPS_FIELD_NUMBER: _ClassVar[int]
    PUT_LAYOUT_FIELD_NUMBER: _ClassVar[int]
    CREATE_WEBHOOK_FIELD_NUMBER: _ClassVar[int]
    UPDATE_WEBHOOK_FIELD_NUMBER: _ClassVar[int]
    DELETE_WEBHOOK_FIELD_NUMBER: _ClassVar[int]
    DISABLE_WEBHOOK_FIELD_NUMBER: _ClassVar[int]
    PUT_QUOTAS_FIELD_NUMBER: _ClassVar[int]
    DELETE_TENANT_FIELD_NUMBER: _ClassVar[int]
    CANCEL_DELAYED_FIELD_NUMBER: _ClassVar[int]
    OPEN_MQTT_SESSION_FIELD_NUMBER: _ClassVar[int]
    SAVE_MQTT_SESSION_FIELD_NUMBER: _ClassVar[int]
    CLOSE_MQTT_SESSION_FIELD_NUMBER: _ClassVar[int]
    DROP_MQTT_SERVER_FIELD_NUMBER: _ClassVar[int]
    RETAIN_MQTT_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    SWEEP_MQTT_FIELD_NUMBER: _ClassVar[int]
    RECORD_AUDIT_FIELD_NUMBER: _ClassVar[int]
    BEGIN_RESET_FIELD_NUMBER: _ClassVar[int]
    END_RESET_FIELD_NUMBER: _ClassVar[int]
    RESET_QUEUE_FIELD_NUMBER: _ClassVar[int]
    PUT_MIRROR_FIELD_NUMBER: _ClassVar[int]
    DELETE_MIRROR_FIELD_NUMBER: _ClassVar[int]
    STORE_COPIES_FIELD_NUMBER: _ClassVar[int]
    ADVANCE_GROUP_FIELD_NUMBER: _ClassVar[int]
    COMMIT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    SEND_BACK_FIELD_NUMBER: _ClassVar[int]
    LOCK_QUEUE_FIELD_NUMBER: _ClassVar[int]
    DISCARD_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    REDRIVE_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    REDELIVER_FIELD_NUMBER: _ClassVar[int]
    CREATE_USER_FIELD_NUMBER: _ClassVar[int]
    ADD_KEY_FIELD_NUMBER: _ClassVar[int]
    DELETE_KEY_FIELD_NUMBER: _ClassVar[int]
    DELETE_USER_FIELD_NUMBER: _ClassVar[int]
    CHANGE_GRANTS_FIELD_NUMBER: _ClassVar[int]
    SET_AUTH_MODE_FIELD_NUMBER: _ClassVar[int]
    RECOVER_ADMINISTRATOR_FIELD_NUMBER: _ClassVar[int]
    COMPACT_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    COUNT_USAGE_FIELD_NUMBER: _ClassVar[int]
    DELETE_MQTT_SESSION_FIELD_NUMBER: _ClassVar[int]
    SUSPEND_USER_FIELD_NUMBER: _ClassVar[int]
    PUT_DEFAULT_QUOTAS_FIELD_NUMBER: _ClassVar[int]
    SHIP_FIELD_NUMBER: _ClassVar[int]
    FENCE_SOURCE_FIELD_NUMBER: _ClassVar[int]
    STEP_TIME_FIELD_NUMBER: _ClassVar[int]
    PURGE_QUEUE_FIELD_NUMBER: _ClassVar[int]
    PURGE_DELAYED_FIELD_NUMBER: _ClassVar[int]
    RETRY_NOW_FIELD_NUMBER: _ClassVar[int]
    LEAVE_TOPIC_FIELD_NUMBER: _ClassVar[int]
    COPY_DEPARTURE_FIELD_NUMBER: _ClassVar[int]
    COPY_POSITION_FIELD_NUMBER: _ClassVar[int]
    REAPPLY_RANGE_FIELD_NUMBER: _ClassVar[int]
    barrier: Barrier
    publish: Publish
    prepare: Prepare
    decide: Decide
    record_checks: RecordChecks
    lease: Lease
    acknowledge: Acknowledge
    negative_acknowledge: NegativeAcknowledge
    extend: Extend
    expire: Expire
    create_topic: CreateTopic
    delete_topic: DeleteTopic
    undelete_topic: UndeleteTopic
    remove_topic: RemoveTopic
    ensure_queue: EnsureQueue
    drop_queue: DropQueue
    put_group: PutGroup
    confirm_delete: ConfirmDelete
    trim_queue: TrimQueue
    put_node: PutNode
    begin_add: BeginAdd
    join: Join
    begin_remove: BeginRemove
    begin_replace: BeginReplace
    cancel_operation: CancelOperation
    end_operation: EndOperation
    prepare_coordinator: PrepareCoordinator
    prepare_participant: PrepareParticipant
    inquire: Inquire
    resolve: Resolve
    confirm: Confirm
    raise_version: RaiseVersion
    delete_group: DeleteGroup
    drop_group: DropGroup
    drop_dead_letters: DropDeadLetters
    release: Release
    filtered_lease: FilteredLease
    put_topic_policy: PutTopicPolicy
    join_group: JoinGroup
    publish_once: PublishOnce
    prepare_once: PrepareOnce
    publish_each: PublishEach
    prepare_each: PrepareEach
    update_topic: UpdateTopic
    update_group: UpdateGroup
    expire_group: ExpireGroup
    forget_groups: ForgetGroups
    put_layout: PutLayout
    create_webhook: CreateWebhook
    update_webhook: UpdateWebhook
    delete_webhook: DeleteWebhook
    disable_webhook: DisableWebhook
    put_quotas: PutQuotas
    delete_tenant: DeleteTenant
    cancel_delayed: CancelDelayed
    open_mqtt_session: OpenMqttSession
    save_mqtt_session: SaveMqttSession
    close_mqtt_session: CloseMqttSession
    drop_mqtt_server: DropMqttServer
    retain_mqtt_message: RetainMqttMessage
    sweep_mqtt: SweepMqtt
    record_audit: RecordAudit
    begin_reset: BeginReset
    end_reset: EndReset
    reset_queue: ResetQueue
    put_mirror: PutMirror
    delete_mirror: DeleteMirror
    store_copies: StoreCopies
    advance_group: AdvanceGroup
    commit_offset: CommitOffset
    send_back: SendBack
    lock_queue: LockQueue
    discard_dead_letters: DiscardDeadLetters
    redrive_dead_letters: RedriveDeadLetters
    redeliver: Redeliver
    create_user: CreateUser
    add_key: AddKey
    delete_key: DeleteKey
    delete_user: DeleteUser
    change_grants: ChangeGrants
    set_auth_mode: SetAuthMode
    recover_administrator: RecoverAdministrator
    compact_dead_letters: CompactDeadLetters
    count_usage: CountUsage
    delete_mqtt_session: DeleteMqttSession
    suspend_user: SuspendUser
    put_default_quotas: PutDefaultQuotas
    ship: Ship
    fence_source: FenceSource
    step_time: StepTime
    purge_queue: PurgeQueue
    purge_delayed: PurgeDelayed
    retry_now: RetryNow
    leave_topic: LeaveTopic
    copy_departure: CopyDeparture
    copy_position: CopyPosition
    reapply_range: ReapplyRange
    def __init__(self, barrier: _Optional[_Union[Barrier, _Mapping]] = ..., publish: _Optional[_Union[Publish, _Mapping]] = ..., prepare: _Optional[_Union[Prepare, _Mapping]] = ..., decide: _Optional[_Union[Decide, _Mapping]] = ..., record_checks: _Optional[_Union[RecordChecks, _Mapping]] = ..., lease: _Optional[_Union[Lease, _Mapping]] = ..., acknowledge: _Optional[_Union[Acknowledge, _Mapping]] = ..., negative_acknowledge: _Optional[_Union[NegativeAcknowledge, _Mapping]] = ..., extend: _Optional[_Union[Extend, _Mapping]] = ..., expire: _Optional[_Union[Expire, _Mapping]] = ..., create_topic: _Optional[_Union[CreateTopic, _Mapping]] = ..., delete_topic: _Optional[_Union[DeleteTopic, _Mapping]] = ..., undelete_topic: _Optional[_Union[UndeleteTopic, _Mapping]] = ..., remove_topic: _Optional[_Union[RemoveTopic, _Mapping]] = ..., ensure_queue: _Optional[_Union[EnsureQueue, _Mapping]] = ..., drop_queue: _Optional[_Union[DropQueue, _Mapping]] = ..., put_group: _Optional[_Union[PutGroup, _Mapping]] = ..., confirm_delete: _Optional[_Union[ConfirmDelete, _Mapping]] = ..., trim_queue: _Optional[_Union[TrimQueue, _Mapping]] = ..., put_node: _Optional[_Union[PutNode, _Mapping]] = ..., begin_add: _Optional[_Union[BeginAdd, _Mapping]] = ..., join: _Optional[_Union[Join, _Mapping]] = ..., begin_remove: _Optional[_Union[BeginRemove, _Mapping]] = ..., begin_replace: _Optional[_Union[BeginReplace, _Mapping]] = ..., cancel_operation: _Optional[_Union[CancelOperation, _Mapping]] = ..., end_operation: _Optional[_Union[EndOperation, _Mapping]] = ..., prepare_coordinator: _Optional[_Union[PrepareCoordinator, _Mapping]] = ..., prepare_participant: _Optional[_Union[PrepareParticipant, _Mapping]] = ..., inquire: _Optional[_Union[Inquire, _Mapping]] = ..., resolve: _Optional[_Union[Resolve, _Mapping]] = ..., confirm: _Optional[_Union[Confirm, _Mapping]] = ..., raise_version: _Optional[_Union[RaiseVersion, _Mapping]] = ..., delete_group: _Optional[_Union[DeleteGroup, _Mapping]] = ..., drop_group: _Optional[_Union[DropGroup, _Mapping]] = ..., drop_dead_letters: _Optional[_Union[DropDeadLetters, _Mapping]] = ..., release: _Optional[_Union[Release, _Mapping]] = ..., filtered_lease: _Optional[_Union[FilteredLease, _Mapping]] = ..., put_topic_policy: _Optional[_Union[PutTopicPolicy, _Mapping]] = ..., join_group: _Optional[_Union[JoinGroup, _Mapping]] = ..., publish_once: _Optional[_Union[PublishOnce, _Mapping]] = ..., prepare_once: _Optional[_Union[PrepareOnce, _Mapping]] = ..., publish_each: _Optional[_Union[PublishEach, _Mapping]] = ..., prepare_each: _Optional[_Union[PrepareEach, _Mapping]] = ..., update_topic: _Optional[_Union[UpdateTopic, _Mapping]] = ..., update_group: _Optional[_Union[UpdateGroup, _Mapping]] = ..., expire_group: _Optional[_Union[ExpireGroup, _Mapping]] = ..., forget_groups: _Optional[_Union[ForgetGroups, _Mapping]] = ..., put_layout: _Optional[_Union[PutLayout, _Mapping]] = ..., create_webhook: _Optional[_Union[CreateWebhook, _Mapping]] = ..., update_webhook: _Optional[_Union[UpdateWebhook, _Mapping]] = ..., delete_webhook: _Optional[_Union[DeleteWebhook, _Mapping]] = ..., disable_webhook: _Optional[_Union[DisableWebhook, _Mapping]] = ..., put_quotas: _Optional[_Union[PutQuotas, _Mapping]] = ..., delete_tenant: _Optional[_Union[DeleteTenant, _Mapping]] = ..., cancel_delayed: _Optional[_Union[CancelDelayed, _Mapping]] = ..., open_mqtt_session: _Optional[_Union[OpenMqttSession, _Mapping]] = ..., save_mqtt_session: _Optional[_Union[SaveMqttSession, _Mapping]] = ..., close_mqtt_session: _Optional[_Union[CloseMqttSession, _Mapping]] = ..., drop_mqtt_server: _Optional[_Union[DropMqttServer, _Mapping]] = ..., retain_mqtt_message: _Optional[_Union[RetainMqttMessage, _Mapping]] = ..., sweep_mqtt: _Optional[_Union[SweepMqtt, _Mapping]] = ..., record_audit: _Optional[_Union[RecordAudit, _Mapping]] = ..., begin_reset: _Optional[_Union[BeginReset, _Mapping]] = ..., end_reset: _Optional[_Union[EndReset, _Mapping]] = ..., reset_queue: _Optional[_Union[ResetQueue, _Mapping]] = ..., put_mirror: _Optional[_Union[PutMirror, _Mapping]] = ..., delete_mirror: _Optional[_Union[DeleteMirror, _Mapping]] = ..., store_copies: _Optional[_Union[StoreCopies, _Mapping]] = ..., advance_group: _Optional[_Union[AdvanceGroup, _Mapping]] = ..., commit_offset: _Optional[_Union[CommitOffset, _Mapping]] = ..., send_back: _Optional[_Union[SendBack, _Mapping]] = ..., lock_queue: _Optional[_Union[LockQueue, _Mapping]] = ..., discard_dead_letters: _Optional[_Union[DiscardDeadLetters, _Mapping]] = ..., redrive_dead_letters: _Optional[_Union[RedriveDeadLetters, _Mapping]] = ..., redeliver: _Optional[_Union[Redeliver, _Mapping]] = ..., create_user: _Optional[_Union[CreateUser, _Mapping]] = ..., add_key: _Optional[_Union[AddKey, _Mapping]] = ..., delete_key: _Optional[_Union[DeleteKey, _Mapping]] = ..., delete_user: _Optional[_Union[DeleteUser, _Mapping]] = ..., change_grants: _Optional[_Union[ChangeGrants, _Mapping]] = ..., set_auth_mode: _Optional[_Union[SetAuthMode, _Mapping]] = ..., recover_administrator: _Optional[_Union[RecoverAdministrator, _Mapping]] = ..., compact_dead_letters: _Optional[_Union[CompactDeadLetters, _Mapping]] = ..., count_usage: _Optional[_Union[CountUsage, _Mapping]] = ..., delete_mqtt_session: _Optional[_Union[DeleteMqttSession, _Mapping]] = ..., suspend_user: _Optional[_Union[SuspendUser, _Mapping]] = ..., put_default_quotas: _Optional[_Union[PutDefaultQuotas, _Mapping]] = ..., ship: _Optional[_Union[Ship, _Mapping]] = ..., fence_source: _Optional[_Union[FenceSource, _Mapping]] = ..., step_time: _Optional[_Union[StepTime, _Mapping]] = ..., purge_queue: _Optional[_Union[PurgeQueue, _Mapping]] = ..., purge_delayed: _Optional[_Union[PurgeDelayed, _Mapping]] = ..., retry_now: _Optional[_Union[RetryNow, _Mapping]] = ..., leave_topic: _Optional[_Union[LeaveTopic, _Mapping]] = ..., copy_departure: _Optional[_Union[CopyDeparture, _Mapping]] = ..., copy_position: _Optional[_Union[CopyPosition, _Mapping]] = ..., reapply_range: _Optional[_Union[ReapplyRange, _Mapping]] = ...) -> None: ...

class Configuration(_message.Message):
    __slots__ = ("format_version", "voters", "learners")
    FORMAT_VERSION_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    format_version: int
    voters: _containers.RepeatedCompositeFieldContainer[Place]
    learners: _containers.RepeatedCompositeFieldContainer[Place]
    def __init__(self, format_version: _Optional[int] = ..., voters: _Optional[_Iterable[_Union[Place, _Mapping]]] = ..., learners: _Optional[_Iterable[_Union[Place, _Mapping]]] = ...) -> None: ...

class Place(_message.Message):
    __slots__ = ("member", "node", "host", "port", "storage_id", "returning", "directory")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    STORAGE_ID_FIELD_NUMBER: _ClassVar[int]
    RETURNING_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    member: str
    node: str
    host: str
    port: int
    storage_id: int
    returning: bool
    directory: bytes
    def __init__(self, member: _Optional[str] = ..., node: _Optional[str] = ..., host: _Optional[str] = ..., port: _Optional[int] = ..., storage_id: _Optional[int] = ..., returning: bool = ..., directory: _Optional[bytes] = ...) -> None: ...

class Identity(_message.Message):
    __slots__ = ("instance", "sequence", "deadline_ms")
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    instance: int
    sequence: int
    deadline_ms: int
    def __init__(self, instance: _Optional[int] = ..., sequence: _Optional[int] = ..., deadline_ms: _Optional[int] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("topic", "queue", "queue_count", "count", "start", "length", "crc32c", "delivery_times_ms", "key_hashes", "priorities")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_COUNT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_TIMES_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_HASHES_FIELD_NUMBER: _ClassVar[int]
    PRIORITIES_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    queue_count: int
    count: int
    start: int
    length: int
    crc32c: int
    delivery_times_ms: _containers.RepeatedScalarFieldContainer[int]
    key_hashes: _containers.RepeatedScalarFieldContainer[int]
    priorities: bytes
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., queue_count: _Optional[int] = ..., count: _Optional[int] = ..., start: _Optional[int] = ..., length: _Optional[int] = ..., crc32c: _Optional[int] = ..., delivery_times_ms: _Optional[_Iterable[int]] = ..., key_hashes: _Optional[_Iterable[int]] = ..., priorities: _Optional[bytes] = ...) -> None: ...

class Barrier(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Publish(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ...) -> None: ...

class Prepare(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "check_after_ms")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    CHECK_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    check_after_ms: int
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., check_after_ms: _Optional[int] = ...) -> None: ...

class Participant(_message.Message):
    __slots__ = ("shard", "index", "batch")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    shard: int
    index: int
    batch: int
    def __init__(self, shard: _Optional[int] = ..., index: _Optional[int] = ..., batch: _Optional[int] = ...) -> None: ...

class Coordinator(_message.Message):
    __slots__ = ("shard", "instance", "sequence", "deadline_ms")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    shard: int
    instance: int
    sequence: int
    deadline_ms: int
    def __init__(self, shard: _Optional[int] = ..., instance: _Optional[int] = ..., sequence: _Optional[int] = ..., deadline_ms: _Optional[int] = ...) -> None: ...

class PrepareCoordinator(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "check_after_ms", "participants")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    CHECK_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANTS_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    check_after_ms: int
    participants: _containers.RepeatedCompositeFieldContainer[Participant]
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., check_after_ms: _Optional[int] = ..., participants: _Optional[_Iterable[_Union[Participant, _Mapping]]] = ...) -> None: ...

class PrepareParticipant(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "check_after_ms", "coordinator")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    CHECK_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    check_after_ms: int
    coordinator: Coordinator
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., check_after_ms: _Optional[int] = ..., coordinator: _Optional[_Union[Coordinator, _Mapping]] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("id", "fingerprint", "window_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    WINDOW_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    fingerprint: bytes
    window_ms: int
    def __init__(self, id: _Optional[str] = ..., fingerprint: _Optional[bytes] = ..., window_ms: _Optional[int] = ...) -> None: ...

class PublishOnce(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "request")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    request: Request
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., request: _Optional[_Union[Request, _Mapping]] = ...) -> None: ...

class PrepareOnce(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "check_after_ms", "participants", "request")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    CHECK_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANTS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    check_after_ms: int
    participants: _containers.RepeatedCompositeFieldContainer[Participant]
    request: Request
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., check_after_ms: _Optional[int] = ..., participants: _Optional[_Iterable[_Union[Participant, _Mapping]]] = ..., request: _Optional[_Union[Request, _Mapping]] = ...) -> None: ...

class Mirror(_message.Message):
    __slots__ = ("name", "source", "servers", "topics", "groups", "tls_ca", "tls_certificate", "sealed_secrets", "owner", "is_orphaned")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    SERVERS_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    TLS_CA_FIELD_NUMBER: _ClassVar[int]
    TLS_CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    SEALED_SECRETS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IS_ORPHANED_FIELD_NUMBER: _ClassVar[int]
    name: str
    source: str
    servers: _containers.RepeatedScalarFieldContainer[str]
    topics: _containers.RepeatedScalarFieldContainer[str]
    groups: _containers.RepeatedScalarFieldContainer[str]
    tls_ca: str
    tls_certificate: str
    sealed_secrets: bytes
    owner: str
    is_orphaned: bool
    def __init__(self, name: _Optional[str] = ..., source: _Optional[str] = ..., servers: _Optional[_Iterable[str]] = ..., topics: _Optional[_Iterable[str]] = ..., groups: _Optional[_Iterable[str]] = ..., tls_ca: _Optional[str] = ..., tls_certificate: _Optional[str] = ..., sealed_secrets: _Optional[bytes] = ..., owner: _Optional[str] = ..., is_orphaned: bool = ...) -> None: ...

class PutMirror(_message.Message):
    __slots__ = ("mirror",)
    MIRROR_FIELD_NUMBER: _ClassVar[int]
    mirror: Mirror
    def __init__(self, mirror: _Optional[_Union[Mirror, _Mapping]] = ...) -> None: ...

class DeleteMirror(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class Origin(_message.Message):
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

class Copy(_message.Message):
    __slots__ = ("origin", "instance", "sequence", "first_position", "is_plain")
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    FIRST_POSITION_FIELD_NUMBER: _ClassVar[int]
    IS_PLAIN_FIELD_NUMBER: _ClassVar[int]
    origin: Origin
    instance: int
    sequence: int
    first_position: int
    is_plain: bool
    def __init__(self, origin: _Optional[_Union[Origin, _Mapping]] = ..., instance: _Optional[int] = ..., sequence: _Optional[int] = ..., first_position: _Optional[int] = ..., is_plain: bool = ...) -> None: ...

class Checkpoint(_message.Message):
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

class StoreCopies(_message.Message):
    __slots__ = ("topic", "topic_id", "queue", "site", "version", "checkpoints", "missed", "batches", "copies")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    topic: str
    topic_id: int
    queue: int
    site: str
    version: int
    checkpoints: _containers.RepeatedCompositeFieldContainer[Checkpoint]
    missed: int
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    copies: _containers.RepeatedCompositeFieldContainer[Copy]
    def __init__(self, topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., site: _Optional[str] = ..., version: _Optional[int] = ..., checkpoints: _Optional[_Iterable[_Union[Checkpoint, _Mapping]]] = ..., missed: _Optional[int] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., copies: _Optional[_Iterable[_Union[Copy, _Mapping]]] = ...) -> None: ...

class AdvanceGroup(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "from_offset", "reset_ms", "offset")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    RESET_MS_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    from_offset: int
    reset_ms: int
    offset: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., from_offset: _Optional[int] = ..., reset_ms: _Optional[int] = ..., offset: _Optional[int] = ...) -> None: ...

class CommitOffset(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "offset", "may_rewind", "is_read")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    MAY_REWIND_FIELD_NUMBER: _ClassVar[int]
    IS_READ_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    offset: int
    may_rewind: bool
    is_read: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., may_rewind: bool = ..., is_read: bool = ...) -> None: ...

class SendBack(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "offset", "delay_ms", "dead_letter")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    offset: int
    delay_ms: int
    dead_letter: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., delay_ms: _Optional[int] = ..., dead_letter: bool = ...) -> None: ...

class LockQueue(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "holder", "lock_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    LOCK_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    holder: int
    lock_ms: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., holder: _Optional[int] = ..., lock_ms: _Optional[int] = ...) -> None: ...

class Shipment(_message.Message):
    __slots__ = ("source", "token", "rows")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    source: bytes
    token: int
    rows: bytes
    def __init__(self, source: _Optional[bytes] = ..., token: _Optional[int] = ..., rows: _Optional[bytes] = ...) -> None: ...

class Ship(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "topic_id", "queue", "shipment")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SHIPMENT_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    topic_id: int
    queue: int
    shipment: Shipment
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., shipment: _Optional[_Union[Shipment, _Mapping]] = ...) -> None: ...

class FenceSource(_message.Message):
    __slots__ = ("topic", "topic_id", "queue", "source", "token")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    topic: str
    topic_id: int
    queue: int
    source: bytes
    token: int
    def __init__(self, topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., source: _Optional[bytes] = ..., token: _Optional[int] = ...) -> None: ...

class PublishEach(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "requests")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    requests: _containers.RepeatedCompositeFieldContainer[Request]
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., requests: _Optional[_Iterable[_Union[Request, _Mapping]]] = ...) -> None: ...

class PrepareEach(_message.Message):
    __slots__ = ("identity", "producer_group", "principal", "batches", "check_after_ms", "requests")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    CHECK_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    identity: Identity
    producer_group: str
    principal: str
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    check_after_ms: int
    requests: _containers.RepeatedCompositeFieldContainer[Request]
    def __init__(self, identity: _Optional[_Union[Identity, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., check_after_ms: _Optional[int] = ..., requests: _Optional[_Iterable[_Union[Request, _Mapping]]] = ...) -> None: ...

class Question(_message.Message):
    __slots__ = ("participant", "coordinator", "producer_group", "principal")
    PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    participant: Participant
    coordinator: Coordinator
    producer_group: str
    principal: str
    def __init__(self, participant: _Optional[_Union[Participant, _Mapping]] = ..., coordinator: _Optional[_Union[Coordinator, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ...) -> None: ...

class Inquire(_message.Message):
    __slots__ = ("questions",)
    QUESTIONS_FIELD_NUMBER: _ClassVar[int]
    questions: _containers.RepeatedCompositeFieldContainer[Question]
    def __init__(self, questions: _Optional[_Iterable[_Union[Question, _Mapping]]] = ...) -> None: ...

class Resolution(_message.Message):
    __slots__ = ("index", "batch", "coordinator", "producer_group", "principal", "commit")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    index: int
    batch: int
    coordinator: Coordinator
    producer_group: str
    principal: str
    commit: bool
    def __init__(self, index: _Optional[int] = ..., batch: _Optional[int] = ..., coordinator: _Optional[_Union[Coordinator, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., commit: bool = ...) -> None: ...

class Resolve(_message.Message):
    __slots__ = ("resolutions",)
    RESOLUTIONS_FIELD_NUMBER: _ClassVar[int]
    resolutions: _containers.RepeatedCompositeFieldContainer[Resolution]
    def __init__(self, resolutions: _Optional[_Iterable[_Union[Resolution, _Mapping]]] = ...) -> None: ...

class Confirmation(_message.Message):
    __slots__ = ("index", "batch", "participant")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    index: int
    batch: int
    participant: Participant
    def __init__(self, index: _Optional[int] = ..., batch: _Optional[int] = ..., participant: _Optional[_Union[Participant, _Mapping]] = ...) -> None: ...

class Confirm(_message.Message):
    __slots__ = ("confirmations",)
    CONFIRMATIONS_FIELD_NUMBER: _ClassVar[int]
    confirmations: _containers.RepeatedCompositeFieldContainer[Confirmation]
    def __init__(self, confirmations: _Optional[_Iterable[_Union[Confirmation, _Mapping]]] = ...) -> None: ...

class StepTime(_message.Message):
    __slots__ = ("from_ms", "to_ms")
    FROM_MS_FIELD_NUMBER: _ClassVar[int]
    TO_MS_FIELD_NUMBER: _ClassVar[int]
    from_ms: int
    to_ms: int
    def __init__(self, from_ms: _Optional[int] = ..., to_ms: _Optional[int] = ...) -> None: ...

class RaiseVersion(_message.Message):
    __slots__ = ("version",)
    VERSION_FIELD_NUMBER: _ClassVar[int]
    version: int
    def __init__(self, version: _Optional[int] = ...) -> None: ...

class Decision(_message.Message):
    __slots__ = ("index", "batch", "instance", "sequence", "commit", "roll_back")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    ROLL_BACK_FIELD_NUMBER: _ClassVar[int]
    index: int
    batch: int
    instance: int
    sequence: int
    commit: bytes
    roll_back: bytes
    def __init__(self, index: _Optional[int] = ..., batch: _Optional[int] = ..., instance: _Optional[int] = ..., sequence: _Optional[int] = ..., commit: _Optional[bytes] = ..., roll_back: _Optional[bytes] = ...) -> None: ...

class Decide(_message.Message):
    __slots__ = ("producer_group", "principal", "decided_by", "decisions")
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    DECIDED_BY_FIELD_NUMBER: _ClassVar[int]
    DECISIONS_FIELD_NUMBER: _ClassVar[int]
    producer_group: str
    principal: str
    decided_by: str
    decisions: _containers.RepeatedCompositeFieldContainer[Decision]
    def __init__(self, producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., decided_by: _Optional[str] = ..., decisions: _Optional[_Iterable[_Union[Decision, _Mapping]]] = ...) -> None: ...

class CheckSent(_message.Message):
    __slots__ = ("index", "batch", "next_check_ms", "counted", "asked", "answered")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    NEXT_CHECK_MS_FIELD_NUMBER: _ClassVar[int]
    COUNTED_FIELD_NUMBER: _ClassVar[int]
    ASKED_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_FIELD_NUMBER: _ClassVar[int]
    index: int
    batch: int
    next_check_ms: int
    counted: bool
    asked: str
    answered: bool
    def __init__(self, index: _Optional[int] = ..., batch: _Optional[int] = ..., next_check_ms: _Optional[int] = ..., counted: bool = ..., asked: _Optional[str] = ..., answered: bool = ...) -> None: ...

class RecordChecks(_message.Message):
    __slots__ = ("checks",)
    CHECKS_FIELD_NUMBER: _ClassVar[int]
    checks: _containers.RepeatedCompositeFieldContainer[CheckSent]
    def __init__(self, checks: _Optional[_Iterable[_Union[CheckSent, _Mapping]]] = ...) -> None: ...

class Lease(_message.Message):
    __slots__ = ("group", "topic", "queue", "consumer", "records_max", "record_bytes_max", "lease_ms", "start_at_latest", "key_records_max", "refund_expired", "start_at_ms", "no_backoff", "reserves_tokens")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_MAX_FIELD_NUMBER: _ClassVar[int]
    RECORD_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    START_AT_LATEST_FIELD_NUMBER: _ClassVar[int]
    KEY_RECORDS_MAX_FIELD_NUMBER: _ClassVar[int]
    REFUND_EXPIRED_FIELD_NUMBER: _ClassVar[int]
    START_AT_MS_FIELD_NUMBER: _ClassVar[int]
    NO_BACKOFF_FIELD_NUMBER: _ClassVar[int]
    RESERVES_TOKENS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    queue: int
    consumer: int
    records_max: int
    record_bytes_max: int
    lease_ms: int
    start_at_latest: bool
    key_records_max: int
    refund_expired: bool
    start_at_ms: int
    no_backoff: bool
    reserves_tokens: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., consumer: _Optional[int] = ..., records_max: _Optional[int] = ..., record_bytes_max: _Optional[int] = ..., lease_ms: _Optional[int] = ..., start_at_latest: bool = ..., key_records_max: _Optional[int] = ..., refund_expired: bool = ..., start_at_ms: _Optional[int] = ..., no_backoff: bool = ..., reserves_tokens: bool = ...) -> None: ...

class FilteredLease(_message.Message):
    __slots__ = ("group", "topic", "queue", "consumer", "records_max", "record_bytes_max", "lease_ms", "start_at_latest", "key_records_max", "refund_expired", "start_at_ms", "no_backoff", "reserves_tokens", "topic_id", "filter_version", "first_offset", "count", "skipped", "skips_nothing")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_MAX_FIELD_NUMBER: _ClassVar[int]
    RECORD_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    START_AT_LATEST_FIELD_NUMBER: _ClassVar[int]
    KEY_RECORDS_MAX_FIELD_NUMBER: _ClassVar[int]
    REFUND_EXPIRED_FIELD_NUMBER: _ClassVar[int]
    START_AT_MS_FIELD_NUMBER: _ClassVar[int]
    NO_BACKOFF_FIELD_NUMBER: _ClassVar[int]
    RESERVES_TOKENS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    FILTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    SKIPS_NOTHING_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    queue: int
    consumer: int
    records_max: int
    record_bytes_max: int
    lease_ms: int
    start_at_latest: bool
    key_records_max: int
    refund_expired: bool
    start_at_ms: int
    no_backoff: bool
    reserves_tokens: bool
    topic_id: int
    filter_version: int
    first_offset: int
    count: int
    skipped: bytes
    skips_nothing: bool
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., queue: _Optional[int] = ..., consumer: _Optional[int] = ..., records_max: _Optional[int] = ..., record_bytes_max: _Optional[int] = ..., lease_ms: _Optional[int] = ..., start_at_latest: bool = ..., key_records_max: _Optional[int] = ..., refund_expired: bool = ..., start_at_ms: _Optional[int] = ..., no_backoff: bool = ..., reserves_tokens: bool = ..., topic_id: _Optional[int] = ..., filter_version: _Optional[int] = ..., first_offset: _Optional[int] = ..., count: _Optional[int] = ..., skipped: _Optional[bytes] = ..., skips_nothing: bool = ...) -> None: ...

class LeasedRange(_message.Message):
    __slots__ = ("topic", "queue", "lease", "first_offset", "count")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    queue: int
    lease: int
    first_offset: int
    count: int
    def __init__(self, topic: _Optional[str] = ..., queue: _Optional[int] = ..., lease: _Optional[int] = ..., first_offset: _Optional[int] = ..., count: _Optional[int] = ...) -> None: ...

class Acknowledge(_message.Message):
    __slots__ = ("group", "ranges")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    group: str
    ranges: _containers.RepeatedCompositeFieldContainer[LeasedRange]
    def __init__(self, group: _Optional[str] = ..., ranges: _Optional[_Iterable[_Union[LeasedRange, _Mapping]]] = ...) -> None: ...

class NegativeAcknowledge(_message.Message):
    __slots__ = ("group", "ranges", "delay_ms", "reason", "dead_letter")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_FIELD_NUMBER: _ClassVar[int]
    group: str
    ranges: _containers.RepeatedCompositeFieldContainer[LeasedRange]
    delay_ms: int
    reason: str
    dead_letter: bool
    def __init__(self, group: _Optional[str] = ..., ranges: _Optional[_Iterable[_Union[LeasedRange, _Mapping]]] = ..., delay_ms: _Optional[int] = ..., reason: _Optional[str] = ..., dead_letter: bool = ...) -> None: ...

class Extend(_message.Message):
    __slots__ = ("group", "ranges", "lease_ms", "begin_attempt")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    BEGIN_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    group: str
    ranges: _containers.RepeatedCompositeFieldContainer[LeasedRange]
    lease_ms: int
    begin_attempt: bool
    def __init__(self, group: _Optional[str] = ..., ranges: _Optional[_Iterable[_Union[LeasedRange, _Mapping]]] = ..., lease_ms: _Optional[int] = ..., begin_attempt: bool = ...) -> None: ...

class Release(_message.Message):
    __slots__ = ("group", "ranges", "delay_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    ranges: _containers.RepeatedCompositeFieldContainer[LeasedRange]
    delay_ms: int
    def __init__(self, group: _Optional[str] = ..., ranges: _Optional[_Iterable[_Union[LeasedRange, _Mapping]]] = ..., delay_ms: _Optional[int] = ...) -> None: ...

class JoinGroup(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queues", "start_at_latest", "start_at_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    START_AT_LATEST_FIELD_NUMBER: _ClassVar[int]
    START_AT_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queues: _containers.RepeatedScalarFieldContainer[int]
    start_at_latest: bool
    start_at_ms: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queues: _Optional[_Iterable[int]] = ..., start_at_latest: bool = ..., start_at_ms: _Optional[int] = ...) -> None: ...

class Expire(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class CreateTopic(_message.Message):
    __slots__ = ("name", "queue_shards", "retention_ms", "retention_bytes", "ordered_by_key", "options")
    NAME_FIELD_NUMBER: _ClassVar[int]
    QUEUE_SHARDS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    ORDERED_BY_KEY_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    queue_shards: _containers.RepeatedScalarFieldContainer[int]
    retention_ms: int
    retention_bytes: int
    ordered_by_key: bool
    options: TopicOptions
    def __init__(self, name: _Optional[str] = ..., queue_shards: _Optional[_Iterable[int]] = ..., retention_ms: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., ordered_by_key: bool = ..., options: _Optional[_Union[TopicOptions, _Mapping]] = ...) -> None: ...

class TopicOptions(_message.Message):
    __slots__ = ("priority", "dedup_window_ms", "topic_class", "max_rate", "paused", "is_retention_explicit")
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DEDUP_WINDOW_MS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_CLASS_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    IS_RETENTION_EXPLICIT_FIELD_NUMBER: _ClassVar[int]
    priority: bool
    dedup_window_ms: int
    topic_class: int
    max_rate: int
    paused: bool
    is_retention_explicit: bool
    def __init__(self, priority: bool = ..., dedup_window_ms: _Optional[int] = ..., topic_class: _Optional[int] = ..., max_rate: _Optional[int] = ..., paused: bool = ..., is_retention_explicit: bool = ...) -> None: ...

class UpdateTopic(_message.Message):
    __slots__ = ("name", "topic_id", "changed", "queue_shards", "retention_ms", "retention_bytes", "options")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    QUEUE_SHARDS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic_id: int
    changed: _containers.RepeatedScalarFieldContainer[str]
    queue_shards: _containers.RepeatedScalarFieldContainer[int]
    retention_ms: int
    retention_bytes: int
    options: TopicOptions
    def __init__(self, name: _Optional[str] = ..., topic_id: _Optional[int] = ..., changed: _Optional[_Iterable[str]] = ..., queue_shards: _Optional[_Iterable[int]] = ..., retention_ms: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., options: _Optional[_Union[TopicOptions, _Mapping]] = ...) -> None: ...

class DeleteTopic(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class UndeleteTopic(_message.Message):
    __slots__ = ("name", "topic_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic_id: int
    def __init__(self, name: _Optional[str] = ..., topic_id: _Optional[int] = ...) -> None: ...

class RemoveTopic(_message.Message):
    __slots__ = ("name", "topic_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic_id: int
    def __init__(self, name: _Optional[str] = ..., topic_id: _Optional[int] = ...) -> None: ...

class EnsureQueue(_message.Message):
    __slots__ = ("topic", "topic_id", "queue", "queue_count", "retention_ms", "retention_bytes", "metadata_index", "ordered_by_key", "options", "grown_count", "groups")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_COUNT_FIELD_NUMBER: _ClassVar[int]
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    METADATA_INDEX_FIELD_NUMBER: _ClassVar[int]
    ORDERED_BY_KEY_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    GROWN_COUNT_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    topic_id: int
    queue: int
    queue_count: int
    retention_ms: int
    retention_bytes: int
    metadata_index: int
    ordered_by_key: bool
    options: TopicOptions
    grown_count: int
    groups: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., queue_count: _Optional[int] = ..., retention_ms: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., metadata_index: _Optional[int] = ..., ordered_by_key: bool = ..., options: _Optional[_Union[TopicOptions, _Mapping]] = ..., grown_count: _Optional[int] = ..., groups: _Optional[_Iterable[str]] = ...) -> None: ...

class DropQueue(_message.Message):
    __slots__ = ("topic", "topic_id", "queue", "limit", "metadata_index")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    METADATA_INDEX_FIELD_NUMBER: _ClassVar[int]
    topic: str
    topic_id: int
    queue: int
    limit: int
    metadata_index: int
    def __init__(self, topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., limit: _Optional[int] = ..., metadata_index: _Optional[int] = ...) -> None: ...

class ConfirmDelete(_message.Message):
    __slots__ = ("name", "topic_id", "deletion")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic_id: int
    deletion: int
    def __init__(self, name: _Optional[str] = ..., topic_id: _Optional[int] = ..., deletion: _Optional[int] = ...) -> None: ...

class PutGroup(_message.Message):
    __slots__ = ("name", "attempts_max", "lease_ms", "backoff_ms_min", "backoff_ms_max", "new_only", "deletion", "sets_policies", "policies", "options", "options_version")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_MAX_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MS_MIN_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MS_MAX_FIELD_NUMBER: _ClassVar[int]
    NEW_ONLY_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    SETS_POLICIES_FIELD_NUMBER: _ClassVar[int]
    POLICIES_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    new_only: bool
    deletion: int
    sets_policies: bool
    policies: _containers.RepeatedCompositeFieldContainer[TopicPolicy]
    options: _containers.RepeatedCompositeFieldContainer[GroupOptions]
    options_version: int
    def __init__(self, name: _Optional[str] = ..., attempts_max: _Optional[int] = ..., lease_ms: _Optional[int] = ..., backoff_ms_min: _Optional[int] = ..., backoff_ms_max: _Optional[int] = ..., new_only: bool = ..., deletion: _Optional[int] = ..., sets_policies: bool = ..., policies: _Optional[_Iterable[_Union[TopicPolicy, _Mapping]]] = ..., options: _Optional[_Iterable[_Union[GroupOptions, _Mapping]]] = ..., options_version: _Optional[int] = ...) -> None: ...

class TopicPolicy(_message.Message):
    __slots__ = ("topic", "attempts_max", "lease_ms", "backoff_ms_min", "backoff_ms_max")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_MAX_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MS_MIN_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_MS_MAX_FIELD_NUMBER: _ClassVar[int]
    topic: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    def __init__(self, topic: _Optional[str] = ..., attempts_max: _Optional[int] = ..., lease_ms: _Optional[int] = ..., backoff_ms_min: _Optional[int] = ..., backoff_ms_max: _Optional[int] = ...) -> None: ...

class PutTopicPolicy(_message.Message):
    __slots__ = ("name", "policy", "remove")
    NAME_FIELD_NUMBER: _ClassVar[int]
    POLICY_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    name: str
    policy: TopicPolicy
    remove: bool
    def __init__(self, name: _Optional[str] = ..., policy: _Optional[_Union[TopicPolicy, _Mapping]] = ..., remove: bool = ...) -> None: ...

class GroupOptions(_message.Message):
    __slots__ = ("topic", "paused", "expires_after_ms", "max_rate", "tags", "where", "dead_letters_kept_ms", "holds_messages", "max_rate_per_hour", "left_ms", "filter_setter", "inherited_filter_ms", "database_exclusions", "mirrored_until_ms")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_KEPT_MS_FIELD_NUMBER: _ClassVar[int]
    HOLDS_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_PER_HOUR_FIELD_NUMBER: _ClassVar[int]
    LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    FILTER_SETTER_FIELD_NUMBER: _ClassVar[int]
    INHERITED_FILTER_MS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_EXCLUSIONS_FIELD_NUMBER: _ClassVar[int]
    MIRRORED_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    paused: bool
    expires_after_ms: int
    max_rate: int
    tags: str
    where: str
    dead_letters_kept_ms: int
    holds_messages: bool
    max_rate_per_hour: int
    left_ms: int
    filter_setter: int
    inherited_filter_ms: int
    database_exclusions: _containers.RepeatedCompositeFieldContainer[DatabaseExclusion]
    mirrored_until_ms: int
    def __init__(self, topic: _Optional[str] = ..., paused: bool = ..., expires_after_ms: _Optional[int] = ..., max_rate: _Optional[int] = ..., tags: _Optional[str] = ..., where: _Optional[str] = ..., dead_letters_kept_ms: _Optional[int] = ..., holds_messages: bool = ..., max_rate_per_hour: _Optional[int] = ..., left_ms: _Optional[int] = ..., filter_setter: _Optional[int] = ..., inherited_filter_ms: _Optional[int] = ..., database_exclusions: _Optional[_Iterable[_Union[DatabaseExclusion, _Mapping]]] = ..., mirrored_until_ms: _Optional[int] = ...) -> None: ...

class DatabaseExclusion(_message.Message):
    __slots__ = ("name", "id", "own_name", "own_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    OWN_NAME_FIELD_NUMBER: _ClassVar[int]
    OWN_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: str
    own_name: str
    own_id: str
    def __init__(self, name: _Optional[str] = ..., id: _Optional[str] = ..., own_name: _Optional[str] = ..., own_id: _Optional[str] = ...) -> None: ...

class UpdateGroup(_message.Message):
    __slots__ = ("name", "options", "changed")
    NAME_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    name: str
    options: GroupOptions
    changed: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., options: _Optional[_Union[GroupOptions, _Mapping]] = ..., changed: _Optional[_Iterable[str]] = ...) -> None: ...

class LeaveTopic(_message.Message):
    __slots__ = ("name", "topic")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic: str
    def __init__(self, name: _Optional[str] = ..., topic: _Optional[str] = ...) -> None: ...

class CopyDeparture(_message.Message):
    __slots__ = ("name", "deletion", "options", "options_version")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    deletion: int
    options: _containers.RepeatedCompositeFieldContainer[GroupOptions]
    options_version: int
    def __init__(self, name: _Optional[str] = ..., deletion: _Optional[int] = ..., options: _Optional[_Iterable[_Union[GroupOptions, _Mapping]]] = ..., options_version: _Optional[int] = ...) -> None: ...

class ExpireGroup(_message.Message):
    __slots__ = ("name", "keep_until_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEEP_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    keep_until_ms: int
    def __init__(self, name: _Optional[str] = ..., keep_until_ms: _Optional[int] = ...) -> None: ...

class WebhookSecret(_message.Message):
    __slots__ = ("digest", "value", "is_sealed")
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    IS_SEALED_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    value: bytes
    is_sealed: bool
    def __init__(self, digest: _Optional[bytes] = ..., value: _Optional[bytes] = ..., is_sealed: bool = ...) -> None: ...

class Webhook(_message.Message):
    __slots__ = ("name", "topic", "url", "owner", "concurrency", "timeout_ms", "start_at_ms", "secret", "previous_secret", "previous_until_ms", "revision", "is_orphaned", "disabled_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    START_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_SECRET_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_ORPHANED_FIELD_NUMBER: _ClassVar[int]
    DISABLED_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic: str
    url: str
    owner: str
    concurrency: int
    timeout_ms: int
    start_at_ms: int
    secret: WebhookSecret
    previous_secret: WebhookSecret
    previous_until_ms: int
    revision: int
    is_orphaned: bool
    disabled_ms: int
    def __init__(self, name: _Optional[str] = ..., topic: _Optional[str] = ..., url: _Optional[str] = ..., owner: _Optional[str] = ..., concurrency: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., start_at_ms: _Optional[int] = ..., secret: _Optional[_Union[WebhookSecret, _Mapping]] = ..., previous_secret: _Optional[_Union[WebhookSecret, _Mapping]] = ..., previous_until_ms: _Optional[int] = ..., revision: _Optional[int] = ..., is_orphaned: bool = ..., disabled_ms: _Optional[int] = ...) -> None: ...

class CreateWebhook(_message.Message):
    __slots__ = ("webhook",)
    WEBHOOK_FIELD_NUMBER: _ClassVar[int]
    webhook: Webhook
    def __init__(self, webhook: _Optional[_Union[Webhook, _Mapping]] = ...) -> None: ...

class UpdateWebhook(_message.Message):
    __slots__ = ("id", "url", "owner", "concurrency", "timeout_ms", "secret", "overlap_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    url: str
    owner: str
    concurrency: int
    timeout_ms: int
    secret: WebhookSecret
    overlap_ms: int
    def __init__(self, id: _Optional[str] = ..., url: _Optional[str] = ..., owner: _Optional[str] = ..., concurrency: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., secret: _Optional[_Union[WebhookSecret, _Mapping]] = ..., overlap_ms: _Optional[int] = ...) -> None: ...

class DisableWebhook(_message.Message):
    __slots__ = ("id", "revision")
    ID_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    id: str
    revision: int
    def __init__(self, id: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...

class DeleteWebhook(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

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

class PutQuotas(_message.Message):
    __slots__ = ("subject", "quotas", "changed", "create")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    CREATE_FIELD_NUMBER: _ClassVar[int]
    subject: str
    quotas: Quotas
    changed: _containers.RepeatedScalarFieldContainer[str]
    create: bool
    def __init__(self, subject: _Optional[str] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ..., changed: _Optional[_Iterable[str]] = ..., create: bool = ...) -> None: ...

class DeleteTenant(_message.Message):
    __slots__ = ("subject",)
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    subject: str
    def __init__(self, subject: _Optional[str] = ...) -> None: ...

class Reset(_message.Message):
    __slots__ = ("topic", "to", "by", "request_id", "reapply", "replayed", "skipped", "time_ms", "like", "until", "appends", "include_overtaken", "spares_unread")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REAPPLY_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    LIKE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    APPENDS_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    SPARES_UNREAD_FIELD_NUMBER: _ClassVar[int]
    topic: str
    to: str
    by: str
    request_id: str
    reapply: bool
    replayed: int
    skipped: int
    time_ms: int
    like: str
    until: str
    appends: bool
    include_overtaken: bool
    spares_unread: bool
    def __init__(self, topic: _Optional[str] = ..., to: _Optional[str] = ..., by: _Optional[str] = ..., request_id: _Optional[str] = ..., reapply: bool = ..., replayed: _Optional[int] = ..., skipped: _Optional[int] = ..., time_ms: _Optional[int] = ..., like: _Optional[str] = ..., until: _Optional[str] = ..., appends: bool = ..., include_overtaken: bool = ..., spares_unread: bool = ...) -> None: ...

class QueueTarget(_message.Message):
    __slots__ = ("queue", "offset", "until_offset")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    UNTIL_OFFSET_FIELD_NUMBER: _ClassVar[int]
    queue: int
    offset: int
    until_offset: int
    def __init__(self, queue: _Optional[int] = ..., offset: _Optional[int] = ..., until_offset: _Optional[int] = ...) -> None: ...

class BeginReset(_message.Message):
    __slots__ = ("group", "topic_id", "reset", "targets")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    TARGETS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic_id: int
    reset: Reset
    targets: _containers.RepeatedCompositeFieldContainer[QueueTarget]
    def __init__(self, group: _Optional[str] = ..., topic_id: _Optional[int] = ..., reset: _Optional[_Union[Reset, _Mapping]] = ..., targets: _Optional[_Iterable[_Union[QueueTarget, _Mapping]]] = ...) -> None: ...

class AuditRecord(_message.Message):
    __slots__ = ("time_ms", "id", "node", "user", "tenant", "credential", "source", "action", "kind", "resource", "detail", "result", "denied", "count", "last_time_ms")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    DENIED_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    LAST_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    id: int
    node: str
    user: str
    tenant: str
    credential: str
    source: str
    action: str
    kind: str
    resource: str
    detail: str
    result: str
    denied: bool
    count: int
    last_time_ms: int
    def __init__(self, time_ms: _Optional[int] = ..., id: _Optional[int] = ..., node: _Optional[str] = ..., user: _Optional[str] = ..., tenant: _Optional[str] = ..., credential: _Optional[str] = ..., source: _Optional[str] = ..., action: _Optional[str] = ..., kind: _Optional[str] = ..., resource: _Optional[str] = ..., detail: _Optional[str] = ..., result: _Optional[str] = ..., denied: bool = ..., count: _Optional[int] = ..., last_time_ms: _Optional[int] = ...) -> None: ...

class RecordAudit(_message.Message):
    __slots__ = ("records", "kept_ms", "records_max")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    KEPT_MS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_MAX_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[AuditRecord]
    kept_ms: int
    records_max: int
    def __init__(self, records: _Optional[_Iterable[_Union[AuditRecord, _Mapping]]] = ..., kept_ms: _Optional[int] = ..., records_max: _Optional[int] = ...) -> None: ...

class EndReset(_message.Message):
    __slots__ = ("group", "topic", "reset_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    RESET_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    reset_ms: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., reset_ms: _Optional[int] = ...) -> None: ...

class ResetQueue(_message.Message):
    __slots__ = ("group", "deletion", "topic", "topic_id", "queue", "offset", "reset_ms", "reapply", "limit", "until_offset", "spares_unread")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RESET_MS_FIELD_NUMBER: _ClassVar[int]
    REAPPLY_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    UNTIL_OFFSET_FIELD_NUMBER: _ClassVar[int]
    SPARES_UNREAD_FIELD_NUMBER: _ClassVar[int]
    group: str
    deletion: int
    topic: str
    topic_id: int
    queue: int
    offset: int
    reset_ms: int
    reapply: bool
    limit: int
    until_offset: int
    spares_unread: bool
    def __init__(self, group: _Optional[str] = ..., deletion: _Optional[int] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., reset_ms: _Optional[int] = ..., reapply: bool = ..., limit: _Optional[int] = ..., until_offset: _Optional[int] = ..., spares_unread: bool = ...) -> None: ...

class ReapplyRange(_message.Message):
    __slots__ = ("group", "deletion", "topic", "topic_id", "queue", "offset", "reset_ms", "first_offset", "until_offset", "next_offset", "offsets", "checked_offsets", "overtaken")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RESET_MS_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    UNTIL_OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    CHECKED_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    group: str
    deletion: int
    topic: str
    topic_id: int
    queue: int
    offset: int
    reset_ms: int
    first_offset: int
    until_offset: int
    next_offset: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    checked_offsets: _containers.RepeatedScalarFieldContainer[int]
    overtaken: int
    def __init__(self, group: _Optional[str] = ..., deletion: _Optional[int] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., reset_ms: _Optional[int] = ..., first_offset: _Optional[int] = ..., until_offset: _Optional[int] = ..., next_offset: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ..., checked_offsets: _Optional[_Iterable[int]] = ..., overtaken: _Optional[int] = ...) -> None: ...

class CopyPosition(_message.Message):
    __slots__ = ("group", "deletion", "topic", "topic_id", "queue", "offset", "reset_ms", "like")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RESET_MS_FIELD_NUMBER: _ClassVar[int]
    LIKE_FIELD_NUMBER: _ClassVar[int]
    group: str
    deletion: int
    topic: str
    topic_id: int
    queue: int
    offset: int
    reset_ms: int
    like: str
    def __init__(self, group: _Optional[str] = ..., deletion: _Optional[int] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offset: _Optional[int] = ..., reset_ms: _Optional[int] = ..., like: _Optional[str] = ...) -> None: ...

class DeleteGroup(_message.Message):
    __slots__ = ("name", "leaves_mirrors")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LEAVES_MIRRORS_FIELD_NUMBER: _ClassVar[int]
    name: str
    leaves_mirrors: bool
    def __init__(self, name: _Optional[str] = ..., leaves_mirrors: bool = ...) -> None: ...

class DropGroup(_message.Message):
    __slots__ = ("name", "deletion", "limit")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    name: str
    deletion: int
    limit: int
    def __init__(self, name: _Optional[str] = ..., deletion: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class DeletedGroup(_message.Message):
    __slots__ = ("name", "deletion")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DELETION_FIELD_NUMBER: _ClassVar[int]
    name: str
    deletion: int
    def __init__(self, name: _Optional[str] = ..., deletion: _Optional[int] = ...) -> None: ...

class ForgetGroups(_message.Message):
    __slots__ = ("until", "groups")
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    until: int
    groups: _containers.RepeatedCompositeFieldContainer[DeletedGroup]
    def __init__(self, until: _Optional[int] = ..., groups: _Optional[_Iterable[_Union[DeletedGroup, _Mapping]]] = ...) -> None: ...

class CancelDelayed(_message.Message):
    __slots__ = ("message_id",)
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    message_id: bytes
    def __init__(self, message_id: _Optional[bytes] = ...) -> None: ...

class CompactDeadLetters(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "offsets", "batches")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ..., batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ...) -> None: ...

class CountUsage(_message.Message):
    __slots__ = ("limit",)
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    limit: int
    def __init__(self, limit: _Optional[int] = ...) -> None: ...

class DiscardDeadLetters(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "offsets")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ...) -> None: ...

class RedriveDeadLetters(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "offsets", "key_hashes", "redrive_id", "checked_offsets")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    KEY_HASHES_FIELD_NUMBER: _ClassVar[int]
    REDRIVE_ID_FIELD_NUMBER: _ClassVar[int]
    CHECKED_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    key_hashes: _containers.RepeatedScalarFieldContainer[int]
    redrive_id: int
    checked_offsets: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ..., key_hashes: _Optional[_Iterable[int]] = ..., redrive_id: _Optional[int] = ..., checked_offsets: _Optional[_Iterable[int]] = ...) -> None: ...

class Redeliver(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "offsets", "redrive_id", "marks_repair", "skip_held", "checked_offsets")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    REDRIVE_ID_FIELD_NUMBER: _ClassVar[int]
    MARKS_REPAIR_FIELD_NUMBER: _ClassVar[int]
    SKIP_HELD_FIELD_NUMBER: _ClassVar[int]
    CHECKED_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    redrive_id: int
    marks_repair: bool
    skip_held: bool
    checked_offsets: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ..., redrive_id: _Optional[int] = ..., marks_repair: bool = ..., skip_held: bool = ..., checked_offsets: _Optional[_Iterable[int]] = ...) -> None: ...

class DropDeadLetters(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "until_ms", "limit")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    until_ms: int
    limit: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., until_ms: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class TrimQueue(_message.Message):
    __slots__ = ("topic", "topic_id", "queue", "first_offset", "limit")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    topic_id: int
    queue: int
    first_offset: int
    limit: int
    def __init__(self, topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., first_offset: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class RetryNow(_message.Message):
    __slots__ = ("group", "topic", "topic_id", "queue", "first_offset", "end_offset", "limit")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    group: str
    topic: str
    topic_id: int
    queue: int
    first_offset: int
    end_offset: int
    limit: int
    def __init__(self, group: _Optional[str] = ..., topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., first_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class PurgeQueue(_message.Message):
    __slots__ = ("topic", "topic_id", "queue", "end_offset", "limit")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    topic_id: int
    queue: int
    end_offset: int
    limit: int
    def __init__(self, topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., end_offset: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class PurgeDelayed(_message.Message):
    __slots__ = ("topic", "topic_id", "queue", "last_index", "since_ms", "before_ms", "start", "limit")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    BEFORE_MS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    topic_id: int
    queue: int
    last_index: int
    since_ms: int
    before_ms: int
    start: bytes
    limit: int
    def __init__(self, topic: _Optional[str] = ..., topic_id: _Optional[int] = ..., queue: _Optional[int] = ..., last_index: _Optional[int] = ..., since_ms: _Optional[int] = ..., before_ms: _Optional[int] = ..., start: _Optional[bytes] = ..., limit: _Optional[int] = ...) -> None: ...

class Layout(_message.Message):
    __slots__ = ("version", "shard_count", "replication_factor", "nodes", "zones", "voters", "drained")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SHARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    REPLICATION_FACTOR_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    ZONES_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    DRAINED_FIELD_NUMBER: _ClassVar[int]
    version: int
    shard_count: int
    replication_factor: int
    nodes: _containers.RepeatedScalarFieldContainer[str]
    zones: _containers.RepeatedScalarFieldContainer[str]
    voters: _containers.RepeatedScalarFieldContainer[bytes]
    drained: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, version: _Optional[int] = ..., shard_count: _Optional[int] = ..., replication_factor: _Optional[int] = ..., nodes: _Optional[_Iterable[str]] = ..., zones: _Optional[_Iterable[str]] = ..., voters: _Optional[_Iterable[bytes]] = ..., drained: _Optional[_Iterable[str]] = ...) -> None: ...

class AddedShard(_message.Message):
    __slots__ = ("shard", "configuration")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    shard: int
    configuration: bytes
    def __init__(self, shard: _Optional[int] = ..., configuration: _Optional[bytes] = ...) -> None: ...

class PutLayout(_message.Message):
    __slots__ = ("layout", "added")
    LAYOUT_FIELD_NUMBER: _ClassVar[int]
    ADDED_FIELD_NUMBER: _ClassVar[int]
    layout: Layout
    added: _containers.RepeatedCompositeFieldContainer[AddedShard]
    def __init__(self, layout: _Optional[_Union[Layout, _Mapping]] = ..., added: _Optional[_Iterable[_Union[AddedShard, _Mapping]]] = ...) -> None: ...

class PutNode(_message.Message):
    __slots__ = ("name", "client_address", "peer_host", "peer_port", "zone", "nodes_max")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_HOST_FIELD_NUMBER: _ClassVar[int]
    PEER_PORT_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    NODES_MAX_FIELD_NUMBER: _ClassVar[int]
    name: str
    client_address: str
    peer_host: str
    peer_port: int
    zone: str
    nodes_max: int
    def __init__(self, name: _Optional[str] = ..., client_address: _Optional[str] = ..., peer_host: _Optional[str] = ..., peer_port: _Optional[int] = ..., zone: _Optional[str] = ..., nodes_max: _Optional[int] = ...) -> None: ...

class BeginAdd(_message.Message):
    __slots__ = ("node", "zone", "digest", "expires_ms", "principal", "nodes_max")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    NODES_MAX_FIELD_NUMBER: _ClassVar[int]
    node: str
    zone: str
    digest: bytes
    expires_ms: int
    principal: str
    nodes_max: int
    def __init__(self, node: _Optional[str] = ..., zone: _Optional[str] = ..., digest: _Optional[bytes] = ..., expires_ms: _Optional[int] = ..., principal: _Optional[str] = ..., nodes_max: _Optional[int] = ...) -> None: ...

class Join(_message.Message):
    __slots__ = ("node", "digest", "key_digest", "client_address", "peer_host", "peer_port")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    KEY_DIGEST_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_HOST_FIELD_NUMBER: _ClassVar[int]
    PEER_PORT_FIELD_NUMBER: _ClassVar[int]
    node: str
    digest: bytes
    key_digest: bytes
    client_address: str
    peer_host: str
    peer_port: int
    def __init__(self, node: _Optional[str] = ..., digest: _Optional[bytes] = ..., key_digest: _Optional[bytes] = ..., client_address: _Optional[str] = ..., peer_host: _Optional[str] = ..., peer_port: _Optional[int] = ...) -> None: ...

class BeginRemove(_message.Message):
    __slots__ = ("node", "principal")
    NODE_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    node: str
    principal: str
    def __init__(self, node: _Optional[str] = ..., principal: _Optional[str] = ...) -> None: ...

class BeginReplace(_message.Message):
    __slots__ = ("node", "by", "zone", "digest", "expires_ms", "principal")
    NODE_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    node: str
    by: str
    zone: str
    digest: bytes
    expires_ms: int
    principal: str
    def __init__(self, node: _Optional[str] = ..., by: _Optional[str] = ..., zone: _Optional[str] = ..., digest: _Optional[bytes] = ..., expires_ms: _Optional[int] = ..., principal: _Optional[str] = ...) -> None: ...

class CancelOperation(_message.Message):
    __slots__ = ("operation", "principal")
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    operation: int
    principal: str
    def __init__(self, operation: _Optional[int] = ..., principal: _Optional[str] = ...) -> None: ...

class EndOperation(_message.Message):
    __slots__ = ("operation", "outcome", "text")
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    operation: int
    outcome: int
    text: str
    def __init__(self, operation: _Optional[int] = ..., outcome: _Optional[int] = ..., text: _Optional[str] = ...) -> None: ...

class AccessKey(_message.Message):
    __slots__ = ("id", "digest", "created_ms", "sealed_secret", "expires_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    CREATED_MS_FIELD_NUMBER: _ClassVar[int]
    SEALED_SECRET_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    digest: bytes
    created_ms: int
    sealed_secret: bytes
    expires_ms: int
    def __init__(self, id: _Optional[str] = ..., digest: _Optional[bytes] = ..., created_ms: _Optional[int] = ..., sealed_secret: _Optional[bytes] = ..., expires_ms: _Optional[int] = ...) -> None: ...

class Grant(_message.Message):
    __slots__ = ("permission", "kind", "pattern")
    PERMISSION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    permission: str
    kind: str
    pattern: str
    def __init__(self, permission: _Optional[str] = ..., kind: _Optional[str] = ..., pattern: _Optional[str] = ...) -> None: ...

class OpenMqttSession(_message.Message):
    __slots__ = ("session", "tenant", "server", "connection", "clean_start", "expiry_ms", "will", "will_delay_ms", "principal", "client_id")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    SERVER_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    CLEAN_START_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_MS_FIELD_NUMBER: _ClassVar[int]
    WILL_FIELD_NUMBER: _ClassVar[int]
    WILL_DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    session: bytes
    tenant: str
    server: int
    connection: int
    clean_start: bool
    expiry_ms: int
    will: bytes
    will_delay_ms: int
    principal: str
    client_id: str
    def __init__(self, session: _Optional[bytes] = ..., tenant: _Optional[str] = ..., server: _Optional[int] = ..., connection: _Optional[int] = ..., clean_start: bool = ..., expiry_ms: _Optional[int] = ..., will: _Optional[bytes] = ..., will_delay_ms: _Optional[int] = ..., principal: _Optional[str] = ..., client_id: _Optional[str] = ...) -> None: ...

class DeleteMqttSession(_message.Message):
    __slots__ = ("session",)
    SESSION_FIELD_NUMBER: _ClassVar[int]
    session: bytes
    def __init__(self, session: _Optional[bytes] = ...) -> None: ...

class SaveMqttSession(_message.Message):
    __slots__ = ("server", "connection", "sequence", "progress")
    SERVER_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    server: int
    connection: int
    sequence: int
    progress: bytes
    def __init__(self, server: _Optional[int] = ..., connection: _Optional[int] = ..., sequence: _Optional[int] = ..., progress: _Optional[bytes] = ...) -> None: ...

class CloseMqttSession(_message.Message):
    __slots__ = ("server", "connection", "expiry_ms", "with_will", "progress")
    SERVER_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_MS_FIELD_NUMBER: _ClassVar[int]
    WITH_WILL_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    server: int
    connection: int
    expiry_ms: int
    with_will: bool
    progress: bytes
    def __init__(self, server: _Optional[int] = ..., connection: _Optional[int] = ..., expiry_ms: _Optional[int] = ..., with_will: bool = ..., progress: _Optional[bytes] = ...) -> None: ...

class DropMqttServer(_message.Message):
    __slots__ = ("server", "limit")
    SERVER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    server: int
    limit: int
    def __init__(self, server: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class RetainMqttMessage(_message.Message):
    __slots__ = ("topic", "name", "message", "expiry_ms")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_MS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    name: str
    message: bytes
    expiry_ms: int
    def __init__(self, topic: _Optional[str] = ..., name: _Optional[str] = ..., message: _Optional[bytes] = ..., expiry_ms: _Optional[int] = ...) -> None: ...

class SweepMqtt(_message.Message):
    __slots__ = ("wills", "topic_id", "limit")
    WILLS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    wills: _containers.RepeatedScalarFieldContainer[bytes]
    topic_id: int
    limit: int
    def __init__(self, wills: _Optional[_Iterable[bytes]] = ..., topic_id: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class CreateUser(_message.Message):
    __slots__ = ("name", "key")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: AccessKey
    def __init__(self, name: _Optional[str] = ..., key: _Optional[_Union[AccessKey, _Mapping]] = ...) -> None: ...

class AddKey(_message.Message):
    __slots__ = ("name", "key")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: AccessKey
    def __init__(self, name: _Optional[str] = ..., key: _Optional[_Union[AccessKey, _Mapping]] = ...) -> None: ...

class DeleteKey(_message.Message):
    __slots__ = ("name", "key_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    key_id: str
    def __init__(self, name: _Optional[str] = ..., key_id: _Optional[str] = ...) -> None: ...

class DeleteUser(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ChangeGrants(_message.Message):
    __slots__ = ("name", "add", "remove")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    name: str
    add: _containers.RepeatedCompositeFieldContainer[Grant]
    remove: _containers.RepeatedCompositeFieldContainer[Grant]
    def __init__(self, name: _Optional[str] = ..., add: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ..., remove: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ...) -> None: ...

class SetAuthMode(_message.Message):
    __slots__ = ("mode", "administrator", "key")
    MODE_FIELD_NUMBER: _ClassVar[int]
    ADMINISTRATOR_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    mode: int
    administrator: str
    key: AccessKey
    def __init__(self, mode: _Optional[int] = ..., administrator: _Optional[str] = ..., key: _Optional[_Union[AccessKey, _Mapping]] = ...) -> None: ...

class RecoverAdministrator(_message.Message):
    __slots__ = ("name", "key")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    name: str
    key: AccessKey
    def __init__(self, name: _Optional[str] = ..., key: _Optional[_Union[AccessKey, _Mapping]] = ...) -> None: ...

class SuspendUser(_message.Message):
    __slots__ = ("name", "suspended")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SUSPENDED_FIELD_NUMBER: _ClassVar[int]
    name: str
    suspended: bool
    def __init__(self, name: _Optional[str] = ..., suspended: bool = ...) -> None: ...

class PutDefaultQuotas(_message.Message):
    __slots__ = ("kind", "quotas", "changed")
    KIND_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    kind: str
    quotas: Quotas
    changed: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, kind: _Optional[str] = ..., quotas: _Optional[_Union[Quotas, _Mapping]] = ..., changed: _Optional[_Iterable[str]] = ...) -> None: ...

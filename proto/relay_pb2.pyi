from tallymq.proto import messaging_pb2 as _messaging_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class PartOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PART_OUTCOME_UNSPECIFIED: _ClassVar[PartOutcome]
    PART_OUTCOME_DECIDED: _ClassVar[PartOutcome]
    PART_OUTCOME_REFUSED: _ClassVar[PartOutcome]
    PART_OUTCOME_IN_DOUBT: _ClassVar[PartOutcome]
    PART_OUTCOME_COMMITTED: _ClassVar[PartOutcome]
    PART_OUTCOME_ROLLED_BACK: _ClassVar[PartOutcome]

class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OUTCOME_UNSPECIFIED: _ClassVar[Outcome]
    OUTCOME_ANSWERED: _ClassVar[Outcome]
    OUTCOME_GONE: _ClassVar[Outcome]
    OUTCOME_DISMISSED: _ClassVar[Outcome]
PART_OUTCOME_UNSPECIFIED: PartOutcome
PART_OUTCOME_DECIDED: PartOutcome
PART_OUTCOME_REFUSED: PartOutcome
PART_OUTCOME_IN_DOUBT: PartOutcome
PART_OUTCOME_COMMITTED: PartOutcome
PART_OUTCOME_ROLLED_BACK: PartOutcome
OUTCOME_UNSPECIFIED: Outcome
OUTCOME_ANSWERED: Outcome
OUTCOME_GONE: Outcome
OUTCOME_DISMISSED: Outcome

class Relay(_message.Message):
    __slots__ = ("session_changes", "question", "reply", "resolution_request", "resolution_reply", "leads", "query", "query_reply", "forwarded", "link_report")
    SESSION_CHANGES_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    REPLY_FIELD_NUMBER: _ClassVar[int]
    RESOLUTION_REQUEST_FIELD_NUMBER: _ClassVar[int]
    RESOLUTION_REPLY_FIELD_NUMBER: _ClassVar[int]
    LEADS_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    QUERY_REPLY_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_FIELD_NUMBER: _ClassVar[int]
    LINK_REPORT_FIELD_NUMBER: _ClassVar[int]
    session_changes: SessionChanges
    question: Question
    reply: Reply
    resolution_request: ResolutionRequest
    resolution_reply: ResolutionReply
    leads: Leads
    query: Query
    query_reply: QueryReply
    forwarded: bytes
    link_report: LinkReport
    def __init__(self, session_changes: _Optional[_Union[SessionChanges, _Mapping]] = ..., question: _Optional[_Union[Question, _Mapping]] = ..., reply: _Optional[_Union[Reply, _Mapping]] = ..., resolution_request: _Optional[_Union[ResolutionRequest, _Mapping]] = ..., resolution_reply: _Optional[_Union[ResolutionReply, _Mapping]] = ..., leads: _Optional[_Union[Leads, _Mapping]] = ..., query: _Optional[_Union[Query, _Mapping]] = ..., query_reply: _Optional[_Union[QueryReply, _Mapping]] = ..., forwarded: _Optional[bytes] = ..., link_report: _Optional[_Union[LinkReport, _Mapping]] = ...) -> None: ...

class LinkReport(_message.Message):
    __slots__ = ("connected_nodes",)
    CONNECTED_NODES_FIELD_NUMBER: _ClassVar[int]
    connected_nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, connected_nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class Leads(_message.Message):
    __slots__ = ("led",)
    LED_FIELD_NUMBER: _ClassVar[int]
    led: _containers.RepeatedCompositeFieldContainer[Led]
    def __init__(self, led: _Optional[_Iterable[_Union[Led, _Mapping]]] = ...) -> None: ...

class Led(_message.Message):
    __slots__ = ("shard", "term")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    shard: int
    term: int
    def __init__(self, shard: _Optional[int] = ..., term: _Optional[int] = ...) -> None: ...

class Query(_message.Message):
    __slots__ = ("query", "shard", "question", "arguments")
    QUERY_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    query: int
    shard: int
    question: str
    arguments: bytes
    def __init__(self, query: _Optional[int] = ..., shard: _Optional[int] = ..., question: _Optional[str] = ..., arguments: _Optional[bytes] = ...) -> None: ...

class QueryReply(_message.Message):
    __slots__ = ("query", "answer", "error", "detail")
    QUERY_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    query: int
    answer: bytes
    error: str
    detail: str
    def __init__(self, query: _Optional[int] = ..., answer: _Optional[bytes] = ..., error: _Optional[str] = ..., detail: _Optional[str] = ...) -> None: ...

class SessionChanges(_message.Message):
    __slots__ = ("replaces_all", "opened", "closed")
    REPLACES_ALL_FIELD_NUMBER: _ClassVar[int]
    OPENED_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    replaces_all: bool
    opened: _containers.RepeatedCompositeFieldContainer[Opened]
    closed: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, replaces_all: bool = ..., opened: _Optional[_Iterable[_Union[Opened, _Mapping]]] = ..., closed: _Optional[_Iterable[int]] = ...) -> None: ...

class Opened(_message.Message):
    __slots__ = ("session", "producer_group", "principal", "instance", "wants_records", "client", "checks_max", "is_poll")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    WANTS_RECORDS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    CHECKS_MAX_FIELD_NUMBER: _ClassVar[int]
    IS_POLL_FIELD_NUMBER: _ClassVar[int]
    session: int
    producer_group: str
    principal: str
    instance: int
    wants_records: bool
    client: str
    checks_max: int
    is_poll: bool
    def __init__(self, session: _Optional[int] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., instance: _Optional[int] = ..., wants_records: bool = ..., client: _Optional[str] = ..., checks_max: _Optional[int] = ..., is_poll: bool = ...) -> None: ...

class Question(_message.Message):
    __slots__ = ("question", "session", "check")
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    question: int
    session: int
    check: bytes
    def __init__(self, question: _Optional[int] = ..., session: _Optional[int] = ..., check: _Optional[bytes] = ...) -> None: ...

class Reply(_message.Message):
    __slots__ = ("question", "outcome", "commit_bits", "roll_back_bits")
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    COMMIT_BITS_FIELD_NUMBER: _ClassVar[int]
    ROLL_BACK_BITS_FIELD_NUMBER: _ClassVar[int]
    question: int
    outcome: Outcome
    commit_bits: bytes
    roll_back_bits: bytes
    def __init__(self, question: _Optional[int] = ..., outcome: _Optional[_Union[Outcome, str]] = ..., commit_bits: _Optional[bytes] = ..., roll_back_bits: _Optional[bytes] = ...) -> None: ...

class ResolutionRequest(_message.Message):
    __slots__ = ("request_id", "shard", "resolve", "inquire")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    RESOLVE_FIELD_NUMBER: _ClassVar[int]
    INQUIRE_FIELD_NUMBER: _ClassVar[int]
    request_id: int
    shard: int
    resolve: Resolutions
    inquire: Questions
    def __init__(self, request_id: _Optional[int] = ..., shard: _Optional[int] = ..., resolve: _Optional[_Union[Resolutions, _Mapping]] = ..., inquire: _Optional[_Union[Questions, _Mapping]] = ...) -> None: ...

class Resolutions(_message.Message):
    __slots__ = ("resolutions",)
    RESOLUTIONS_FIELD_NUMBER: _ClassVar[int]
    resolutions: _containers.RepeatedCompositeFieldContainer[Resolution]
    def __init__(self, resolutions: _Optional[_Iterable[_Union[Resolution, _Mapping]]] = ...) -> None: ...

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
    coordinator: _messaging_pb2.Coordinator
    producer_group: str
    principal: str
    commit: bool
    def __init__(self, index: _Optional[int] = ..., batch: _Optional[int] = ..., coordinator: _Optional[_Union[_messaging_pb2.Coordinator, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ..., commit: bool = ...) -> None: ...

class Questions(_message.Message):
    __slots__ = ("questions",)
    QUESTIONS_FIELD_NUMBER: _ClassVar[int]
    questions: _containers.RepeatedCompositeFieldContainer[Inquiry]
    def __init__(self, questions: _Optional[_Iterable[_Union[Inquiry, _Mapping]]] = ...) -> None: ...

class Inquiry(_message.Message):
    __slots__ = ("participant", "coordinator", "producer_group", "principal")
    PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_GROUP_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    participant: _messaging_pb2.Participant
    coordinator: _messaging_pb2.Coordinator
    producer_group: str
    principal: str
    def __init__(self, participant: _Optional[_Union[_messaging_pb2.Participant, _Mapping]] = ..., coordinator: _Optional[_Union[_messaging_pb2.Coordinator, _Mapping]] = ..., producer_group: _Optional[str] = ..., principal: _Optional[str] = ...) -> None: ...

class ResolutionReply(_message.Message):
    __slots__ = ("request_id", "outcomes", "shard")
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    OUTCOMES_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    request_id: int
    outcomes: _containers.RepeatedScalarFieldContainer[int]
    shard: int
    def __init__(self, request_id: _Optional[int] = ..., outcomes: _Optional[_Iterable[int]] = ..., shard: _Optional[int] = ...) -> None: ...

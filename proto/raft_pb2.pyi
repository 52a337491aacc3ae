from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Message(_message.Message):
    __slots__ = ("format_version", "shard", "append_entries", "append_reply", "request_vote", "vote_reply", "timeout_now", "removal_notice", "from_member", "to_member", "to_storage_id")
    FORMAT_VERSION_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    APPEND_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    APPEND_REPLY_FIELD_NUMBER: _ClassVar[int]
    REQUEST_VOTE_FIELD_NUMBER: _ClassVar[int]
    VOTE_REPLY_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    REMOVAL_NOTICE_FIELD_NUMBER: _ClassVar[int]
    FROM_MEMBER_FIELD_NUMBER: _ClassVar[int]
    TO_MEMBER_FIELD_NUMBER: _ClassVar[int]
    TO_STORAGE_ID_FIELD_NUMBER: _ClassVar[int]
    format_version: int
    shard: int
    append_entries: AppendEntries
    append_reply: AppendReply
    request_vote: RequestVote
    vote_reply: VoteReply
    timeout_now: TimeoutNow
    removal_notice: RemovalNotice
    from_member: str
    to_member: str
    to_storage_id: int
    def __init__(self, format_version: _Optional[int] = ..., shard: _Optional[int] = ..., append_entries: _Optional[_Union[AppendEntries, _Mapping]] = ..., append_reply: _Optional[_Union[AppendReply, _Mapping]] = ..., request_vote: _Optional[_Union[RequestVote, _Mapping]] = ..., vote_reply: _Optional[_Union[VoteReply, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., removal_notice: _Optional[_Union[RemovalNotice, _Mapping]] = ..., from_member: _Optional[str] = ..., to_member: _Optional[str] = ..., to_storage_id: _Optional[int] = ...) -> None: ...

class AppendEntries(_message.Message):
    __slots__ = ("term", "sequence", "previous_index", "previous_term", "leader_commit", "entry_terms", "entry_lengths")
    TERM_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_INDEX_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_COMMIT_FIELD_NUMBER: _ClassVar[int]
    ENTRY_TERMS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_LENGTHS_FIELD_NUMBER: _ClassVar[int]
    term: int
    sequence: int
    previous_index: int
    previous_term: int
    leader_commit: int
    entry_terms: _containers.RepeatedScalarFieldContainer[int]
    entry_lengths: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, term: _Optional[int] = ..., sequence: _Optional[int] = ..., previous_index: _Optional[int] = ..., previous_term: _Optional[int] = ..., leader_commit: _Optional[int] = ..., entry_terms: _Optional[_Iterable[int]] = ..., entry_lengths: _Optional[_Iterable[int]] = ...) -> None: ...

class AppendReply(_message.Message):
    __slots__ = ("term", "sequence", "match_index", "synced_index", "reset_index", "clock_ms", "rejoin_storage_id", "lacks_space", "rejects_new_replicas", "has_backlog", "sync_ms")
    TERM_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    SYNCED_INDEX_FIELD_NUMBER: _ClassVar[int]
    RESET_INDEX_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    REJOIN_STORAGE_ID_FIELD_NUMBER: _ClassVar[int]
    LACKS_SPACE_FIELD_NUMBER: _ClassVar[int]
    REJECTS_NEW_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    HAS_BACKLOG_FIELD_NUMBER: _ClassVar[int]
    SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    term: int
    sequence: int
    match_index: int
    synced_index: int
    reset_index: int
    clock_ms: int
    rejoin_storage_id: int
    lacks_space: bool
    rejects_new_replicas: bool
    has_backlog: bool
    sync_ms: int
    def __init__(self, term: _Optional[int] = ..., sequence: _Optional[int] = ..., match_index: _Optional[int] = ..., synced_index: _Optional[int] = ..., reset_index: _Optional[int] = ..., clock_ms: _Optional[int] = ..., rejoin_storage_id: _Optional[int] = ..., lacks_space: bool = ..., rejects_new_replicas: bool = ..., has_backlog: bool = ..., sync_ms: _Optional[int] = ...) -> None: ...

class RequestVote(_message.Message):
    __slots__ = ("term", "last_index", "last_term", "pre_vote")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_TERM_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    term: int
    last_index: int
    last_term: int
    pre_vote: bool
    def __init__(self, term: _Optional[int] = ..., last_index: _Optional[int] = ..., last_term: _Optional[int] = ..., pre_vote: bool = ...) -> None: ...

class VoteReply(_message.Message):
    __slots__ = ("term", "granted", "pre_vote", "clock_ms")
    TERM_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    term: int
    granted: bool
    pre_vote: bool
    clock_ms: int
    def __init__(self, term: _Optional[int] = ..., granted: bool = ..., pre_vote: bool = ..., clock_ms: _Optional[int] = ...) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ("term",)
    TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    def __init__(self, term: _Optional[int] = ...) -> None: ...

class RemovalNotice(_message.Message):
    __slots__ = ("term", "index")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class Heartbeats(_message.Message):
    __slots__ = ("shards", "terms", "indexes", "is_reply", "declined", "clock_ms")
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    TERMS_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    IS_REPLY_FIELD_NUMBER: _ClassVar[int]
    DECLINED_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedScalarFieldContainer[int]
    terms: _containers.RepeatedScalarFieldContainer[int]
    indexes: _containers.RepeatedScalarFieldContainer[int]
    is_reply: bool
    declined: _containers.RepeatedScalarFieldContainer[int]
    clock_ms: int
    def __init__(self, shards: _Optional[_Iterable[int]] = ..., terms: _Optional[_Iterable[int]] = ..., indexes: _Optional[_Iterable[int]] = ..., is_reply: bool = ..., declined: _Optional[_Iterable[int]] = ..., clock_ms: _Optional[int] = ...) -> None: ...

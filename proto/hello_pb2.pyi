from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Hello(_message.Message):
    __slots__ = ("format_version", "cluster", "node", "shard_count", "software_version", "to_node", "directory", "start", "run", "machine_version", "member", "client_address", "peer_address", "admits", "replication_factor", "bootstrap_digest", "earlier_runs", "holds_upgrades", "epoch")
    FORMAT_VERSION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SHARD_COUNT_FIELD_NUMBER: _ClassVar[int]
    SOFTWARE_VERSION_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    MACHINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ADMITS_FIELD_NUMBER: _ClassVar[int]
    REPLICATION_FACTOR_FIELD_NUMBER: _ClassVar[int]
    BOOTSTRAP_DIGEST_FIELD_NUMBER: _ClassVar[int]
    EARLIER_RUNS_FIELD_NUMBER: _ClassVar[int]
    HOLDS_UPGRADES_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    format_version: int
    cluster: str
    node: str
    shard_count: int
    software_version: str
    to_node: str
    directory: bytes
    start: int
    run: bytes
    machine_version: int
    member: str
    client_address: str
    peer_address: str
    admits: bool
    replication_factor: int
    bootstrap_digest: bytes
    earlier_runs: _containers.RepeatedScalarFieldContainer[bytes]
    holds_upgrades: bool
    epoch: int
    def __init__(self, format_version: _Optional[int] = ..., cluster: _Optional[str] = ..., node: _Optional[str] = ..., shard_count: _Optional[int] = ..., software_version: _Optional[str] = ..., to_node: _Optional[str] = ..., directory: _Optional[bytes] = ..., start: _Optional[int] = ..., run: _Optional[bytes] = ..., machine_version: _Optional[int] = ..., member: _Optional[str] = ..., client_address: _Optional[str] = ..., peer_address: _Optional[str] = ..., admits: bool = ..., replication_factor: _Optional[int] = ..., bootstrap_digest: _Optional[bytes] = ..., earlier_runs: _Optional[_Iterable[bytes]] = ..., holds_upgrades: bool = ..., epoch: _Optional[int] = ...) -> None: ...

class HandshakeRejection(_message.Message):
    __slots__ = ("reason",)
    class Reason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        REASON_UNSPECIFIED: _ClassVar[HandshakeRejection.Reason]
        REASON_OTHER_DIRECTORY: _ClassVar[HandshakeRejection.Reason]
        REASON_BOOTSTRAP_MISMATCH: _ClassVar[HandshakeRejection.Reason]
        REASON_DUPLICATE_DIRECTORY: _ClassVar[HandshakeRejection.Reason]
        REASON_EARLIER_EPOCH: _ClassVar[HandshakeRejection.Reason]
    REASON_UNSPECIFIED: HandshakeRejection.Reason
    REASON_OTHER_DIRECTORY: HandshakeRejection.Reason
    REASON_BOOTSTRAP_MISMATCH: HandshakeRejection.Reason
    REASON_DUPLICATE_DIRECTORY: HandshakeRejection.Reason
    REASON_EARLIER_EPOCH: HandshakeRejection.Reason
    REASON_FIELD_NUMBER: _ClassVar[int]
    reason: HandshakeRejection.Reason
    def __init__(self, reason: _Optional[_Union[HandshakeRejection.Reason, str]] = ...) -> None: ...

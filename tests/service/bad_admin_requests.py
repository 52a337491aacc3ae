"""Invalid admin requests for each call, and the malformed requests that every call rejects."""

from collections.abc import Iterator

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from google.protobuf.descriptor import Descriptor, FieldDescriptor, MethodDescriptor

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.certificates import named
from tallymq.raftlog.storage.data_directory import FORMAT_VERSION
from tallymq.service.auth.tokens import Token
from tallymq.txn.model.types import STATE_MACHINE_VERSION
from tests.service.bad_requests import LONG, Make, field, varint

A = admin_pb2
NAMELESS = [("MISSING_FIELD", ""), ("ILLEGAL_NAME", "a b"), ("ILLEGAL_NAME", "a/b/c"), ("ILLEGAL_NAME", LONG)]
SHORT, LONG_ID, STRANGE = b"1" * 15, b"1" * 17, b"0" * 16


def topics() -> Iterator[tuple[str, str, Make]]:
    for name, text in NAMELESS:
        yield "CreateTopic", name, lambda _, text=text: A.CreateTopicRequest(name=text)
        yield "DeleteTopic", name, lambda _, text=text: A.DeleteTopicRequest(name=text)
        yield "GetTopic", name, lambda _, text=text: A.GetTopicRequest(name=text)
    yield "CreateTopic", "OUT_OF_RANGE", lambda _: A.CreateTopicRequest(name="t", queue_count=1_025)
    yield "CreateTopic", "OUT_OF_RANGE", lambda _: settings(retention_ms=100 * 365 * 86_400_000 + 1)
    yield "CreateTopic", "OUT_OF_RANGE", lambda _: settings(retention_bytes=(1 << 62) + 1)
    yield "CreateTopic", "TOPIC_EXISTS", lambda _: A.CreateTopicRequest(name="transfers", queue_count=5)
    yield "DeleteTopic", "UNKNOWN_TOPIC", lambda _: A.DeleteTopicRequest(name="nowhere")
    yield "DeleteTopic", "TOPIC_IN_DOUBT", lambda _: A.DeleteTopicRequest(name="transfers")
    yield "GetTopic", "UNKNOWN_TOPIC", lambda _: A.GetTopicRequest(name="nowhere")
    yield "ListTopics", "TEXT_TOO_LONG", lambda _: A.ListTopicsRequest(after=LONG)
    yield "ListTopics", "OUT_OF_RANGE", lambda _: A.ListTopicsRequest(limit=1_001)
    yield "ListTopics", "OUT_OF_RANGE", lambda _: A.ListTopicsRequest(after="transfers", limit=(1 << 32) - 1)


def settings(**changes: int) -> admin_pb2.CreateTopicRequest:
    return A.CreateTopicRequest(name="t", settings=A.TopicSettings(**changes))


def unfinished() -> Iterator[tuple[str, str, Make]]:
    yield "ListUnfinishedMessages", "UNKNOWN_GROUP", lambda _: A.ListUnfinishedMessagesRequest(group="nobody")
    yield "ListUnfinishedMessages", "OUT_OF_RANGE", lambda _: A.ListUnfinishedMessagesRequest(group="g", after=b"x")
    yield "ListUnfinishedMessages", "OUT_OF_RANGE", lambda _: A.ListUnfinishedMessagesRequest(group="g", limit=101)
    yield "RetryMessages", "UNKNOWN_GROUP", lambda _: A.RetryMessagesRequest(group="nobody", topic="transfers")
    yield "RetryMessages", "UNKNOWN_TOPIC", lambda _: A.RetryMessagesRequest(group="g", topic="nowhere")
    yield "RetryMessages", "OUT_OF_RANGE", lambda _: A.RetryMessagesRequest(group="g", topic="t", end_offset=1 << 63)


def starts() -> Iterator[tuple[str, str, Make]]:
    for name, text in NAMELESS:
        for part in ("group", "topic", "like"):
            given = {"group": "reports", "topic": "transfers", "like": "bank-b", part: text}
            yield "StartGroup", name, lambda _, given=given: A.StartGroupRequest(**given)


def groups() -> Iterator[tuple[str, str, Make]]:
    for name, text in NAMELESS:
        yield "PutGroup", name, lambda _, text=text: A.PutGroupRequest(name=text)
        yield "GetGroup", name, lambda _, text=text: A.GetGroupRequest(name=text)
        yield "DeleteGroup", name, lambda _, text=text: A.DeleteGroupRequest(name=text)
        yield "MoveGroup", name, lambda _, text=text: A.MoveGroupRequest(group=text, database="1" * 32)
        yield "LeaveTopic", name, lambda _, text=text: A.LeaveTopicRequest(group=text, topic="transfers")
        yield "LeaveTopic", name, lambda _, text=text: A.LeaveTopicRequest(group="bank-b", topic=text)
        yield "ListDeadLetters", name, lambda _, text=text: A.ListDeadLettersRequest(group=text, topic="transfers")
        yield "ListDeadLetters", name, lambda _, text=text: A.ListDeadLettersRequest(group="bank-b", topic=text)
        yield "DeleteDeadLetters", name, lambda _, text=text: deletion(group=text)
        yield "DeleteDeadLetters", name, lambda _, text=text: deletion(topic=text)
    for limits in (
        {"attempts_max": 1_001}, {"lease_ms": 999}, {"lease_ms": 43_200_001}, {"backoff_ms_min": 86_400_001},
        {"backoff_ms_max": 86_400_001}, {"backoff_ms_min": 9, "backoff_ms_max": 8},
    ):  # fmt: skip
        yield "PutGroup", "OUT_OF_RANGE", lambda _, limits=limits: group(**limits)
    for name, fields in (
        ("UNKNOWN_GROUP", {"options": {"paused": True}}),
        ("ILLEGAL_NAME", {"create": True, "topic": "a b"}),
        ("OUT_OF_RANGE", {"create": True, "options": {"expires_after_ms": 59_999}}),
        ("OUT_OF_RANGE", {"create": True, "topic": "transfers", "options": {"expires_after_ms": 60_000}}),
        ("OUT_OF_RANGE", {"create": True, "settings": {"backoff_ms_max": 1}, "options": {"paused": True}}),
    ):
        yield "UpdateGroup", name, lambda _, fields=fields: A.UpdateGroupRequest(name="strangers", **fields)
    for name, fields in (
        ("UNKNOWN_GROUP", {"group": "strangers"}),
        ("UNKNOWN_TOPIC", {"topic": "nowhere"}),
        ("UNKNOWN_QUEUE", {"queue": 4}),
        ("MISSING_FIELD", {"to": 0}),
        ("MISSING_FIELD", {"to": A.RESET_TO_OFFSET}),
        ("TEXT_TOO_LONG", {"operator": LONG}),
        ("OUT_OF_RANGE", {"to": 9}),
        ("OUT_OF_RANGE", {"offset": 1}),
        ("OUT_OF_RANGE", {"to": A.RESET_TO_TIME}),
        ("OUT_OF_RANGE", {"to": A.RESET_TO_TIME, "time_ms": 1 << 52}),
        ("OUT_OF_RANGE", {"to": A.RESET_TO_OFFSET, "queue": 0, "offset": (1 << 64) - 1}),
    ):
        given = {"group": "bank-b", "topic": "transfers", "to": A.RESET_TO_EARLIEST} | fields
        yield "ResetGroup", name, lambda _, given=given: A.ResetGroupRequest(**given)
    for name, fields in (("UNKNOWN_QUEUE", {"queue": 4}), ("OUT_OF_RANGE", {"since_time_ms": -1})):
        yield "FindMessages", name, lambda _, fields=fields: A.FindMessagesRequest(topic="transfers", **fields)
        yield "TraceQueue", name, lambda _, fields=fields: A.TraceQueueRequest(topic="transfers", key="k", **fields)
    for name, fields in (
        ("UNKNOWN_QUEUE", {"queue": 1_000}),
        ("OUT_OF_RANGE", {"after": b"x"}),
        ("OUT_OF_RANGE", {"after": bytes(39)}),
        ("OUT_OF_RANGE", {"before_time_ms": -1}),
        ("OUT_OF_RANGE", {"before_time_ms": 1 << 50}),
        ("OUT_OF_RANGE", {"since_time_ms": 5}),
        ("OUT_OF_RANGE", {"delayed": True, "since_time_ms": 5, "before_time_ms": 5}),
    ):
        yield "PurgeTopic", name, lambda _, fields=fields: A.PurgeTopicRequest(topic="transfers", **fields)
    yield "TraceTransactions", "UNKNOWN_SHARD", lambda _: A.TraceTransactionsRequest(shard=4_000, key="k")
    yield "TraceTransactions", "OUT_OF_RANGE", lambda _: A.TraceTransactionsRequest(key="k", after=b"x")
    yield "ListGroups", "TEXT_TOO_LONG", lambda _: A.ListGroupsRequest(after=LONG)
    yield from starts()
    yield "ListGroups", "OUT_OF_RANGE", lambda _: A.ListGroupsRequest(limit=1_001)
    yield "ListGroups", "OUT_OF_RANGE", lambda _: A.ListGroupsRequest(after="bank-b", limit=(1 << 32) - 1)
    yield "GetGroup", "UNKNOWN_GROUP", lambda _: A.GetGroupRequest(name="strangers")
    yield "DeleteGroup", "UNKNOWN_GROUP", lambda _: A.DeleteGroupRequest(name="strangers")
    yield "LeaveTopic", "UNKNOWN_GROUP", lambda _: A.LeaveTopicRequest(group="strangers", topic="transfers")
    yield "ListDeadLetters", "UNKNOWN_TOPIC", lambda _: A.ListDeadLettersRequest(group="bank-b", topic="nowhere")
    yield "ListDeadLetters", "OUT_OF_RANGE", lambda _: letters(limit=1_001)
    for name, changes in (
        ("UNKNOWN_GROUP", {"group": "strangers"}), ("UNKNOWN_TOPIC", {"topic": "nowhere"}),
        ("UNKNOWN_QUEUE", {"queue": 4}), ("OUT_OF_RANGE", {"until_time_ms": -1}),
        ("OUT_OF_RANGE", {"until_time_ms": (1 << 52) + 1}),
    ):  # fmt: skip
        yield "DeleteDeadLetters", name, lambda _, changes=changes: deletion(**changes)


def group(**limits: int) -> admin_pb2.PutGroupRequest:
    return A.PutGroupRequest(name="g", settings=A.GroupSettings(**limits))


def letters(**fields: int) -> admin_pb2.ListDeadLettersRequest:
    return A.ListDeadLettersRequest(group="bank-b", topic="transfers", **fields)


def deletion(**changes: object) -> admin_pb2.DeleteDeadLettersRequest:
    return A.DeleteDeadLettersRequest(**{"group": "bank-b", "topic": "transfers"} | changes)


def messages() -> Iterator[tuple[str, str, Make]]:
    for name, text in NAMELESS:
        yield "Browse", name, lambda _, text=text: A.BrowseRequest(topic=text)
    yield "Browse", "UNKNOWN_TOPIC", lambda _: A.BrowseRequest(topic="nowhere")
    yield "Browse", "UNKNOWN_QUEUE", lambda _: A.BrowseRequest(topic="transfers", queue=4)
    yield "Browse", "OUT_OF_RANGE", lambda _: A.BrowseRequest(topic="transfers", wait_ms=60_001)
    yield "Browse", "OUT_OF_RANGE", lambda _: A.BrowseRequest(topic="transfers", records_max=1_001)
    for message_id in (b"", SHORT, LONG_ID):
        yield "GetMessage", "ILLEGAL_ID", lambda _, given=message_id: A.GetMessageRequest(message_id=given)
    yield "GetMessage", "UNKNOWN_MESSAGE", lambda _: A.GetMessageRequest(message_id=STRANGE)


def transactions() -> Iterator[tuple[str, str, Make]]:
    for given in (b"", SHORT, LONG_ID):
        yield "GetTransaction", "ILLEGAL_ID", lambda _, given=given: A.GetTransactionRequest(transaction_id=given)
        yield "CheckTransaction", "ILLEGAL_ID", lambda _, given=given: A.CheckTransactionRequest(transaction_id=given)
        yield "DecideTransaction", "ILLEGAL_ID", lambda _, given=given: decision(transaction_id=given)
    yield "GetTransaction", "UNKNOWN_TRANSACTION", lambda _: A.GetTransactionRequest(transaction_id=STRANGE)
    yield "CheckTransaction", "UNKNOWN_TRANSACTION", lambda _: A.CheckTransactionRequest(transaction_id=STRANGE)
    yield "DecideTransaction", "UNKNOWN_TRANSACTION", lambda _: decision()
    for name, changes in (
        ("MISSING_FIELD", {"operator": ""}), ("MISSING_FIELD", {"reason": ""}),
        ("TEXT_TOO_LONG", {"operator": "o" * 65}), ("TEXT_TOO_LONG", {"operator": "é" * 33}),
    ):  # fmt: skip
        yield "DecideTransaction", name, lambda _, changes=changes: decision(**changes)
    for changes in (
        {"after": b"elsewhere"}, {"after": b"\xff" * 20}, {"after": b"1" * 21}, {"limit": 1_001},
        {"older_ms": (1 << 52) + 1},
    ):  # fmt: skip
        yield "ListTransactions", "OUT_OF_RANGE", lambda _, changes=changes: A.ListTransactionsRequest(**changes)
    for text in ("a b", LONG):
        yield "ListTransactions", "ILLEGAL_NAME", lambda _, text=text: A.ListTransactionsRequest(producer_group=text)


def nodes() -> Iterator[tuple[str, str, Make]]:
    for text in ("a b", "a/b/c", LONG):
        yield "GetNode", "ILLEGAL_NAME", lambda _, text=text: A.GetNodeRequest(node=text)
    yield "GetNode", "UNKNOWN_NODE", lambda _: A.GetNodeRequest(node="node-9")
    yield "GetHistory", "OUT_OF_RANGE", lambda _: A.GetHistoryRequest(limit=361)
    yield "GetShard", "UNKNOWN_SHARD", lambda _: A.GetShardRequest(shard=4)
    for number in (4_096, (1 << 32) - 1):
        yield "GetShard", "OUT_OF_RANGE", lambda _, number=number: A.GetShardRequest(shard=number)
        yield "ListShards", "OUT_OF_RANGE", lambda _, number=number: A.ListShardsRequest(first_shard=number)
    yield "ListShards", "OUT_OF_RANGE", lambda _: A.ListShardsRequest(limit=1_001)


def operations() -> Iterator[tuple[str, str, Make]]:
    for name, text in (
        ("MISSING_FIELD", ""),
        ("ILLEGAL_NAME", "a/b"),
        ("ILLEGAL_NAME", "-a"),
        ("ILLEGAL_NAME", "n" * 64),
    ):
        yield "AddNode", name, lambda _, text=text: A.AddNodeRequest(node=text)
        yield "RemoveNode", name, lambda _, text=text: A.RemoveNodeRequest(node=text)
        yield "ReplaceNode", name, lambda _, text=text: A.ReplaceNodeRequest(node=text, by="n")
        yield "ReplaceNode", name, lambda _, text=text: A.ReplaceNodeRequest(node="n", by=text)
        yield "TransferShard", name, lambda _, text=text: A.TransferShardRequest(node=text)
        yield "SetZones", name, lambda _, text=text: A.SetZonesRequest(zones=[{"node": text}])
        yield "DrainNode", name, lambda _, text=text: A.DrainNodeRequest(node=text)
        yield "UndrainNode", name, lambda _, text=text: A.UndrainNodeRequest(node=text)
    for lifetime_ms in (999, 604_800_001, (1 << 64) - 1):
        yield "AddNode", "OUT_OF_RANGE", lambda _, ms=lifetime_ms: A.AddNodeRequest(node="n", token_lifetime_ms=ms)
        yield "ReplaceNode", "OUT_OF_RANGE", lambda _, ms=lifetime_ms: replacing(token_lifetime_ms=ms)
    yield "AddNode", "TEXT_TOO_LONG", lambda _: A.AddNodeRequest(node="n", zone="z" * 64)
    yield "ReplaceNode", "TEXT_TOO_LONG", lambda _: replacing(zone="é" * 32)
    yield "SetZones", "TEXT_TOO_LONG", lambda _: A.SetZonesRequest(zones=[{"node": "n", "zone": "z" * 64}])
    yield "SetZones", "OUT_OF_RANGE", lambda _: A.SetZonesRequest(zones=[{"node": "n"}] * 33)
    yield "SetZones", "MALFORMED_REQUEST", lambda _: A.SetZonesRequest(zones=[{"node": "n", "zone": z} for z in "ab"])
    yield "ResizeCluster", "OUT_OF_RANGE", lambda _: A.ResizeClusterRequest(shard_count=4_097)
    yield "EraseDeleted", "TEXT_TOO_LONG", lambda _: A.EraseDeletedRequest(erasure_id="e" * 65)
    yield "SyncShardTime", "OUT_OF_RANGE", lambda _: A.SyncShardTimeRequest(shard=4_096)
    yield "SyncShardTime", "OUT_OF_RANGE", lambda _: A.SyncShardTimeRequest(shard=0, caller_time_ms=1)
    yield "SyncShardTime", "UNKNOWN_SHARD", lambda _: A.SyncShardTimeRequest(shard=4)
    yield "TransferShard", "OUT_OF_RANGE", lambda _: A.TransferShardRequest(shard=4_096, node="n")
    yield "TransferShard", "UNKNOWN_SHARD", lambda _: A.TransferShardRequest(shard=4, node="n")
    yield "TransferShard", "NOT_A_VOTER", lambda _: A.TransferShardRequest(node="node-9")
    for call, kind in (("GetOperation", A.GetOperationRequest), ("CancelOperation", A.CancelOperationRequest)):
        yield call, "MISSING_FIELD", lambda _, kind=kind: kind()
        yield call, "OUT_OF_RANGE", lambda _, kind=kind: kind(operation=1 << 63)
        yield call, "UNKNOWN_OPERATION", lambda _, kind=kind: kind(operation=(1 << 63) - 1)
    yield "ListOperations", "OUT_OF_RANGE", lambda _: A.ListOperationsRequest(limit=1_001)
    yield "ListOperations", "OUT_OF_RANGE", lambda _: A.ListOperationsRequest(before=1 << 63)


def replacing(**changes: object) -> admin_pb2.ReplaceNodeRequest:
    return A.ReplaceNodeRequest(node="node-1", by="n", **changes)


def decision(**changes: object) -> admin_pb2.DecideTransactionRequest:
    plain = {"transaction_id": STRANGE, "operator": "ann", "reason": "a test"}
    return A.DecideTransactionRequest(**plain | changes)


def unary_calls() -> Iterator[MethodDescriptor]:
    for file in (messaging_pb2, admin_pb2):
        for service in file.DESCRIPTOR.services_by_name.values():
            yield from (method for method in service.methods if not method.client_streaming)


def joining() -> Iterator[tuple[str, str, Make]]:
    for name, changes in (
        ("MISSING_FIELD", {"token": ""}), ("TEXT_TOO_LONG", {"token": "t" * 513}), ("TOKEN_UNKNOWN", {"token": "t"}),
        ("TOKEN_UNKNOWN", {"machine_version": STATE_MACHINE_VERSION}), ("MISSING_FIELD", {"certificate_request": ""}),
        ("TEXT_TOO_LONG", {"certificate_request": "c" * 16_385}), ("MALFORMED_REQUEST", {"certificate_request": "c"}),
        ("MALFORMED_REQUEST", {"token": NEW.replace("node-4", "node-5")}),
        ("MISSING_FIELD", {"client_address": ""}), ("MALFORMED_REQUEST", {"client_address": "here"}),
        ("MALFORMED_REQUEST", {"client_address": "127.0.0.1:0"}), ("MALFORMED_REQUEST", {"client_address": "é:7070"}),
        ("TEXT_TOO_LONG", {"peer_address": "p" * 262}), ("MALFORMED_REQUEST", {"peer_address": "127.0.0.1:99999"}),
        ("MISSING_FIELD", {"version": ""}), ("TEXT_TOO_LONG", {"version": "v" * 65}),
        ("OUT_OF_RANGE", {"format_version": 0}), ("OUT_OF_RANGE", {"format_version": 1_000_000}),
        ("OUT_OF_RANGE", {"format_version_max": 1_000_001}),
    ):  # fmt: skip
        yield "Join", name, lambda _, changes=changes: join_request(**changes)


NEW = Token("node-4", b"\1" * 32, b"", is_tls=False).text
"""A token that the cluster never issued."""


def signing_request(node: str = "node-4", key: ec.EllipticCurvePrivateKey | None = None) -> str:
    builder = x509.CertificateSigningRequestBuilder().subject_name(named(node))
    return builder.sign(key or KEY, hashes.SHA256()).public_bytes(Encoding.PEM).decode()


KEY = ec.generate_private_key(ec.SECP256R1())


def join_request(**changes: object) -> admin_pb2.JoinRequest:
    """Return a new node's join request, with the given changes."""
    plain = {
        "token": NEW, "certificate_request": signing_request(), "client_address": "127.0.0.1:7470",
        "peer_address": "127.0.0.1:7471", "version": "1", "format_version": FORMAT_VERSION,
        "machine_version": STATE_MACHINE_VERSION,
    }  # fmt: skip
    return A.JoinRequest(**plain | changes)


def malformed_requests() -> Iterator[tuple[str, str, Make]]:
    """Yield what every unary call must reject: a truncated request, invalid UTF-8 and a duplicate field."""
    for method in unary_calls():
        for raw in (b"\x0a", b"\xff\xff\xff", b"\x0a\x02a", b"\x0b"):
            yield method.name, "MALFORMED_REQUEST", lambda _, raw=raw: raw
        for raw in twice(method.input_type):
            yield method.name, "REPEATED_FIELD", lambda _, raw=raw: raw
        for each in method.input_type.fields:
            is_repaired = each.name == "reason" and method.name in ("NegativeAcknowledge", "DecideTransaction")
            if each.type == FieldDescriptor.TYPE_STRING and not is_repaired:
                yield method.name, "MALFORMED_REQUEST", lambda _, each=each: field(each.number, b"\xff\xfe")


def twice(message: Descriptor) -> Iterator[bytes]:
    """Yield an encoding with each singular field of the message duplicated."""
    for each in message.fields:
        if not each.is_repeated:
            yield 2 * once(each)


def once(each: FieldDescriptor) -> bytes:
    if each.type in (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES):
        return field(each.number, b"a")
    if each.type == FieldDescriptor.TYPE_MESSAGE:
        return field(each.number, b"")
    if each.type == FieldDescriptor.TYPE_FIXED64:
        return varint(each.number << 3 | 1) + b"12345678"
    return varint(each.number << 3) + b"\x01"


ADMIN: list[tuple[str, str, Make]] = [
    *topics(),
    *groups(),
    *unfinished(),
    *messages(),
    *transactions(),
    *nodes(),
    *operations(),
    *joining(),
]
ANY: list[tuple[str, str, Make]] = list(malformed_requests())

"""Fuzz targets for client requests."""

from base64 import urlsafe_b64decode
from collections.abc import Callable
from contextlib import suppress
from functools import cache

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError as ProtobufDecodeError
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from msgspec import msgpack

from tallymq.proto import admin_pb2, broker_pb2, frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.batches import check_frame, describe_batch, hashes_of_keys
from tallymq.proto.broker_logic.database_relations import Database
from tallymq.proto.broker_logic.decoding import batches_of
from tallymq.proto.broker_logic.group_claims import Claim, GroupClaims, _Token
from tallymq.proto.broker_logic.layout import _priorities_of
from tallymq.proto.broker_logic.model import Handle
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple import layouts
from tallymq.service.core.simple.tokens import CHECKSUM_BYTES, Tokens
from tallymq.service.fronts.grpc import fields


def read_batches(data: bytes) -> None:
    """Decode a publish frame, with and without record validation."""
    try:
        request = frames_pb2.PublishRequest.FromString(data)
    except ProtobufDecodeError:
        return
    for validate in (True, False):
        try:
            batches = batches_of(request.batches)
            check_frame(batches, validate)
        except Refused:
            continue
        for batch in batches:
            records = batch.records
            with suppress(Refused):
                assert len(hashes_of_keys(batch.topic, records)) == len(batch.record_lengths)
            with suppress(Refused):
                assert len(_priorities_of(records)) == len(batch.record_lengths)
            assert describe_batch(batch, batch.queue, 4).count == len(batch.record_lengths)
            if validate:
                typed = messaging_pb2.RecordBatch.FromString(records)
                assert [record.ByteSize() for record in typed.records] <= list(batch.record_lengths)


def batch_seeds() -> list[bytes]:
    """A plain frame, one whose records have keys, and one that uses every field."""
    plain = messaging_pb2.Record(body=b"hello")
    rich = messaging_pb2.Record(
        key=b"k",
        tag="transfer",
        keys=["one", "two"],
        headers=[messaging_pb2.Header(name="content-type", value=b"text")],
        body=b"x" * 200,
        priority=3,
        born_time_ms=1_700_000_000_000,
        compression=messaging_pb2.COMPRESSION_LZ4,
        plain_bytes=4_000,
    )
    seeds = []
    for records in ([plain], [rich], [plain, rich]):
        header = messaging_pb2.BatchHeader(
            topic="orders",
            queue=1,
            queue_count=4,
            record_lengths=[record.ByteSize() for record in records],
            delivery_times_ms=[0] * len(records),
        )
        batch = messaging_pb2.Batch(header=header, records=messaging_pb2.RecordBatch(records=records))
        seeds.append(messaging_pb2.PublishRequest(producer_group="bank", batches=[batch]).SerializeToString())
    return seeds


def read_tokens(data: bytes) -> None:
    """Read a transaction id and a receipt, as given and with a valid checksum."""
    tokens = Tokens("cluster")
    for token in (data.decode(errors="replace"), tokens._seal(data)):
        with suppress(Refused):
            tokens.transaction(token)
        with suppress(Refused):
            tokens.lease(token, "receipt")


def token_seeds() -> list[bytes]:
    """A transaction id and a receipt, and the content of each."""
    tokens = Tokens("cluster")
    made = tokens.transaction_id("bank", Handle(1, 2, 3, 4, 5, 6)), tokens.receipt("readers", "orders", 1, 2, 3)
    return [seed for token in made for seed in (token.encode(), urlsafe_b64decode(token + "==")[:-CHECKSUM_BYTES])]


def read_claim_token(data: bytes) -> None:
    """Answer a ClaimGroup call with this token. The reply's token must be accepted in turn."""
    claims = GroupClaims(lambda _: None)

    def call(token: bytes) -> bytes:
        claim = Claim(Database("postgresql", "copy", "1" * 32), token=token)
        return claims.open("bank", "transfers", claim, 1_000, lambda: None).answer(1_000, has_timed_out=False).token

    try:
        token = call(data)
    except Refused:
        return
    call(token)


def claim_token_seeds() -> list[bytes]:
    """A token with every field."""
    senior = Database("postgresql", "bank", "2" * 32)
    return [msgpack.encode(_Token(epoch=1, round=2, problem_crc=3, rank_ms=4, senior=senior))]


def read_layout(data: bytes) -> None:
    """Read a message's layout. One that is accepted names the topic that the caller is authorized for."""
    text = data.decode(errors="replace")
    topic = layouts.topic_of_layout(text)
    with suppress(Refused):
        assert layouts._decode(topic, text).topic == topic


def layout_seeds() -> list[bytes]:
    """A layout without avoided shards, and one with two."""
    return [b"clicks:17:12", b"acme/clicks:17:12:3:5"]


@cache
def _requests() -> list[tuple[type[Message], Callable[..., int]]]:
    """Return every request type, with the function that counts its single-item packed lists."""
    frames: dict[str, tuple[type[Message], Callable[..., int]]] = {
        "Publish": (frames_pb2.PublishRequest, fields.singles_of_frame),
        "Prepare": (frames_pb2.PrepareRequest, fields.singles_of_frame),
        "Produce": (frames_pb2.ProduceRequest, fields.singles_of_produce),
    }
    services = messaging_pb2.DESCRIPTOR.services_by_name["Messaging"], admin_pb2.DESCRIPTOR.services_by_name["Admin"]
    methods = [method for service in services for method in service.methods]
    simple = broker_pb2.DESCRIPTOR.services_by_name["Broker"].methods
    native = [frames.get(one.name) or (GetMessageClass(one.input_type), fields.no_singles) for one in methods]
    return native + [(GetMessageClass(one.input_type), fields.no_singles) for one in simple]


def read_request(data: bytes) -> None:
    """Decode a request whose type the first byte selects. It must be rejected or round-trip."""
    kind, singles = _requests()[data[0] % len(_requests()) if data else 0]
    try:
        request = fields.decode(kind, data[1:], singles)
    except Refused:
        return
    assert fields.decode(kind, request.SerializeToString(), singles) == request


def request_seeds() -> list[bytes]:
    """One of each kind, with every field."""
    return [bytes([place]) + _filled(kind()).SerializeToString() for place, (kind, _) in enumerate(_requests())]


def _filled(message: Message) -> Message:
    """Set every field of a message. Within a oneof, the last field wins."""
    simple = {FieldDescriptor.CPPTYPE_STRING: "orders", FieldDescriptor.CPPTYPE_BOOL: True}
    for field in message.DESCRIPTOR.fields:
        place = getattr(message, field.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            place["name"] = "value"
            continue
        if field.message_type is not None:
            _filled(place.add() if field.is_repeated else place)
            continue
        value = b"\x05" if field.type == FieldDescriptor.TYPE_BYTES else simple.get(field.cpp_type, 1)
        if field.is_repeated:
            place.append(value)
        else:
            setattr(message, field.name, value)
    return message

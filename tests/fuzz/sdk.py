"""Fuzz targets for what the SDK decodes: other programs' messages, backup manifests and database URLs."""

import hashlib
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from uuid import UUID

import msgspec
import pydantic
from google.protobuf.message import DecodeError as ProtobufDecodeError

from tallymq._base.compression import compress, plain_body
from tallymq._consume.received import message_of
from tallymq._db import urls
from tallymq._shared.backup import manifest
from tallymq._sink.fields import Field, document_of
from tallymq.celery import payloads
from tallymq.exceptions import ConfigurationError, DecodeError
from tallymq.proto.headers import DERIVED_HEADER, RELAYED_HEADER, REPAIR_HEADER, derived_value
from tallymq.proto.messaging_pb2 import Delivery, Header, Record
from tallymq.sagas.protocol import Command, Phase, command_of, reply_of
from tallymq.types import Reject

DELIVERY = Delivery(topic="orders", instance=1, visible_time_ms=1)
STEP = "0" * 46


@dataclass
class Line:
    price: Decimal
    at: datetime
    ids: dict[int, UUID]
    wait: timedelta


class Order(pydantic.BaseModel):
    lines: list[Line]


def read_record(data: bytes) -> None:
    """Turn any record into a message, decompress its body, and read its headers as a saga's command."""
    try:
        record = Record.FromString(data)
    except ProtobufDecodeError:
        return
    message = message_of(DELIVERY, 0, record)
    with suppress(DecodeError):
        assert len(plain_body(record)) == (record.plain_bytes if record.compression else len(record.body))
    with suppress(Reject):
        command_of(message)


def record_seeds() -> list[bytes]:
    records = [Record(key=b"k", tag="paid", body=b"text " * 300, born_time_ms=1 << 60) for _ in range(2)]
    for record, name in zip(records, ("zstd", "lz4"), strict=True):
        compress(record, name)
    for headers in (
        Command("transfer", "7", STEP, Phase.ACTION, "clerks", "orders", "bank.replies", [{"a": 1}]).headers(),
        {DERIVED_HEADER: derived_value("a" * 32, "orders", Record()), REPAIR_HEADER: "17", RELAYED_HEADER: "b" * 32},
    ):
        encoded = [Header(name=name, value=value.encode()) for name, value in headers.items()]
        records.append(Record(headers=encoded))
    return [record.SerializeToString() for record in records]


def read_body(data: bytes) -> None:
    """Read a body as a handler, a saga and a sink do."""
    message = message_of(DELIVERY, 0, Record(body=data))
    with suppress(DecodeError):
        message.json()
    for target in (str, Order, dict[str, list[Line]]):
        with suppress(DecodeError):
            message.as_(target)
    with suppress(Reject):
        reply_of(message)
    with suppress(Reject):
        Field.parse("lines.0.price").read(message, document_of(message))


def body_seeds() -> list[bytes]:
    line = {"price": 1.5e30, "at": "2026-01-02T03:04:05+01:00", "ids": {1: UUID(int=7)}, "wait": "P1DT2.5S"}
    reply = {"step": STEP, "phase": "action", "outcome": "done", "detail": [1]}
    return [*map(msgspec.json.encode, ({"lines": [line]}, reply)), b"[" * 2_000]


def read_task(data: bytes) -> None:
    """A task that can be decoded can also be sent again."""
    try:
        payload = payloads.decode(data)
    except DecodeError:
        return
    payloads.has_expired(payload)
    assert payloads.decode(payloads.encode(payload))["body"] == payload["body"]


def task_seeds() -> list[bytes]:
    properties = {"delivery_info": {"exchange": "", "routing_key": "q"}, payloads.STORED_IN: [], payloads.EXPIRES: 1.5}
    headers = {"id": UUID(int=7), "price": Decimal(1), "eta": datetime.fromisoformat("2026-01-02T03:04Z"), "b": b"\xff"}
    return [payloads.encode({"body": body, "headers": headers, "properties": properties}) for body in ("[]", b"\xff")]


def read_manifest(data: bytes) -> None:
    """Read a manifest, as given and with a valid checksum."""
    sealed = b'{"format":1,"sha256":"%s","backup":%s}' % (hashlib.sha256(data).hexdigest().encode(), data)
    for content in (data, sealed):
        with suppress(manifest.BackupError):
            assert manifest.decode_manifest(content, manifest.id_at(1)).size_bytes >= 0


def manifest_seeds() -> list[bytes]:
    shard = manifest.ShardBackup(1, 1, 1, 10, [manifest.Chunk("a" * 64, 1)], [manifest.BodyChunk("b" * 64, 1, 1, "f")])
    backup = manifest.Manifest("cluster", "0.3.0", 1, [shard])
    return [manifest.encode_manifest(backup), msgspec.json.encode(backup)]


def read_url(data: bytes) -> None:
    with suppress(ConfigurationError):
        urls.parse(data.decode(errors="replace"))


def url_seeds() -> list[bytes]:
    return [
        b"postgresql://user:p%40ss@[::1]:5432,db.example/bank?sslmode=require&schema=a",
        b"jdbc:postgresql://db.example/bank?ssl=true&currentSchema=a&connectTimeout=5",
        b"mysql+pymysql://user:p/w@db.example:3306/bank?charset=utf8mb4",
        b"sqlite:///bank.db?timeout=5",
        b"host=db.example password='a \\' b'",
    ]

"""How a message is shown: the same shape for `message get`, `tail` and `consume`."""

import base64
from datetime import datetime

from tallymq._base.compression import NAMES, plain_body
from tallymq._base.formats import plain_text, time_text
from tallymq._base.records import message_id
from tallymq.admin import DeadLetterPosition, Transaction
from tallymq.admin._reading import read
from tallymq.cli.printer import Item, item_of
from tallymq.cli.transaction import transaction_item
from tallymq.exceptions import DecodeError
from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2 as messaging
from tallymq.types import Message

_COMPRESSIONS = {messaging.COMPRESSION_NONE: "none", **NAMES}


def bytes_text(content: bytes) -> str | None:
    """Return the bytes as text, or None where they are not UTF-8."""
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError:
        return None


def record_item(record: messaging.Record) -> Item:
    """Return a record as `-o json` prints it: bytes in base64, and as text too where they are UTF-8.

    The body's text is what was published, its bytes are what is stored.
    """
    plain = record.compression == messaging.COMPRESSION_NONE
    return {
        "key": bytes_text(record.key),
        "key_base64": base64.b64encode(record.key).decode("ascii"),
        "tag": record.tag,
        "search_keys": list(record.keys),
        "headers": [
            {
                "name": header.name,
                "value": bytes_text(header.value),
                "value_base64": base64.b64encode(header.value).decode("ascii"),
            }
            for header in record.headers
        ],
        "priority": record.priority,
        "born_time": time_text(record.born_time_ms),
        "compression": _COMPRESSIONS.get(record.compression, "unknown"),
        "plain_bytes": record.plain_bytes if not plain else len(record.body),
        "body": _body_text(record),
        "body_base64": base64.b64encode(record.body).decode("ascii"),
    }


def _body_text(record: messaging.Record) -> str | None:
    try:
        return bytes_text(plain_body(record))
    except DecodeError:
        return None


def delivery_items(delivery: messaging.Delivery) -> list[Item]:
    """Return the messages of a delivery as `-o json` prints them, in order."""
    items: list[Item] = []
    for place, record in enumerate(delivery.records.records):
        position = delivery.positions[place] if delivery.positions else delivery.first_position + place
        items.append(
            {
                "message_id": message_id(delivery.instance, delivery.sequence, position),
                "topic": delivery.topic,
                "queue": delivery.queue,
                "offset": delivery.first_offset + place,
                "visible_time": time_text(delivery.visible_time_ms),
                **record_item(record),
            }
        )
    return items


def stored_item(identity: bytes, reply: admin.GetMessageReply) -> Item:
    """Return a message in any state as `-o json` prints it."""
    transaction = transaction_item(read(Transaction, reply.transaction)) if reply.HasField("transaction") else None
    return {
        "message_id": identity.hex(),
        "state": transaction["state"] if transaction else "published",
        "topic": reply.topic,
        "queue": reply.queue,
        "transaction": transaction,
        **(record_item(reply.record) if reply.HasField("record") else dict.fromkeys(record_item(messaging.Record()))),
    }


def letter_item(letter: admin.DeadLetter) -> Item:
    """Return a dead letter with its record as `-o json` prints it."""
    position = item_of(read(DeadLetterPosition, letter))
    return {"message_id": letter.message_id.hex(), **position, **record_item(letter.record)}


def message_item(message: Message) -> Item:
    """Return a message that the SDK has delivered, and thus decompressed, as `-o json` prints it."""
    record = messaging.Record(
        key=message.key_bytes,
        tag=message.tag,
        keys=message.keys,
        headers=[messaging.Header(name=name, value=value) for name, value in message.headers.items()],
        body=message.body,
        priority=message.priority,
        born_time_ms=_unix_ms(message.born_time),
    )
    return {
        "message_id": message.id,
        "topic": message.topic,
        "queue": message.queue,
        "offset": message.offset,
        "attempt": message.attempt,
        "visible_time": time_text(_unix_ms(message.visible_time)),
        **record_item(record),
    }


def _unix_ms(moment: datetime | None) -> int:
    return round(moment.timestamp() * 1000) if moment else 0


def show_body(item: Item) -> str:
    """Return the body for people: the text, or how many bytes it is where it is not text."""
    body = item["body"]
    if isinstance(body, str):
        return plain_text(body)
    stored = base64.b64decode(str(item["body_base64"]))
    if item["compression"] == "none":
        return show_plain_body(stored)
    return f"<{len(stored)} bytes, compressed with {item['compression']}>"


def show_plain_body(body: bytes) -> str:
    """Like `show_body`, for a body that is not compressed."""
    text = bytes_text(body)
    return f"<{len(body)} bytes, not text>" if text is None else plain_text(text)


def show_headers(value: object) -> str:
    """Return headers for people, as the command line takes them."""
    if not isinstance(value, list) or not value:
        return "-"
    parts = (f"{header['name']}={'<not text>' if header['value'] is None else header['value']}" for header in value)
    return plain_text(", ".join(parts))

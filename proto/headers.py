"""The record headers that the SDK adds for its own use. Consumers do not see them as headers."""

from __future__ import annotations

import hashlib
import re

import xxhash

from tallymq.proto import messaging_pb2

PG_XACT_HEADER = "tallymq-pg-xact"
"""The header that identifies the PostgreSQL transaction for checks by pg_xact_status. Hidden from consumers."""
RELAYED_HEADER = "tallymq-outbox"
"""The header of a half message that comes from the outbox or may fall back to it. Only its marker row decides it.

For a message that waited in an outbox, the value is a 32-digit id by which an inbox detects a duplicate. The last 16
digits are a hash of the content, because services that propagate headers, as for tracing, copy it to other messages.
"""
RESERVED_HEADERS = frozenset((PG_XACT_HEADER, RELAYED_HEADER))
INBOX_PRUNED = "inbox pruned"
"""Begins the reason of a dead letter that may have been applied already. A redrive takes it only if asked by name."""
_NUMBER = re.compile(r"[0-9a-f]{32}")


def header_of(record: messaging_pb2.Record, name: str) -> str:
    """Return the last value of a header as text, or an empty string."""
    found = [header.value.decode("utf-8", "replace") for header in record.headers if header.name == name]
    return found[-1] if found else ""


def content_hash(topic: str, record: messaging_pb2.Record) -> str:
    """Return the last 16 digits of a message's outbox id."""
    found = xxhash.xxh64(topic.encode() + b"\0" + record.key + b"\0")
    found.update(record.body)
    return found.hexdigest()


def outbox_id(topic: str, record: messaging_pb2.Record) -> str:
    """Return the message's outbox id. Empty if it has none, or if the header was copied from another message."""
    found = header_of(record, RELAYED_HEADER)
    return found if _NUMBER.fullmatch(found) and found[16:] == content_hash(topic, record) else ""


def inbox_id(identifier: str, replay_epoch: int) -> str:
    """Return the key of the inbox row for a message id or an outbox id. In a replay epoch, it is a new one."""
    if not replay_epoch or not identifier:
        return identifier
    return hashlib.sha256(f"{identifier}:{replay_epoch}".encode()).hexdigest()[:32]

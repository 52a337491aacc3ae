"""The record headers that the SDK adds for its own use. Consumers do not see them as headers."""

import hashlib
import re
from typing import Protocol

import xxhash

from tallymq.proto import messaging_pb2

PG_XACT_HEADER = "tallymq-pg-xact"
"""The header that identifies the PostgreSQL transaction for checks by pg_xact_status. Hidden from consumers."""
RELAYED_HEADER = "tallymq-outbox"
"""The header of a half message that comes from the outbox or may fall back to it. Only its marker row decides it.

For a message that waited in an outbox, the value is a 32-digit id by which an inbox detects a duplicate. The last 16
digits are a hash of the content, because services that propagate headers, as for tracing, copy it to other messages.
"""
DERIVED_HEADER = "tallymq-derived"
"""The header of a message that a handler has published: 32 digits that stay the same if the handler runs again, and 16
that bind them to this record, so that a copied header does not count.
"""
REPAIR_HEADER = "tallymq-repair"
"""Beside DERIVED_HEADER, if the handler ran for a repair: the earliest time of a first copy, in Unix milliseconds."""
RESERVED_HEADERS = frozenset((PG_XACT_HEADER, RELAYED_HEADER, DERIVED_HEADER, REPAIR_HEADER))
KEYS_HEADER = "tallymq-keys"
PRIORITY_HEADER = "tallymq-priority"
"""In the headers of a relay's source row, these carry the two fields that have no column. No record has them."""
INBOX_TASK_HEADER = "tallymq_inbox"
"""Among Celery's own headers, which are in the body: the name of a task that was sent as an `InboxTask`."""
INBOX_PRUNED = "inbox pruned"
"""Begins the reason of a dead letter that may have been applied already. A redrive takes it only if asked by name."""
REPAIR_HELD = "repair held"
"""The same for a message whose handler would send something twice. The state machine knows this text too."""
REJECTED_BEFORE = "rejected before"
"""Begins the reason of a dead letter that has returned. The topic may not show what has overtaken it."""
SKIPPED_BEFORE = "skipped before"
"""The same for a message that has returned from before its group's skip horizon."""
UNRECORDED = " (not recorded in the inbox)"
"""Ends the reason of a dead letter that has no dead-letter rows. The state machine knows this text too."""
UNREAD_FILTER_MARK = "unread"
"""What a consumer states in place of its filter mark until it has read that from its inbox."""
BEFORE_ANY_HORIZON_MS = 1
"""The returning time of a message that an earlier filter may have excluded, and the least horizon of its delivery."""
_NUMBER = re.compile(r"[0-9a-f]{32}")


class _Times(Protocol):
    """The times of a delivery."""

    @property
    def visible_time_ms(self) -> int: ...
    @property
    def inherited_time_ms(self) -> int: ...
    @property
    def skip_horizon_time_ms(self) -> int: ...
    @property
    def skip_horizon_source(self) -> int: ...
    @property
    def replay_epoch(self) -> int: ...
    @property
    def is_rerun(self) -> bool: ...
    @property
    def filter_horizon_time_ms(self) -> int: ...


def header_of(record: messaging_pb2.Record, name: str) -> str:
    """Return the last value of a header as text, or an empty string."""
    found = [header.value.decode("utf-8", "replace") for header in record.headers if header.name == name]
    return found[-1] if found else ""


def content_hash(topic: str, record: messaging_pb2.Record) -> str:
    """Return the last 16 digits of a message's outbox id."""
    found = xxhash.xxh64(topic.encode() + b"\0" + record.key + b"\0")
    found.update(record.body)
    return found.hexdigest()


def derived_value(identity: str, topic: str, record: messaging_pb2.Record) -> str:
    """Return the value of DERIVED_HEADER. The time tells a message from an equal one that its consumer publishes."""
    return identity + xxhash.xxh64_hexdigest(f"{content_hash(topic, record)} {record.born_time_ms}".encode())


def derived_id(topic: str, record: messaging_pb2.Record) -> str:
    """Return the id that a handler gave the message, or an empty string."""
    found = header_of(record, DERIVED_HEADER)
    return found[:32] if _NUMBER.match(found) and found == derived_value(found[:32], topic, record) else ""


def repair_time_ms(topic: str, record: messaging_pb2.Record) -> int:
    """Return the value of REPAIR_HEADER, or 0 if there is none, or only another message's header."""
    found = header_of(record, REPAIR_HEADER)[:18]
    return int(found) if found.isdecimal() and derived_id(topic, record) else 0


def first_copy_time_ms(topic: str, record: messaging_pb2.Record) -> int:
    """Return the time of a first copy if the record says that it is or may be a copy, and otherwise 0."""
    return repair_time_ms(topic, record) or record.first_copy_time_ms


def returning_time_ms(delivery: _Times, record: messaging_pb2.Record, first_copy_ms: int) -> int:
    """Return the time by which a skip horizon judges a key-ordered message that was not redriven, or 0 if none does."""
    if delivery.replay_epoch or record.resent_by_hand:
        return 0
    # The cluster knows what the group has skipped of the messages before its own horizon, and still delivers this one.
    is_wanted = delivery.visible_time_ms <= delivery.skip_horizon_time_ms
    time_ms = first_copy_ms or (delivery.visible_time_ms if delivery.inherited_time_ms and not is_wanted else 0)
    return BEFORE_ANY_HORIZON_MS if 0 < time_ms <= delivery.filter_horizon_time_ms else time_ms


def may_be_lost(delivery: _Times, record: messaging_pb2.Record) -> bool:
    """Return whether a shipper has resent the record, so that the horizons of the delivery's source do not apply."""
    may_be_filtered = record.first_copy_time_ms <= delivery.filter_horizon_time_ms
    return bool(delivery.skip_horizon_source and record.may_be_lost and not may_be_filtered)


def rerun_time_ms(delivery: _Times, record: messaging_pb2.Record) -> int:
    """Return the earliest time of a first run, if a handler may have run in commits that its database has lost.

    That holds for a message that the group had before a reset, and for a copy from an outbox that has lost commits: the
    two may share a database. A resend mostly brings what the cluster lost before any handler got it. A handler's
    message does not pass its time on, or a job that schedules itself would seem a copy for ever.
    """
    is_from_outbox = record.first_copy_time_ms and not record.may_be_lost and not header_of(record, DERIVED_HEADER)
    from_sender_ms = record.first_copy_time_ms if is_from_outbox else 0
    return from_sender_ms or (delivery.visible_time_ms if delivery.is_rerun else 0)


def outbox_id(topic: str, record: messaging_pb2.Record) -> str:
    """Return the derived id or else the outbox's. Empty if there is none, or only another message's header."""
    if derived := derived_id(topic, record):
        return derived
    found = header_of(record, RELAYED_HEADER)
    return found if _NUMBER.fullmatch(found) and found[16:] == content_hash(topic, record) else ""


def inbox_id(identifier: str, replay_epoch: int) -> str:
    """Return the key of the inbox row for a message id or an outbox id. In a replay epoch, it is a new one."""
    if not replay_epoch or not identifier:
        return identifier
    return hashlib.sha256(f"{identifier}:{replay_epoch}".encode()).hexdigest()[:32]


def is_reapplied(replay_epoch: int, visible_time_ms: int, *, is_redriven: bool) -> bool:
    """Return whether a reset with `reapply` has caused a delivery. Its handler then runs as for a repair.

    An epoch is the time of its reset. A later redrive keeps the epoch, but is how an operator releases a held message.
    """
    return replay_epoch > (visible_time_ms if is_redriven else 0)

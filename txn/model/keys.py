"""The key layout of a shard: a one-letter prefix, then fixed-width big-endian parts, so keys sort numerically.

A name appears only at the end of a key or after its length, so no name is a prefix of another name's range. A
`queue_id` (12 bytes) identifies a queue of a topic, and a `cursor_id` (20 bytes) a group on that queue.

Other modules take keys apart only with the slices and functions of this one. They resume a scan at `key + b"\\0"`,
which is the smallest key after `key`.
"""

import struct
from enum import IntEnum
from functools import lru_cache

_QUEUE_ID = struct.Struct(">QI")
_CURSOR_ID = struct.Struct(">QIQ")
_HALF = struct.Struct(">QI")
_DUE = struct.Struct(">Q")
_DECISION = struct.Struct(">QII")
_DELAYED = struct.Struct(">QQI")
_TIMER = struct.Struct(">QB")
_WAITING = struct.Struct(">QQ")
_HOLD = struct.Struct(">QQII")
_SHARD = struct.Struct(">I")
_UNDELIVERED = struct.Struct(">IQIQI")

NUMBER_MAX = (1 << 64) - 1
"""The largest number that fits an eight-byte key part."""

NUMBER_BYTES = 8
"""The width of an offset, a time, a key hash, a topic id or a group number."""
MESSAGE_ID_BYTES = 16
"""A message id is its frame's instance and sequence, and then four bytes for the message's position in the frame."""

# These parts are slices and not functions, because the hot path would pay for each call.
PREFIX = slice(1)
AFTER_PREFIX = slice(1, None)
"""A name in the key of a topic, a group or a node, and the `cursor_id` in the key of a cursor."""
KEY_QUEUE_ID = slice(1, 1 + _QUEUE_ID.size)
KEY_CURSOR_ID = slice(1, 1 + _CURSOR_ID.size)
"""These two follow the prefix, in the keys that belong to a queue or to a group on a queue."""
AFTER_QUEUE_ID = slice(1 + _QUEUE_ID.size, None)
BEFORE_OFFSET = slice(-NUMBER_BYTES)
"""All but the offset that ends the key of a queue entry, an in-flight range, dead letters or a key lock."""
QUEUE_ID = slice(_QUEUE_ID.size)
"""The start of a `cursor_id`, and of the target of a DELAYED or HOLD_QUEUE timer."""
CURSOR_ID = slice(_CURSOR_ID.size)
"""The start of the target of an IN_FLIGHT timer."""
MESSAGE_FRAME = slice(_HALF.size)
MESSAGE_POSITION = slice(_HALF.size, None)
"""The two parts of a message id. The messages of a frame share the first."""

_LAST = b"\xff" * 64

COUNTS = b"Z"
TOPICS = b"T"
GROUPS = b"G"
FORGOTTEN = b"k"
"""A single key: the index of the metadata shard up to which deleted groups need no tombstone here."""
QUEUES = b"Q"
ENTRIES = b"E"
DELAYED = b"Y"
DELAYED_IDS = b"y"
DELAYED_UNINDEXED = b"u"
"""A single key that exists while messages from before state machine version 11 are being added to `DELAYED_IDS`."""
PURGED_IDS = b"K"
PURGED_BY_QUEUE = b"v"
"""`messages.purged_ids` lays out the keys of these two."""
CURSORS = b"C"
HOLDERS = b"x"
KEPT_EPOCHS = b"0"
"""The replay epochs of groups that have left a topic. Every letter is taken."""
IN_FLIGHT = b"P"
WAITING = b"V"
DEAD_LETTERS = b"D"
FRAMES = b"F"
HALVES = b"H"
TIMES = b"W"
DECISIONS = b"R"
BODIES = b"B"
IN_DOUBT = b"U"
CHECKS = b"J"
UNANSWERED = b"A"
TIMERS = b"X"
NODES = b"N"
OPERATIONS = b"O"
NEWEST_OPERATION = b"L"
LAYOUT = b"nl"
ADDED_SHARDS = b"ns"
HOLD_QUEUES = b"I"
HELD = b"S"
KEY_LOCKS = b"M"
KEY_HASHES = b"h"
COORDINATORS = b"c"
UNDELIVERED = b"d"
INQUIRIES = b"i"
FENCES = b"f"
SOURCES = b"j"
MIRROR_POSITIONS = b"o"
MIRRORS = b"om"
"""No key under `MIRROR_POSITIONS` has this prefix, because a topic id's first byte is never that high."""
MQTT = b"m"
"""Sessions and retained messages. `mqtt.layout` lays out their keys."""
REQUESTS = b"q"
QUOTAS = b"t"
QUOTA_SUMMARY = b"s"
DEFAULT_QUOTAS = b"sd"
WEBHOOK_SUMMARY = b"w"
WEBHOOKS = b"wh"
RESET_LOGS = b"g"
PENDING_RESETS = b"p"
ACCESS = b"a"
"""A single key: the authorization mode and the revision of the access state."""
USERS = b"au"
KEY_IDS = b"ak"
DELETIONS = b"ad"
"""The names of deleted users and tenants. `metadata.deletions` lays out their keys."""
AUDIT = b"l"
"""The audit log. `metadata.audit` lays out its keys."""
EPOCH = b"e"
"""A single key: the cluster epoch, once there has been a restore or a recovery."""
RESTORED_REVOCATIONS = b"er"
COUNTING = b"b"
"""A single key, from the first CountUsage on: how far the shard has counted what it stores."""
QUEUE_USAGE = b"bq"
SESSION_USAGE = b"bs"
BATCH_USAGE = b"bb"
REMAINDER_USAGE = b"bp"
REMEMBERED_USAGE = b"br"
GROUP_NAME_USAGE = b"bg"
CLOCK = b"z"
"""A single key, which exists once the shard's time has stepped: the ClockState."""
MACHINE_VERSION = b"r"
"""A single key: the state machine version that all members support."""

SEARCHED = frozenset(TIMERS + CHECKS + HALVES + IN_DOUBT + UNANSWERED + UNDELIVERED + INQUIRIES + BODIES).union(
    IN_FLIGHT + WAITING + DEAD_LETTERS + KEY_LOCKS + HOLD_QUEUES + MQTT
)
"""The prefixes of short-lived keys that are read by range scans, which therefore run into many tombstones."""


class Timer(IntEnum):
    """The kind of a timer."""

    IN_FLIGHT = 1
    DELAYED = 2
    HALF = 3
    FRAME = 4
    HOLD_QUEUE = 5
    FENCE = 6
    FORGET_DELAYED_IDS = 7
    INDEX_DELAYED = 8
    RESET = 9
    POSTPONED = 10
    RESCHEDULE = 11
    FORGET_PURGED_IDS = 12
    ENTRY_FRAMES = 13


def end_of(prefix: bytes) -> bytes:
    """Return an upper bound for all keys that start with `prefix`.

    No key continues with 64 bytes of 0xff: names are UTF-8, which never contains that byte, and numbers are shorter.
    """
    return prefix + _LAST


def offsets_end(key: bytes) -> bytes:
    """Return an upper bound for the keys that differ from `key` only in the offset at their end."""
    return key[BEFORE_OFFSET] + _LAST


def section_end(key: bytes) -> bytes:
    """Return the end of the section that contains `key`, or b"" if its prefix has no sections.

    Checks have a section per producer group and principal, and cross-shard keys one per remote shard. Queries enumerate
    these sections.
    """
    if key[PREFIX] == CHECKS:
        name_bytes = int.from_bytes(key[1:5], "big")
        return end_of(key[: 5 + name_bytes])
    return end_of(key[:5]) if key[PREFIX] in (UNDELIVERED, INQUIRIES) else b""


def topic_key(name: str) -> bytes:
    """Return the key of a topic in the metadata shard."""
    return TOPICS + name.encode()


def group_key(name: str) -> bytes:
    """Return the key of a consumer group."""
    return GROUPS + name.encode()


def group_names_key(tenant: str) -> bytes:
    """Return the key that counts the bytes of a tenant's group names, in the metadata shard."""
    return GROUP_NAME_USAGE + tenant.encode()


def quota_key(subject: str) -> bytes:
    """Return the key of a tenant's or user's quotas in the metadata shard."""
    return QUOTAS + subject.encode()


def default_quota_key(kind: str) -> bytes:
    """Return the key of the quotas that each new "tenant" or "user" gets."""
    return DEFAULT_QUOTAS + kind.encode()


def mirror_key(name: str) -> bytes:
    """Return the key of a mirror in the metadata shard."""
    return MIRRORS + name.encode()


def mirror_position_key(topic_id: int, queue: int, site: str) -> bytes:
    """Return the key of the position up to which a queue has the messages of another site."""
    return MIRROR_POSITIONS + queue_id_of(topic_id, queue) + site.encode()


def source_key(topic_id: int, queue: int, source: bytes) -> bytes:
    """Return the key of what a source has shipped to a topic, given the topic's first queue on the shard."""
    return SOURCES + queue_id_of(topic_id, queue) + source


def webhook_key(identifier: str) -> bytes:
    """Return the key of a webhook in the metadata shard."""
    return WEBHOOKS + identifier.encode()


def reset_log_key(group: str) -> bytes:
    """Return the key of a group's reset log in the metadata shard."""
    return RESET_LOGS + group.encode()


def pending_reset_key(group: str, topic: str) -> bytes:
    """Return the key of a reset that some shard has yet to carry out. A name cannot contain a zero byte."""
    return PENDING_RESETS + f"{group}\0{topic}".encode()


def holder_key(topic: str, group: str) -> bytes:
    """Return the key that marks a group as created for a topic. A name cannot contain a zero byte."""
    return HOLDERS + f"{topic}\0{group}".encode()


def node_key(name: str) -> bytes:
    """Return the key of a node in the metadata shard."""
    return NODES + name.encode()


def user_key(name: str) -> bytes:
    """Return the key of a principal's access keys and grants in the metadata shard."""
    return USERS + name.encode()


def key_id_key(key_id: str) -> bytes:
    """Return the key that marks an access key's ID as taken."""
    return KEY_IDS + key_id.encode()


def operation_key(operation: int) -> bytes:
    """Return the key of a node operation, which is numbered by the index of the entry that began it."""
    return OPERATIONS + _DUE.pack(operation)


@lru_cache(maxsize=4096)
def queue_key(topic: str, queue: int) -> bytes:
    """Return the key of a queue that this shard owns."""
    name = topic.encode()
    return b"%b%b%b%b" % (QUEUES, len(name).to_bytes(4, "big"), name, queue.to_bytes(4, "big"))


def queue_name(key: bytes) -> tuple[str, int]:
    """Return the topic and queue number of a queue key."""
    return key[5:-4].decode(), int.from_bytes(key[-4:], "big")


def queues_end(key: bytes) -> bytes:
    """Return an upper bound for the queue keys of the same topic as this one."""
    return key[:-4] + _LAST


def queue_id_of(topic_id: int, queue: int) -> bytes:
    """Return the key part that identifies a queue."""
    return _QUEUE_ID.pack(topic_id, queue)


def cursor_id_of(topic_id: int, queue: int, group_number: int) -> bytes:
    """Return the key part that identifies a group on a queue."""
    return _CURSOR_ID.pack(topic_id, queue, group_number)


def entry_key(queue_id: bytes, last_offset: int) -> bytes:
    """Return the key of a queue entry. It uses the last offset, so a seek to any offset finds its entry."""
    return ENTRIES + queue_id + _DUE.pack(last_offset)


def delayed_key(queue_id: bytes, due_ms: int, index: int, batch: int) -> bytes:
    """Return the key of the records of one batch that share a delivery time."""
    return DELAYED + queue_id + _DELAYED.pack(due_ms, index, batch)


def delayed_due_ms(key: bytes) -> int:
    """Return the delivery time of a key from `delayed_key`."""
    due_ms: int = _DUE.unpack_from(key, AFTER_QUEUE_ID.start)[0]
    return due_ms


def hold_key(queue_id: bytes, key_hash: int, index: int, batch: int, record: int) -> bytes:
    """Return the key of a message in its key's hold queue, which is sorted in storage order."""
    return HOLD_QUEUES + queue_id + _HOLD.pack(key_hash, index, batch, record)


def hold_prefix(queue_id: bytes, key_hash: int) -> bytes:
    """Return the prefix of one key's hold queue."""
    return HOLD_QUEUES + queue_id + _DUE.pack(key_hash)


def hold_target(target: bytes) -> tuple[bytes, int]:
    """Return the `queue_id` and the key hash in the target of a HOLD_QUEUE timer."""
    return target[QUEUE_ID], number_at(target, _QUEUE_ID.size)


def hold_message(key: bytes) -> tuple[int, int, int]:
    """Return the index, batch and record of a hold queue key."""
    _, index, batch, record = _HOLD.unpack(key[AFTER_QUEUE_ID])
    return index, batch, record


def held_key(queue_id: bytes, index: int, batch: int) -> bytes:
    """Return the key of the decided records of one batch that wait in hold queues."""
    return HELD + queue_id + _HALF.pack(index, batch)


def key_hashes_key(index: int, batch: int) -> bytes:
    """Return the key of a half batch's key hashes, stored separately because they are immutable and may be large."""
    return KEY_HASHES + _HALF.pack(index, batch)


def cursor_key(cursor_id: bytes) -> bytes:
    """Return the key of a group's cursor on a queue."""
    return CURSORS + cursor_id


def kept_epochs_key(cursor_id: bytes) -> bytes:
    """Return the key of the replay epochs that a group had on a queue when it left the topic."""
    return KEPT_EPOCHS + cursor_id


def in_flight_key(cursor_id: bytes, last_offset: int) -> bytes:
    """Return the key of an in-flight range, by its last offset."""
    return IN_FLIGHT + cursor_id + _DUE.pack(last_offset)


def waiting_key(cursor_id: bytes, due_ms: int, last_offset: int) -> bytes:
    """Return the key that indexes a waiting range by the due time of its next attempt."""
    return WAITING + cursor_id + _WAITING.pack(due_ms, last_offset)


def waiting_due_ms(key: bytes) -> int:
    """Return the due time of a key from `waiting_key`."""
    due_ms: int = _DUE.unpack_from(key, -_WAITING.size)[0]
    return due_ms


def lock_key(cursor_id: bytes, key_hash: int, offset: int) -> bytes:
    """Return the key of an unfinished message in a group's key lock queue, on a key-ordered queue."""
    return KEY_LOCKS + cursor_id + _WAITING.pack(key_hash, offset)


def dead_key(cursor_id: bytes, last_offset: int) -> bytes:
    """Return the key of a group's dead letters from one batch, by their last offset."""
    return DEAD_LETTERS + cursor_id + _DUE.pack(last_offset)


def half_key(index: int, batch: int) -> bytes:
    """Return the key of a half batch."""
    return HALVES + _HALF.pack(index, batch)


def half_name(key: bytes) -> tuple[int, int]:
    """Return the index and batch at the end of a key."""
    index, batch = _HALF.unpack(key[-_HALF.size :])
    return index, batch


def in_doubt_key(index: int, batch: int) -> bytes:
    """Return the key that marks a half batch as in doubt, so that listings can skip the decided ones."""
    return IN_DOUBT + _HALF.pack(index, batch)


def times_key(index: int, batch: int) -> bytes:
    """Return the key of a half batch's delivery times, stored separately for the same reason as key hashes."""
    return TIMES + _HALF.pack(index, batch)


def decision_key(index: int, batch: int, number: int) -> bytes:
    """Return the key of one decision on a half batch, stored separately because there may be one per record."""
    return DECISIONS + _DECISION.pack(index, batch, number)


def frame_key(instance: int, sequence: int) -> bytes:
    """Return the key of a stored frame by its identity."""
    return FRAMES + _HALF.pack(instance, sequence)


def request_key(principal: str, request_id: str) -> bytes:
    """Return the key of a principal's request id."""
    name = principal.encode()
    return b"%b%b%b%b" % (REQUESTS, len(name).to_bytes(4, "big"), name, request_id.encode())


def body_key(index: int) -> bytes:
    """Return the key of the reference count of one Raft entry's bodies."""
    return BODIES + _DUE.pack(index)


def unanswered_key(index: int, batch: int) -> bytes:
    """Return the key that marks a half batch in doubt as having many unanswered checks."""
    return UNANSWERED + _HALF.pack(index, batch)


def coordinator_key(index: int, batch: int) -> bytes:
    """Return the key of a coordinator's participant list, stored separately because it may be large."""
    return COORDINATORS + _HALF.pack(index, batch)


def undelivered_to(shard: int) -> bytes:
    """Return the prefix of the decisions that are still undelivered to participants on `shard`."""
    return UNDELIVERED + _SHARD.pack(shard)


def undelivered_key(shard: int, index: int, batch: int, own_index: int, own_batch: int) -> bytes:
    """Return the key of an undelivered decision.

    `index` and `batch` identify the coordinator on this shard, and `own_index` and `own_batch` the participant on
    `shard`.
    """
    return UNDELIVERED + _UNDELIVERED.pack(shard, index, batch, own_index, own_batch)


def undelivered_parts(key: bytes) -> tuple[int, int, int, int, int]:
    """Return the arguments that `undelivered_key` was called with."""
    shard, index, batch, own_index, own_batch = _UNDELIVERED.unpack(key[AFTER_PREFIX])
    return shard, index, batch, own_index, own_batch


def inquiries_at(shard: int) -> bytes:
    """Return the prefix of the inquiry queue for coordinators on `shard`."""
    return INQUIRIES + _SHARD.pack(shard)


def inquiry_key(shard: int, due_ms: int, index: int, batch: int) -> bytes:
    """Return the key that schedules a participant's next inquiry to its coordinator on `shard`."""
    return inquiries_at(shard) + _DELAYED.pack(due_ms, index, batch)


def shard_in(key: bytes) -> int:
    """Return the remote shard of an undelivered decision key or an inquiry key."""
    return int.from_bytes(key[1:5], "big")


def fence_part(instance: int, sequence: int, principal: str) -> bytes:
    """Return the key part that identifies one principal's frame."""
    return _HALF.pack(instance, sequence) + principal.encode()


def fence_key(instance: int, sequence: int, principal: str) -> bytes:
    """Return the key of a FenceState, which makes the shard reject a principal's coordinator frame."""
    return FENCES + fence_part(instance, sequence, principal)


@lru_cache(maxsize=4096)
def checks_of(group: str, principal: str) -> bytes:
    """Return the prefix of the check queue of one producer group and principal.

    Each has its own queue, so a group whose producers are busy or disconnected does not delay the others.
    """
    # A group name cannot contain a zero byte, so the first one separates it from the principal.
    name = f"{group}\0{principal}".encode()
    return b"%b%b%b" % (CHECKS, len(name).to_bytes(4, "big"), name)


def checked_by(key: bytes) -> tuple[str, str]:
    """Return the producer group and principal of a check key."""
    group, _, principal = key[5:-20].decode().partition("\0")
    return group, principal


def check_key(checks: bytes, due_ms: int, index: int, batch: int) -> bytes:
    """Return the key that schedules a half batch's next check; `checks` is the prefix from `checks_of`."""
    return checks + _DELAYED.pack(due_ms, index, batch)


def check_due_ms(key: bytes) -> int:
    """Return the due time of a check key or an inquiry key."""
    return number_at(key, -_DELAYED.size)


def timer_key(due_ms: int, timer: Timer, rest: bytes) -> bytes:
    """Return the key of a timer that Expire fires at `due_ms`."""
    return TIMERS + _TIMER.pack(due_ms, timer) + rest


def timer_parts(key: bytes) -> tuple[int, int, bytes]:
    """Return the due time, kind and target of a timer key."""
    due_ms, timer = _TIMER.unpack(key[1:10])
    return due_ms, timer, key[10:]


def number_at(key: bytes, start: int) -> int:
    """Return the eight-byte number at position `start` of a key. A negative position counts from the end."""
    number: int = _DUE.unpack_from(key, start)[0]
    return number


def first_number(key: bytes) -> int:
    """Return the number after the prefix: a timer's due time, a body's index, an operation or a topic id."""
    number: int = _DUE.unpack_from(key, AFTER_PREFIX.start)[0]
    return number


def offset_in(key: bytes) -> int:
    """Return the offset at the end of a key, or of the target of an IN_FLIGHT timer."""
    offset: int = _DUE.unpack_from(key, -NUMBER_BYTES)[0]
    return offset


def packed_number(packed: bytes, position: int) -> int:
    """Return one of the key hashes or delivery times that a value stores side by side."""
    number: int = _DUE.unpack_from(packed, position * NUMBER_BYTES)[0]
    return number


def packed_part(packed: bytes, position: int) -> bytes:
    """Like `packed_number`, but return the bytes. They are empty if `packed` is."""
    start = position * NUMBER_BYTES
    return packed[start : start + NUMBER_BYTES]


def number_part(number: int) -> bytes:
    """Return a number as an eight-byte key part."""
    return _DUE.pack(number)


def topic_id_of(queue_id: bytes) -> int:
    """Return the topic id of a `queue_id` or `cursor_id`."""
    return number_at(queue_id, 0)


def queue_number_of(cursor_id: bytes) -> int:
    """Return the queue number of a `cursor_id` or `queue_id`."""
    return int.from_bytes(cursor_id[NUMBER_BYTES : _QUEUE_ID.size], "big")


def due_before(prefix: bytes, due_ms: int) -> bytes:
    """Return the exclusive end of the keys under `prefix` that are due at or before `due_ms`."""
    return prefix + _DUE.pack(due_ms + 1)


def group_number_of(cursor_id: bytes) -> int:
    """Return the group number of a `cursor_id`."""
    return number_at(cursor_id, _QUEUE_ID.size)


def half_part(index: int, batch: int) -> bytes:
    """Return the key part that identifies a half batch, or a frame by its instance and sequence."""
    return _HALF.pack(index, batch)


def position_in_frame(message_id: bytes) -> int:
    """Return the position of a message in its frame."""
    return int.from_bytes(message_id[MESSAGE_POSITION], "big")

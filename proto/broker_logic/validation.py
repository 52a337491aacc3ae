"""Limits on names, numbers and lists, as documented in the proto files. Each check raises Refused or returns."""

import re
from collections.abc import Sequence

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.txn.model.commands import LeasedRange

NAME_BYTES_MAX = 255
PRINCIPAL_BYTES_MAX = 256
"""A common name has at most 64 characters (RFC 5280) of at most four bytes each. It becomes part of state keys."""
RECORDS_MAX = 16_384
QUEUE_COUNT_MAX = 1_024
LIMIT_DEFAULT, LIMIT_MAX = 100, 1_000
"""Page size of list calls."""
DECISIONS_MAX = 1_024
RANGES_MAX = 1_024
PARTICIPANTS_MAX = 1_024
FEWER_MESSAGES = "Publish fewer messages in one transaction, or use an outbox."
RECORDS_DEFAULT = 1_024
LEASE_BYTES_MAX = 3 << 20
BITS_BYTES_MAX = 2_048
CHECK_AFTER_MS_MIN, CHECK_AFTER_MS_MAX = 1_000, 86_400_000
DELAY_MS_MAX = 86_400_000
WAIT_MS_MAX = 60_000
FETCH_BYTES_MAX = 3 << 20
REASON_BYTES_MAX = 1_024
HEARTBEAT_MS_MIN, HEARTBEAT_MS_MAX = 1_000, 60_000
ID_BYTES = 16
TIME_MS_MAX = 1 << 52
NODE_BYTES_MAX = 63
ZONE_BYTES_MAX = 63
TOKEN_LIFETIME_MS_MIN, TOKEN_LIFETIME_MS_MAX = 1_000, 604_800_000

_NAME = re.compile(r"[A-Za-z0-9._-]+(?:/[A-Za-z0-9._-]+)?")
_NODE = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def check_name(name: str, field: str) -> None:
    """Reject a missing or invalid topic or group name."""
    if not name:
        raise Refused(Error.MISSING_FIELD, field)
    if len(name) > NAME_BYTES_MAX or _NAME.fullmatch(name) is None:
        raise Refused(Error.ILLEGAL_NAME, field)


def check_optional_name(name: str, field: str) -> None:
    """Reject an invalid name. An empty one is allowed."""
    if name:
        check_name(name, field)


def check_node_name(name: str, field: str) -> None:
    """Reject a missing or invalid node name."""
    if not name:
        raise Refused(Error.MISSING_FIELD, field)
    if len(name) > NODE_BYTES_MAX or _NODE.fullmatch(name) is None:
        # The table's text describes topic and group names, which allow more.
        raise Refused(
            Error.ILLEGAL_NAME,
            field,
            message=f"A node's name is 1 to {NODE_BYTES_MAX} characters with no slash: letters, digits, dot, "
            "underscore and hyphen, the first a letter or a digit.",
            hint="Use a name such as `node-4`.",
        )


def check_range(value: int, low: int, high: int, field: str, zero: bool = False) -> None:
    """Reject a number outside [low, high]. `zero` also allows 0, which selects a default."""
    if zero and value == 0:
        return
    if not low <= value <= high:
        raise Refused(Error.OUT_OF_RANGE, f"{field} is {value}, allowed are {low} to {high}")


def check_present(value: int, field: str) -> None:
    """Reject 0."""
    if value == 0:
        raise Refused(Error.MISSING_FIELD, field)


def check_items(count: int, low: int, high: int, field: str) -> None:
    """Reject a list with too few or too many items."""
    if not low <= count <= high:
        raise Refused(Error.TOO_MANY_ITEMS, f"{field} has {count} items, allowed are {low} to {high}")


def check_participant_count(count: int) -> None:
    """Reject a coordinator that lists too many half batches."""
    if count > PARTICIPANTS_MAX:
        message = (
            f"This transaction's messages go to too many queues: they make {count:,} half batches besides those of "
            f"the last frame, and the limit is {PARTICIPANTS_MAX:,}."
        )
        raise Refused(Error.TOO_MANY_ITEMS, message=message, hint=FEWER_MESSAGES)


def check_heartbeat(heartbeat_ms: int) -> None:
    """Raise Refused unless a client may ask for heartbeats at this interval. 0 asks for none."""
    check_range(heartbeat_ms, HEARTBEAT_MS_MIN, HEARTBEAT_MS_MAX, "heartbeat_ms", zero=True)


def check_text(text: str, low: int, high: int, field: str) -> None:
    """Reject a text whose size in UTF-8 is outside [low, high]."""
    size = len(text.encode())
    if size < low:
        raise Refused(Error.MISSING_FIELD, field)
    if size > high:
        raise Refused(Error.TEXT_TOO_LONG, f"{field} has {size} bytes, at most {high} are allowed")


def check_id(value: bytes, field: str) -> None:
    """Reject an id that is not 16 bytes long."""
    if len(value) != ID_BYTES:
        raise Refused(Error.ILLEGAL_ID, f"{field} has {len(value)} bytes")


def check_source(source: bytes, token: int) -> None:
    """Check the source and the fencing token of a shipment."""
    check_id(source, "source")
    check_range(token, 1, 2**63 - 1, "token")


def check_ranges(ranges: Sequence[LeasedRange]) -> None:
    """Reject an invalid list of leased ranges."""
    check_items(len(ranges), 1, RANGES_MAX, "ranges")
    for leased in ranges:
        check_name(leased.topic, "ranges.topic")
        check_range(leased.count, 1, RECORDS_MAX, "ranges.count")
        check_present(leased.lease, "ranges.lease")
        if leased.first_offset + leased.count > 1 << 63:
            raise Refused(Error.OUT_OF_RANGE, "ranges.first_offset")


def bits_of(raw: bytes, field: str) -> int:
    """Decode a little-endian bit set. Reject one that is longer than any batch."""
    if len(raw) > BITS_BYTES_MAX:
        raise Refused(Error.OUT_OF_RANGE, f"{field} has {len(raw)} bytes, at most {BITS_BYTES_MAX} are allowed")
    return int.from_bytes(raw, "little")


def bits_to_bytes(bits: int) -> bytes:
    """Encode a bit set as little-endian bytes."""
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def check_database(database: str, instance: str) -> None:
    """Raise Refused unless these are the id of a database, and the hash of its instance, which may be empty."""
    if not re.fullmatch("(?!0{16})[0-9a-f]{32}", database):
        raise Refused(Error.MALFORMED_REQUEST, "database must be two XXH64 hashes, as 32 lower-case hex digits")
    if instance and not re.fullmatch("(?!0{16})[0-9a-f]{16}", instance):
        raise Refused(Error.MALFORMED_REQUEST, "the instance must be an XXH64 hash, as 16 lower-case hex digits")

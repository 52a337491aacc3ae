"""Message bodies that contain their own ID, so that a reader can verify them against what was sent."""

import hashlib
import secrets
import time

from tests.workloads.history import Decision

BODY_BYTES_MAX = 600


def now_us() -> int:
    """Return the monotonic clock, which all processes on this machine share, in microseconds."""
    return time.monotonic_ns() // 1_000


def make_body(message_id: str) -> bytes:
    """Bytes that begin with the id."""
    return f"{message_id}:{secrets.token_hex(secrets.randbelow(BODY_BYTES_MAX) // 2)}".encode()


def id_of(body: bytes) -> str:
    """Return the ID in a body, or a placeholder if it has none."""
    head, colon, _ = body.partition(b":")
    return head.decode("ascii", "replace") if colon else f"no message of ours: {digest(body)}"


def digest(body: bytes) -> str:
    """Return a digest of the body."""
    return hashlib.blake2b(body, digest_size=8).hexdigest()


def verdict(message_id: str) -> Decision:
    """Derive a transaction's outcome from its ID. This stands in for the producer's database."""
    share = hashlib.blake2b(message_id.encode(), digest_size=1).digest()[0]
    return Decision.COMMITTED if share < 180 else Decision.ROLLED_BACK

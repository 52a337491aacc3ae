"""Access keys. The client that asks for a key generates it and sends only the digest, so the secret never travels."""

import base64
import hashlib
import secrets

from tallymq.proto.credentials import KEY_ID

__all__ = ["KEY_ID", "digest_of", "generate_key", "read_recovery", "recovery_request"]

RECOVERY_FILE, RECOVERY_ERROR_FILE = "recover-administrator", "recover-administrator.error"
"""In a node's data directory: a request of `tallymq auth recover`, and why the node rejected it."""


def generate_key() -> tuple[str, str]:
    """Return a new key's ID and its secret, which is 32 random bytes in hexadecimal."""
    return "TMQ" + base64.b32encode(secrets.token_bytes(10)).decode(), secrets.token_hex(32)


def digest_of(secret: str) -> bytes:
    """Return what the cluster stores of a secret: the SHA-256 of its text."""
    return hashlib.sha256(secret.encode(errors="replace")).digest()


def recovery_request(name: str, key_id: str, digest: bytes) -> bytes:
    """Return the content of `RECOVERY_FILE`."""
    return f"{name} {key_id} {digest.hex()}\n".encode()


def read_recovery(content: bytes) -> tuple[str, str, bytes]:
    """Return the user, key ID and digest in a recovery request. Raises ValueError."""
    name, key_id, digest = content.decode().split()
    return name, key_id, bytes.fromhex(digest)

"""Encrypts the secrets of access keys that sign requests, under the keys in the file `secrets_key`."""

import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.config.values import unreadable
from tallymq.service.core.errors import Error, Refused

KEY_LENGTH_MIN = 32
FILE_BYTES_MAX = 4_096
NONCE_BYTES = 12
_ADVICE = "`openssl rand -hex 32` prints a key"


class Secrets:
    """The first key encrypts, and each of them decrypts. A secret is bound to the ID of its access key."""

    def __init__(self, keys: Sequence[bytes] = ()) -> None:
        self._ciphers = [AESGCM(hashlib.sha256(key).digest()) for key in keys]

    @property
    def has_key(self) -> bool:
        """Whether this node can encrypt."""
        return bool(self._ciphers)

    def seal(self, key_id: str, secret: str) -> bytes:
        """Return a secret in encrypted form. Raises Refused if this node has no key."""
        if not self._ciphers:
            message = "The cluster cannot store this secret, because the leader of shard 0 has no `secrets_key`."
            raise Refused(Error.MISSING_FIELD, message=message, hint=f"Give every node the same key file; {_ADVICE}.")
        nonce = os.urandom(NONCE_BYTES)
        return nonce + self._ciphers[0].encrypt(nonce, secret.encode(), key_id.encode())

    def unseal(self, key_id: str, sealed: bytes) -> bytes | None:
        """Return the secret, or None if no key of this node decrypts it."""
        for cipher in self._ciphers if len(sealed) > NONCE_BYTES else ():
            with suppress(InvalidTag):
                return cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], key_id.encode())
        return None


def open_secrets(settings: ServerSettings) -> Secrets:
    """Read `secrets_key`, if it is set. Raises SettingsError."""
    path = settings.secrets_key
    if path is None:
        return Secrets()
    if problem := unreadable(path):
        raise SettingsError(f"secrets_key: {problem}")
    if path.resolve().is_relative_to(settings.data.resolve()):
        raise SettingsError(f"secrets_key {path} is in the data directory, beside the secrets that it protects")
    with path.open("rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    keys = [line.strip() for line in content.removeprefix(b"\xef\xbb\xbf").splitlines() if line.strip()]
    if len(content) > FILE_BYTES_MAX or min(map(len, keys), default=0) < KEY_LENGTH_MIN:
        raise SettingsError(
            f"secrets_key {path} must have one key of at least {KEY_LENGTH_MIN} random characters per line, and at "
            f"most {FILE_BYTES_MAX:,} bytes; {_ADVICE}"
        )
    return Secrets(keys)

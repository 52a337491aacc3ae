"""Keeps a prune from deleting the chunks of a backup that has no manifest yet.

Each side writes its own lock file before it looks for the other side's, so at least one of them gives way. A lock that
is not renewed expires, and the other side deletes it. Its holder then fails at its next renewal.
"""

import re
import secrets
import threading
import time
from contextlib import suppress
from typing import Literal, Self

from tallymq._shared.backup.errors import BackupError
from tallymq._shared.backup.storage import Storage
from tallymq.proto.refusals import Error

RENEW_S = 30
EXPIRY_S = 600
_TIME_BYTES_MAX = 20


class Lock:
    """A context manager. Holders of the same kind do not exclude each other. Raises BackupError."""

    def __init__(self, storage: Storage, kind: Literal["create", "prune"]) -> None:
        self._storage = storage
        self._name = f"locks/{kind}-{secrets.token_hex(8)}"
        self._other = "prune" if kind == "create" else "create"
        self._renewing = threading.Lock()
        self._renewed_s = 0.0

    def __enter__(self) -> Self:
        self._write()
        try:
            for name in self._storage.sizes("locks"):
                if re.fullmatch(f"{self._other}-[0-9a-f]{{16}}", name):
                    self._expire(f"locks/{name}")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(BackupError):
            self._storage.delete(self._name)

    def renew(self, *, force: bool = False) -> None:
        """Check that the lock is still held and extend it, if that is due or forced."""
        with self._renewing:
            if force or abs(time.time() - self._renewed_s) >= RENEW_S:
                if self._storage.read(self._name, _TIME_BYTES_MAX) is None:
                    raise BackupError(Error.BACKUP_LOCKED, f"This command has lost its lock on {self._storage.url}.")
                self._write()

    def _write(self) -> None:
        self._renewed_s = time.time()
        self._storage.write(self._name, b"%d" % self._renewed_s)

    def _expire(self, name: str) -> None:
        renewed = self._storage.read(name, _TIME_BYTES_MAX) or b""
        if renewed.isdigit() and time.time() - int(renewed) < EXPIRY_S:
            raise BackupError(Error.BACKUP_LOCKED, f"`tallymq backup {self._other}` holds {self._storage.url}/{name}.")
        self._storage.delete(name)

"""Remembers the MQTT topic names whose messages were refused lately, for the node's report."""

import time

from msgspec import Struct

from tallymq.txn.metadata.tenant import tenant_subject

SHOWN_MS = 5 * 60_000
REMEMBERED_MAX = 100


class RefusedName(Struct, frozen=True):
    """The fields are those of `RefusedName` in proto/admin.proto."""

    name: str
    user: str
    client_id: str
    error: str
    time_ms: int

    @property
    def cause(self) -> tuple[str, str, str]:
        """What the refusals have in common that one cure ends: a fleet's names differ only in their later levels."""
        return tenant_subject(self.user), self.name.partition("/")[0], self.error


class RefusedNames:
    """One example of each cause."""

    def __init__(self, kept_ms: int = SHOWN_MS) -> None:
        self._kept_ms = kept_ms
        self._by_cause: dict[tuple[str, str, str], RefusedName] = {}
        """The oldest comes first."""

    def add(self, refused: RefusedName) -> bool:
        """Remember a refusal unless its cause is known or there is no room, and return whether it was added."""
        self._forget_old()
        if refused.cause in self._by_cause or len(self._by_cause) >= REMEMBERED_MAX:
            return False
        self._by_cause[refused.cause] = refused
        return True

    def renew(self, refused: RefusedName) -> None:
        """Remember a refusal in place of an earlier one with its cause."""
        self._by_cause.pop(refused.cause, None)
        self.add(refused)

    def recent(self) -> list[RefusedName]:
        """Return the refusals, newest first."""
        self._forget_old()
        return list(reversed(self._by_cause.values()))

    def _forget_old(self) -> None:
        since_ms = time.time_ns() // 1_000_000 - self._kept_ms
        while self._by_cause and (oldest := next(iter(self._by_cause.values()))).time_ms <= since_ms:
            del self._by_cause[oldest.cause]

"""Remembers the access keys and client certificates that are in use although they expire soon."""

import time
from collections.abc import Iterable

from msgspec import Struct

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.identity.authenticator import Caller, is_access_key

WARNING_MS = 14 * 86_400_000
IN_USE_MS = 25 * 3_600_000
"""A credential counts as in use for this long after its last use, which covers a daily job."""
REMEMBERED_MAX = 1_000
CERTIFICATE = "certificate"


class ExpiringCredential(Struct, frozen=True):
    """The fields are those of `ExpiringCredential` in proto/admin.proto."""

    user: str
    credential: str
    """The ID of an access key, or `CERTIFICATE`."""
    expires_time_ms: int
    used_time_ms: int


def expiring_of(principal: Principal, caller: Caller | None = None) -> list[ExpiringCredential]:
    """Return those of a client's credentials that expire soon. Tokens are meant to, so they are left out."""
    found = []
    now_ms = time.time_ns() // 1_000_000
    key_id = principal.direct().credential
    if 0 < principal.expires_ms < now_ms + WARNING_MS and is_access_key(key_id):
        found.append(ExpiringCredential(principal.name, key_id, principal.expires_ms, now_ms))
    # A client that logs in with a key needs its certificate all the same.
    if caller is not None and 0 < caller.certificate_end_ms < now_ms + WARNING_MS:
        found.append(ExpiringCredential(caller.certified_name, CERTIFICATE, caller.certificate_end_ms, now_ms))
    return found


class ExpiringUses:
    """The last use of each expiring credential. Of the certificates with one name, the one that was used last."""

    def __init__(self) -> None:
        self._last: dict[tuple[str, str], ExpiringCredential] = {}

    def note(self, uses: Iterable[ExpiringCredential]) -> None:
        """Remember uses. At the limit, further credentials are left out until `recent` has made room."""
        for use in uses:
            key = use.user, use.credential
            known = self._last.get(key)
            if use.used_time_ms >= known.used_time_ms if known else len(self._last) < REMEMBERED_MAX:
                self._last[key] = use

    def recent(self) -> list[ExpiringCredential]:
        """Return the credentials that are still in use, soonest expiry first, and forget the others."""
        since_ms = time.time_ns() // 1_000_000 - IN_USE_MS
        self._last = {key: use for key, use in self._last.items() if use.used_time_ms > since_ms}
        return sorted(self._last.values(), key=lambda use: use.expires_time_ms)

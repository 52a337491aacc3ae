"""The browsers that have signed in to this server. Their credentials stay in its memory, and never reach a cookie."""

import hashlib
import secrets
import time
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from tallymq.service.core.shares.pool import holder_of

SESSION_S = 12 * 3_600
SESSIONS_MAX = 1_000


class _Session(NamedTuple):
    user: str
    credential: str
    ends_s: float


class Sessions:
    """At its limit, the busiest user of the tenant with the most sessions loses the oldest one."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._open: dict[bytes, _Session] = {}

    def open(self, user: str, credential: str) -> str:
        """Return the token of a new session."""
        now_s = self._now_s()
        self._open = {key: each for key, each in self._open.items() if each.ends_s > now_s}
        if len(self._open) >= SESSIONS_MAX:
            users = [each.user for each in self._open.values()]
            holder = Counter(map(holder_of, users)).most_common(1)[0][0]
            busiest = Counter(each for each in users if holder_of(each) == holder).most_common(1)[0][0]
            del self._open[next(key for key, each in self._open.items() if each.user == busiest)]
        token = secrets.token_urlsafe(32)
        self._open[_key(token)] = _Session(user, credential, now_s + SESSION_S)
        return token

    def credential_of(self, token: str) -> str:
        """Return the credential of a session, or "" if it is unknown or has ended."""
        found = self._open.get(_key(token))
        return found.credential if found and found.ends_s > self._now_s() else ""

    def user_of(self, token: str) -> str:
        """Return the user of a session, or "" if it is unknown or has ended."""
        return self._open[_key(token)].user if self.credential_of(token) else ""

    def close(self, token: str) -> None:
        """End a session."""
        self._open.pop(_key(token), None)


def _key(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="replace")).digest()

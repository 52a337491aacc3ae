"""Has PostgreSQL notice that a handler's machine is gone, so that it ends the transaction and frees its locks.

The settings are local to the transaction, and a stricter value of the server stays. They judge the connection, and not
the handler: a live machine answers keepalives however long its handler takes.
"""

import logging

from tallymq._db import errors
from tallymq._db.tables import is_forbidden

log = logging.getLogger("tallymq")

KEEPALIVES = {"tcp_keepalives_idle": 15, "tcp_keepalives_interval": 5, "tcp_keepalives_count": 3}
"""Together they end a silent connection after 30 s."""
_TIMEOUT = "tcp_user_timeout"


class KeepaliveRefused(Exception):
    """The server has refused the settings or `set_config`. The transaction must run again, and then goes without."""


def _at_most(name: str, limit: int) -> str:
    # 0 stands for the system's default, or for no limit.
    current = f"current_setting('{name}')"
    value = f"CASE WHEN CAST({current} AS integer) BETWEEN 1 AND {limit} THEN {current} ELSE '{limit}' END"
    return f"set_config('{name}', {value}, true)"


class Keepalive:
    """The TCP settings that one client asks for. All its workers share them."""

    def __init__(self, *, is_on: bool, timeout_ms: int = 0) -> None:
        self._keepalives = tuple(_at_most(name, limit) for name, limit in KEEPALIVES.items() if is_on)
        self._timeout = (_at_most(_TIMEOUT, timeout_ms),) if timeout_ms else ()
        self.may_set_config = True
        """Some take that right away, so that a query cannot change the tenant of row-level security."""

    @property
    def calls(self) -> tuple[str, ...]:
        """The expressions that make the settings, without those that the server has refused."""
        return self._keepalives + self._timeout

    def explain(self, error: Exception) -> None:
        """Raise KeepaliveRefused if a statement has failed because of `calls`, or of any call of `set_config`."""
        # An ORM's own error quotes the statement, and so names the settings whatever has failed.
        cause = errors.original(error)
        text = errors.first_line(cause)
        if is_forbidden(cause) and "set_config" in text:
            if self.may_set_config:
                self.may_set_config = False
                log.warning(
                    "The database's account may not call set_config, so a lost worker's locks can stop the handlers "
                    "for hours. Grant it EXECUTE on that function, and restart."
                )
            raise KeepaliveRefused from error
        if errors.sqlstate(cause) is None or "tcp_" not in text:
            return
        if _TIMEOUT in text:
            # The keepalives stay, and cover most lost machines. So this server is healthy, and gets no warning.
            if self._timeout:
                self._timeout = ()
                log.info("The database refuses the TCP timeout, so handlers run without it: %s", text)
        elif self._keepalives:
            self._keepalives = ()
            log.warning(
                "The database refuses TCP keepalive settings, so it may keep the locks of a lost worker for hours: %s",
                text,
            )
        raise KeepaliveRefused from error

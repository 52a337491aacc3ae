"""Faults on the client's connections. They parse no wire protocol, so they work with every driver."""

import math
import threading
import time
from collections.abc import Callable

from tests.support.tcp_proxy import HangUp, TcpProxy

AFTER_COMMIT = math.inf
"""The last step of every transaction: the database has committed, and its reply is on the way."""


class Breakpoint:
    """Holds a transaction's connection at one step. Each request and each reply is a step, counted from 1."""

    def __init__(self, step: float, has_committed: Callable[[], bool]) -> None:
        self.is_reached = False
        self.is_after_commit = False
        self._steps_left = step
        self._has_committed = has_committed
        self._was_request = False
        self._released = threading.Event()
        self._replacement: bytes | None = None

    def release(self, replacement: bytes | None = None) -> None:
        """Forward what is held, or else send `replacement` to the client and close the connection."""
        if not self._released.is_set():
            self._replacement = replacement
            self._released.set()

    def intercept(self, is_request: bool, chunk: bytes) -> bytes:
        if self._released.is_set():
            return chunk
        if is_request != self._was_request:
            self._steps_left -= 1
        self._was_request = is_request
        self.is_after_commit = not is_request and self._has_committed()
        if self._steps_left > 0 and not self.is_after_commit:
            return chunk
        self.is_reached = True
        self._released.wait()
        if self._replacement is None:
            return chunk
        raise HangUp(self._replacement)


class Link:
    """The faults of one scenario on the connections through a proxy."""

    def __init__(self, proxy: TcpProxy) -> None:
        self.proxy = proxy
        self.refusals = 0
        self.read_only_count = 0
        """How often a server has refused a write as read-only, or a client has asked whether it would."""
        self.silenced_count = 0
        """How many requests `go_silent` has discarded."""
        self._is_down = False
        self._is_silent = False
        self._misspelt = b""
        self._delay_s = 0.0
        self._replying = threading.Event()
        self._replying.set()
        self._breakpoints: dict[int, Breakpoint] = {}
        self._awaited = b""
        self._found = 0
        self._before_reply: Callable[[], None] = lambda: None
        proxy.intercept = self._intercept

    def refuse(self) -> None:
        """Close each connection, old or new, as soon as it carries anything."""
        self._is_down = True

    def go_silent(self) -> None:
        """Accept connections, but forward nothing on them or on those that exist."""
        self._is_silent = True
        self._is_down = False

    def misspell(self, word: str) -> None:
        """Change the last letter of a word in each request, so that the server does not know it."""
        self._misspelt = word.encode()

    def slow_down(self, delay_s: float) -> None:
        """Delay each reply."""
        self._delay_s = delay_s

    def hold_replies(self) -> None:
        """Hold the selected connection at its next reply."""
        self._replying.clear()

    def act_before_reply(self, is_due: Callable[[], bool], action: Callable[[], None]) -> None:
        """Run `action` once, before any connection gets a reply that was sent after `is_due` became true."""
        lock, is_done = threading.Lock(), False

        def act() -> None:
            nonlocal is_done
            with lock:
                if not is_done and is_due():
                    is_done = True
                    action()

        self._before_reply = act

    def look_for(self, text: str) -> None:
        """Select the next connection on which a request contains this text."""
        self._found = 0
        self._awaited = text.encode()

    def has_found(self) -> bool:
        """Return whether a request has had the text of `look_for`."""
        return bool(self._found)

    def set_breakpoint(self, point: Breakpoint) -> None:
        """Put a breakpoint on the selected connection."""
        assert self._found, "the statement did not pass the proxy in plain text: turn TLS and compression off"
        self._breakpoints[self._found] = point

    def heal(self) -> None:
        """End all faults, and forward what was held."""
        self._is_down = False
        self._is_silent = False
        self._misspelt = b""
        self._delay_s = 0.0
        self._replying.set()
        for point in self._breakpoints.values():
            point.release()

    def _intercept(self, connection: int, is_request: bool, chunk: bytes) -> bytes:
        if self._is_down:
            self.refusals += 1
            raise HangUp
        if self._is_silent:
            self.silenced_count += is_request
            return b""
        if is_request and self._misspelt:
            chunk = chunk.replace(self._misspelt, self._misspelt[:-1] + b"x")
        if is_request and self._awaited and self._awaited in chunk:
            self._awaited = b""
            self._found = connection
        if (b"read_only" if is_request else b"read-only") in chunk:
            self.read_only_count += 1
        if not is_request:
            self._before_reply()
        if not is_request and self._delay_s:
            time.sleep(self._delay_s)
        if not is_request and connection == self._found:
            self._replying.wait()
        point = self._breakpoints.get(connection)
        return point.intercept(is_request, chunk) if point else chunk

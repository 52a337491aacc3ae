"""Decides when to ping a quiet connection and when to give it up.

On a slow link, a ping waits behind all that was written before it, in buffers whose size no portable call reveals. So
an upload carries probes along, whose answers show that it makes progress.
"""

import asyncio
from collections.abc import Callable

PING_AFTER_S = 10.0
"""Ping a connection on which nothing has arrived for this long."""
PING_TIMEOUT_S = 10.0
PING_TIMEOUT_STEPS = 10
"""The timeout is counted in steps, between which the loop reads its sockets. However long the loop is blocked or the
process is paused, that costs one step, so an answer that waits in the socket is not mistaken for silence."""
PROBE_AFTER_S = 1.0
"""Probe a connection that the client depends on once nothing has arrived for this long."""
SILENT_PROBES = 3
"""A node is silent once it has ignored this many probes. Like the steps of a ping, they are counted and not timed."""
DOUBT_PROBES = 6
DOUBT_STEPS = 2
"""A connection is doubted once it has ignored so many probes, or a ping for so many steps."""
PIECE_BYTES = 64 * 1024
"""An upload is followed by a probe after each piece of this size."""
PIECE_S = 1.0
PIECES_MAX = 4
"""A connection may be quiet for PIECE_S longer for each piece in flight, up to this many. Only the first piece has to
arrive in that time, so a much larger upload needs no more."""


class Keepalive:
    """The timers of one connection. `ping` sends a probe, and `expire` closes the connection.

    `doubt` is called once in each silence, well before `expire`.
    """

    def __init__(
        self, ping: Callable[[], None], expire: Callable[[], None], doubt: Callable[[], None] = lambda: None
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._ping = ping
        self._expire = expire
        self._doubt = doubt
        self._received_time = self._loop.time()
        self._awaits_answer = False
        self.ignored_probes = 0
        self.is_doubted = False
        self.pieces_in_flight = 0
        self._timer = self._loop.call_later(PING_AFTER_S, self._ping_if_quiet)

    def received(self) -> None:
        """Note that bytes arrived. Any bytes count: the answer to a ping may be queued behind a large reply."""
        self._received_time = self._loop.time()
        self._awaits_answer = False
        self.ignored_probes = 0
        self.is_doubted = False

    def probe(self, send: Callable[[], None]) -> None:
        """Count a probe if the connection is quiet. Only the first of a series is sent. It closes nothing."""
        quiet_s = PROBE_AFTER_S + PIECE_S * min(self.pieces_in_flight, PIECES_MAX)
        if self._loop.time() - self._received_time >= quiet_s:
            self.ignored_probes += 1
            if self.ignored_probes == 1:
                send()
            elif self.ignored_probes == DOUBT_PROBES:
                self._doubt_once()

    def stop(self) -> None:
        """Cancel the timers."""
        self._timer.cancel()

    def _doubt_once(self) -> None:
        if not self.is_doubted:
            self.is_doubted = True
            self._doubt()

    def _ping_if_quiet(self) -> None:
        left_s = self._received_time + PING_AFTER_S - self._loop.time()
        if left_s > 0:
            self._timer = self._loop.call_later(left_s, self._ping_if_quiet)
            return
        self._awaits_answer = True
        self._ping()
        self._wait(PING_TIMEOUT_STEPS)

    def _wait(self, steps: int) -> None:
        self._timer = self._loop.call_later(PING_TIMEOUT_S / PING_TIMEOUT_STEPS, self._check, steps - 1)

    def _check(self, steps_left: int) -> None:
        if not self._awaits_answer:
            self._ping_if_quiet()
        elif steps_left:
            if steps_left == PING_TIMEOUT_STEPS - DOUBT_STEPS:
                self._doubt_once()
            self._wait(steps_left)
        else:
            self._expire()

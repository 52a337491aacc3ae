"""Moves a producer's checks to its next session when the one in use falls silent.

A node notices a connection that was lost in silence only by its keepalive, long after the checks were due.
"""

import asyncio
from collections.abc import Callable

from tallymq.proto.broker_logic.reserved_groups import is_reserved
from tallymq.service.core.transactions.producers import AnySession, OpenCheck, Producers

SILENCE_S = 2.0
"""A session is silent if it answers no check for this long after it got one."""


class SessionFailover:
    """Watches the sessions that this node has asked. `ask_again` gets each check that another session should get."""

    def __init__(self, producers: Producers, ask_again: Callable[[OpenCheck], None]) -> None:
        self._producers = producers
        self._ask_again = ask_again
        self._timers: dict[AnySession, asyncio.TimerHandle] = {}
        self._silent: set[AnySession] = set()

    def asked(self, session: AnySession) -> None:
        """Note that a session got a check."""
        # RocketMQ's producers say "unknown" by not answering, and often count their checks.
        if session not in self._timers and not is_reserved(session.check_queue[0]):
            self._timers[session] = asyncio.get_running_loop().call_later(SILENCE_S, self._fell_silent, session)

    def forget(self, session: AnySession) -> None:
        """Note that a session has answered or closed."""
        self._silent.discard(session)
        if timer := self._timers.pop(session, None):
            timer.cancel()

    def fail_over(self, session: AnySession) -> None:
        """Move the checks of this session's instance away from its silent sessions, if it has another."""
        sessions = self._producers.sessions_of(session)
        silent = [each for each in sessions if each in self._silent]
        # A producer that is merely slow is silent everywhere, so each of its sessions is tried only once.
        if len(silent) < len(sessions):
            for each in silent:
                for asked in self._producers.demote(each):
                    self._ask_again(asked)

    def stop(self) -> None:
        """Cancel the timers."""
        for session in list(self._timers):
            self.forget(session)

    def _fell_silent(self, session: AnySession) -> None:
        self._silent.add(session)
        self.fail_over(session)

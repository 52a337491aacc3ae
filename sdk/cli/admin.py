"""`tally.admin` as the commands use it: on their own thread, without waiting for a dead server, raising Failure."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any

from google.protobuf.message import Message as Protobuf

from tallymq._base.settings import Settings
from tallymq._transport.access import ClusterAccess
from tallymq._transport.servers import Servers
from tallymq.admin._extended import ExtendedAdmin
from tallymq.admin._nodes import path_of
from tallymq.cli.failure import failure_of_call
from tallymq.exceptions import TallyError

IDLE_S = 5.0
"""Connections that were unused for longer, as during a prompt, are replaced: a proxy may have dropped them silently."""


class Loop:
    """The event loop of one command. It runs only during an operation, which Ctrl-C cancels."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.changing = False
        """Whether a change was requested and not yet answered. It stays set after Ctrl-C."""
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._access: ClusterAccess | None = None
        self._used_s = time.monotonic()

    def run(self, start: Callable[[ClusterAccess], Coroutine[Any, Any, object]], *, writes: bool) -> object:
        """Run an operation. Raises Failure, which for one that `writes` says whether it may have happened."""
        results = []

        async def run() -> None:
            if self._access is None:
                self._access = ClusterAccess(self.settings)
                self._access.channels.sends_deadlines = True
                self.servers = Servers(self._access.channels, self.settings.addresses, self.settings.forwarding)
            elif time.monotonic() - self._used_s > IDLE_S:
                await self._access.channels.disconnect()
            # Not returned, because the runner would compute its repr.
            results.append(await start(self._access))

        self.changing = writes
        try:
            self._runner.run(run())
        except TallyError as error:
            self.changing = False
            raise failure_of_call(error, writes=writes) from error
        self.changing, self._used_s = False, time.monotonic()
        return results[0]

    def close(self) -> None:
        """Close the connections and the loop."""
        with self._runner:
            if self._access is not None:
                self._runner.run(self.servers.close())
                self._runner.run(self._access.close())


class CommandAdmin(ExtendedAdmin):
    """The methods of `Admin`. `writes` says whether those called on this object change something."""

    def __init__(self, loop: Loop, *, writes: bool) -> None:
        self._loop = loop
        self._writes = writes
        self._timeout = lambda timeout_s: timeout_s or loop.settings.timeout_s

    def _run(self, start: Callable[[ClusterAccess], Coroutine[Any, Any, object]]) -> object:
        return self._loop.run(start, writes=self._writes)

    async def _call[Reply: Protobuf](
        self, request: Protobuf, reply_type: type[Reply], timeout_s: float | None
    ) -> Reply:
        servers = self._loop.servers
        servers.addresses = (*self._loop.settings.addresses, *self._surveyed)
        try:
            return await servers.call(path_of(request), request, reply_type, self._timeout(timeout_s))
        except TallyError as error:
            if error.retryable:
                # A command that goes on must not wait for a frozen server again.
                await self._access.channels.disconnect()
            raise

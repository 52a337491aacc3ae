"""Ends streams and long polls whose authorization has lapsed."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import Context

from tallymq.service.core.errors import Error, Refused

RECHECK_S = 2.0
"""Interval at which a stream that no node holds, and that makes no other calls, asks whether it is still allowed."""

Authorize = Callable[[], object]
"""Raises Refused once the call is no longer allowed."""
End = Callable[[Refused], None]


async def until_denied(check: Callable[[], Awaitable[object]], is_due: Callable[[], bool] = lambda: True) -> Refused:
    """Call `check` every `RECHECK_S` while `is_due`, and return its first denial. Other errors are ignored."""
    while True:
        await asyncio.sleep(RECHECK_S)
        try:
            if is_due():
                await check()
        except Refused as refused:
            if refused.name in (Error.UNAUTHENTICATED, Error.PERMISSION_DENIED):
                return refused


class SharedRechecks[Caller]:
    """Runs `until_denied` once for all streams of a caller, so that an idle stream has no timer and makes no calls."""

    def __init__(self, check: Callable[[Caller], Awaitable[object]]) -> None:
        self._check = check
        self._tasks: dict[Caller, asyncio.Task[Refused]] = {}
        self._streams = Counter[asyncio.Task[Refused]]()

    @contextmanager
    def watch(self, caller: Caller) -> Iterator[asyncio.Future[Refused]]:
        """Yield a future that gets the caller's denial. Other streams share it, so do not cancel it."""
        task = self._tasks.get(caller)
        if task is None or task.done():
            task = self._tasks[caller] = asyncio.create_task(until_denied(lambda: self._check(caller)))
        self._streams[task] += 1
        try:
            yield task
        finally:
            self._streams[task] -= 1
            if not self._streams[task]:
                task.cancel()
                del self._streams[task]
                if self._tasks.get(caller) is task:
                    del self._tasks[caller]


class OpenCalls:
    """The calls that this node has authorized and that are still waiting or streaming."""

    def __init__(self) -> None:
        self._open: dict[object, tuple[Authorize, End]] = {}
        self._expiring: set[object] = set()

    @contextmanager
    def stream(self, authorize: Authorize, end: End, *, expires: bool) -> Iterator[None]:
        """Call `end` if `authorize` starts to fail within the block. `expires`: the caller's credential will."""
        # The policy may have changed while the stream was being set up.
        authorize()
        call = object()
        self._open[call] = authorize, end
        if expires:
            self._expiring.add(call)
        try:
            yield
        finally:
            self._open.pop(call, None)
            self._expiring.discard(call)

    @asynccontextmanager
    async def poll(self, authorize: Authorize, *, expires: bool) -> AsyncIterator[None]:
        """Cancel the block if `authorize` starts to fail, and raise its error."""
        errors: list[Refused] = []

        def end(refused: Refused) -> None:
            errors.append(refused)
            timeout.reschedule(0)

        try:
            async with asyncio.timeout(None) as timeout:
                with self.stream(authorize, end, expires=expires):
                    yield
        except TimeoutError:
            if not errors:
                raise
            raise errors[0] from None

    def recheck(self, *, expiring_only: bool = False) -> None:
        """Authorize the open calls again, and end those that fail."""
        for call in list(self._expiring if expiring_only else self._open):
            authorize, end = self._open[call]
            try:
                # The current context may be that of the change which revokes the call. The audit log would then record
                # the denial under the name of that change.
                Context().run(authorize)
            except Refused as refused:
                del self._open[call]
                self._expiring.discard(call)
                end(refused)

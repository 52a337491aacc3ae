"""The credential that a client sends with each call, renewed from its file or function."""

import asyncio
import base64
import json
import logging
import math
import time

from tallymq._base.callables import finish
from tallymq._base.credential import CredentialSource, checked
from tallymq._base.threads import DaemonThreads
from tallymq.exceptions import ConfigurationError, TallyError, Unavailable

log = logging.getLogger("tallymq")

FRESH_S_MIN, FRESH_S_MAX = 1.0, 300.0
"""A file is read again after the first. A function is called again at half its token's lifetime, within both."""
FUNCTION_S_MAX = 30.0
REJECTED_S = 5.0
"""If a function's replacement for a rejected token is rejected this soon, the function is not asked for a third."""


class Bearer:
    """Belongs to the engine's loop."""

    def __init__(self, source: CredentialSource) -> None:
        self._source = source
        self._value = source.value
        self._stale_time = math.inf if source.value else -math.inf
        self._expiry_time = math.inf
        self._replacement, self._replaced_time = "", -math.inf
        self._problem: TallyError | None = None
        self._threads = DaemonThreads(1, "tallymq-credential", left_max=4)
        self._renewal: asyncio.TimerHandle | None = None
        self.loading: asyncio.Task[None] | None = None

    async def current(self) -> str:
        """Return the credential. A slow function delays no call while its last token is valid. Raises TallyError."""
        now = time.time()
        if now >= self._stale_time:
            loading = self._load_soon()
            if self._source.file or not self._value or now >= self._expiry_time:
                await asyncio.wait([loading])
        if not self._value:
            problem = self._problem or Unavailable("The client was closed.")
            raise type(problem)(problem.message, hint=problem.hint) from problem.__cause__
        return self._value

    async def has_replaced(self, rejected: str) -> bool:
        """Return whether there is another credential to try, after the broker has rejected this one."""
        is_futile = rejected == self._replacement and time.time() < self._replaced_time + REJECTED_S
        if await self.current() == rejected and (self._source.file or (self._source.function and not is_futile)):
            await asyncio.wait([self._load_soon()])
            self._replacement, self._replaced_time = self._value, time.time()
        return self._value != rejected

    def close(self) -> None:
        """Stop loading."""
        for pending in (self.loading, self._renewal):
            if pending is not None:
                pending.cancel()
        self._threads.shutdown(wait=False)

    def _load_soon(self) -> asyncio.Task[None]:
        if self.loading is None or self.loading.done():
            self.loading = asyncio.create_task(self._load())
        return self.loading

    async def _load(self) -> None:
        """Keep the previous credential if there is no new one, as while a file is being written."""
        fresh_s = FRESH_S_MIN
        if self._renewal is not None:
            self._renewal.cancel()
        try:
            self._value = self._source.read() or await self._call_function()
        except TallyError as error:
            if self._problem is None:
                log.warning("The credential cannot be renewed now: %s", error.message)
            self._problem = error
        else:
            self._problem = None
            if self._source.function:
                self._expiry_time = _expiry_time(self._value)
                left_s = self._expiry_time - time.time()
                fresh_s = left_s if 0 < left_s < FRESH_S_MIN else min(max(left_s / 2, FRESH_S_MIN), FRESH_S_MAX)
        self._stale_time = time.time() + fresh_s
        if self._stale_time < self._expiry_time < math.inf:
            # An idle consumer makes no call, but needs the next token as soon as its streams end.
            self._renewal = asyncio.get_running_loop().call_later(fresh_s, self._load_soon)

    async def _call_function(self) -> str:
        assert self._source.function is not None
        try:
            async with asyncio.timeout(FUNCTION_S_MAX):
                result = await finish(await asyncio.wrap_future(self._threads.submit(self._source.function)))
        except ConfigurationError:
            raise
        except Exception as error:
            # The exception's text may quote a secret.
            raise Unavailable(f"The credential function raised {type(error).__name__}.") from error
        return checked(result, "The result of the credential function")


def _expiry_time(credential: str) -> float:
    """Return a JWT's `exp`, unverified, or infinity if there is none."""
    try:
        return float(json.loads(base64.urlsafe_b64decode(credential.split(".")[1] + "=="))["exp"])
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        return math.inf

"""Carries out a form: only if its plan still holds, and only once, however often the browser sends it."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.http.console.visit import Action, Done, Prompt, Result, Visit

REPEAT_S = 60.0
"""How long a form's result is kept for a double click or a reload. It may hold a secret, so this is short."""
RESULTS_MAX = 1_000


async def plan(action: Action, visit: Visit, origin: str) -> Prompt | Done:
    """Return an action's form. If nothing is left to do, lead back to `origin`, the page that opened it, if known."""
    prompt = await action.ask(visit)
    return prompt._replace(to=origin) if isinstance(prompt, Done) and origin else prompt


async def carry_out(action: Action, visit: Visit, origin: str) -> Result:
    """Plan an action again, and run it unless its plan has changed. Raises Refused."""
    prompt = await plan(action, visit, origin)
    if isinstance(prompt, Done):
        return prompt
    if visit.text("basis") not in ("", prompt.basis_digest):
        message = "Nothing was changed, because what this form showed has changed since."
        raise Refused(Error.MALFORMED_REQUEST, message=message, hint="Check the new plan below.")
    result = await action.run(visit)
    if isinstance(result, Done) and result.to == prompt.back and origin:
        return result._replace(to=origin)
    return result


class Submissions:
    """The forms that are being carried out, and those that have just succeeded."""

    def __init__(self) -> None:
        self._results: dict[bytes, asyncio.Task[Result]] = {}

    async def once(self, action: Action, visit: Visit, run: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Return the result of `run`, or of the earlier run if this caller has sent the same form before."""
        if not visit.text("form"):
            return await run()
        sent = (action.path, visit.principal.name, sorted(visit.arguments.items()))
        key = hashlib.sha256(ascii(sent).encode()).digest()
        if (task := self._results.get(key)) is None:
            if len(self._results) >= RESULTS_MAX:
                del self._results[next(iter(self._results))]
            task = self._results[key] = asyncio.create_task(run())
            task.add_done_callback(partial(self._expire, key))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            # A second click drops the first request. Its work goes on, and must still count as a call in progress.
            await asyncio.wait([task])
            raise

    def _expire(self, key: bytes, task: asyncio.Task[Result]) -> None:
        if task.cancelled() or task.exception():
            self._results.pop(key, None)
        else:
            asyncio.get_running_loop().call_later(REPEAT_S, self._results.pop, key, None)

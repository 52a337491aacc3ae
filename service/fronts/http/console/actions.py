"""Carries out a form: only if its plan still holds, and only once, however often the browser sends it."""

import asyncio
import hashlib
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from tallymq._base.formats import counted
from tallymq._shared.impacts import CHANGED, Shown
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.http.console.visit import Action, Done, Prompt, Result, Visit

WALK_S = 20.0
"""How long one request retries, redrives, deletes or purges. The user repeats it for the rest."""
REPEAT_S = 60.0
"""How long a form's result is kept for a double click or a reload. It may hold a secret, so this is short."""
RESULTS_MAX = 1_000


async def plan(action: Action, visit: Visit, origin: str) -> Prompt | Done:
    """Return an action's form. If nothing is left to do, lead back to `origin`, the page that opened it, if known."""
    prompt = await action.ask(visit)
    return prompt._replace(to=origin) if isinstance(prompt, Done) and origin else prompt


def shown_by(visit: Visit) -> Shown | None:
    """Return what the form that was sent had shown of its plan."""
    return Shown.decode(visit.text("shown")) if visit.text("shown") else None


async def carry_out(action: Action, visit: Visit, origin: str) -> Result:
    """Plan an action again, and run it unless it would do more than its form showed. Raises Refused."""
    prompt = await plan(action, visit, origin)
    if isinstance(prompt, Done):
        return prompt
    if (shown := shown_by(visit)) and not shown.covers(prompt.impact):
        raise Refused(Error.MALFORMED_REQUEST, message=CHANGED, hint="Check the new plan below.")
    result = await action.run(visit)
    if isinstance(result, Done) and result.to == prompt.back and origin:
        return result._replace(to=origin)
    return result


class Progress:
    """Counts what an action of many calls has done, and tells when its time is up."""

    def __init__(self, noun: str, seconds: float | None = None) -> None:
        self.count = 0
        self._noun = noun
        self._until_s = time.monotonic() + (WALK_S if seconds is None else seconds)

    def __str__(self) -> str:
        return counted(self.count, self._noun)

    @property
    def is_time_up(self) -> bool:
        """Whether the time has passed."""
        return time.monotonic() >= self._until_s

    @property
    def must_stop(self) -> bool:
        """Whether no further change may start. A repeat begins at the first queue, and must get beyond what is done."""
        return bool(self.count) and self.is_time_up

    @contextmanager
    def reported(self) -> Iterator[None]:
        """Make an error within the block say what was done before it."""
        try:
            yield
        except Refused as refused:
            if not self.count:
                raise
            message = f"It stopped after {self}: {refused.message}"
            raise Refused(refused.name, message=message, hint=refused.row.hint) from None

    def done(self, to: str, message: str, *, is_complete: bool) -> Done:
        """Return the result, which is a success only if something was done and nothing remains."""
        if not is_complete:
            return Done(to, f"{message} More may remain: repeat it for the rest.", "warn")
        return Done(to, message, "good" if self.count else "warn")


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

"""What becomes of a proposal, for tasks that wait for it and for who wants to hear of it at once."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from tallymq.txn.model.outcomes import Result


class Answer(asyncio.Future[Result]):
    """A future whose `at_once`, if it has one, is called with it the moment it has a result.

    Callbacks of a future come a turn of the loop later, after messages of other nodes that nobody waits for. So does
    `at_once` if it failed. Whoever sets it must not cancel the future: it would not be called.
    """

    at_once: Callable[[asyncio.Future[Result]], None] | None = None

    def set_result(self, result: Result) -> None:
        """Be done, and tell."""
        super().set_result(result)
        if self.at_once is None:
            return
        try:
            self.at_once(self)
        except Exception as error:  # noqa: BLE001 - one caller's mistake must not keep the others from their answers
            self.get_loop().call_exception_handler({"message": "an answer was not taken", "exception": error})

    def set_exception(self, exception: type | BaseException) -> None:
        """Be done, and tell soon: a leader may be deposed by a message of the next, whose name is known after it."""
        super().set_exception(exception)
        if self.at_once is not None:
            self.get_loop().call_soon(self.at_once, self)


async def outcome_of(proposal: asyncio.Future[Result]) -> Result:
    """Return the result of a proposal, which goes on if nobody waits for it any more; raises what it failed with.

    `asyncio.shield` would tell it a turn of the loop later.
    """
    told = asyncio.get_running_loop().create_future()

    def tell(done: asyncio.Future[Result]) -> None:
        if not told.cancelled():
            told.set_result(None)
        elif not done.cancelled():
            # Looked at, so that it is not reported as forgotten.
            done.exception()

    if isinstance(proposal, Answer):
        proposal.at_once = tell
    else:
        proposal.add_done_callback(tell)
    await told
    return proposal.result()

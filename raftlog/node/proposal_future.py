"""The future of a proposal, with a synchronous completion callback for lower latency."""

import asyncio
from collections.abc import Callable

from tallymq.txn.model.outcomes import Result


class Answer(asyncio.Future[Result]):
    """A future that calls `at_once`, if set, as soon as it has a result.

    Ordinary callbacks run one loop iteration later, behind less urgent peer messages. On failure `at_once` is deferred
    in the same way. Do not cancel the future after setting `at_once`: it would never be called.
    """

    at_once: Callable[[asyncio.Future[Result]], None] | None = None

    def set_result(self, result: Result) -> None:
        """Set the result and call `at_once` synchronously."""
        super().set_result(result)
        if self.at_once is None:
            return
        try:
            self.at_once(self)
        except Exception as error:  # noqa: BLE001 - one faulty callback must not block the other results
            self.get_loop().call_exception_handler({"message": "a proposal callback failed", "exception": error})

    def set_exception(self, exception: type | BaseException) -> None:
        """Set the exception and schedule `at_once`.

        The callback is deferred so that it can name the new leader, which is known only once the message that deposed
        this node has been fully processed.
        """
        super().set_exception(exception)
        # A failed proposal is an ordinary outcome, which asyncio must not log if its proposer no longer waits.
        self.exception()
        if self.at_once is not None:
            self.get_loop().call_soon(self.at_once, self)


async def outcome_of(proposal: asyncio.Future[Result]) -> Result:
    """Await a proposal without cancelling it if the caller is cancelled.

    This is `asyncio.shield`, but one loop iteration faster.
    """
    waiter = asyncio.get_running_loop().create_future()

    def wake(done: asyncio.Future[Result]) -> None:
        if not waiter.cancelled():
            waiter.set_result(None)
        if not isinstance(done, Answer) and not done.cancelled():
            # The caller may be cancelled before it resumes, and asyncio would then log the exception as unhandled.
            done.exception()

    if isinstance(proposal, Answer):
        proposal.at_once = wake
    else:
        proposal.add_done_callback(wake)
    await waiter
    return proposal.result()

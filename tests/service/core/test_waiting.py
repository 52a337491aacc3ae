"""A reply takes as few event loop iterations as possible, because each takes milliseconds on a busy node."""

import asyncio
import gc
from typing import Any, cast

import grpc
import pytest

from tallymq.raftlog.errors import OutcomeUnknown
from tallymq.raftlog.node.proposal_future import Answer, outcome_of
from tallymq.service.fronts.grpc.calls import Writer
from tallymq.service.fronts.grpc.intake import Context
from tallymq.txn.model.outcomes import Done

pytestmark = pytest.mark.sample(1, rest="long")


class Taking:
    """A connection that accepts every write."""

    def __init__(self) -> None:
        self.taken: list[bytes] = []

    async def write(self, message: bytes) -> None:
        self.taken.append(message)


async def test_a_message_on_an_open_stream_costs_no_extra_loop_iteration() -> None:
    taking = Taking()
    writer = Writer(cast("Context", taking))
    await writer.write(b"0")

    async def write_all() -> None:
        for number in range(1, 100):
            await writer.write(b"%d" % number)

    writing = asyncio.ensure_future(write_all())
    await asyncio.sleep(0)
    assert writing.done()
    assert taking.taken == [b"%d" % number for number in range(100)]


async def test_a_proposals_waiter_resumes_in_the_next_loop_iteration() -> None:
    answer = Answer()
    waiting = asyncio.ensure_future(outcome_of(answer))
    await asyncio.sleep(0)
    answer.set_result(Done())
    await asyncio.sleep(0)
    assert waiting.done()
    assert waiting.result() == Done()


@pytest.mark.parametrize("kind", [Answer, asyncio.Future])
async def test_a_proposal_continues_if_its_waiter_is_cancelled(kind: type[asyncio.Future[Any]]) -> None:
    forgotten: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: forgotten.append(context))
    proposal = kind()
    waiting = asyncio.ensure_future(outcome_of(proposal))
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait({waiting})
    assert not proposal.done()
    proposal.set_exception(OutcomeUnknown("the leader is gone"))
    await asyncio.sleep(0)
    del proposal, waiting
    gc.collect()
    assert not forgotten


@pytest.mark.parametrize(("kind", "is_awaited"), [(Answer, False), (Answer, True), (asyncio.Future, True)])
async def test_a_failed_proposal_is_not_logged_if_its_proposer_leaves_before_it_resumes(
    kind: type[asyncio.Future[Any]], is_awaited: bool
) -> None:
    """A lost leadership both fails the proposals and cancels the loops that wait for them."""
    forgotten: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: forgotten.append(context))
    proposal = kind()
    waiting = asyncio.ensure_future(outcome_of(proposal) if is_awaited else asyncio.Event().wait())
    await asyncio.sleep(0)
    proposal.set_exception(OutcomeUnknown("the leader is gone"))
    await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.wait({waiting})
    del proposal, waiting
    gc.collect()
    assert not forgotten


@pytest.mark.parametrize("cancelled", [1, 2])
async def test_a_failed_first_message_without_a_waiter_is_not_logged(cancelled: int) -> None:
    """The waiter is cancelled when the node drains, and again when its client disconnects."""
    forgotten: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: forgotten.append(context))
    has_gone = asyncio.Event()

    class Going:
        """A connection whose client disconnects before it has read anything."""

        async def write(self, _message: bytes) -> None:
            await has_gone.wait()
            raise grpc.aio.InternalError("its client has gone")

    writing = asyncio.ensure_future(Writer(cast("Context", Going())).write(b"0"))
    await asyncio.sleep(0)
    for _ in range(cancelled):
        writing.cancel()
        await asyncio.sleep(0)
    has_gone.set()
    await asyncio.wait({writing})
    assert writing.cancelled()
    del writing
    await asyncio.sleep(0)
    gc.collect()
    assert not forgotten

"""A proposal's completion callback runs at once, and a failing one does not affect other callers."""

import asyncio
from typing import Any

import pytest

from tallymq.raftlog.node.proposal_future import Answer
from tallymq.txn.model.outcomes import Done


async def test_an_answer_is_told_the_moment_it_is_known_and_a_failure_when_its_reason_is() -> None:
    told: list[object] = []
    result, failure = Answer(), Answer()
    result.at_once = lambda future: told.append(future.result())
    failure.at_once = lambda future: told.append(type(future.exception()))
    result.set_result(Done())
    failure.set_exception(ValueError("no"))
    assert told == [Done()]
    await asyncio.sleep(0)
    assert told == [Done(), ValueError]
    assert await result == Done()
    with pytest.raises(ValueError, match="no"):
        await failure


async def test_who_does_not_take_an_answer_keeps_nobody_from_theirs() -> None:
    reported: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: reported.append(context))

    def fail(_future: object) -> None:
        raise RuntimeError("a mistake")

    answer = Answer()
    answer.at_once = fail
    answer.set_result(Done())
    assert answer.result() == Done()
    assert [str(context["exception"]) for context in reported] == ["a mistake"]

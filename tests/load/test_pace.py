"""A closed loop waits for replies. An open loop does not, and reports the operations that it never started."""

import asyncio
from itertools import pairwise

import pytest

from tallymq.cli.bench.load.pace import UNSENT_STEPS_MAX, closed_loop, open_loop
from tests.support.waiting import DEADLINE_S, until


async def test_a_caller_begins_when_its_last_operation_ended() -> None:
    under_way = most = begun = 0

    async def one(_due: float) -> None:
        nonlocal under_way, most, begun
        under_way, begun = under_way + 1, begun + 1
        most = max(most, under_way)
        await asyncio.sleep(0)
        under_way -= 1

    await closed_loop(3, one, lambda: begun < 50)
    assert (most, under_way) == (3, 0)
    assert 50 <= begun <= 52


async def test_an_open_loop_starts_operations_by_the_clock() -> None:
    dues: list[float] = []
    all_there = asyncio.Event()

    async def one(due: float) -> None:
        dues.append(due)
        if len(dues) == 20:
            all_there.set()
        # No operation ends before the last has begun, so a closed loop would wait forever.
        await all_there.wait()

    await open_loop(1000.0, 20, one, lambda: len(dues) < 20)
    assert [later - earlier for earlier, later in pairwise(dues)] == pytest.approx([0.001] * 19)


async def test_operations_that_never_started_are_reported_with_their_delay() -> None:
    dues: list[float] = []
    wanted, let_go = asyncio.Event(), asyncio.Event()

    async def one(due: float) -> None:
        dues.append(due)
        await let_go.wait()

    offering = asyncio.create_task(open_loop(1000.0, 2, one, lambda: not wanted.is_set()))
    await until(lambda: len(dues) == 2, "both begun")
    loop = asyncio.get_running_loop()
    reached = loop.create_future()
    loop.call_later(0.05, reached.set_result, None)
    await reached
    wanted.set()
    let_go.set()
    unsent = await offering
    assert len(dues) == 2, "with two under way no third begins"
    assert sum(count for _, count in unsent) >= 40, "a thousand a second were due"
    assert unsent[0][0] - dues[-1] == pytest.approx(0.001)


async def test_operations_that_never_started_take_no_memory() -> None:
    let_go, began = asyncio.Event(), asyncio.Event()

    async def one(_due: float) -> None:
        began.set()
        await let_go.wait()

    offering = asyncio.create_task(open_loop(1e9, 1, one, lambda: not let_go.is_set()))
    await began.wait()
    let_go.set()
    unsent = await offering
    assert len(unsent) <= UNSENT_STEPS_MAX
    assert sum(count for _, count in unsent) > UNSENT_STEPS_MAX, "a million in a thousandth of a second"


async def test_a_failure_ends_everything() -> None:
    async def one(_due: float) -> None:
        raise ValueError

    with pytest.raises(ExceptionGroup):
        await closed_loop(2, one, lambda: True)


@pytest.mark.parametrize("rate", [1e-6, 1e-320])
async def test_the_end_does_not_wait_for_the_next_operation_to_be_due(rate: float) -> None:
    began = asyncio.Event()

    async def one(_due: float) -> None:
        began.set()

    # The second operation is due in days, or never. The deadline only turns waiting for it into a failure.
    async with asyncio.timeout(DEADLINE_S):
        assert await open_loop(rate, 2, one, lambda: not began.is_set()) == []

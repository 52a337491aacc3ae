"""The mailbox between the program's threads and the client's loop loses no work, and keeps its order."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tallymq._base.mailbox import WAITING_MAX, Mailbox
from tallymq.exceptions import ClosedError
from tests.support.waiting import until


@pytest.fixture
async def mailbox():
    return Mailbox(asyncio.get_running_loop())


async def test_work_that_can_wait_runs_before_the_next_work_that_cannot(mailbox):
    ran = []
    mailbox.post(partial(ran.append, 1), lambda: True)
    await asyncio.sleep(0)
    assert ran == []
    mailbox.post(partial(ran.append, 2), lambda: False)
    await asyncio.sleep(0)
    assert ran == [1, 2]


async def test_a_full_mailbox_wakes_the_loop(mailbox):
    ran = []
    for number in range(WAITING_MAX):
        mailbox.post(partial(ran.append, number), lambda: True)
    await asyncio.sleep(0)
    assert ran == list(range(WAITING_MAX))


async def test_a_failed_callback_is_logged_and_stops_no_other(mailbox, caplog):
    ran = []
    mailbox.post(partial(int, "x"))
    mailbox.post(partial(ran.append, 1))
    await asyncio.sleep(0)
    assert (ran, "ValueError" in caplog.text) == ([1], True)


async def test_each_thread_gets_its_own_results_in_its_own_context(mailbox):
    caller = contextvars.ContextVar("caller")

    async def echo(number):
        await asyncio.sleep(0)
        return caller.get(), number

    def call_often(name):
        caller.set(name)
        return [mailbox.call(echo(number)) for number in range(200)]

    with ThreadPoolExecutor(8) as threads:
        results = await asyncio.gather(*(asyncio.wrap_future(threads.submit(call_often, name)) for name in range(8)))
    assert results == [[(name, number) for number in range(200)] for name in range(8)]


async def test_closing_runs_what_waits_and_refuses_the_rest(mailbox):
    ran = []
    mailbox.post(partial(ran.append, 1), lambda: True)
    mailbox.close()
    with pytest.raises(ClosedError) as raised:
        mailbox.call(asyncio.sleep(0))
    assert (ran, raised.value.definite) == ([1], True)


async def test_a_call_that_is_cancelled_on_the_loop_may_have_taken_effect(mailbox):
    tasks = []

    async def hang():
        tasks.append(asyncio.current_task())
        await asyncio.Event().wait()

    calling = asyncio.ensure_future(asyncio.to_thread(mailbox.call, hang()))
    await until(lambda: tasks)
    tasks[0].cancel()
    with pytest.raises(ClosedError) as raised:
        await calling
    assert not raised.value.definite

"""Frameworks await a call only if its function looks like a coroutine function."""

import inspect

import pytest
from starlette.background import BackgroundTasks

from tallymq import AsyncTally, Tally
from tallymq.admin import Admin, AsyncAdmin
from tallymq.aio import AsyncHalf, AsyncTransaction
from tallymq.receiving import AsyncReceivedMessage, AsyncReceiver
from tallymq.sagas.definition import AsyncSaga


def public_methods(kind):
    return {name: each for name, each in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")}


async def test_a_background_task_of_starlette_awaits_the_clients_methods(memory_broker):
    async with AsyncTally(memory_broker.url) as tally:
        tasks = BackgroundTasks()
        tasks.add_task(tally.admin.create_topic, "mails", order="key")
        tasks.add_task(tally.publish, "mails", "welcome", key="lilei")
        await tasks()
        assert (await tally.admin.describe_topic("mails")).topic.order == "key"
    assert len(memory_broker.messages("mails")) == 1


@pytest.mark.parametrize(
    "kind", [AsyncTally, AsyncTransaction, AsyncHalf, AsyncReceiver, AsyncReceivedMessage, AsyncSaga]
)
def test_every_method_that_returns_an_awaitable_is_a_coroutine_function(kind):
    plain = {name: each for name, each in public_methods(kind).items() if not inspect.iscoroutinefunction(each)}
    returned = {name: str(each.__annotations__["return"]) for name, each in plain.items()}
    assert [name for name, text in returned.items() if "Awaitable" in text or "Coroutine" in text] == []


@pytest.mark.parametrize(("kind", "is_async"), [(AsyncAdmin, True), (Admin, False), (Tally, False)])
def test_only_the_async_admin_has_coroutine_functions(kind, is_async):
    assert set(map(inspect.iscoroutinefunction, public_methods(kind).values())) == {is_async}

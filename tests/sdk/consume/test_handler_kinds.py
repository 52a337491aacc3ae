"""A message is acknowledged only after its handler's body has run, however the handler is wrapped."""

import asyncio
import contextlib
import functools
import itertools
import sqlite3
from concurrent.futures import Future
from unittest.mock import Mock

import aiosqlite
import celery
import pytest
import sqlalchemy

from tallymq import AsyncTally, ConfigurationError, Decision, Reject, Retry, Tally
from tallymq._consume.lazy_results import require_done
from tests.support.sdk.banks import balance
from tests.support.waiting import DEADLINE_S, until, wait_for


def decorated(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


def forgets_to_await(function):
    async def wrapper(message):
        return function(message)

    return wrapper


def callable_object(function):
    class Handler:
        async def __call__(self, message):
            return await function(message)

    return Handler()


def runs_it_itself(function):
    return functools.wraps(function)(lambda message: asyncio.run(function(message)))


WRAPPERS = {
    "decorator": decorated,
    "lambda": lambda function: lambda message: function(message),
    "partial": lambda function: functools.partial(decorated(function)),
    "callable object": callable_object,
    "partial of a callable object": lambda function: functools.partial(callable_object(function)),
    "async wrapper that forgets to await": forgets_to_await,
    "blocking adapter": runs_it_itself,
}


def generator(_message):
    yield


async def async_generator(_message):
    yield


@pytest.mark.parametrize("wrap", WRAPPERS.values(), ids=WRAPPERS)
async def test_a_wrapped_async_handler_runs_and_its_failure_counts(memory_broker, wrap):
    async def handle(message):
        await asyncio.sleep(0)
        raise LookupError(message.text())

    async with AsyncTally(memory_broker.url) as tally:
        tally.consumer("t", group="g", retry=Retry(1))(wrap(handle))
        await tally.publish("t", "ran")
        await tally.start()
        await until(lambda: memory_broker.dead_letters("t", "g"))
    assert [each.reason for each in memory_broker.dead_letters("t", "g")] == ["LookupError: ran"]


def test_the_blocking_client_runs_a_decorated_async_handler(memory_broker):
    handled = []
    with Tally(memory_broker.url) as tally:

        @tally.consumer("t", group="g")
        @decorated
        async def handle(message):
            await asyncio.sleep(0)
            handled.append(message.text())

        tally.publish("t", "ran")
        tally.start()
        memory_broker.wait_until_idle(60)
    assert handled == ["ran"]


async def test_a_decorated_async_handler_commits_with_its_async_inbox(memory_broker, path):
    async with AsyncTally(memory_broker.url, inbox=lambda: aiosqlite.connect(path)) as tally:

        @tally.consumer("t", group="g")
        @decorated
        async def credit(message, db):
            await db.execute("UPDATE account SET balance = balance + ?", (message.json(),))

        await tally.publish("t", 5)
        await tally.start()
        await until(lambda: balance(path) == 1005)


@pytest.mark.parametrize("function", [generator, async_generator, functools.partial(generator)])
def test_a_generator_function_is_rejected_at_registration(memory_broker, function):
    tally = AsyncTally(memory_broker.url, group="producers")
    with pytest.raises(ConfigurationError, match="is a generator function"):
        tally.consumer("t", group="g")(function)
    with pytest.raises(ConfigurationError, match="is a generator function"):
        tally.check("t")(function)


@pytest.mark.parametrize(
    ("function", "advice"),
    [(generator, "yield"), (async_generator, "yield"), (lambda message: (each for each in message.body), "for loop")],
)
def test_a_hidden_generator_fails_its_message_and_records_nothing(memory_broker, path, function, advice):
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:
        tally.consumer("t", group="g", retry=Retry(1))(lambda message, db: function(message))
        tally.publish("t", "lost?")
        tally.start()
        (letter,) = wait_for("the dead letter", lambda: memory_broker.dead_letters("t", "g"))
    assert "returned a generator" in letter.reason
    assert advice in letter.reason
    assert sqlite3.connect(path).execute("SELECT count(*) FROM tallymq_inbox").fetchone() == (0,)


@pytest.mark.parametrize("wrap", WRAPPERS.values(), ids=WRAPPERS)
async def test_a_wrapped_async_check_decides(memory_broker, wrap):
    async def check(_half):
        return Decision.COMMIT

    async with AsyncTally(memory_broker.url, group="producers") as tally:
        tally.check("t")(wrap(check))
        await tally.start()
        await tally.prepare("t", "in doubt")
        await until(lambda: memory_broker.advance(60) or memory_broker.messages("t"))


async def test_a_dead_letter_names_the_error_inside_a_task_group(memory_broker):
    async def fail():
        raise LookupError("no such account")

    async def in_group(work):
        async with asyncio.TaskGroup() as group:
            group.create_task(work)

    async with AsyncTally(memory_broker.url) as tally:
        tally.consumer("t", group="g", retry=Retry(1))(lambda _message: in_group(in_group(fail())))
        await tally.publish("t", 1)
        await tally.start()
        await memory_broker.until_idle(DEADLINE_S)
    (letter,) = memory_broker.dead_letters("t", "g")
    assert letter.reason.endswith("LookupError: no such account")


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_a_list_of_coroutines_fails_its_message(memory_broker):
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g", batch=2, retry=Retry(1))
        async def handle(messages):
            return [asyncio.sleep(0) for _message in messages]

        await tally.publish("t", 1)
        await tally.start()
        await memory_broker.until_idle(DEADLINE_S)
    (letter,) = memory_broker.dead_letters("t", "g")
    assert "sleep() in a list, so it did not run" in letter.reason


def test_results_that_may_not_have_run_are_told_from_ordinary_ones():
    table = sqlalchemy.table("account", sqlalchemy.column("balance"))
    lazy = [
        map(print, [1]),
        itertools.starmap(print, []),
        contextlib.contextmanager(generator)(None),
        functools.partial(print),
        table.update().values(balance=1),
        sqlalchemy.text("DELETE FROM account"),
        celery.signature("credit"),
    ]
    for each in [*lazy, lazy]:
        with pytest.raises(TypeError, match="has not run"):
            require_done(each)
    with contextlib.closing(sqlite3.connect(":memory:")) as db, sqlalchemy.create_engine("sqlite://").connect() as orm:
        plain = [None, 1, {"id": 1}, [1], db.execute("SELECT 1"), orm.exec_driver_sql("SELECT 1"), Mock()]
        plain.append([None, TimeoutError("ignored by gather()")])
        assert [each for each in plain if require_done(each) is not each] == []


def failed_future(_message):
    future = Future()
    future.set_exception(LookupError("in another thread"))
    return future


@pytest.mark.parametrize(
    ("handler", "reason"),
    [
        (lambda message: map(print, [message]), "returned a map"),
        (lambda _message: Reject("no account"), "no account"),
        (lambda _message: [Reject("no account")], "no account"),
        (lambda _message: KeyError, "KeyError"),
        (failed_future, "in another thread"),
    ],
)
def test_a_returned_failure_or_unfinished_work_is_not_acknowledged(memory_broker, handler, reason):
    with Tally(memory_broker.url) as tally:
        tally.consumer("t", group="g", retry=Retry(1))(handler)
        tally.publish("t", 1)
        tally.start()
        memory_broker.wait_until_idle(DEADLINE_S)
    (letter,) = memory_broker.dead_letters("t", "g")
    assert reason in letter.reason


async def test_a_returned_verdict_rolls_the_handlers_work_back(memory_broker, path):
    async with AsyncTally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer("t", group="g")
        async def handle(_message, db):
            await db.execute("UPDATE account SET balance = 0")
            return Reject("no account")

        await tally.publish("t", 1)
        await tally.start()
        await memory_broker.until_idle(DEADLINE_S)
    assert len(memory_broker.dead_letters("t", "g")) == 1
    assert balance(path) == 1_000

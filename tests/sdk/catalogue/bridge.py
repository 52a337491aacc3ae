"""Lets blocking code drive an async library, so that one program serves both forms of a driver.

The code runs in a greenlet, and hands each awaitable to the task that started it. The library and the client therefore
see what they would see under `await`, `async with` and `async for`.
"""

import asyncio
import inspect
from collections.abc import Coroutine

import greenlet
from sqlalchemy.util import await_only


class Caller(greenlet.greenlet):
    pass


async def spawn(function, *arguments):
    """Run a function that may call `wait`."""
    caller = Caller(function)
    caller.gr_context = greenlet.getcurrent().gr_context
    value = caller.switch(*arguments)
    while not caller.dead:
        try:
            result = await value
        except BaseException as error:  # noqa: BLE001 - raised where the function waits
            value = caller.throw(error)
        else:
            value = caller.switch(result)
    return value


def wait(value):
    """Await the value if it is awaitable, and return the result in blocking form."""
    value = unwrapped(value)
    if inspect.isawaitable(value):
        current = greenlet.getcurrent()
        # The listeners of an async session run in SQLAlchemy's greenlet.
        value = current.parent.switch(value) if isinstance(current, Caller) else await_only(value)
    return blocking(value)


def blocking(value):
    """Return the blocking form of an async connection, cursor or context manager, and any other value as it is."""
    # asyncpg's connections are neither context managers nor iterators. The type of a tracer's proxy has every method.
    is_async = any(hasattr(value.__class__, name) for name in ("__aenter__", "__aiter__", "fetchval"))
    return Blocking(value) if is_async else value


def unwrapped(value):
    return vars(value)["target"] if type(value) is Blocking else value


class Blocking:
    """An async object whose methods, `with` and `for` block."""

    def __init__(self, target):
        vars(self)["target"] = target

    def __getattr__(self, name):
        found = getattr(self.target, name)
        if not callable(found) or isinstance(found, type):
            return blocking(found)

        def call(*arguments, **options):
            result = found(*map(unwrapped, arguments), **options)
            # Another awaitable, such as SQLAlchemy's begin_nested(), is started by `with` or by `wait`.
            return wait(result) if isinstance(result, Coroutine | asyncio.Future) else blocking(result)

        return call

    def __setattr__(self, name, value):
        setattr(self.target, name, value)

    def __enter__(self):
        return wait(self.target.__aenter__())

    def __exit__(self, *error):
        return wait(self.target.__aexit__(*error))

    def __iter__(self):
        iterator, end = aiter(self.target), object()
        while (item := wait(anext(iterator, end))) is not end:
            yield item

"""Classifies the application's handlers and checks, and finishes the work that a call only started.

Calling an async function or a generator function runs none of its body. A decorator can hide either kind, so the value
that a call returns is checked as well as the function.
"""

import asyncio
import functools
import inspect
from annotationlib import Format
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import cast

from tallymq.exceptions import ConfigurationError


def function_of(target: Callable[..., object]) -> Callable[..., object]:
    """Return the function that a call of `target` runs, looking through partials and callable objects."""
    while isinstance(target, functools.partial):
        target = target.func
    if inspect.isroutine(target) or inspect.iscoroutinefunction(target):
        return target
    return type(target).__call__


def name_of(target: Callable[..., object]) -> str:
    """Return a name for error messages."""
    return getattr(target, "__name__", None) or function_of(target).__qualname__


def read_signature(target: Callable[..., object]) -> inspect.Signature:
    """Return a signature, even if its annotations name what only a type checker imports.

    Reading a signature evaluates its annotations. Those that fail become forward references.
    """
    return inspect.signature(target, annotation_format=Format.FORWARDREF)


def accepts(target: Callable[..., object], argument_count: int) -> bool:
    """Return whether `target` is known to take this many positional arguments."""
    try:
        read_signature(target).bind(*[None] * argument_count)
    except TypeError, ValueError:
        return False
    return True


def is_async(target: Callable[..., object]) -> bool:
    """Return whether a call certainly returns a coroutine."""
    return inspect.iscoroutinefunction(function_of(target))


def wraps_async(target: Callable[..., object]) -> bool:
    """Return whether `target` decorates an async function. It may return the coroutine, or run it itself."""
    return is_async(inspect.unwrap(function_of(target)))


def check_function(target: object, role: str) -> None:
    """Raise ConfigurationError unless calling `target` runs it."""
    if not callable(target):
        raise ConfigurationError(f"A {role} is a function, not {type(target).__name__}.")
    function = function_of(target)
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigurationError(
            f"The {role} {name_of(target)} is a generator function, so calling it would not run it.",
            hint="Remove the yield.",
        )


def reject_unstarted(result: object) -> None:
    """Raise TypeError if a call returned a generator, or a list of coroutines, whose bodies have not run."""
    if isinstance(result, list | tuple) and (unstarted := [each for each in result if _is_unstarted(each)]):
        raise TypeError(f"The call returned {unstarted[0].__qualname__}() in a list, so it did not run. Await it.")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        if result.__name__ == "<genexpr>":
            raise TypeError("The call returned a generator expression, so its work did not run. Write a for loop.")
        raise TypeError(f"{result.__qualname__} returned a generator, so its body did not run. Remove the yield.")


def _is_unstarted(value: object) -> bool:
    return inspect.iscoroutine(value) and inspect.getcoroutinestate(value) == inspect.CORO_CREATED


def is_pending(result: object) -> bool:
    """Return whether a call's result is work that `finish` must wait for."""
    return inspect.isawaitable(result) or isinstance(result, Future)


async def finish(result: object) -> object:
    """Await the result of a call until it is a plain value. Raises TypeError: see `reject_unstarted`."""
    while is_pending(result):
        result = await (
            asyncio.wrap_future(result) if isinstance(result, Future) else cast("Awaitable[object]", result)
        )
    reject_unstarted(result)
    return result

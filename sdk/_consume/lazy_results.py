"""Recognizes what a handler returns if it has only described its work. `callables` deals with the certain cases."""

from __future__ import annotations

import functools
import inspect
from contextlib import AsyncContextDecorator, ContextDecorator

from tallymq._db.adapter import packages_of
from tallymq.types import Postpone, Reject, RetryLater


def require_done(result: object) -> object:
    """Return a handler's result. Raise it if it is a verdict, and TypeError if it stands for work that has not run."""
    if isinstance(result, Postpone | Reject | RetryLater):
        raise result
    if advice := _advice_for(result):
        raise TypeError(f"The handler returned a {type(result).__name__}. {advice} instead, and return None.")
    return result


def _advice_for(result: object) -> str:
    """Return what to do if a result may stand for work that has not run, and otherwise "".

    Other iterators are not suspected, because a cursor is one, and execute() returns it.
    """
    if result is None:
        return ""
    packages = packages_of(result)
    if isinstance(result, map | filter) or "itertools" in packages:
        return "Loop over it"
    if isinstance(result, ContextDecorator | AsyncContextDecorator):
        return "Enter it in a with statement"
    if inspect.isroutine(result) or isinstance(result, functools.partial):
        return "Call it"
    if "sqlalchemy" in packages and hasattr(type(result), "compile"):
        return "Pass it to db.execute()"
    if "celery" in packages and hasattr(result, "apply_async"):
        return "Call its delay()"
    return ""

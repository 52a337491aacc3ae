"""Fails a handler that has returned its verdict or its work. `callables` deals with coroutines and generators."""

import functools
import inspect
from contextlib import AsyncContextDecorator, ContextDecorator

from tallymq._db.adapter import packages_of
from tallymq.types import Postpone, Reject, RetryLater


def require_done(result: object) -> object:
    """Return a handler's result. Raise it if it is an exception, and TypeError if it stands for work that has not run.

    The same holds for a verdict or such work in a list. Other exceptions there may be the ones that the handler has
    asked `gather(return_exceptions=True)` to ignore.
    """
    if isinstance(result, BaseException) or (isinstance(result, type) and issubclass(result, BaseException)):
        raise result
    for each in result if isinstance(result, list | tuple) else [result]:
        if isinstance(each, Postpone | Reject | RetryLater):
            raise each
        if advice := _advice_for(each):
            raise TypeError(f"The handler returned a {type(each).__name__}, which has not run. {advice} instead.")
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

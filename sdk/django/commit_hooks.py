"""Tells which blocks the caller is in, and whether it is one of Django's on_commit callbacks."""

import inspect
import traceback
from types import FrameType
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

_SENDERS = ("tallymq.", "celery.", "kombu.", "django.tasks.", "django_tasks.")


def blocks_of_program(connection: BaseDatabaseWrapper) -> list[Any]:
    """Return the open blocks, except those in which TestCase wraps a test."""
    return [each for each in connection.atomic_blocks if not getattr(each, "_from_testcase", False)]


def connections_in_blocks() -> list[BaseDatabaseWrapper]:
    """Return the connections whose block the caller is in. An on_commit callback is only in those that it opens."""
    found = [each for each in connections.all(initialized_only=True) if blocks_of_program(each)]
    return [] if found and is_in_commit_hook() else found


def is_in_commit_hook() -> bool:
    """Return whether an on_commit callback is running, and certainly has no block of its own open.

    With ATOMIC_REQUESTS on two databases, the callbacks of one database run while the other database's block is still
    open. A message that is sent from such a callback is meant to follow the commit that has just happened. Django keeps
    no flag that shows a running callback, so this function inspects the stack.
    """
    frames = [frame for frame, _line in traceback.walk_stack(inspect.currentframe())][1:]
    names = [frame.f_code.co_name for frame in frames]
    if "run_and_clear_commit_hooks" not in names:
        return False
    depth = names.index("run_and_clear_commit_hooks")
    if all(each.f_code.co_name == "<lambda>" or _module_of(each).startswith(_SENDERS) for each in frames[:depth]):
        return True
    # ATOMIC_REQUESTS uses its blocks as decorators, whose frames show that they enclose the callback.
    around = [each.f_locals.get("self") for each in frames[depth:] if _module_of(each) == "contextlib"]
    return all(block in around for each in connections.all(initialized_only=True) for block in blocks_of_program(each))


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))

"""Tells whether the caller is one of Django's on_commit callbacks."""

from __future__ import annotations

import inspect
import traceback


def is_in_commit_hook() -> bool:
    """Return whether an on_commit callback is running. Django keeps no flag for that.

    With ATOMIC_REQUESTS on two databases, the callbacks of one run while the other's block is still open. A task that
    is sent from there is meant to follow the commit that has just happened.
    """
    frames = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_code.co_name == "run_and_clear_commit_hooks" for frame, _line in frames)

"""Tells the client's parts that the process has forked, even if the fork ran none of Python's hooks, as in uWSGI."""

import os
import threading
import weakref
from typing import Protocol


class ForkWatcher(Protocol):
    """An object with threads or connections that a child process cannot use."""

    def forked(self) -> None:
        """Drop what belongs to the parent process."""


_watchers: weakref.WeakSet[ForkWatcher] = weakref.WeakSet()
_pid = os.getpid()
_locks: dict[int, threading.Lock] = {}
"""A lock for each process id, because an inherited lock may be held by a thread that no longer exists."""


def watch_fork(watcher: ForkWatcher) -> None:
    """Have `watcher.forked()` called in a forked child."""
    notice_fork()
    _watchers.add(watcher)


def notice_fork() -> None:
    """Notify the watchers once if this is a new process. Call this before using anything that a watcher resets."""
    global _pid
    pid = os.getpid()
    if pid == _pid:
        return
    with _locks.setdefault(pid, threading.Lock()):
        if pid != _pid:
            for watcher in list(_watchers):
                watcher.forked()
            _pid = pid


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=notice_fork)

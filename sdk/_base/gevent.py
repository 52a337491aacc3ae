"""The engine's event loop in a process that gevent has monkey-patched. Imported only there.

The engine's "thread" is then a greenlet that shares one OS thread with the application, so it waits cooperatively.
But asyncio records the running loop per OS thread: every other greenlet would appear to be async code, and Django
would refuse its queries. This loop is marked as running only while its own greenlet runs.
"""

import asyncio
import sys
from collections.abc import Callable
from typing import Any

import gevent
from gevent.selectors import GeventSelector


class GreenletLoop(asyncio.SelectorEventLoop):
    """An event loop that the other greenlets of its thread cannot see."""

    def __init__(self) -> None:
        self._gevent_selector = GeventSelector()
        super().__init__(self._gevent_selector)
        self._is_abandoned = False
        self._thread_state: tuple[Any, Any, Any] = (None, None, (None, None))

    def isolate(self) -> None:
        """Give the calling greenlet its own asyncio state. Call this before running the loop in it."""
        # The hub resumes a greenlet through these two methods, which return when the greenlet next waits. That covers
        # every wait: the selector's, but also a lock or a logging handler that writes to a socket.
        current = gevent.getcurrent()
        current.switch, current.throw = self._isolated(current.switch), self._isolated(current.throw)
        gevent.sleep(0)

    def _isolated(self, resume: Callable[..., object]) -> Callable[..., object]:
        def run(*arguments: object) -> object:
            if self._is_abandoned:
                return None
            self._swap_thread_state()
            try:
                return resume(*arguments)
            finally:
                self._swap_thread_state()

        return run

    def _swap_thread_state(self) -> None:
        # The current task, too, belongs to the thread instead of the loop.
        running, current = asyncio._get_running_loop(), None
        if running is not None and (current := asyncio.current_task()) is not None:
            asyncio._leave_task(running, current)
        (loop, task, hooks), self._thread_state = self._thread_state, (running, current, sys.get_asyncgen_hooks())
        asyncio._set_running_loop(loop)
        if task is not None:
            asyncio._enter_task(loop, task)
        sys.set_asyncgen_hooks(*hooks)

    def run_forever(self) -> None:
        """Run until stop(). Signal handlers run in any greenlet; what they raise here goes to the main greenlet."""
        while True:
            try:
                return super().run_forever()
            except (KeyboardInterrupt, SystemExit) as error:
                gevent.kill(gevent.get_hub().parent, error)

    def abandon(self) -> None:
        """In a forked child: never run again. Unlike a thread, a greenlet survives a fork."""
        self._is_abandoned = True
        for key in list(self._gevent_selector.get_map().values()):
            self._gevent_selector.unregister(key.fd)

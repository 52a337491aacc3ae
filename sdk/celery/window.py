"""Celery's prefetch count: how many messages a channel may hold, over all its queues.

It also runs a suspect alone once that has been in two crashes, so that the tasks that were prefetched with a task that
kills its worker lose one attempt at most. After a single crash, which usually has another cause, nothing waits.
"""

import math
import threading
import time

HELD_MAX = 9_000
"""Below the limit of a receiver. It applies when Celery sets no limit."""
ENTER_S_MAX = 1.0
"""A message that finds no room for this long goes back to the other workers."""
RECHECK_S = 0.25


class Window:
    """Thread-safe. `alone_s_max` bounds both a suspect's wait for the others, and theirs for it."""

    def __init__(self, alone_s_max: float) -> None:
        self._alone_s_max = alone_s_max
        self._size = HELD_MAX
        self._held: set[object] = set()
        self._alone: object = None
        self._alone_until = 0.0
        self._changed = threading.Condition()

    def resize(self, size: int) -> None:
        """Set the prefetch count. 0 is no limit."""
        with self._changed:
            self._size = min(size or HELD_MAX, HELD_MAX)
            self._changed.notify_all()

    def wait_for_room(self) -> bool:
        """Return whether another message fits, after waiting up to RECHECK_S."""
        with self._changed:
            return self._changed.wait_for(self._has_room, RECHECK_S)

    def enter(self, key: object, *, alone: bool) -> bool:
        """Count a message, or return False if it does not fit. Another queue may have taken the room."""
        with self._changed:
            # A suspect does not wait beside another: its attempt has begun, and a crash would use it.
            if not self._changed.wait_for(self._has_room, 0 if alone and self._is_blocked() else ENTER_S_MAX):
                return False
            if alone:
                self._alone, self._alone_until = key, math.inf
                self._changed.wait_for(lambda: not self._held, self._alone_s_max)
                self._alone_until = time.monotonic() + self._alone_s_max
            self._held.add(key)
            return True

    def leave(self, key: object) -> None:
        """Stop counting a message."""
        with self._changed:
            self._held.discard(key)
            if key is self._alone:
                self._alone = None
            self._changed.notify_all()

    def _is_blocked(self) -> bool:
        return self._alone is not None and time.monotonic() < self._alone_until

    def _has_room(self) -> bool:
        return len(self._held) < self._size and not self._is_blocked()

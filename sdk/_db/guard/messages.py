"""The messages of a guarded transaction, until its owner stores them."""

from typing import Any

from tallymq._db.guard.savepoints import Savepoints
from tallymq._db.guard.swallowed import FailedPublish


class Messages:
    """The waiting messages. `queue` also holds the failed publishes."""

    def __init__(self, queue: list[Any]) -> None:
        self.queue = queue
        self.savepoints = Savepoints.over(queue)
        self.has_others = False
        """Whether a bound session or Django keeps further messages, which `savepoints` cannot withdraw."""

    def add_failure(self, error: BaseException) -> None:
        """Record a failed publish."""
        self.queue.append(FailedPublish(error))

    def drop_failures(self) -> None:
        """Forget the failed publishes, because a real rollback has undone the changes before them."""
        self.queue[:] = [each for each in self.queue if not isinstance(each, FailedPublish)]

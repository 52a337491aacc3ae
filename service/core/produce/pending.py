"""A proposal in flight, as a front sees it."""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from msgspec import Struct

from tallymq.raftlog.node.proposal_future import Answer, outcome_of
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.host import Shard


class Submitted[Outcome](Protocol):
    """A frame of a stream whose outcome is not known yet."""

    def when_done(self, callback: Callable[[object], None]) -> None:
        """Call back once `result` is ready. The callback should ignore its argument and must not raise."""

    def result(self) -> Outcome:
        """Return the outcome. Raises Refused."""


class Pending[Outcome](Struct, frozen=True):
    """A proposal whose outcome is not known yet.

    Await `wait`, or use `when_done` and `result` to avoid a task per frame.
    """

    _cluster: Cluster
    _shard: Shard
    _future: asyncio.Future[Any]
    """Gives the state machine's result, or a result for each command of a joined proposal."""
    _finish: Callable[[Any], Outcome]

    async def wait(self) -> Outcome:
        """Return the outcome. Raises Refused."""
        try:
            result = await outcome_of(self._future)
        except Exception as error:
            raise self._cluster.error_of(self._shard, error) from error
        return self._finish(result)

    def when_done(self, callback: Callable[[object], None]) -> None:
        """Call back once `result` is ready. The callback should ignore its argument and must not raise."""
        if isinstance(self._future, Answer):
            # Called synchronously, so that the reply is written before the node turns to other work.
            self._future.at_once = callback
        else:
            # Decisions that span several entries are driven by a task.
            self._future.add_done_callback(callback)

    def result(self) -> Outcome:
        """Return the outcome of a finished proposal. Raises Refused."""
        try:
            result = self._future.result()
        except Exception as error:
            raise self._cluster.error_of(self._shard, error) from error
        return self._finish(result)

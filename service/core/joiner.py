"""Joins the small frames that different streams submit in one iteration of the event loop.

Frames with the same caller and the same `join_key` are authorized, admitted, validated and proposed once. If that is
refused, each of them is submitted alone, and gets its own answer.

- The first stream of an iteration is served at once, so a lone caller never waits. The frames of other streams wait
  until the iteration ends, and never for a timer.
- The frames of one stream are proposed in the order in which it submitted them.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

from tallymq.proto.broker_logic.model import Frame, HalfFrame
from tallymq.service.core.access.authorizer import Authorizer, Principal
from tallymq.service.core.errors import Refused
from tallymq.service.core.operations import permissions
from tallymq.service.core.produce.frames import Decisions, Frames
from tallymq.service.core.produce.joined import FRAMES_MAX, join_key, join_key_of_decisions
from tallymq.service.core.produce.metadata_wait import MetadataWait
from tallymq.service.core.produce.pending import Pending, Submitted
from tallymq.txn.model.access import AuthMode

CALLERS_CACHED_MAX = 4_096


class _Waiter:
    """The `Submitted` of a frame that waits for the end of the iteration."""

    __slots__ = ("_callback", "_outcome")

    def __init__(self) -> None:
        self._callback: Callable[[object], None] | None = None
        self._outcome: object = None

    def when_done(self, callback: Callable[[object], None]) -> None:
        """Call back once `result` is ready. Call this before the stream submits its next frame."""
        self._callback = callback

    def result(self) -> Any:  # noqa: ANN401 - the outcome of any kind of frame
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome

    def finish(self, outcome: object) -> None:
        self._outcome = outcome
        # The callback refers to this waiter, and only the garbage collector would free that cycle.
        callback, self._callback = self._callback, None
        if callback is not None:
            callback(self)


class _Joined(NamedTuple):
    """Authorized frames with the same key, and the two ways to propose them."""

    rank: int
    """Its place in the order of proposing."""
    propose_joined: Callable[[Sequence[Any]], Pending[list[object]] | None]
    propose_alone: Callable[[Any], Pending[Any]]
    frames: list[Any]
    waiters: list[_Waiter]


class Joiner:
    """The fast path of one node. A method raises Refused only if its own frame certainly had no effect."""

    def __init__(self, authorizer: Authorizer, frames: Frames, metadata_wait: MetadataWait) -> None:
        self._authorizer = authorizer
        self._frames = frames
        self._metadata_wait = metadata_wait
        self._first_stream: object = None
        """The first stream of this iteration."""
        self._waiting: list[_Joined] = []
        """By rank."""
        self._latest: dict[Hashable, _Joined] = {}
        """The last of `_waiting` for each caller and key."""
        self._ranks: dict[object, int] = {}
        """The rank of each stream's last waiting frame."""

    def submit_frame(self, principal: Principal, frame: Frame, stream: object) -> Submitted[Any] | None:
        """Propose a frame. Return None if it must wait for metadata or has a request id."""
        own = join_key(frame) if self._may_wait(stream) else None
        key = None if own is None else (_caller_of(principal), own)
        joined = self._find(key, stream)
        if joined is None:
            topics = permissions.produce(self._authorizer, principal, frame)
            if self._metadata_wait.unknown(topics) or frame.request is not None:
                return None
            if key is None:
                return self._store_alone(principal.name, frame)
            joined = self._begin(key, self._frames.store_joined, self._store_alone, principal.name)
        return self._add(joined, frame, stream)

    def submit_decisions(self, principal: Principal, group: str, frame: Decisions, stream: object) -> Submitted[Any]:
        """Propose a frame of decisions."""
        own = join_key_of_decisions(group, frame) if self._may_wait(stream) else None
        key = None if own is None else (_caller_of(principal), own)
        joined = self._find(key, stream)
        if joined is None:
            permissions.decide(self._authorizer, principal, group)
            owner = self._authorizer.owner_of_decisions(principal, group)
            if key is None:
                return self._frames.decide(owner, group, frame)
            joined = self._begin(key, self._frames.decide_joined, self._frames.decide, owner, group)
        return self._add(joined, frame, stream)

    def _store_alone(self, principal: str, frame: Frame) -> Pending[Any]:
        if isinstance(frame, HalfFrame):
            return self._frames.prepare(principal, frame)
        return self._frames.publish(principal, frame)

    def _may_wait(self, stream: object) -> bool:
        if stream is None:
            return False
        if self._first_stream is None:
            self._first_stream = stream
            # Scheduled before the first proposal wakes the group commit, which therefore gets all these frames.
            asyncio.get_running_loop().call_soon(self._end_iteration)
        # In audit-only mode, the authorizer records each frame that lacks a grant.
        return stream is not self._first_stream and self._authorizer.policy.mode is not AuthMode.AUDIT_ONLY

    def _find(self, key: Hashable | None, stream: object) -> _Joined | None:
        """Return the frames that the stream's next frame can join without overtaking an earlier one of the stream."""
        if key is None:
            if stream in self._ranks:
                self._propose_waiting()
            return None
        joined = self._latest.get(key)
        if joined is None or joined.rank < self._ranks.get(stream, 0) or len(joined.frames) >= FRAMES_MAX:
            return None
        return joined

    def _begin(
        self,
        key: Hashable,
        propose_joined: Callable[..., Pending[list[object]] | None],
        propose_alone: Callable[..., Pending[Any]],
        *common: str,
    ) -> _Joined:
        joined = _Joined(len(self._waiting), partial(propose_joined, *common), partial(propose_alone, *common), [], [])
        self._waiting.append(joined)
        self._latest[key] = joined
        return joined

    def _add(self, joined: _Joined, frame: object, stream: object) -> _Waiter:
        waiter = _Waiter()
        joined.frames.append(frame)
        joined.waiters.append(waiter)
        self._ranks[stream] = joined.rank
        return waiter

    def _end_iteration(self) -> None:
        self._first_stream = None
        if self._waiting:
            self._propose_waiting()

    def _propose_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        self._latest.clear()
        self._ranks.clear()
        for joined in waiting:
            if len(joined.frames) == 1 or not _propose_joined(joined):
                for frame, waiter in zip(joined.frames, joined.waiters, strict=True):
                    _propose_alone(joined, frame, waiter)


@lru_cache(CALLERS_CACHED_MAX)
def _caller_of(principal: Principal) -> Principal:
    """Leave out the client's host, on which no permission depends, so that the processes of many hosts are joined."""
    return principal._replace(source="")


def _propose_joined(joined: _Joined) -> bool:
    """Return False if nothing was proposed, so that each frame must go alone."""
    try:
        pending = joined.propose_joined(joined.frames)
    except Refused:
        return False
    except Exception as error:  # noqa: BLE001 - the frames may have been proposed, and each caller needs an answer
        for waiter in joined.waiters:
            waiter.finish(error)
        return True
    if pending is not None:
        pending.when_done(partial(_finish_joined, pending, joined.waiters))
    return pending is not None


def _finish_joined(pending: Pending[list[object]], waiters: list[_Waiter], _done: object) -> None:
    try:
        outcomes = pending.result()
    except Exception as error:  # noqa: BLE001 - each caller gets the error
        outcomes = [error] * len(waiters)
    for waiter, outcome in zip(waiters, outcomes, strict=True):
        waiter.finish(outcome)


def _propose_alone(joined: _Joined, frame: object, waiter: _Waiter) -> None:
    try:
        pending = joined.propose_alone(frame)
    except Exception as error:  # noqa: BLE001 - the caller gets the error
        waiter.finish(error)
    else:
        pending.when_done(partial(_finish_alone, pending, waiter))


def _finish_alone(pending: Pending[Any], waiter: _Waiter, _done: object) -> None:
    try:
        outcome = pending.result()
    except Exception as error:  # noqa: BLE001 - the caller gets the error
        outcome = error
    waiter.finish(outcome)

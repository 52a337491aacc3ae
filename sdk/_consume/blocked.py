"""A consumer's blocked messages: those whose rows in the client's tables another database session holds.

A blocked message is postponed, so it uses no attempt and is no longer a suspect. Other keys go on, because tries become
short once a message is known to be blocked, and rarer the longer the block lasts.
"""

import asyncio
import logging
import math
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from enum import Enum, auto

from tallymq._base.clock import monotonic
from tallymq._base.tasks import end_tasks
from tallymq._consume.handlers import describe_error
from tallymq._consume.received import Work
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.access import opened
from tallymq._inbox.bound import LONG, SHORT, Blocked, Bound
from tallymq._inbox.sql import blockers

log = logging.getLogger("tallymq")

REPORT_S = 10.0
"""Health and the log name a message that has been blocked for this long, and a blocked suspect at once."""
LOOK_UP_AFTER_S = 8.0
"""With the long wait, a try that begins then ends just as the message is reported."""
LOOK_UP_INTERVAL_S = 15.0
POLL_S = 0.25
"""InnoDB refreshes its list of transactions only after 0.1 s without a reader."""
WARN_INTERVAL_S = 60.0
WARY_S = 60.0
"""How long a consumer expects blocks after its start, a redelivery or a block: see `Bound.is_wary`."""
SPLIT_S = 5.0
"""How long waits are short after a blocked batch, whose parts are tried next."""
DELAY_S_MIN = 1.0
DELAY_S_MAX = 30.0
DELAY_S_PER_MESSAGE = 4.0
"""Limits the delay of a few messages, whose tries cost little."""
KEPT_S = 30.0
"""How long a message is remembered after it was due. Another consumer may have got it."""
MESSAGES_MAX = 10_000
NAMED_SESSIONS_MAX = 5


class _State(Enum):
    """What a consumer expects of its next try. That decides how long the try waits for a row.

    The state follows from two deadlines. BLOCKED never outlasts WARY, so with time alone a consumer goes from BLOCKED
    through WARY to CLEAR. A try that is blocked leads from any state to BLOCKED.
    """

    CLEAR = auto()
    """No block is expected: for WARY_S there was no start, redelivery or block.

    Tries wait long, and on MySQL as long as the server allows. Invariant: a try begins with no message remembered.
    """
    WARY = auto()
    """A block is likely, because a lost worker may have left its transaction open. A consumer starts in this state.

    Tries wait long, and on MySQL pay two round trips for that limit. Invariant: as in CLEAR.
    """
    BLOCKED = auto()
    """A message or a batch was blocked, and its next try is still to come.

    Tries wait briefly, so that other keys go on. Only a try that looks for the blocking session waits long.
    Invariant: the state lasts until each remembered message has expired. It ends early when the last of them gets
    through, or fails for another reason.
    """


@dataclass(slots=True)
class _Entry:
    """One blocked message. Its times are on the monotonic clock.

    It is *recent* at first, and *lasting* once it has been blocked for REPORT_S. A suspect is lasting from its first
    try, because the holder of its rows has outlasted a lease already. It never becomes recent again. In either state it
    *expires* if its next try does not come, and is then neither counted nor reported.
    """

    since: float
    was_suspect: bool
    blocked_s: float = 0.0
    """From `since` to the end of the last try."""
    expiry_time: float = math.inf
    sessions: frozenset[int] = frozenset()
    """The blocking sessions, as far as they are known."""

    @property
    def is_lasting(self) -> bool:
        return self.was_suspect or self.blocked_s >= REPORT_S

    def has_expired(self, now: float) -> bool:
        return now >= self.expiry_time


class BlockedMessages:
    """Chooses each try's wait and each blocked message's delay, and reports a block that lasts."""

    def __init__(self, spec: ConsumerSpec) -> None:
        self._spec = spec
        self._entries: dict[str, _Entry] = {}
        """By message id, oldest first."""
        self._dialect = ""
        self._wary_until = monotonic() + WARY_S
        self._blocked_until = 0.0
        self._look_up_time = 0.0
        self._look_ups: set[asyncio.Task[None]] = set()
        self._warn_time = 0.0
        self._warned_sessions: set[int] = set()
        self.was_suspect_blocked = False
        """Whether the latest try of a suspect was blocked. The next suspect may then be of the same lost batch."""

    def trying(self, bound: Bound, works: Sequence[Work]) -> AbstractContextManager[None]:
        """Surround a call of the handler. If it raises Blocked for one message, set that error's delay."""
        return nullcontext() if self._spec.source is None else self._trying(bound, works)

    @contextmanager
    def _trying(self, bound: Bound, works: Sequence[Work]) -> Iterator[None]:
        began = monotonic()
        if any(work.suspect or work.message.attempt > 1 for work in works):
            self._wary_until = began + WARY_S
        state = self._state(began)
        if state is not _State.BLOCKED:
            self._entries.clear()
        entry = self._entries.get(works[0].message.id)
        if entry is None or entry.has_expired(began):
            entry = _Entry(since=began, was_suspect=works[0].suspect)
        is_look_up = len(works) == 1 and self._take_look_up(entry, state, began)
        look_up = self._start_look_up(entry, bound) if is_look_up else None
        bound.is_wary = state is not _State.CLEAR
        bound.wait = SHORT if state is _State.BLOCKED and look_up is None else LONG
        self.was_suspect_blocked &= not works[0].suspect
        try:
            yield
        except Blocked as error:
            self.was_suspect_blocked |= works[0].suspect
            self._note(works, entry, error, began)
            raise
        except Exception:
            self._forget(works)
            raise
        else:
            self._forget(works)
        finally:
            if look_up is not None:
                look_up.cancel()

    def _state(self, now: float) -> _State:
        if now < self._blocked_until:
            return _State.BLOCKED
        return _State.WARY if now < self._wary_until else _State.CLEAR

    def _forget(self, works: Sequence[Work]) -> None:
        if self._entries:
            for work in works:
                self._entries.pop(work.message.id, None)
            if not self._entries:
                self._blocked_until = 0.0

    def _note(self, works: Sequence[Work], entry: _Entry, error: Blocked, began: float) -> None:
        now = monotonic()
        self._dialect = error.dialect
        self._wary_until = now + WARY_S
        self._blocked_until = max(self._blocked_until, now + SPLIT_S)
        if len(works) > 1:
            return
        self._entries = {name: each for name, each in self._entries.items() if not each.has_expired(began)}
        self._entries[works[0].message.id] = entry
        if len(self._entries) > MESSAGES_MAX:
            del self._entries[next(iter(self._entries))]
        entry.blocked_s = now - entry.since
        # Only time tells a short lock from a lost worker. So a key waits at most a third longer than its lock lasts.
        backoff_s = min(entry.blocked_s / 3, len(self._entries) * DELAY_S_PER_MESSAGE)
        error.delay_s = min(DELAY_S_MAX, max(DELAY_S_MIN, backoff_s))
        entry.expiry_time = now + error.delay_s + KEPT_S
        self._blocked_until = max(self._blocked_until, entry.expiry_time)
        if entry.is_lasting and (now >= self._warn_time or not entry.sessions <= self._warned_sessions):
            self._warn_time = now + WARN_INTERVAL_S
            self._warned_sessions = {session for each in self._entries.values() for session in each.sessions}
            log.warning("%s", *self.problems())

    def _take_look_up(self, entry: _Entry, state: _State, now: float) -> bool:
        """Return whether this try looks for the blocking session. Databases tell only while somebody waits."""
        if state is not _State.BLOCKED:
            # This try waits long anyway, so a look-up delays nothing.
            return entry.was_suspect
        if not entry.blocked_s or now - entry.since < LOOK_UP_AFTER_S or now < self._look_up_time:
            return False
        self._look_up_time = now + LOOK_UP_INTERVAL_S
        return True

    def _start_look_up(self, entry: _Entry, bound: Bound) -> asyncio.Task[None]:
        task = asyncio.create_task(self._look_up(entry, bound))
        self._look_ups.add(task)
        task.add_done_callback(self._look_ups.discard)
        return task

    async def _look_up(self, entry: _Entry, bound: Bound) -> None:
        # Most suspects are not blocked, and then need no second connection.
        await asyncio.sleep(POLL_S)
        while not bound.is_waiting:  # noqa: ASYNC110 - a worker's thread sets it
            await asyncio.sleep(POLL_S)
        try:
            async with opened(self._spec.source) as database:
                while not (sessions := await database.run(blockers.find)):
                    if not bound.is_waiting:
                        return
                    await asyncio.sleep(POLL_S)
                entry.sessions = sessions
        except Exception as error:  # noqa: BLE001 - such as a missing grant; the report then says whom to ask
            log.info("The session that blocks a message of %s is unknown: %s", self._spec.topic, describe_error(error))

    def problems(self) -> tuple[str, ...]:
        """Return the problem for health, if a block has lasted. Thread-safe."""
        now = monotonic()
        entries = [each for each in list(self._entries.values()) if not each.has_expired(now)]
        if not any(each.is_lasting for each in entries):
            return ()
        oldest_s = max(each.blocked_s for each in entries)
        sessions = sorted({session for each in entries for session in each.sessions})[:NAMED_SESSIONS_MAX]
        count = "1 blocked message" if len(entries) == 1 else f"{len(entries)} blocked messages"
        problem = (
            f"The consumer of {self._spec.topic}, group {self._spec.group}, has {count}, the oldest for {oldest_s:.0f} "
            "s. Another database session holds their rows in TallyMQ's tables: a slow handler, or one whose machine "
            f"is gone. They wait without using attempts. {blockers.advice(self._dialect, sessions)}"
        )
        return (problem,)

    async def close(self) -> None:
        """End the look-ups."""
        await end_tasks(list(self._look_ups))

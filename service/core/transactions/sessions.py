"""The check sessions of the producers that are connected to this node."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from msgspec.structs import replace

from tallymq.proto.broker_logic.model import Check, SessionOptions
from tallymq.proto.broker_logic.reserved_groups import check_producer_group
from tallymq.proto.broker_logic.validation import check_present, check_range, check_text
from tallymq.service.core.consume.unsent import STALLED_S
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.transactions.producers import CheckQueue, CheckTimeout, OpenCheck

ANSWER_WAIT_S = 30.0
"""Timeout of a check. A later answer still counts."""
WAITING_MAX = 1_024
"""The most checks that are queued for one session. This is far more than all nodes together may have open on it."""
LATE_MAX = 256
"""How many timed-out checks each session remembers, so that late answers can be matched to them."""
CLIENT_BYTES_MAX = 255
CHECKS_MAX = 10_000

OnAnswer = Callable[[int, int], "asyncio.Future[None] | None"]
"""Called with the bits to commit and to roll back. The check occupies its slot until the returned future is done."""


@dataclass
class _Open:
    """A check that is queued or waits for its answer."""

    bits: int
    on_answer: OnAnswer
    on_end: Callable[[bool], None]
    on_dismiss: Callable[[], None] | None
    timeout: CheckTimeout
    timer: asyncio.TimerHandle | None = None


class Session:
    """One producer's session. Checks come from local shards (`ask`) and from other nodes (`enqueue`)."""

    is_here = True

    def __init__(self, options: SessionOptions, principal: str, node: str, budget: int) -> None:
        self.check_queue: CheckQueue = (options.producer_group, principal)
        self.instance = options.instance
        self.wants_records = options.wants_records
        self.is_poll = options.is_poll
        self.client = options.client
        self.node = node
        self.number = 0
        self.checks_max = min(options.checks_max or budget, budget)
        self.on_capacity: Callable[[], None] = lambda: None
        self.on_answer: Callable[[OpenCheck, int, int], asyncio.Future[None] | None] = lambda asked, *bits: None
        self.on_end: Callable[[OpenCheck, bool], None] = lambda asked, is_closed: None
        self._last = 0
        self._open: dict[int, _Open] = {}
        self._late: dict[int, _Open] = {}
        self._answers = 0
        self._waiting: deque[tuple[Check, _Open]] = deque()
        self._deciding = 0
        self._outbox: deque[Check] = deque()
        self._changed = asyncio.Event()
        self._error: Refused | None = None

    @property
    def has_capacity(self) -> bool:
        """Whether the session can take another check.

        A check holds a slot until it is answered and the answer is stored.
        """
        return not self._waiting and self._has_slot

    @property
    def _has_slot(self) -> bool:
        return max(len(self._open) + self._deciding, len(self._outbox)) < self.checks_max

    def ask(self, asked: OpenCheck, check: Check) -> bool:
        """Send a check of a shard that this node leads."""
        self.enqueue(
            check,
            asked.bits,
            lambda commit, roll_back: self.on_answer(asked, commit, roll_back),
            lambda is_closed: self.on_end(asked, is_closed),
        )
        return True

    def enqueue(
        self,
        check: Check,
        bits: int,
        on_answer: OnAnswer,
        on_end: Callable[[bool], None],
        on_dismiss: Callable[[], None] | None = None,
    ) -> None:
        """Queue a check, and send it when a slot is free. The check keeps the slot until it is answered or abandoned.

        `on_end` is called with False at every timeout, and with True if the session closes first. `on_answer` is called
        at most once, also for a late answer. Without `on_dismiss`, a dismissed check is reported as a timeout. A full
        queue drops its oldest check, for which the shard's leader stopped waiting long ago.
        """
        self._waiting.append((check, _Open(bits, on_answer, on_end, on_dismiss, CheckTimeout(0))))
        if len(self._waiting) > WAITING_MAX:
            self._waiting.popleft()[1].on_end(False)
        self._send_queued()

    def _send_queued(self) -> None:
        while self._waiting and self._has_slot:
            check, each = self._waiting.popleft()
            self._last += 1
            each.timeout.answers = self._answers
            self._open[self._last] = each
            self._wait(self._last, each)
            self._outbox.append(replace(check, number=self._last))
            self._changed.set()

    def _wait(self, number: int, check: _Open) -> None:
        check.timer = asyncio.get_running_loop().call_later(ANSWER_WAIT_S, self._timed_out, number)

    def _capacity_freed(self) -> None:
        self._send_queued()
        if self.has_capacity:
            self.on_capacity()

    def answered(self, number: int, commit: int, roll_back: int) -> None:
        """Take the answer to a check: the bit sets of the records to commit and to roll back; the rest stay in doubt.

        A late answer counts as long as its check is remembered. Raises Refused UNKNOWN_CHECK or CONTRADICTION.
        """
        if self._error is not None:
            raise self._error
        if not 0 < number <= self._last:
            raise Refused(Error.UNKNOWN_CHECK, f"check {number}")
        self._answers += 1
        found = self._open.get(number) or self._late.get(number)
        if found is None:
            return
        if commit & roll_back:
            raise Refused(Error.CONTRADICTION, f"check {number}")
        if (commit | roll_back) & ~found.bits:
            raise Refused(Error.UNKNOWN_CHECK, f"check {number} did not ask about all of these records")
        self._open.pop(number, None)
        self._late.pop(number, None)
        _cancel(found)
        storing = found.on_answer(commit, roll_back)
        if storing is None:
            self._capacity_freed()
        else:
            self._deciding += 1
            storing.add_done_callback(self._decided)

    def dismiss(self, number: int) -> None:
        """Free the slot of a check that this session will not answer. The check counts as unanswered and backs off."""
        found = self._open.pop(number, None)
        if found is None:
            return
        _cancel(found)
        if found.on_dismiss is None:
            found.on_end(False)
        else:
            found.on_dismiss()
        self._capacity_freed()

    def _decided(self, _storing: asyncio.Future[None]) -> None:
        self._deciding -= 1
        self._capacity_freed()

    async def send_checks(self, send: Callable[[Check], Awaitable[None]]) -> None:
        """Pass checks to `send`, one at a time, until cancelled. Raises Refused if the producer stops reading."""
        while True:
            while self._outbox and self._error is None:
                await unless_stalled(send(self._outbox[0]))
                # Test this after the write, because the session may have filled up while the write was blocked.
                was_full = not self._has_slot
                self._outbox.popleft()
                if was_full:
                    self._capacity_freed()
            if self._error is not None:
                raise self._error
            self._changed.clear()
            await self._changed.wait()

    def end(self, refused: Refused) -> None:
        """Send no more checks and take no more answers: `send_checks` and `answered` raise this error."""
        self._error = refused
        self._changed.set()

    def close(self) -> None:
        """End all open and queued checks."""
        left = [*self._open.values(), *(each for _, each in self._waiting)]
        self._open.clear()
        self._late.clear()
        self._waiting.clear()
        for each in left:
            _cancel(each)
            each.on_end(True)

    def _timed_out(self, number: int) -> None:
        found = self._open[number]
        found.on_end(False)
        if found.timeout.lasts(self._answers):
            self._wait(number, found)
            return
        self._late[number] = self._open.pop(number)
        if len(self._late) > LATE_MAX:
            del self._late[next(iter(self._late))]
        self._capacity_freed()


def _cancel(check: _Open) -> None:
    if check.timer is not None:
        check.timer.cancel()


class Sessions:
    """The sessions of this node, by the numbers under which other nodes know them."""

    def __init__(self) -> None:
        self._last = 0
        self._open: dict[int, Session] = {}

    def __len__(self) -> int:
        return len(self._open)

    def numbers(self) -> list[int]:
        """Return the numbers of all open sessions."""
        return list(self._open)

    def get(self, number: int) -> Session | None:
        """Return an open session."""
        return self._open.get(number)

    def add(self, session: Session) -> None:
        """Register a session and assign its number."""
        self._last += 1
        session.number = self._last
        self._open[session.number] = session

    def remove(self, session: Session) -> None:
        """Unregister a session."""
        del self._open[session.number]


def check_options(options: SessionOptions) -> None:
    """Reject invalid session options."""
    check_producer_group(options.producer_group, options.is_reserved)
    check_present(options.instance, "instance")
    check_text(options.client, 0, CLIENT_BYTES_MAX, "client")
    check_range(options.checks_max, 0, CHECKS_MAX, "checks_max")


async def unless_stalled(write: Awaitable[None]) -> None:
    """Await a write to a producer. Raises Refused OVERLOADED if the producer has stopped reading."""
    try:
        async with asyncio.timeout(STALLED_S):
            await write
    except TimeoutError:
        # Queued checks carry records, so they must not pile up.
        raise Refused(Error.OVERLOADED, f"this producer has read nothing for {STALLED_S:g} s") from None

"""Makes messages wait, without using attempts, while their transaction fails for a reason outside the message.

The reasons are an unreachable or unreadable inbox, a connection that breaks in the handler, and a broker that cannot
store what the handler has published. A message may itself break the connection, or crash the database and so break the
connections of other messages. So a message that keeps losing connections becomes a suspect: it runs alone, and from
then on each lost connection uses an attempt.

A worker that gets no connection gives its messages up, since another worker may have one, and waits without them.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence

from tallymq._base.backoff import backoff_s
from tallymq._base.clock import monotonic
from tallymq._base.mailbox import CanWait
from tallymq._consume.handlers import Worker, describe_error
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.visibility import Unreadable
from tallymq._inbox.bound import Blocked
from tallymq._inbox.dead_letter_rows import RejectedBefore
from tallymq._inbox.horizon import Pruned
from tallymq._inbox.inbox import ConnectionLost, ReadOnlyConnection, SendFailed
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.read_only import REMEMBERED_MAX
from tallymq.exceptions import StaleAttempt
from tallymq.types import Message

log = logging.getLogger("tallymq")

PAUSE_S_MIN, PAUSE_S_MAX = 0.1, 30.0
READ_ONLY_PAUSE_S_MAX = 1.0
"""Each probe rids the pool of only one connection to an old primary, so those probes must stay frequent."""
DRAINING_PROBES_MAX = REMEMBERED_MAX
"""So many read-only probes have emptied any pool. The server itself is read-only then, and each probe costs it a login.
From there on the workers take turns, so that the consumer probes only once in READ_ONLY_PAUSE_S_MAX.
"""
RETRIES_BEFORE_ASKING = 2
"""After so many failed probes a consumer asks another for a connection. Until then the other one can use it."""
WARN_S = 300.0
"""Interval between warnings during an outage."""
PROBE_S_MAX = 2.0
"""A slower probe shows an outage: a pool that cannot connect keeps its callers waiting instead of failing them."""
INSERT_FAILURES_MAX = 3
"""An attempt fails once its message could not be recorded this often although the database was reachable."""
FREE_LOSSES_MAX = 4
"""How many connections may break while a message is being handled before that message must run alone."""
TRACKED_MESSAGES_MAX = 65_536
"""The most messages whose losses are remembered."""


class HandlingCancelled(Exception):
    """The messages are no longer to be handled here: the consumer is closing, or a lease is lost."""


class NoConnection(Exception):
    """The worker has no usable connection. It must give up its messages, and then call `InboxOutage.reconnect`."""


class NotReady(Exception):
    """Raised by a built-in handler that cannot handle any message now, such as a sink whose table is missing."""


class RunAlone(Exception):
    """The message has lost too many connections. It is to be handled again, as a suspect."""


_UNREACHABLE = "The inbox of %s, group %s, is unreachable; messages wait for it: %s"
_WAITS: dict[type[Exception], str] = {
    SendFailed: "What the handler of %s, group %s, published cannot be stored; it runs again: %s",
    Unreadable: "Messages of %s, group %s, may have been applied before, and wait: %s",
    NotReady: "Messages of %s, group %s, wait: %s",
}


class InboxOutage:
    """Retries the handler calls of one consumer through an outage.

    Each worker probes the database over its own connection, so a worker that hangs blocks no other worker.
    """

    def __init__(self, spec: ConsumerSpec) -> None:
        self._spec = spec
        self._waiting: set[Worker] = set()
        """The workers that have no connection."""
        self._is_cut_off = False
        """Whether no worker has reached the database since the last one lost it."""
        self._pausing = 0
        self._probing: dict[Worker, float] = {}
        """When each worker began to probe the database, on the monotonic clock."""
        self.cause = "database"
        """What has failed last: "database" or "broker"."""
        self._warn_time = 0.0
        self._is_closing = False
        self._wake = asyncio.Event()
        """Ends the current pauses."""
        self._read_only_probes = 0
        """How many probes have found a read-only server since one could write."""
        self._turn_time = 0.0
        """The latest time that a worker has been given for such a probe, on the monotonic clock."""
        self._losses: dict[str, int] = {}
        """How many connections broke while each message was being handled, by message id, oldest first."""

    def close(self) -> None:
        """End all waits."""
        self._is_closing = True
        self._wake.set()

    def _end_pauses(self) -> None:
        self._wake.set()
        if not self._is_closing:
            self._wake = asyncio.Event()

    @property
    def is_ongoing(self) -> bool:
        """Whether messages wait for the database, or a worker backs off before it runs its transaction again.

        A worker without a connection does not count while the others go on.
        """
        is_probe_slow = any(monotonic() - since > PROBE_S_MAX for since in list(self._probing.values()))
        return self._is_cut_off or self._pausing > 0 or is_probe_slow

    def is_suspect(self, message: Message) -> bool:
        """Return whether a message must run alone, because it may be what breaks the connections."""
        return self._losses.get(message.id, 0) >= FREE_LOSSES_MAX

    async def handle(
        self, worker: Worker, messages: Sequence[Message], is_lost: Callable[[], bool], can_wait: CanWait | None
    ) -> bool:
        """Call Worker.handle as soon as it can succeed. Raises HandlingCancelled, NoConnection and RunAlone."""
        refused = retries = 0
        while True:
            cause = "database"
            try:
                is_new = await worker.handle(messages, can_wait)
            except SplitBatch, StaleAttempt, Pruned, RejectedBefore, Blocked:
                raise
            except (SendFailed, Unreadable, NotReady) as error:
                cause = "broker" if isinstance(error, SendFailed) else cause
                self._warn(_WAITS[type(error)], error)
            except ConnectionLost as error:
                if worker.reached_handler and self._count_loss(messages, error):
                    await self._require_connection(worker, messages[0])
                    raise RunAlone from error
            except Exception as error:
                refused += 1
                self._is_cut_off &= not worker.reached_handler
                if worker.reached_handler or refused == INSERT_FAILURES_MAX:
                    raise
                log.info(
                    "Could not record %d messages of %s: %s", len(messages), self._spec.topic, describe_error(error)
                )
            else:
                self._is_cut_off = False
                self._forget_losses(messages)
                return is_new
            self.cause = cause
            if retries:
                await self._pause(retries - 1, is_lost)
            retries += 1
            await self._require_connection(worker, messages[0])

    def _count_loss(self, messages: Sequence[Message], error: ConnectionLost) -> bool:
        """Count a lost connection for each message, and return whether any has now become a suspect.

        Raises `error` if one of them was a suspect already.
        """
        if any(map(self.is_suspect, messages)):
            raise error
        log.info("A connection broke under the handler of %s, which runs again: %s", self._spec.topic, error)
        while len(self._losses) > TRACKED_MESSAGES_MAX:
            del self._losses[next(iter(self._losses))]
        for message in messages:
            self._losses[message.id] = self._losses.pop(message.id, 0) + 1
        return any(map(self.is_suspect, messages))

    def _forget_losses(self, messages: Sequence[Message]) -> None:
        if self._losses:
            for message in messages:
                self._losses.pop(message.id, None)

    async def _pause(self, retries: int, is_lost: Callable[[], bool]) -> None:
        self._pausing += 1
        try:
            await _is_set_within(self._wake, backoff_s(retries, PAUSE_S_MIN, PAUSE_S_MAX))
        finally:
            self._pausing -= 1
        if self._is_closing or is_lost():
            raise HandlingCancelled

    async def _require_connection(self, worker: Worker, template: Message) -> None:
        """Raise NoConnection unless the worker can record messages, as it can if only its kept connection broke."""
        self._probing[worker] = monotonic()
        try:
            error = await worker.probe_insert(template)
        finally:
            del self._probing[worker]
        if error is not None:
            if not self._waiting:
                self._warn_time = 0.0
            self._waiting.add(worker)
            self._is_cut_off = True
            self.cause = "database"
            self._warn(_UNREACHABLE, error)
            raise NoConnection

    async def reconnect(self, worker: Worker, template: Message) -> None:
        """After NoConnection, return once the worker can record messages like `template`, or the consumer closes."""
        retries = 0
        is_read_only = False
        while True:
            # Take the event first, because an idle worker answers the request at once.
            wake = self._wake
            if retries > RETRIES_BEFORE_ASKING:
                await self._ask_for_connection()
            if await _is_set_within(wake, self._pause_before_probe_s(retries, is_read_only=is_read_only)):
                # A connection has just been closed, but its server may take a moment to notice.
                retries = -1
            if self._is_closing:
                return
            if (error := await worker.probe_insert(template)) is None:
                break
            self._warn(_UNREACHABLE, error)
            retries += 1
            is_read_only = isinstance(error, ReadOnlyConnection)
            self._read_only_probes += is_read_only
        if self._read_only_probes >= DRAINING_PROBES_MAX:
            # The other workers need not wait for their turns.
            self._end_pauses()
        self._read_only_probes = 0
        self._turn_time = 0.0
        self._is_cut_off = False
        self._waiting.remove(worker)
        if not self._waiting:
            log.info("The inbox of %s, group %s, is reachable again", self._spec.topic, self._spec.group)

    def _pause_before_probe_s(self, retries: int, *, is_read_only: bool) -> float:
        if not is_read_only or self._read_only_probes < DRAINING_PROBES_MAX:
            return backoff_s(retries, PAUSE_S_MIN, READ_ONLY_PAUSE_S_MAX if is_read_only else PAUSE_S_MAX)
        now = monotonic()
        self._turn_time = max(self._turn_time, now) + READ_ONLY_PAUSE_S_MAX
        return self._turn_time - now

    async def _ask_for_connection(self) -> None:
        """If no worker has a connection, have another consumer close one. It may be keeping all that the role gets."""
        if len(self._waiting) < self._spec.concurrency:
            return
        holders = [each for each in self._spec.peers if each.keeps_connection and each not in self._waiting]
        if holders:
            holder = min(holders, key=lambda each: each.is_in_handler)
            # The holder's thread may hang in a statement of its own.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PROBE_S_MAX):
                    await holder.spare_connection(self._end_pauses)

    def _warn(self, text: str, error: BaseException) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._warn_time:
            self._warn_time = now + WARN_S
            log.warning(text, self._spec.topic, self._spec.group, describe_error(error))


async def _is_set_within(event: asyncio.Event, timeout_s: float) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    return event.is_set()

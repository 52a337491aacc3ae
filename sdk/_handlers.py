"""Runs a consumer's handler for one message, or for several: blocking ones in a thread of their worker, async ones on
the loop.

With an inbox, the handler's effect and the proof that it was done commit in one transaction of the user's database.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
import secrets
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Literal, TypeVar

from tallymq._inbox import Inbox
from tallymq._tasks import raise_if_cancelled
from tallymq._threads import DaemonThreads
from tallymq.databases import steps
from tallymq.databases.sources import Source
from tallymq.databases.steps import Plain
from tallymq.databases.turns import probe_turns
from tallymq.exceptions import ConfigurationError, StaleAttempt
from tallymq.types import Message, Retry

log = logging.getLogger("tallymq")

Handler = Callable[..., "Awaitable[None] | None"]
Ordered = Literal["key"] | None
Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class ConsumerSpec:
    """What @consumer was told."""

    topic: str
    group: str
    handler: Handler
    retry: Retry | None
    concurrency: int
    ordered: Ordered
    lease_ms: int
    from_start: bool
    source: Source | None
    batch: int = 0
    """At most so many messages in one call, as a list; 0: one, as itself."""

    @property
    def is_async(self) -> bool:
        """True if the handler is a coroutine function."""
        return inspect.iscoroutinefunction(self.handler)


def wants_database(handler: Handler) -> bool:
    """Tell (message, db) from (message), or (messages, db) from (messages). Raises ConfigurationError otherwise."""
    parameters = list(inspect.signature(handler).parameters.values())
    needed = [each for each in parameters if each.default is each.empty and each.kind is not each.VAR_POSITIONAL]
    if not 1 <= len(needed) <= 2 or any(each.kind is each.KEYWORD_ONLY for each in needed):
        raise ConfigurationError(
            f"The handler {getattr(handler, '__name__', handler)!r} must take (message) or (message, db)."
        )
    return len(needed) == 2


class HandlerLeft(Exception):
    """A handler raised what is no Exception; its message goes back like any that failed."""


class Worker:
    """Handles one message, or one batch, at a time. Its thread and its database connection are its own."""

    def __init__(self, spec: ConsumerSpec, number: int) -> None:
        self._spec = spec
        self._thread = None if spec.is_async else DaemonThreads(1, f"tallymq-{spec.topic}-{number}")
        self._inbox = None if spec.source is None else Inbox(spec.source, spec.group, spec.topic)
        self.reached = False
        """True if the handler itself was called: what failed before is not the fault of a message."""

    async def handle(self, messages: Sequence[Message]) -> bool:
        """Run the handler; False if the inbox says that the message was done before. Raises what the handler raises.

        Several, all different, are one call and one local transaction: NotTogether if any of them was done before.
        What is no Exception (SystemExit, a cancellation of its own) is raised as HandlerLeft: it would end our loop.
        """
        self.reached = False
        try:
            return await self._handle(messages)
        except Exception:
            # Several go each alone now, and are noted then.
            if self.reached and len(messages) == 1 and messages[0].attempt_token:
                await self._note_failed(messages)
            raise

    async def _note_failed(self, messages: Sequence[Message]) -> None:
        """Note the turn that was rolled back with the handler's transaction, before the message is given back.

        It may be a dead letter next, and whoever was paused with an earlier delivery must not do it after that.
        """
        try:
            await self._run(lambda inbox, dialect: inbox.turns.take(dialect, messages), commit=True)
        except Exception as error:  # noqa: BLE001 - whatever a driver raises, what the handler raised says more
            log.info("That an attempt failed could not be noted: %s: %s", type(error).__name__, error)

    async def _handle(self, messages: Sequence[Message]) -> bool:
        try:
            if self._thread is not None:
                return await asyncio.get_running_loop().run_in_executor(self._thread, self._guarded, messages)
            return await self._async(messages)
        except asyncio.CancelledError as error:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            raise HandlerLeft("CancelledError") from error

    def _guarded(self, messages: Sequence[Message]) -> bool:
        try:
            return self._blocking(messages)
        except Exception:
            raise
        except BaseException as error:
            raise HandlerLeft(described(error)) from error

    async def _async(self, messages: Sequence[Message]) -> bool:
        try:
            if self._inbox is None:
                await self._call(messages)  # type: ignore[misc]
                return True
            return await self._inbox.handle_async(messages, functools.partial(self._call, messages))  # type: ignore[arg-type]
        except (Exception, asyncio.CancelledError):
            raise
        except BaseException as error:
            raise HandlerLeft(described(error)) from error

    async def aside(self, work: Callable[[], Result]) -> Result:
        """Do what may take long in the worker's thread, if it has one."""
        if self._thread is None:
            return work()
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def clean(self) -> None:
        """Let a page of old turns go, if it is time for one. Raises the driver's error."""
        if self._inbox is not None and self._inbox.turns.cleaning_is_due:
            await self._run(lambda inbox, dialect: inbox.turns.clean(dialect), commit=True)

    async def probe_inbox(self) -> None:
        """Look whether the inbox is there; the driver's error says if it is not."""
        await self._run(lambda _inbox, _dialect: steps.probe_inbox(), commit=False)

    async def probe_turns(self) -> None:
        """Look whether the table of turns is there; the driver's error says if it is not."""
        await self._run(lambda _inbox, _dialect: probe_turns(), commit=False)

    async def trouble(self, like: Message) -> BaseException | None:
        """Return the error with which no message like this one could be begun now; None if others can be.

        It claims one that does not exist, and rolls that back. So it tells a database that is out of reach, read-only
        or without our tables from a message that cannot be claimed, as where another consumer holds it.
        """
        nobody = replace(like, id=secrets.token_hex(16), outbox_id="", key_hash=secrets.randbits(63))

        def claim(inbox: Inbox, dialect: str) -> Plain:
            yield from inbox.claims(dialect, [nobody])

        try:
            await self._run(claim, commit=False)
        except StaleAttempt:
            # So the database says.
            return None
        except asyncio.CancelledError as error:
            raise_if_cancelled()
            return error
        except GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001 - SystemExit of a user's connect() too: it would end our loop
            return error
        return None

    async def _run(self, make: Callable[[Inbox, str], Plain], *, commit: bool) -> None:
        """Run the statements of `make(inbox, dialect)` in an inbox transaction, where the handler runs."""
        if self._inbox is None:
            return
        statements = functools.partial(make, self._inbox)
        if self._thread is None:
            await self._inbox.run_async(statements, commit)
        else:
            await asyncio.get_running_loop().run_in_executor(self._thread, self._inbox.run, statements, commit)

    async def close(self, *, wait: bool) -> None:
        """Close the inbox connection and end the thread once the handler has returned; `wait` waits for that."""
        if self._thread is not None:
            closed = self._thread.submit(self._inbox.close if self._inbox is not None else lambda: None)
            self._thread.shutdown(wait=False)
            if wait:
                await asyncio.wrap_future(closed)
        elif self._inbox is not None:
            await self._inbox.close_async()

    def _call(self, messages: Sequence[Message], *database: object) -> Awaitable[None] | None:
        """Call the handler: with a list where it takes batches, else with the one message."""
        self.reached = True
        if self._spec.batch:
            return self._spec.handler(list(messages), *database)
        (message,) = messages
        return self._spec.handler(message, *database)

    def _blocking(self, messages: Sequence[Message]) -> bool:
        if self._inbox is None:
            self._call(messages)
            return True
        return self._inbox.handle(messages, functools.partial(self._call, messages))  # type: ignore[arg-type]


def described(error: BaseException) -> str:
    """Return the exception's type and text."""
    return f"{type(error).__name__}: {error}"

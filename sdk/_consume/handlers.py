"""Calls a consumer's handler: a blocking one in its worker's thread, an async one on the event loop."""

import asyncio
import functools
import inspect
import logging
import math
import secrets
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace

from tallymq._base import flows, tracing
from tallymq._base.callables import finish, is_pending, reject_unstarted
from tallymq._base.clock import monotonic
from tallymq._base.mailbox import CanWait, Mailbox
from tallymq._base.tasks import raise_if_cancelled
from tallymq._base.threads import DaemonThreads
from tallymq._consume import time_limit
from tallymq._consume.call import Call
from tallymq._consume.interceptor import Interceptor
from tallymq._consume.lazy_results import require_done
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.steps import Plain
from tallymq._inbox import dead_letter_rows
from tallymq._inbox.bound import LONG, Blocked, Bound
from tallymq._inbox.inbox import HandlerTimeout, Inbox
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.rows import InboxRows, probe_inbox
from tallymq._inbox.sql.key_locks import probe_key_locks
from tallymq.exceptions import ClosedError, StaleAttempt
from tallymq.types import Decline, Message, Postpone

log = logging.getLogger("tallymq")


ABANDONED_THREADS_MAX = 4
"""The most threads or tasks that one worker leaves behind in calls that timed out."""
SPARE_S = 0.5
"""How long a worker that has closed its connection for another consumer waits before it opens a new one."""
_NOT_ERRORS = (SplitBatch, Decline, Postpone)


class HandlerExited(Exception):
    """A handler raised a BaseException such as SystemExit, which would stop the event loop. The attempt fails."""


class Worker:
    """Handles one message, or one batch, at a time. Its thread and its database connection are its own."""

    def __init__(
        self, spec: ConsumerSpec, number: int, locked: set[str] | None = None, mailbox: Mailbox | None = None
    ) -> None:
        self._spec = spec
        self._mailbox = mailbox
        self._locked = set() if locked is None else locked
        """IDs of messages whose inbox row a timed-out call still locks; shared by the workers of a consumer."""
        self._name = f"tallymq-{spec.topic}-{number}"
        self.bound = Bound(spec.keepalive)
        self._thread, self._inbox = self._new_resources()
        self._task: time_limit.HandlerTask | None = None
        """Where an async handler with `abandon_after_s` runs, so that the worker can go on without it."""
        self._abandoned: set[asyncio.Future[None]] = set()
        """Threads and tasks that are still in a call that timed out."""
        self._call = Call(())
        self._on_spared: Callable[[], None] | None = None
        """Set while another consumer waits for the connection of the running call."""
        self._resume_time = 0.0
        self.is_in_handler = False
        """True during `handle`, and after it was cancelled if the handler goes on in its thread."""

    def _new_resources(self) -> tuple[DaemonThreads | None, Inbox | None]:
        spec = self._spec
        thread = None if spec.is_async else DaemonThreads(1, self._name)
        if spec.source is None:
            return thread, None
        return thread, Inbox(
            spec.source,
            spec.group,
            spec.topic,
            spec.sender,
            is_async=spec.is_async,
            takes_lists=spec.takes_lists,
            read_ahead=None if spec.interceptor is None else spec.interceptor.read_ahead,
            may_be_abandoned=spec.abandon_at_s is not None,
            bound=self.bound,
        )

    @property
    def reached_handler(self) -> bool:
        """Whether the last `handle` got as far as the handler. An earlier failure is not the message's fault."""
        return self._call.reached_handler

    @property
    def ended_time(self) -> float:
        """When the last `handle` ended, on the monotonic clock."""
        return min(self._call.ended_time, monotonic())

    @property
    def running_since(self) -> float:
        """When the running handler was called, on the monotonic clock; infinity if none runs. Thread-safe."""
        call = self._call
        return call.handler_time if self.is_in_handler and call.ended_time == math.inf else math.inf

    def in_span_of(self, message: Message) -> AbstractContextManager[None]:
        """Make the span of the last `handle` current again for log lines, if that call had this message."""
        return self._call.in_span() if any(each.id == message.id for each in self._call.messages) else nullcontext()

    @property
    def conflicts(self) -> int:
        """How many deadlocks and serialization failures this worker's transactions have met."""
        return 0 if self._inbox is None else self._inbox.conflicts

    @property
    def keeps_connection(self) -> bool:
        """Whether the worker may have a connection that no other worker can use."""
        return self._inbox is not None and self._inbox.keeps_connection

    @property
    def is_tied_to_replica(self) -> bool:
        """Whether its source keeps returning a read-only connection that the worker has closed. Thread-safe."""
        inbox = self._inbox
        return inbox is not None and inbox.read_only.has_got_one_back

    async def spare_connection(self, on_spared: Callable[[], None]) -> None:
        """Close the kept connection for another consumer: now, or else before the next call."""
        if self.is_in_handler:
            self._on_spared = on_spared
            return
        self._on_spared = None
        self._resume_time = monotonic() + SPARE_S
        if self._inbox is not None and self._thread is not None:
            await asyncio.wrap_future(self._thread.submit(self._inbox.close))
        elif self._inbox is not None:
            await self._inbox.close()
        on_spared()

    @property
    def is_stuck(self) -> bool:
        """Whether so many threads hang in timed-out calls that the worker begins no further call."""
        return len(self._abandoned) >= ABANDONED_THREADS_MAX

    async def wait_for_thread(self) -> None:
        """Wait until fewer than ABANDONED_THREADS_MAX threads hang in calls that timed out."""
        if self.is_stuck:
            log.warning(
                "%d threads or tasks of %s hang in timed-out calls; waiting for one to end",
                len(self._abandoned),
                self._name,
            )
            await asyncio.wait(self._abandoned, return_when=asyncio.FIRST_COMPLETED)

    async def handle(self, messages: Sequence[Message], can_wait: CanWait | None = None) -> bool:
        """Call the handler. Return False if the inbox shows that the message was already handled.

        A batch of distinct messages is one call and one transaction. Raises what the handler raises, and SplitBatch if
        any message of a batch was already handled. While `can_wait` holds, the thread does not wake the loop for a
        success: see `Mailbox`.
        """
        if self._on_spared is not None:
            await self.spare_connection(self._on_spared)
        if (pause_s := self._resume_time - monotonic()) > 0:
            await asyncio.sleep(pause_s)
        queue = self._spec.pool_queue
        if queue is None or not queue.is_needed:
            self._call = Call(messages, can_wait)
            return await self._attempt(self._call)
        # Without `can_wait`, because another topic may be waiting for the connection.
        self._call = Call(messages)
        async with queue.turn(self._spec.topic):
            return await self._attempt(self._call)

    async def _attempt(self, call: Call) -> bool:
        messages = call.messages
        try:
            spec = self._spec
            if (spans := tracing.active()) is None or (spec.group_commit and len(messages) > 1):
                return await self._handle(call)
            with spans.processing(messages, spec.group, is_batch=spec.takes_lists, not_errors=_NOT_ERRORS) as span:
                call.in_span = spans.captured()
                if not (is_new := await self._handle(call)):
                    span.set_attribute("messaging.tallymq.outcome", "Duplicate")
                return is_new
        except Blocked:
            raise
        except Exception:
            # Skip this after a timeout, because an abandoned call may still lock the key's row. Skip it for a batch
            # too: its messages are retried one at a time, and their fencing tokens are stored then.
            abandoned = call.abandoned is not None or messages[0].id in self._locked
            if self.reached_handler and not abandoned and len(messages) == 1 and messages[0].attempt_token:
                await self._note_failed(messages)
            raise

    async def _note_failed(self, messages: Sequence[Message]) -> None:
        """Store the fencing token that was rolled back with the handler's transaction, before the nack.

        The message may become a dead letter next. A consumer that was paused during an earlier delivery must not apply
        the message after that, and the stored token rejects its attempt.
        """
        try:
            await self._run_bounded(lambda inbox, dialect: inbox.key_locks.take(dialect, messages))
        except Exception as error:  # noqa: BLE001 - the handler's own error matters more
            log.info("Could not store the fencing token of a failed attempt: %s: %s", type(error).__name__, error)

    async def note_dead_letter(self, message: Message) -> bool:
        """Store the dead-letter rows of a message, before it may become a dead letter. Return False if that fails."""
        if not message.attempt_token:
            return True
        rows = InboxRows(self._spec.group)
        try:
            await self._run_bounded(lambda _inbox, dialect: dead_letter_rows.note(dialect, rows, message))
        except Exception as error:  # noqa: BLE001 - the handler's own error matters more
            log.warning("The inbox could not record the dead letter %s: %s", message.id, describe_error(error))
            return False
        return True

    async def _handle(self, call: Call) -> bool:
        if len(call.messages) == 1 and call.messages[0].id in self._locked:
            call.reached_handler = True
            raise HandlerTimeout("an earlier call for this message timed out and still holds its transaction")
        still_running = False
        self.is_in_handler = True
        try:
            if self._thread is not None:
                result = self._start_call(call, self._thread, asyncio.get_running_loop())
                return await self._wait_for_call(call, result, self._spec.timeout_s)
            if (abandon_at_s := self._spec.abandon_at_s) is not None:
                return await self._call_in_task(call, abandon_at_s)
            return await self._call_async(call, self._inbox)
        except asyncio.CancelledError as error:
            _fail_unless_cancelling(error)
            still_running = self._thread is not None
            raise
        finally:
            self.is_in_handler = still_running

    async def _call_async(self, call: Call, inbox: Inbox | None) -> bool:
        run = functools.partial(self._on_loop, call)
        try:
            if inbox is not None:
                return bool(await inbox.handle(call.messages, *self._calls(call, run)))
            await run(call.messages)
        except asyncio.CancelledError as error:
            _fail_unless_cancelling(error)
            raise
        except Exception:
            raise
        except BaseException as error:
            raise HandlerExited(describe_error(error)) from error
        return True

    async def _call_in_task(self, call: Call, abandon_at_s: float) -> bool:
        if self._task is None or self._task.task.done():
            self._task = time_limit.HandlerTask()
        runner = self._task
        inbox = self._inbox
        result: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        async def run() -> None:
            is_new = False
            try:
                with call.in_span():
                    is_new = await self._call_async(call, inbox)
            except Exception as error:  # noqa: BLE001 - the worker raises it
                call.error = error
            except asyncio.CancelledError:
                result.cancel()
                raise
            if not result.done():
                result.set_result(is_new)

        runner.start(run)
        try:
            return await self._wait_for_call(call, result, abandon_at_s)
        except asyncio.CancelledError:
            # The message may be released only once its handler has ended.
            runner.end()
            runner.task.cancel()
            await asyncio.wait([runner.task])
            raise

    async def _wait_for_call(self, call: Call, result: asyncio.Future[bool], timeout_s: float | None) -> bool:
        try:
            while timeout_s is not None and not result.done():
                if not (left_s := call.time_left_s(timeout_s)):
                    await self._abandon(call)
                    raise self._timed_out()
                await asyncio.wait([result], timeout=left_s)
            is_new = await result
            if call.error is not None:
                raise call.error
            return is_new
        finally:
            result.cancel()
            call.error = None
            if call.on_loop is not None:
                call.on_loop.cancel()

    def _start_call(self, call: Call, thread: DaemonThreads, loop: asyncio.AbstractEventLoop) -> asyncio.Future[bool]:
        """Start a call in the thread. Return the future of its result, which also completes if `call.error` is set."""
        result: asyncio.Future[bool] = loop.create_future()
        mailbox, inbox, in_thread = self._mailbox or Mailbox(loop), self._inbox, tracing.carried(self._in_thread)

        def run() -> None:
            if result.cancelled():
                return
            try:
                is_new, can_wait = in_thread(call, inbox, loop), call.can_wait
            except Exception as error:  # noqa: BLE001 - the loop raises it
                call.error, is_new, can_wait = error, False, None
            call.ended_time = monotonic()
            with suppress(ClosedError):
                mailbox.post(lambda: None if result.done() else result.set_result(is_new), can_wait)

        thread.start(run)
        return result

    def _timed_out(self) -> HandlerTimeout:
        return HandlerTimeout(f"no result within handler_timeout_s ({self._spec.timeout_s:g} s)")

    async def _abandon(self, call: Call) -> None:
        """Leave a call's thread or task behind, end its transaction, and take a new connection."""
        assert call.abandoned is not None
        inbox = self._inbox
        ended = self._end_task() if self._thread is None else asyncio.wrap_future(self._end_thread(self._thread))
        self._abandoned.add(ended)
        ended.add_done_callback(self._abandoned.discard)
        self._thread, self._inbox = self._new_resources()
        try:
            if inbox is None or self._spec.source is None:
                return
            has_ended = inbox.terminate and await time_limit.end_transaction(self._spec.source, inbox.terminate)
            if not has_ended and len(call.messages) == 1:
                self._locked.add(call.messages[0].id)
                ended.add_done_callback(lambda _ended: self._locked.discard(call.messages[0].id))
        finally:
            call.abandoned.set_result(None)

    def _end_task(self) -> asyncio.Future[None]:
        # An abandoned call fails, and its inbox then keeps no connection.
        runner = self._task
        assert runner is not None
        self._task = None
        runner.end()
        return runner.task

    def _in_thread(self, call: Call, inbox: Inbox | None, loop: asyncio.AbstractEventLoop) -> bool:
        def invoke(database: tuple[object, ...], messages: Sequence[Message]) -> object:
            # Only now, because a saga's barrier may have been waited for.
            call.begin()
            result = self._spec.handler(*self._arguments(call, messages, database))
            if not is_pending(result):
                reject_unstarted(result)
                return require_done(result)
            if not self._spec.async_client:
                return require_done(asyncio.run(finish(result)))
            call.on_loop = asyncio.run_coroutine_threadsafe(_guarded(finish(result)), loop)
            return require_done(call.on_loop.result())

        def run(messages: Sequence[Message], *database: object) -> None:
            try:
                with self._span_in_group(call, messages):
                    if interceptor := self._interceptor_of(messages):
                        flows.run(interceptor.around(messages, database, functools.partial(invoke, database)))
                    else:
                        invoke(database, messages)
            finally:
                if abandoned := call.end():
                    abandoned.result()
                    raise self._timed_out()

        try:
            if inbox is not None:
                return bool(inbox.handle(call.messages, *self._calls(call, run)))
            run(call.messages)
        except Exception:
            raise
        except BaseException as error:
            raise HandlerExited(describe_error(error)) from error
        return True

    def _on_loop(self, call: Call, messages: Sequence[Message], *database: object) -> Awaitable[object]:
        invoke = functools.partial(self._await_handler, call, database)
        interceptor = self._interceptor_of(messages)
        if interceptor is None and len(messages) == len(call.messages):
            return invoke(messages)

        async def wrapped() -> None:
            with self._span_in_group(call, messages):
                if interceptor:
                    await flows.run_async(interceptor.around(messages, database, invoke))
                else:
                    await invoke(messages)

        return wrapped()

    async def _await_handler(self, call: Call, database: tuple[object, ...], messages: Sequence[Message]) -> object:
        result = self._spec.handler(*self._arguments(call, messages, database))
        if not inspect.isawaitable(result):
            raise TypeError("The handler has an async inbox but returned nothing to await.")
        if self._spec.timeout_s is None:
            return require_done(await finish(await result))
        call.begin()
        try:
            async with asyncio.timeout(self._spec.timeout_s) as timeout:
                return require_done(await finish(await result))
        except TimeoutError as error:
            if timeout.expired():
                raise self._timed_out() from error
            raise
        finally:
            if abandoned := call.end():
                await asyncio.shield(asyncio.wrap_future(abandoned))
                raise self._timed_out()

    def _interceptor_of(self, messages: Sequence[Message]) -> Interceptor | None:
        interceptor = self._spec.interceptor
        return interceptor if interceptor is not None and any(map(interceptor.concerns, messages)) else None

    def _calls[Result](self, call: Call, run: Callable[..., Result]) -> list[Callable[[object], Result]]:
        """Return the calls of the handler in one transaction: one, or with group commit one for each message."""
        parts = [[each] for each in call.messages] if self._spec.group_commit else [call.messages]
        return [functools.partial(run, part) for part in parts]

    def _span_in_group(self, call: Call, messages: Sequence[Message]) -> AbstractContextManager[object]:
        """Let each message of a group continue its own trace."""
        spans = tracing.active() if len(messages) < len(call.messages) else None
        return nullcontext() if spans is None else spans.processing(messages, self._spec.group, not_errors=_NOT_ERRORS)

    def _arguments(self, call: Call, messages: Sequence[Message], database: tuple[object, ...]) -> Sequence[object]:
        """Return the handler's arguments. From here on, a failure is the message's fault."""
        call.reached_handler = True
        call.handler_time = monotonic()
        return self._spec.signature.arguments(messages, database, batch=self._spec.takes_lists)

    async def run_in_thread[Result](self, work: Callable[[], Result]) -> Result:
        """Run slow work in the worker's thread, if it has one."""
        if self._thread is None:
            return work()
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def clean(self) -> None:
        """Delete the old key locks of the pages that are due. Raises Blocked, and the driver's error."""
        while self._inbox is not None and self._inbox.key_locks.begin_cleaning():
            await self._run_bounded(lambda inbox, dialect: inbox.key_locks.clean(dialect))

    async def probe_inbox(self) -> None:
        """Raise the driver's error if the inbox table is missing."""
        await self._run(lambda _inbox, dialect: probe_inbox(dialect), commit=False)

    async def probe_key_locks(self) -> None:
        """Raise the driver's error if the table of key locks is missing."""
        await self._run(lambda _inbox, _dialect: probe_key_locks(), commit=False)

    async def try_insert(self, message: Message) -> None:
        """Record a message and roll back. Raises Blocked, StaleAttempt and the driver's error."""

        def record(inbox: Inbox, dialect: str) -> Plain:
            yield from inbox.record(dialect, [message])

        await self._run(record, commit=False)

    async def probe_insert(self, template: Message) -> BaseException | None:
        """Return the error that would keep any message like `template` from being recorded now, or None.

        This records a made-up message and rolls back. That distinguishes a database that is unreachable, read-only or
        missing the client's tables from a problem with one message, such as another consumer holding its row.
        """
        probe = replace(template, id=secrets.token_hex(16), outbox_id="", key_hash=secrets.randbits(63))
        try:
            await self.try_insert(probe)
        except StaleAttempt:
            # The database answered.
            return None
        except asyncio.CancelledError as error:
            raise_if_cancelled()
            return error
        except GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001 - a SystemExit from connect() would stop the loop
            return error
        return None

    async def _run_bounded(self, make: Callable[[Inbox, str], Plain]) -> None:
        """Commit statements that lock the rows of keys. They are rare, so MySQL's round trips do not matter."""

        def bounded(inbox: Inbox, dialect: str) -> Plain:
            return self.bound.run(dialect, make(inbox, dialect), is_first=True, is_wary=True)

        self.bound.wait = LONG
        await self._run(bounded, commit=True)

    async def _run(self, make: Callable[[Inbox, str], Plain], *, commit: bool) -> None:
        """Run the statements of `make(inbox, dialect)` in an inbox transaction, on the handler's thread or loop."""
        if self._inbox is None:
            return
        statements = functools.partial(make, self._inbox)
        if self._thread is None:
            with tracing.suppressed():
                await self._inbox.run(statements, commit)
        else:
            run = tracing.suppressed()(self._inbox.run)
            await asyncio.get_running_loop().run_in_executor(self._thread, run, statements, commit)

    async def close(self, *, wait: bool) -> None:
        """Close the inbox connection and end the thread once the handler has returned; `wait` waits for that."""
        self._spec.peers.discard(self)
        if self._thread is not None:
            closed = self._end_thread(self._thread)
            if wait:
                # A caller that stops waiting must not cancel the thread's job, which closes the connection.
                await asyncio.shield(asyncio.wrap_future(closed))
            return
        if self._task is not None:
            idle = self._end_task()
            if wait:
                await asyncio.wait([idle])
        for task in self._abandoned:
            task.cancel()
        if self._inbox is not None:
            await self._inbox.close()

    def _end_thread(self, thread: DaemonThreads) -> Future[None]:
        closed = thread.submit(self._inbox.close if self._inbox is not None else lambda: None)
        thread.shutdown(wait=False)
        return closed


def _fail_unless_cancelling(error: asyncio.CancelledError) -> None:
    """Raise HandlerExited if the error comes from something that the handler awaited, and not from its own task."""
    task = asyncio.current_task()
    if task is not None and not task.cancelling():
        raise HandlerExited("CancelledError") from error


async def _guarded[Result](work: Awaitable[Result]) -> Result:
    """Await the application's code. SystemExit and similar become HandlerExited, since they would stop the loop."""
    try:
        return await work
    except Exception, asyncio.CancelledError:
        raise
    except BaseException as error:
        raise HandlerExited(describe_error(error)) from error


def describe_error(error: BaseException) -> str:
    """Return the exception's type and text. A group's own text names no cause, so that of its first error follows."""
    text = f"{type(error).__name__}: {error}"
    first = error
    while isinstance(first, BaseExceptionGroup):
        first = first.exceptions[0]
    return text if first is error else f"{text}: {describe_error(first)}"

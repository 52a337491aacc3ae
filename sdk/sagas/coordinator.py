"""The starter's side of a saga. Each change of its row commits together with the next command, or with the callback.

Every command has a timer: a delayed message to the reply topic. It times the step out, or marks the saga as stuck.
"""

import asyncio
import logging
import re
import uuid
from collections.abc import Callable, Coroutine, Generator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from tallymq._base import tracing
from tallymq._base.compression import plain_body
from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing, outgoing, readable
from tallymq._consume.interceptor import Consuming, Failed
from tallymq._db import steps as sql
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.guard import call_for_effect
from tallymq._db.left_behind import LeftBehind
from tallymq._db.status import GROUP_ENDING
from tallymq._inbox.causes import cause_of
from tallymq._produce.engine import Engine
from tallymq.exceptions import ConfigurationError, SagaExists, TallyError
from tallymq.proto import messaging_pb2
from tallymq.proto.sagas import PREFIX
from tallymq.sagas import store
from tallymq.sagas.callbacks import CallbackRows
from tallymq.sagas.client import Client, lock_rows, run_sql
from tallymq.sagas.progress import CLOSED, FAILED, SKIPPED, STEPS_MAX, WAITS_FOR_CALLBACK, Progress, Step, wait_ms
from tallymq.sagas.protocol import Command, Outcome, Reply, reply_of, reply_topic, saga_key, trace_of
from tallymq.sagas.replies import Replies
from tallymq.sagas.store import StoredSaga
from tallymq.sagas.sweep import Sweep, Timing
from tallymq.sagas.timers import Scans, earlier_reply
from tallymq.types import Body, Duration, Message, MessageOptions, Reject

log = logging.getLogger("tallymq")

Send = Callable[[Outgoing], None]

MESSAGE_BYTES_MAX = 1024 * 1024
HEADERS_MAX, HEADER_BYTES_MAX = 100, 8 * 1024
"""The rest of a message's limits is left to the saga's own headers, which include the results."""
HAND_OVER_MS_MIN, HAND_OVER_MS_MAX = 250, 60_000
"""The bounds of the pause before a saga is offered again to a process that has its callback."""
_NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")
_ID = re.compile(r"[!-~]{1,255}")


@dataclass(frozen=True, slots=True)
class SagaResult:
    """A finished saga, as `on_done` and `on_failed` get it. Read the body that it started with by `json()` or `as_()`.

    Attributes:
        name: The saga's name.
        id: The id that it was started with.
        results: What the actions that were done have returned, in the order of their steps.
        failed_step: The topic of the step that failed or was aborted; empty if none did.
        reason: Why it failed: the text of `Decline`, the last attempt's error, "timed out" or "aborted".
        message: The body, key and headers that it was started with.

    Example:
        @transfer.on_failed
        def record(saga: SagaResult, db):
            db.execute("UPDATE transfer SET error = ? WHERE id = ?", [saga.reason, saga.id])
    """

    name: str
    id: str
    results: list[Any]
    failed_step: str
    reason: str
    message: Message = field(repr=False)

    def json(self) -> Any:  # noqa: ANN401 - any JSON value
        """Return the body parsed as JSON.

        Raises:
            DecodeError: The body is not JSON.

        Example:
            amount = saga.json()["amount"]
        """
        return self.message.json()

    def as_[Model](self, target: type[Model], /) -> Model:
        """Decode and validate the body, as `Message.as_` does.

        Args:
            target: A dataclass, a pydantic model or another type annotation.

        Returns:
            An instance of `target`.

        Raises:
            DecodeError: The body does not fit.

        Example:
            amount = saga.as_(Transfer).amount
        """
        return self.message.as_(target)


class Coordinator:
    """One kind of saga. It is the handler and the `Interceptor` of the consumer of its replies."""

    def __init__(self, client: Callable[[], Client], name: str, steps: Sequence[Step], stuck_after: Duration) -> None:
        client()._require_checker("saga()")
        if _NAME.fullmatch(name) is None:
            raise ConfigurationError(f"A saga's name is 1 to 64 letters, digits, - and _, not {name!r}.")
        given: object = steps
        is_list = isinstance(given, Sequence) and all(isinstance(each, Step) for each in given)
        if not is_list or not 1 <= len(steps) <= STEPS_MAX:
            raise ConfigurationError(f"A saga has a list of 1 to {STEPS_MAX} Step objects.")
        self.client = client
        """A function, because Django replaces its client when the settings change."""
        self.name = name
        self.group = client().settings.group.removesuffix(GROUP_ENDING)
        self.reply_topic = reply_topic(self.group, name)
        self.callbacks: dict[str, Callable[..., object]] = {}
        """By the final state."""
        self._steps = list(steps)
        self._stuck_after_ms = wait_ms("stuck_after", stuck_after)
        self._rows = CallbackRows(self.group, name)
        self._replies: Replies | None = None
        self._scans = Scans()

    def add_callback(self, state: str, callback: Callable[..., object]) -> None:
        """Set the callback of a final state, also after the client has started."""
        self.callbacks[state] = callback
        if self._replies is not None:
            self._replies.wake()

    def _now_ms(self) -> int:
        return (self.client().settings.transport.now_ms or sql.now_ms)()

    def new(self, body: Body, saga_id: object, options: MessageOptions) -> StoredSaga:
        """Return a saga that has not started. Raises ConfigurationError, and the errors of `publish`."""
        given = uuid.uuid4().hex if saga_id is None else str(saga_id)
        if not isinstance(saga_id, str | int | uuid.UUID | None) or _ID.fullmatch(given) is None:
            raise ConfigurationError(f"A saga's id is 1 to 255 ASCII characters without spaces, not {saga_id!r}.")
        if not options.keys().isdisjoint({"delay", "deliver_at"}):
            raise ConfigurationError("A saga starts at once.", hint="Start it in the handler of a delayed message.")
        settings, first = self.client().settings, self._steps[0].topic
        # The application may pass on the headers of a command that it is handling.
        headers = {name: each for name, each in options.get("headers", {}).items() if not str(name).startswith(PREFIX)}
        message = outgoing(first, body, settings.compression, settings.encoder, **options | {"headers": headers})
        # Every command has this trace context, so the saga has one trace whatever its participants do.
        record = tracing.created(message).record
        sizes = [each.ByteSize() for each in messaging_pb2.Record.FromString(record).headers]
        if len(record) > MESSAGE_BYTES_MAX or len(sizes) > HEADERS_MAX or sum(sizes) > HEADER_BYTES_MAX:
            raise ConfigurationError(f"A saga's message may have 1 MiB, with {HEADERS_MAX} headers of 8 KiB in total.")
        progress = Progress(saga_key(self.group, self.name, given), self._steps)
        return StoredSaga(self.group, self.name, given, progress, record)

    def start(self, connection: object, saga: StoredSaga, send: Send) -> Flow[str]:
        """Insert the saga, and queue its first command. Raises SagaExists."""
        cause, read = cause_of(connection), partial(store.read, key=saga.progress.key, locking=False)
        if cause is not None and cause.repeat.repair_ms and not (yield from run_sql(connection, read)):
            # Its steps would get new ids, which pass the barriers of the first run.
            cause.withhold()
            return saga.id
        now_ms = self._now_ms()
        timer, command = self._messages(saga, now_ms)
        # First, because it raises unless a transaction is open. A timer without its saga is ignored.
        send(timer)
        is_new = yield from run_sql(connection, lambda dialect: store.insert(dialect, saga, now_ms))
        if not is_new:
            raise SagaExists(f"The saga {self.name} with the id {saga.id} was started before.")
        send(command)
        return saga.id

    def _messages(self, saga: StoredSaga, now_ms: int) -> tuple[Outgoing, Outgoing]:
        """Return the timer and the outstanding command, and record that they are sent."""
        progress, record = saga.progress, saga.message()
        step, topic, phase = progress.send(now_ms), progress.topic, progress.phase
        timer = progress.timer().to(self.reply_topic, _unsampled(record))
        group = progress.steps[progress.position].group
        command = Command(self.name, saga.id, step, phase, group, topic, self.reply_topic, progress.results)
        for name, value in command.headers().items():
            record.headers.add(name=name, value=value.encode())
        record.born_time_ms = sql.now_ms()
        timer = replace(timer, delivery_time_ms=progress.due_ms(self._stuck_after_ms))
        return timer, Outgoing(topic, record.key, record.SerializeToString())

    def advance(self, message: Message, db: object, call: Callable[..., object]) -> Flow[None]:
        """Apply a reply. `call(callback, result, db)` runs a callback. Raises Reject."""
        reply = reply_of(message)
        saga = yield from lock_rows(db, lambda dialect: store.read(dialect, reply.saga_key, locking=True))
        now_ms = self._now_ms()
        if self._rows.is_request(reply) or (reply.outcome, reply.detail) == (Outcome.RETRY, SKIPPED):
            if not (yield from self._take_skipped(saga, reply, db)) or saga is None:
                return
        elif saga is None or (saga.group, saga.name) != (self.group, self.name):
            if reply.outcome is Outcome.DEADLINE:
                return
            raise Reject(
                "The reply's saga is not in this database. It was pruned or lost, or this is a copy in the original's "
                "group: then stop the copy and redrive."
            )
        elif saga.progress.state == CLOSED:
            yield from _report_late_answer(saga, reply, db, now_ms)
            return
        elif not saga.progress.expects(reply):
            yield from _report_contradiction(saga, reply, message, db, now_ms)
            return
        else:
            yield from self._apply(saga.progress, reply, message, now_ms)
        yield from self._proceed(saga, message, db, call, now_ms)

    def _take_skipped(self, saga: StoredSaga | None, request: Reply, db: object) -> Flow[bool]:
        """Remove the record of a skipped callback, and return whether it is still due."""
        if request.detail == SKIPPED:
            is_due = saga is not None and saga.progress.take_skipped()
            is_refund = saga is not None and saga.progress.state == FAILED
            if not self.callbacks or (is_refund and FAILED not in self.callbacks):
                # Its sender has the callback, and repeats the request.
                if self._replies is not None:
                    self._replies.make_way()
                return False
        else:
            is_due = yield from run_sql(db, lambda _dialect: self._rows.take(request))
        if not is_due or saga is None or saga.progress.step_ids[0] != request.step:
            return False
        if saga.progress.state in self.callbacks:
            log.warning(
                "Saga %s %s ended in a process without on_%s, which runs late now. If you have settled such sagas in "
                "another way, this doubles their effect: stop this process and run `tallymq saga forget-callback`",
                self.name,
                saga.id,
                saga.progress.state,
            )
        return True

    def _proceed(
        self, saga: StoredSaga, message: Message, db: object, call: Callable[..., object], now_ms: int
    ) -> Flow[None]:
        """Send the next command or run the callback, and store the saga."""
        progress = saga.progress
        if isinstance(message, Failed) and not progress.stuck_reason:
            progress.stick(now_ms, f"the starter failed: {message.reason}")
        if progress.stuck_reason:
            text = "Saga %s %s is stuck: %s. Remove the cause, and run `tallymq saga retry`"
            log.error(text, self.name, saga.id, progress.stuck_reason)
        elif progress.step is not None:
            for each in self._messages(saga, now_ms):
                self.client()._publish_with(db, each, None)
        elif callback := self.callbacks.get(progress.state):
            progress.note(now_ms, f"saga {progress.state}", progress.reason)
            yield from call_for_effect(db, lambda: call(callback, _result(saga, message), db))
        else:
            yield from self._end_without_callback(progress, db, now_ms)
        yield from run_sql(db, lambda _dialect: store.update(progress, now_ms))

    def _apply(self, progress: Progress, reply: Reply, message: Message, now_ms: int) -> Flow[None]:
        """Apply an expected reply, or in place of a timer the reply that it has overtaken."""
        if progress.step is None and progress.stuck_reason.startswith(WAITS_FOR_CALLBACK):
            # A hand-over repeats, and would fill the timeline.
            progress.stuck_reason = ""
            return
        if reply.outcome is Outcome.DEADLINE:
            assert self._replies is not None
            cluster = self._replies.engine.cluster
            try:
                search = earlier_reply(cluster, self.group, message, progress, self._scans)
                reply = (yield _on_loop(cluster.loop, search)) or reply
            except TallyError:
                if isinstance(message, Failed):
                    return
                raise
            is_lost = progress.timeout is None and progress.sent_ms < self._replies.sweep.restored_ms
            if reply.outcome is Outcome.DEADLINE and is_lost:
                # The timer was in the backup, but the reply may not have been. The sweep skips a saga that changes now.
                reply = progress.retry()
        progress.apply(reply, now_ms)

    def _end_without_callback(self, progress: Progress, db: object, now_ms: int) -> Flow[None]:
        """End a saga whose callback this process lacks, unless another one has registered it."""
        state = progress.state
        registered = yield from run_sql(db, self._rows.registered)
        if registered is not None and state in registered:
            self._hand_over(progress, db, now_ms)
            return
        progress.note(now_ms, f"saga {state}", progress.reason)
        if state != FAILED and (self.callbacks or registered):
            # Many sagas have only a refund. An on_done that is added later must not run for their whole history.
            return
        skip = partial(self._rows.skip, state=state, step=progress.step_ids[0], now_ms=now_ms)
        if registered is None or not (yield from run_sql(db, skip)):
            progress.note(now_ms, SKIPPED)

    def _hand_over(self, progress: Progress, db: object, now_ms: int) -> None:
        """Keep the saga stuck, and retry it after a pause, when another process may get the message."""
        progress.stuck_reason = WAITS_FOR_CALLBACK + progress.state
        if progress.events[-1].detail != progress.stuck_reason:
            progress.stick(now_ms, progress.stuck_reason)
        progress.sequence += 1
        pause_ms = min(HAND_OVER_MS_MAX, max(HAND_OVER_MS_MIN, (now_ms - progress.events[-1].time_ms) // 4))
        retry = replace(progress.retry().to(self.reply_topic, {}), delivery_time_ms=now_ms + pause_ms)
        self.client()._publish_with(db, retry, None)
        if self._replies is not None and not self.callbacks:
            self._replies.wake()

    def consumer(
        self, make: Callable[[], Consuming], engine: Engine, background_sql: BackgroundSql | None
    ) -> Consuming:
        """See `Interceptor`."""
        assert background_sql is not None
        left_behind = LeftBehind(
            background_sql, lambda _dialect: store.of_other_groups(self.group, self.name), self._describe_left_behind
        )
        timeouts_ms = [wait_ms("timeout", each.timeout) for each in self._steps if each.timeout is not None]
        timing = Timing(self._stuck_after_ms, min([self._stuck_after_ms, *timeouts_ms]), self._now_ms)
        sweep = Sweep(engine, background_sql, self.group, self.name, timing)
        self._replies = Replies(
            engine, background_sql, make, self.reply_topic, self._rows, self.callbacks, left_behind, sweep
        )
        return self._replies

    def _describe_left_behind(self, group: str) -> str:
        return (
            f"Producer group {group} has unfinished sagas named {self.name} in this database, and none is moving. This "
            f"client continues only those of {self.group}. If the service was renamed, also run a process with "
            f'group="{group}" until they have ended.'
        )

    def concerns(self, _message: Message) -> bool:
        """See `Interceptor`."""
        return True

    def read_ahead(self, _messages: Sequence[Message]) -> Generator[sql.Statement, sql.Rows, bool]:
        """See `Interceptor`. All its reads before a callback take locks."""
        yield from ()
        return False

    def around(
        self, messages: Sequence[Message], _database: Sequence[object], handle: Callable[[Sequence[Message]], object]
    ) -> Flow[None]:
        """The handler itself deals with `Failed`."""
        yield handle(messages)

    def records_failure(self, _message: Message) -> bool:
        """If the callback keeps raising, or the next command cannot be sent, the saga is stuck."""
        return True

    def report(self, _message: Message, _reason: str) -> None:
        """The saga's timer notices a reply that could not be recorded."""


def _on_loop(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, object]) -> object:
    """Return what a flow yields to run `work` on the loop: in a handler's thread its result, and else itself."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return asyncio.run_coroutine_threadsafe(work, loop).result()
    return work


def _report_contradiction(saga: StoredSaga, reply: Reply, message: Message, db: object, now_ms: int) -> Flow[None]:
    """Reject a reply that denies an earlier one, and add it to the timeline when it comes back as `Failed`."""
    if not (contradiction := saga.progress.contradiction(reply)):
        return
    if not isinstance(message, Failed):
        raise Reject(f"contradiction: in the saga {saga.id}, {contradiction}")
    log.error("In the saga %s %s, %s. Correct its books by hand", saga.name, saga.id, contradiction)
    saga.progress.note(now_ms, "contradiction", contradiction)
    yield from run_sql(db, lambda _dialect: store.update(saga.progress, now_ms))


def _report_late_answer(saga: StoredSaga, reply: Reply, db: object, now_ms: int) -> Flow[None]:
    """Tell the operator, who may have settled a closed saga by hand, that its last command has run after all."""
    if saga.progress.note_late_answer(reply, now_ms):
        text = "Saga %s %s was closed, but its last command is now answered as %s. Check its books"
        log.error(text, saga.name, saga.id, reply.outcome)
        yield from run_sql(db, lambda _dialect: store.update(saga.progress, now_ms))


def _unsampled(record: messaging_pb2.Record) -> dict[str, str | bytes]:
    """Return an unsampled trace context. Most timers fire long after their saga, and would stretch its trace."""
    parent = trace_of({header.name: header.value for header in record.headers}).get("traceparent")
    return {"traceparent": parent[:-2] + b"00"} if isinstance(parent, bytes) else {}


def _result(saga: StoredSaga, reply: Message) -> SagaResult:
    record, progress = saga.message(), saga.progress
    facts: Any = readable(record) | {"body": plain_body(record)}
    message = replace(reply, **facts)
    return SagaResult(saga.name, saga.id, list(progress.results), progress.failed_step, progress.reason, message)

"""The participant's side of sagas. The barrier, the handler's effect, the inbox row and the reply commit together."""

import json
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, NamedTuple

from tallymq._base.encoding import encode_body
from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing
from tallymq._consume.interceptor import Consuming, Failed
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.adapter import adapter_of
from tallymq._db.guard import call_for_effect
from tallymq._db.steps import Rows, Statement, now_ms
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq._inbox.sql import pruning
from tallymq.exceptions import ConfigurationError
from tallymq.sagas import barrier
from tallymq.sagas.client import Client, lock_rows, run_sql
from tallymq.sagas.protocol import (
    GROUP_HEADER,
    REASON_LENGTH_MAX,
    RESULT_BYTES_MAX,
    TOPIC_HEADER,
    Command,
    Outcome,
    Phase,
    Reply,
    command_of,
    to_json,
    trace_of,
)
from tallymq.types import Message, Reject


class _Sorted(NamedTuple):
    """The messages of a call, by what they have found at their barriers."""

    passed: list[tuple[Message, Command | None]]
    stopped: list[tuple[Message, Command]]
    new: list[Command]
    """The commands whose steps had no barrier."""


class Participant:
    """The `Interceptor` of an application's consumer. It answers the commands that name the consumer's group."""

    def __init__(self, client: Client, spec: ConsumerSpec) -> None:
        self._client = client
        self._spec = spec
        self._group = spec.group.encode() or None
        self._topic = spec.topic.encode()
        self._watermark = ""
        """The result of `read_ahead`."""
        self._read_ms = 0

    def consumer(self, make: Callable[[], Consuming], _engine: object, _background_sql: object) -> Consuming:
        """Return the consumer itself."""
        return make()

    def concerns(self, message: Message) -> bool:
        """Return whether the message is a command that this consumer must answer or refuse.

        A handler without an inbox may observe the commands of another group.
        """
        if message.headers.get(TOPIC_HEADER) != self._topic:
            return False
        return self._is_addressed(message) or self._spec.source is not None

    def _is_addressed(self, message: Message) -> bool:
        return message.headers.get(GROUP_HEADER, b"") == self._group

    def _require_addressed(self, message: Message) -> None:
        """Refuse another group's command. It would be applied without a barrier or a reply, and again after a retry."""
        if self.concerns(message) and not self._is_addressed(message):
            named = message.headers.get(GROUP_HEADER, b"").decode(errors="replace")[:REASON_LENGTH_MAX]
            raise ConfigurationError(
                f"This command of a saga is for the participant {named!r}, but has reached group {self._spec.group!r}. "
                "The handler was not called.",
                hint="Give the step and its handler the same group=. A handler that only observes the step's topic "
                "needs inbox=False, or a filter that leaves commands out.",
            )

    def read_ahead(self, messages: Sequence[Message]) -> Generator[Statement, Rows, bool]:
        """Read the barriers' watermark, as often as the horizons. A pruner waits for both before it deletes."""
        began_ms = now_ms()
        if 0 <= began_ms - self._read_ms < pruning.HORIZON_CACHED_MS or not any(map(self.concerns, messages)):
            return False
        try:
            self._watermark = yield from barrier.read_watermark("mysql", self._spec.group)
        except Exception as error:
            # `around` explains these errors, and fails only the command.
            if not (is_missing_table(error) or is_forbidden(error)):
                raise
        self._read_ms = began_ms
        return True

    def around(
        self, messages: Sequence[Message], database: Sequence[object], handle: Callable[[Sequence[Message]], object]
    ) -> Flow[None]:
        """Call the handler with the messages that pass their barriers, and reply to every command."""
        for message in messages:
            self._require_addressed(message)
        if not database:
            raise ConfigurationError(
                f"Group {self._spec.group} answers a saga on {self._spec.topic}, but its handler has no db.",
                hint="Write it as (message, db), and give the client inbox=.",
            )
        self._client._require_checker("A handler that answers a saga")
        (db,) = database
        passed, stopped, new = yield from self._enter_all(db, messages)
        # On MySQL, a plain read would take the handler's snapshot, and a locking read would lock the gap into which all
        # new steps are inserted. So the handler relies on `read_ahead`, and the exact check follows it.
        checks_last = adapter_of(db).dialect == "mysql"
        if not checks_last:
            yield from self._refuse_pruned(db, new)
        if passed:
            returned = yield from call_for_effect(db, partial(handle, [message for message, _command in passed]))
            for (message, command), result in zip(passed, self._results(returned, len(passed)), strict=True):
                if command is not None:
                    yield from self._answer(db, message, command, result)
        if checks_last:
            yield from self._refuse_pruned(db, new)
        for message, command in stopped:
            reply = yield from run_sql(db, partial(barrier.recorded_reply, command=command))
            self._client._publish_with(db, reply.to(command.reply_to, trace_of(message.headers)), None)

    def _enter_all(self, db: object, messages: Sequence[Message]) -> Flow[_Sorted]:
        found = _Sorted(passed=[], stopped=[], new=[])
        for message in messages:
            command = command_of(message) if self.concerns(message) else None
            if command is None:
                found.passed.append((message, None))
                continue
            entered = yield from _enter(db, message, command)
            (found.passed if entered.runs_handler else found.stopped).append((message, command))
            if entered.is_new:
                barrier.refuse_if_pruned(command, self._watermark)
                found.new.append(command)
        return found

    def _refuse_pruned(self, db: object, commands: Sequence[Command]) -> Flow[None]:
        if commands:
            watermark = yield from run_sql(db, partial(barrier.read_watermark, group=self._spec.group))
            for command in commands:
                barrier.refuse_if_pruned(command, watermark)

    def _results(self, returned: object, count: int) -> Sequence[object]:
        if returned is None or not self._spec.takes_lists:
            return [returned] * count
        if not isinstance(returned, list) or len(returned) != count:
            raise TypeError("A batch handler of a saga returns None, or a list with one result for each message.")
        return returned

    def _answer(self, db: object, message: Message, command: Command, returned: object) -> Flow[None]:
        result = self._plain(returned) if command.phase is Phase.ACTION else None
        if result is not None:
            yield from run_sql(db, lambda _dialect: barrier.store_result(command, result))
        reply = Reply(command.step, command.phase, barrier.TARGETS[command.phase], result)
        self._client._publish_with(db, reply.to(command.reply_to, trace_of(message.headers)), None)

    def _plain(self, returned: object) -> Any:  # noqa: ANN401 - any JSON value
        """Return a result in the types of JSON. Raises Reject, because another attempt would return the same."""
        try:
            (result,) = json.loads(encode_body([returned], self._client.settings.encoder)[0])
        except TypeError as error:
            raise Reject(f"The handler's result cannot be sent to its saga. {error}") from None
        if (size := len(to_json(result))) > RESULT_BYTES_MAX:
            raise Reject(f"The handler's result has {size:,} bytes of JSON; at most {RESULT_BYTES_MAX:,} are allowed.")
        return result

    def records_failure(self, message: Message) -> bool:
        """Only an action can be declined. A compensation or a confirmation must stay able to run."""
        command = self._own_command(message)
        return command is not None and command.phase is Phase.ACTION

    def report(self, message: Message, reason: str) -> Outgoing | None:
        """Tell the starter that the command was given up."""
        if (command := self._own_command(message)) is None:
            return None
        reply = Reply(command.step, command.phase, Outcome.FAILED, reason[:REASON_LENGTH_MAX])
        return reply.to(command.reply_to, trace_of(message.headers))

    def _own_command(self, message: Message) -> Command | None:
        """Return a valid command for this group. Another group's failure must not decide the step."""
        try:
            return command_of(message) if self._is_addressed(message) else None
        except Reject:
            return None


def _enter(db: object, message: Message, command: Command) -> Flow[barrier.Entered]:
    if not isinstance(message, Failed):
        # A later phase is a new message, which may have overtaken an action whose machine is gone.
        is_wary = command.phase is not Phase.ACTION
        return (yield from lock_rows(db, lambda dialect: barrier.enter(dialect, command), is_wary=is_wary))
    reason = message.reason[:REASON_LENGTH_MAX]
    return (yield from lock_rows(db, lambda dialect: barrier.decline(dialect, command, reason)))

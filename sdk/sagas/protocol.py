"""The messages of a saga. A command is the starter's message with added headers, and a reply is a JSON object.

Programs in other languages depend on both, and docs/guides/sagas.md describes them.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any

from tallymq._base.records import Outgoing, outgoing
from tallymq.proto.sagas import PREFIX, REPLIES_ENDING, key_prefix
from tallymq.types import Message, Reject

GROUP_HEADER = PREFIX + "group"
TOPIC_HEADER = PREFIX + "topic"
TRACE_HEADERS = ("traceparent", "tracestate")
RESULT_BYTES_MAX = 1_024
REASON_LENGTH_MAX = 500

_STEP_ID = re.compile(r"[0-9a-f]{46}")
_REPLY_TOPIC = re.compile(rf"([\w.-]+/)?[\w.-]+{re.escape(REPLIES_ENDING)}", re.ASCII)


class Phase(StrEnum):
    """What a command asks of a step."""

    ACTION = "action"
    COMPENSATION = "compensation"
    CONFIRMATION = "confirmation"


class Outcome(StrEnum):
    """What a reply says. The first four are the states of a barrier."""

    DONE = "done"
    DECLINED = "declined"
    COMPENSATED = "compensated"
    CONFIRMED = "confirmed"
    FAILED = "failed"
    """The participant gave up, and could not tell or record what became of the step."""
    DEADLINE = "deadline"
    """From the starter's own timer."""
    RETRY = "retry"
    """From an operator."""


def saga_key(group: str, name: str, saga_id: str) -> str:
    """Return the key of a saga's row."""
    return key_prefix(saga_id) + key_prefix(f"{group} {name} {saga_id}")


def step_id(started_ms: int, key: str, position: int) -> str:
    """Return the key of a step's barrier. It sorts by time, so that pruning can tell which barriers it has removed.

    The time is the saga's start. So a starter whose database was restored sends a step under the same key again.
    """
    return f"{first_step_id(started_ms)}{key}{position:02x}"


def first_step_id(time_ms: int) -> str:
    """Return a text that sorts after the step ids of the sagas that started before this time, and before all others."""
    return f"{max(0, time_ms):012x}"


def reply_topic(group: str, name: str) -> str:
    """Return the topic of a saga's replies."""
    return f"{group}.{name}{REPLIES_ENDING}"


def trace_of(headers: Mapping[str, bytes]) -> dict[str, str | bytes]:
    """Return the headers that carry the trace context."""
    return {name: headers[name] for name in TRACE_HEADERS if name in headers}


def to_json(value: object) -> str:
    """Return compact JSON in ASCII, which every header and every database encoding can hold."""
    return json.dumps(value, separators=(",", ":"))


@dataclass(frozen=True, slots=True)
class Command:
    """What a message of a saga asks of its participant.

    Attributes:
        name: The saga's name.
        id: The id that it was started with.
        step: Identifies this step of this saga. Its action, compensation and confirmation share it.
        phase: "action", "compensation" or "confirmation".
        group: The consumer group that answers.
        topic: The topic that it was sent to. A copy of the headers on another topic is no command.
        reply_to: The topic of the reply.
        results: What the actions have returned so far, one for each step.

    Example:
        if command := command_of(message):
            print(command.id, command.phase)
    """

    name: str
    id: str
    step: str
    phase: Phase
    group: str
    topic: str
    reply_to: str
    results: list[Any]

    def headers(self) -> dict[str, str]:
        """Return the headers that carry it.

        Example:
            for name, value in command.headers().items():
                print(name, value)
        """
        values = asdict(self) | {"results": to_json(self.results)}
        return {PREFIX + name.replace("_", "-"): str(value) for name, value in values.items()}


def command_of(message: Message) -> Command | None:
    """Return what a saga asks with this message, such as the results of its earlier steps.

    Args:
        message: A message that a handler got.

    Returns:
        None if the message is not a command of a saga.

    Raises:
        tallymq.Reject: Its headers are malformed.

    Example:
        reservation = command_of(message).results[0]
    """
    if message.headers.get(TOPIC_HEADER) != message.topic.encode():
        return None

    def header(name: str) -> str:
        return message.headers[PREFIX + name].decode()

    try:
        name, saga_id, step, group, reply_to = map(header, ("name", "id", "step", "group", "reply-to"))
        phase, results = Phase(header("phase")), json.loads(header("results"))
    except KeyError, ValueError, RecursionError:
        raise Reject("A header of the saga's command is missing or malformed.") from None
    if not (_STEP_ID.fullmatch(step) and _REPLY_TOPIC.fullmatch(reply_to) and isinstance(results, list)):
        raise Reject("The step, the reply topic or the results of the saga's command are malformed.")
    return Command(name, saga_id, step, phase, group, message.topic, reply_to, results)


@dataclass(frozen=True, slots=True)
class Reply:
    """A message to the starter."""

    step: str
    phase: Phase
    outcome: Outcome
    detail: Any = None
    """The result of an action or the reason of a failure. For a deadline or a retry, the `Progress.sequence`."""

    @property
    def saga_key(self) -> str:
        """The key of its saga's row."""
        return self.step[12:44]

    def to(self, topic: str, headers: dict[str, str | bytes]) -> Outgoing:
        """Return it as a message. The key puts a saga's replies and timers into one queue, in the order of time."""
        body = to_json(asdict(self))
        return outgoing(topic, body, key=self.saga_key, headers={**headers, "content-type": "application/json"})


def reply_of(message: Message) -> Reply:
    """Parse a reply. Raises Reject."""
    try:
        body = json.loads(message.body)
        reply = Reply(body["step"], Phase(body["phase"]), Outcome(body["outcome"]), body.get("detail"))
        is_valid = _STEP_ID.fullmatch(reply.step) is not None
    except KeyError, TypeError, ValueError, RecursionError:
        is_valid = False
    if not is_valid:
        raise Reject("A reply to a saga is a JSON object with a valid step, phase and outcome.")
    if reply.outcome is Outcome.DONE and len(to_json(reply.detail)) > RESULT_BYTES_MAX:
        raise Reject(f"The result of a step may have {RESULT_BYTES_MAX:,} bytes of JSON.")
    return reply

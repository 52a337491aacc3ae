"""The state machine of one saga. It has no I/O and no clock.

A saga has one command outstanding at a time. It runs the actions forwards. If all are done, it runs the confirmations
forwards; otherwise it runs the compensations backwards. Then the starter's callback is due.
"""

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from tallymq._base.records import check_name
from tallymq.exceptions import ConfigurationError
from tallymq.sagas.protocol import REASON_LENGTH_MAX, Outcome, Phase, Reply, step_id, to_json
from tallymq.types import Duration, duration_ms

STEPS_MAX = 16
EVENTS_MAX = 200
WAIT_MS_MAX = 365 * 86_400_000
STUCK, DONE, FAILED = "stuck", "done", "failed"
CLOSED = "closed"
"""The state, and the event, of a saga that an operator has ended without its compensations."""
ABORTED = "aborted"
"""The event of an abort, and the reason that on_failed gets."""
WAITS_FOR_CALLBACK = "it waits for a process that has on_"
_WAITS_FOR_STARTER = "it was aborted, and waits for its starter"
_UNANSWERED = " has not answered"
_SENT = " sent"
SKIPPED = "callback skipped"
"""The event that asks a process with the callback to run it."""
_RUNNING = {Phase.ACTION: "running", Phase.COMPENSATION: "compensating", Phase.CONFIRMATION: "confirming"}
MOVING = tuple(_RUNNING.values())
"""The states in which a saga has a timer."""
UNFINISHED = (*MOVING, STUCK)
_SUCCESSES = {
    Phase.ACTION: {Outcome.DONE, Outcome.CONFIRMED},
    Phase.COMPENSATION: {Outcome.COMPENSATED, Outcome.DECLINED},
    Phase.CONFIRMATION: {Outcome.CONFIRMED},
}
"""A reply gives the barrier's state. That may be ahead of the saga, if the starter's database has been restored."""


@dataclass(frozen=True, slots=True)
class Step:
    """One step of a saga.

    Args:
        topic: The topic of its action.
        group: The consumer group that answers it, on all of its topics. Other groups get an ordinary message.
        compensate: The topic of the handler that undoes the action.
        confirm: The topic of a handler that runs once the actions of all steps are done, as in TCC. It cannot decline.
        timeout: How long the action may take, at most 365 days. Its outcome is then unknown, so it needs `compensate`.

    Raises:
        ConfigurationError: Two topics are the same, or `timeout` is invalid or lacks `compensate`.
        IllegalName: A name is invalid.

    Example:
        Step("credits", group="bank-b", compensate="credits.undo", timeout="1h")
    """

    topic: str
    group: str = field(kw_only=True)
    compensate: str | None = field(default=None, kw_only=True)
    confirm: str | None = field(default=None, kw_only=True)
    timeout: Duration | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        check_name(self.group, "Consumer group")
        optional = [each for each in (self.compensate, self.confirm) if each is not None]
        topics = [check_name(each, "Topic") for each in (self.topic, *optional)]
        if len(set(topics)) < len(topics):
            raise ConfigurationError(f"The step {self.topic} needs a topic of its own for compensate= and confirm=.")
        if self.timeout is None:
            return
        wait_ms("timeout", self.timeout)
        if self.compensate is None:
            raise ConfigurationError(
                f"The step {self.topic} has a timeout, but no compensation.",
                hint="A step that timed out may have taken effect. Give compensate=, or leave the timeout out.",
            )

    def topic_of(self, phase: Phase) -> str | None:
        """Return the topic of a phase, or None if the step skips it."""
        return {Phase.ACTION: self.topic, Phase.COMPENSATION: self.compensate, Phase.CONFIRMATION: self.confirm}[phase]


def wait_ms(name: str, value: Duration) -> int:
    """Return a duration that a delayed message can wait. Raises ConfigurationError."""
    if (found := duration_ms(name, value)) > WAIT_MS_MAX:
        raise ConfigurationError(f"{name} is at most 365 days, not {value}.")
    return found


@dataclass(frozen=True, slots=True)
class Event:
    """A line of a saga's timeline."""

    time_ms: int
    topic: str
    event: str
    detail: str


@dataclass(slots=True)
class Progress:
    """One saga. It keeps the steps that it began with, so a deployment with other steps does not affect it."""

    key: str
    steps: list[Step]
    phase: Phase = Phase.ACTION
    position: int = 0
    """The step of the outstanding command. Outside `steps` once only the callback is left."""
    step_ids: list[str] = field(default_factory=list)
    results: list[Any] = field(default_factory=list)
    sequence: int = 0
    """Counts the commands. It tells a current timer or retry from an old one."""
    reason: str = ""
    """Why the saga is being compensated."""
    failed_step: str = ""
    is_declined: bool = False
    """Whether the participant of the failed step has said that its action did not run."""
    stuck_reason: str = ""
    events: list[Event] = field(default_factory=list)

    @property
    def step(self) -> Step | None:
        """The step of the outstanding command."""
        return self.steps[self.position] if 0 <= self.position < len(self.steps) else None

    @property
    def topic(self) -> str:
        """The topic of the outstanding command, or an empty string."""
        return (self.step and self.step.topic_of(self.phase)) or ""

    @property
    def timeout(self) -> Duration | None:
        """The timeout of the outstanding command."""
        return self.step.timeout if self.step is not None and self.phase is Phase.ACTION else None

    @property
    def state(self) -> str:
        """One of UNFINISHED, or DONE, FAILED or CLOSED."""
        if self.stuck_reason:
            return STUCK
        if self.step is not None:
            return _RUNNING[self.phase]
        if self.phase is not Phase.COMPENSATION:
            return DONE
        return CLOSED if any(each.event == CLOSED for each in self.events) else FAILED

    @property
    def has_ended(self) -> bool:
        """Whether it is in a final state."""
        return self.state not in UNFINISHED

    @property
    def waits_for_message(self) -> bool:
        """Whether an unfinished saga goes on by itself, unless the broker has lost a message."""
        reason = self.stuck_reason
        return not reason or reason.endswith(_UNANSWERED) or reason.startswith((WAITS_FOR_CALLBACK, _WAITS_FOR_STARTER))

    @property
    def sent_ms(self) -> int:
        """When the latest command was sent."""
        return next((each for each in reversed(self.events) if each.event.endswith(_SENT)), self.events[0]).time_ms

    def due_ms(self, stuck_after_ms: int) -> int:
        """Return when the timer of the outstanding command fires."""
        return self.sent_ms + (stuck_after_ms if self.timeout is None else wait_ms("timeout", self.timeout))

    def send(self, now_ms: int) -> str:
        """Record that the outstanding command is sent. Return the id of its step."""
        if self.position == len(self.step_ids):
            started_ms = self.events[0].time_ms if self.events else now_ms
            self.step_ids.append(step_id(started_ms, self.key, self.position))
        self.sequence += 1
        self.note(now_ms, f"{self.phase}{_SENT}")
        return self.step_ids[self.position]

    def timer(self) -> Reply:
        """Return the timer of the outstanding command."""
        return Reply(self.step_ids[self.position], self.phase, Outcome.DEADLINE, self.sequence)

    def retry(self) -> Reply:
        """Return the message that repeats what is outstanding."""
        return Reply(self.step_ids[0], self.phase, Outcome.RETRY, self.sequence)

    def expects(self, reply: Reply) -> bool:
        """Return whether a reply concerns what is outstanding. Late and repeated ones do not."""
        if reply.outcome is Outcome.RETRY:
            return self.state in UNFINISHED and (reply.step, reply.detail) == (self.step_ids[0], self.sequence)
        if reply.outcome is Outcome.DEADLINE and (reply.detail != self.sequence or self.stuck_reason):
            return False
        is_sent = 0 <= self.position < len(self.step_ids)
        return is_sent and (reply.step, reply.phase) == (self.step_ids[self.position], self.phase)

    def contradiction(self, reply: Reply) -> str:
        """Return how a reply denies an answer that the saga has acted on, or an empty string.

        A barrier always gives the same answer, so the participant's database has lost it and the action ran again.
        """
        if reply.phase is not Phase.ACTION or reply.step not in self.step_ids:
            return ""
        position = self.step_ids.index(reply.step)
        step = self.steps[position]
        if reply.outcome is Outcome.DONE and self.is_declined and position == len(self.results):
            return f"group {step.group} had declined {step.topic}, and has now done it"
        is_undone = self.phase is Phase.COMPENSATION and step.compensate is not None
        if reply.outcome is Outcome.DECLINED and position < len(self.results) and not is_undone:
            return f"group {step.group} had done {step.topic}, and has now declined it"
        return ""

    def apply(self, reply: Reply, now_ms: int) -> None:
        """Apply an expected reply. Unless the saga is stuck afterwards, a command or the callback is due."""
        self.stuck_reason = ""
        if reply.outcome is Outcome.RETRY:
            self.note(now_ms, "retried")
        elif reply.outcome in _SUCCESSES[self.phase]:
            self._succeed(reply, now_ms)
        else:
            self._fail(reply, now_ms)

    def _succeed(self, reply: Reply, now_ms: int) -> None:
        is_action = self.phase is Phase.ACTION
        self.note(now_ms, reply.outcome, to_json(reply.detail) if is_action and reply.detail is not None else "")
        if is_action:
            self.results.append(reply.detail)
        if is_action and len(self.results) == len(self.steps):
            self._move(Phase.CONFIRMATION, 0)
        else:
            self._move(self.phase, self.position + (-1 if self.phase is Phase.COMPENSATION else 1))

    def _fail(self, reply: Reply, now_ms: int) -> None:
        step = self.steps[self.position]
        if reply.outcome is not Outcome.DEADLINE:
            reason = str(reply.detail or reply.outcome)[:REASON_LENGTH_MAX]
            self.note(now_ms, reply.outcome, reason)
        elif self.timeout is not None:
            reason = "timed out"
            self.note(now_ms, reason)
        else:
            self.stick(now_ms, f"group {step.group}{_UNANSWERED}")
            return
        may_have_run = reply.outcome in {Outcome.FAILED, Outcome.DEADLINE}
        if self.phase is not Phase.ACTION or (may_have_run and step.compensate is None):
            self.stick(now_ms, reason)
            return
        self.reason, self.failed_step, self.is_declined = reason, step.topic, reply.outcome is Outcome.DECLINED
        self._move(Phase.COMPENSATION, self.position if may_have_run else self.position - 1)

    def _move(self, phase: Phase, position: int) -> None:
        """Go to the nearest step that has this phase."""
        self.phase, self.position = phase, position
        while self.step is not None and not self.topic:
            self.position += -1 if phase is Phase.COMPENSATION else 1

    def abort(self, now_ms: int) -> None:
        """Give up the actions, as if the latest one had timed out. The saga is stuck until its starter gets `retry`."""
        latest = len(self.step_ids) - 1
        self.note(now_ms, ABORTED)
        self.reason = ABORTED
        self.failed_step = self.steps[latest].topic
        self._move(Phase.COMPENSATION, latest)
        self.stuck_reason = _WAITS_FOR_STARTER

    def close(self, now_ms: int, reason: str) -> None:
        """End the saga as it is. To the last release it looks failed, so that one runs nothing for it either."""
        self.note(now_ms, CLOSED, reason)
        self.reason = reason
        self.stuck_reason = ""
        self._move(Phase.COMPENSATION, -1)

    def note_late_answer(self, reply: Reply, now_ms: int) -> bool:
        """Record the answer to the command that was outstanding at the close. Return whether the reply is a new one."""
        if reply.outcome in {Outcome.DEADLINE, Outcome.RETRY} or reply.step not in self.step_ids:
            return False
        topic = self.steps[self.step_ids.index(reply.step)].topic_of(reply.phase)
        closing = next(each for each in self.events if each.event == CLOSED)
        late = Event(now_ms, closing.topic, "late answer", str(reply.outcome))
        if topic != closing.topic or any(
            (each.event, each.detail) == (late.event, late.detail) for each in self.events
        ):
            return False
        self.events.append(late)
        return True

    def stick(self, now_ms: int, reason: str) -> None:
        """Wait for an operator, or for a late reply."""
        self.stuck_reason = reason[:REASON_LENGTH_MAX]
        self.note(now_ms, STUCK, self.stuck_reason)

    def note(self, now_ms: int, event: str, detail: str = "") -> None:
        """Add to the timeline, which keeps its beginning and its end."""
        self.events.append(Event(now_ms, self.topic, str(event), detail))
        if len(self.events) > EVENTS_MAX:
            del self.events[EVENTS_MAX // 2]

    @property
    def has_skipped(self) -> bool:
        """Whether the timeline has the event SKIPPED."""
        return any(each.event == SKIPPED for each in self.events)

    def take_skipped(self) -> bool:
        """Remove the event SKIPPED, and return whether it was there."""
        before, self.events = self.events, [each for each in self.events if each.event != SKIPPED]
        return len(self.events) < len(before)

    def dumps(self) -> str:
        """Return the stored form. Add no field: the last release shares the table, and would fail on it."""
        fields = asdict(self)
        for step in fields["steps"]:
            step["timeout"] = step["timeout"] and f"{duration_ms('timeout', step['timeout'])}ms"
        return to_json(fields)

    @classmethod
    def loads(cls, text: str) -> Progress:
        """Read the stored form."""
        fields = json.loads(text)
        steps, events = [Step(**each) for each in fields["steps"]], [Event(**each) for each in fields["events"]]
        return cls(**fields | {"steps": steps, "events": events, "phase": Phase(fields["phase"])})

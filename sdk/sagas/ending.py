"""How an operator ends a saga: an abort compensates it, and a close leaves it as it is.

Both change the saga's row under its lock, so a reply counts wholly before them or wholly after them. The starter needs
no new kind of message for them, and so a process of the last release follows them too.
"""

from collections.abc import Generator
from enum import StrEnum
from typing import NamedTuple

from tallymq._db.steps import Rows, Statement, begin, now_ms
from tallymq.sagas import store
from tallymq.sagas.progress import CLOSED, DONE, FAILED, Progress
from tallymq.sagas.protocol import Phase


class Effect(StrEnum):
    """What a step has left in its participant's database, as far as the starter knows."""

    NOT_RUN = "not run"
    UNKNOWN = "may be done"
    DONE = "done"
    COMPENSATED = "compensated"
    CONFIRMED = "confirmed"


class PlannedStep(NamedTuple):
    """A line of the plan."""

    topic: str
    group: str
    effect: Effect
    compensation: str | None
    """The topic on which an abort undoes it, if there is something to undo."""


class Refusal(NamedTuple):
    """Why a saga cannot be ended in this way, and what to do."""

    message: str
    hint: str = ""


def plan(progress: Progress) -> list[PlannedStep]:
    """Return the steps of an unfinished saga, with what each has done."""
    planned = []
    for position, step in enumerate(progress.steps):
        effect = _effect(progress, position)
        compensation = step.compensate if effect in {Effect.DONE, Effect.UNKNOWN} else None
        planned.append(PlannedStep(step.topic, step.group, effect, compensation))
    return planned


def _effect(progress: Progress, position: int) -> Effect:
    step, done_count = progress.steps[position], len(progress.results)
    if position >= len(progress.step_ids) or (position == done_count and progress.is_declined):
        return Effect.NOT_RUN
    if progress.phase is Phase.COMPENSATION and step.compensate is not None and position > progress.position:
        return Effect.COMPENSATED
    if progress.phase is Phase.CONFIRMATION and step.confirm is not None and position < progress.position:
        return Effect.CONFIRMED
    return Effect.DONE if position < done_count else Effect.UNKNOWN


def abort_refusal(progress: Progress) -> Refusal | None:
    """Return why the saga cannot be aborted."""
    if progress.state in {DONE, CLOSED}:
        return Refusal(f"The saga has ended as {progress.state}.")
    if progress.phase is Phase.COMPENSATION:
        return None
    hint = "Remove the cause and run `tallymq saga retry`, or run `tallymq saga close` and settle it by hand."
    if progress.phase is Phase.CONFIRMATION and any(step.confirm for step in progress.steps):
        return Refusal("The saga's confirmations have begun, so it can only go forwards.", hint)
    latest = progress.steps[len(progress.step_ids) - 1]
    if latest.compensate is None:
        # Nothing withdraws its command. A credit would arrive although on_failed has refunded its debit.
        return Refusal(f"The step {latest.topic} has no compensation, and has run or may still run.", hint)
    return None


def close_refusal(progress: Progress) -> Refusal | None:
    """Return why the saga cannot be closed."""
    return Refusal(f"The saga has ended as {progress.state}.") if progress.state in {DONE, FAILED} else None


def abort(dialect: str, shown: Progress) -> Generator[Statement, Rows, Progress | None]:
    """Turn the saga to its compensations, which `Progress.retry` then starts. Return None if its plan has changed."""
    progress = yield from _lock(dialect, shown)
    if progress is not None and progress.phase is not Phase.COMPENSATION:
        progress.abort(now_ms())
        yield from store.update(progress, now_ms())
    yield Statement("COMMIT")
    return progress


def close(dialect: str, shown: Progress, reason: str) -> Generator[Statement, Rows, Progress | None]:
    """End the saga without a command or a callback. Return None if its plan has changed."""
    progress = yield from _lock(dialect, shown)
    if progress is not None:
        progress.close(now_ms(), reason)
        yield from store.update(progress, now_ms())
    yield Statement("COMMIT")
    return progress


def _lock(dialect: str, shown: Progress) -> Generator[Statement, Rows, Progress | None]:
    """Begin a transaction, and return the locked saga if it is unfinished and its plan is the one that was shown."""
    yield from begin(dialect)
    saga = yield from store.read(dialect, shown.key, locking=True)
    if saga is None or saga.progress.has_ended:
        return None
    progress = saga.progress
    is_same = (progress.step_ids, progress.phase, plan(progress)) == (shown.step_ids, shown.phase, plan(shown))
    return progress if is_same else None

"""Plans: shown before an action is confirmed, and checked again before it runs."""

import sys
from collections.abc import Callable, Sequence
from typing import Protocol

from tallymq._base.formats import plain_text
from tallymq._shared.cluster.steps import gist_of, split_warnings
from tallymq._shared.deletions import Deletion
from tallymq._shared.impacts import CHANGED, Impact, Shown
from tallymq.admin import PlanStep
from tallymq.cli.command import Run, confirm, delete_each
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Item, Printer, item_of

NOTHING = "Nothing to do."


class _Planned(Protocol):
    @property
    def impact(self) -> Impact: ...


def confirm_plan[Plan: _Planned](
    run: Run, plan: Plan, show: Callable[[Plan], str], plan_again: Callable[[Plan], Plan]
) -> Plan:
    """Ask until the operator has confirmed a plan that still holds, and return that. Raises like `confirm`.

    `show` prints a plan, and returns the question.
    """
    shown = None
    while True:
        shown = Shown.of(plan.impact, shown)
        question = show(plan)
        for warning in shown.warnings(plan.impact):
            run.printer.say(f"Warning: {warning}")
        confirm(question, yes=False)
        plan = plan_again(plan)
        if shown.covers(plan.impact):
            return plan
        run.printer.say(f"{CHANGED} This is the new plan:")


def delete_as_planned(
    run: Run,
    names: Sequence[str],
    plan_of: Callable[[str], Deletion],
    remove: Callable[[str], object],
    question: str,
    *,
    yes: bool,
) -> None:
    """Like `delete_each`, and show what each deletion takes before the question."""

    def plan_one(name: str) -> Deletion:
        try:
            return plan_of(name)
        except Failure as failure:
            # The others can still be deleted, and its own deletion reports a lasting error.
            return Deletion([f"What it holds cannot be counted: {failure.message}"], Impact())

    def plan_all(_: object = None) -> Deletion:
        plans = {name: plan_one(name) for name in names}
        lines = [plain_text(f"{name}: {line}") for name, plan in plans.items() for line in plan.lines]
        return Deletion(lines, Impact.joined({name: plan.impact for name, plan in plans.items()}))

    def show(plan: Deletion) -> str:
        for line in plan.lines:
            run.printer.say(line)
        return question.format(", ".join(names))

    asks = not yes and sys.stdin.isatty()
    if asks:
        confirm_plan(run, plan_all(), show, plan_all)
    delete_each(run, names, remove, question, yes=yes or asks)


def say_plan(run: Run, steps: Sequence[PlanStep]) -> None:
    """Print a plan on stderr, before a confirmation."""
    for line in plan_lines(steps):
        run.printer.say(line)


def confirm_unchanged(question: str, is_unchanged: Callable[[], bool], *, yes: bool) -> None:
    """Ask for confirmation, and check afterwards that the plan still holds. Raises Failure, UsageError."""
    confirm(question, yes=yes)
    if not yes and not is_unchanged():
        raise Failure(Exit.FAILURE, CHANGED, hint="Repeat the command to see the new plan.", definite=True)


def confirm_steps(
    question: str, shown: Sequence[PlanStep], plan_again: Callable[[], Sequence[PlanStep]], *, yes: bool
) -> None:
    """Like `confirm_unchanged`, for the steps of a change of nodes."""

    def gist(steps: Sequence[PlanStep]) -> list[str]:
        return gist_of((each.text, each.kind == "hand_over") for each in steps)

    confirm_unchanged(question, lambda: gist(plan_again()) == gist(shown), yes=yes)


def print_plan(printer: Printer, item: Item, steps: Sequence[PlanStep]) -> None:
    """Print a plan on stdout, as the result of --dry-run."""
    if printer.for_programs:
        printer.one({**item, "steps": [*map(item_of, steps)]}, ())
        return
    for line in plan_lines(steps):
        printer.heading(line)


def plan_lines(steps: Sequence[PlanStep]) -> list[str]:
    """Return a plan for people, a numbered line for each step and a line for each warning."""
    lines = []
    for number, step in enumerate(steps, 1):
        text, warnings = split_warnings(plain_text(step.text))
        lines.append(f"{number}. {text}")
        lines.extend(f"Warning: {warning}" for warning in warnings)
    return lines or [NOTHING]

"""Plans: the steps of an operation, shown before it is confirmed."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tallymq._base.formats import plain_text
from tallymq._shared.cluster.steps import gist_of, split_warnings
from tallymq.admin import PlanStep
from tallymq.cli.command import Run, confirm
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Item, Printer, item_of

NOTHING = "Nothing to do."


def say_plan(run: Run, steps: Sequence[PlanStep]) -> None:
    """Print a plan on stderr, before a confirmation."""
    for line in plan_lines(steps):
        run.printer.say(line)


def confirm_unchanged(question: str, is_unchanged: Callable[[], bool], *, yes: bool) -> None:
    """Ask for confirmation, and check afterwards that the plan still holds. Raises Failure, UsageError."""
    confirm(question, yes=yes)
    if not yes and not is_unchanged():
        message = "Nothing was changed, because what the plan showed has changed since."
        raise Failure(Exit.FAILURE, message, hint="Repeat the command to see the new plan.", definite=True)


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

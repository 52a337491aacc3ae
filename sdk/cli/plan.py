"""Plans: the steps of an operation, shown before it is confirmed."""

from __future__ import annotations

from collections.abc import Sequence

from tallymq._base.formats import plain_text
from tallymq.admin import PlanStep
from tallymq.cli.command import Run
from tallymq.cli.printer import Item, Printer, item_of

NOTHING = "Nothing to do."


def say_plan(run: Run, steps: Sequence[PlanStep]) -> None:
    """Print a plan on stderr, before a confirmation."""
    for line in plan_lines(steps):
        run.printer.say(line)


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
        # The server appends a plan's warnings to the text of its last step, where programs expect them.
        text, *warnings = plain_text(step.text).split(" Warning: ")
        lines.append(f"{number}. {text}")
        lines.extend(f"Warning: {warning}" for warning in warnings)
    return lines or [NOTHING]

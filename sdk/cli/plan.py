"""Plans: the steps of an operation, shown before it is confirmed."""

from __future__ import annotations

from collections.abc import Sequence

from tallymq._base.formats import plain_text
from tallymq.cli.command import Run
from tallymq.cli.printer import Item, Printer
from tallymq.proto import admin_pb2 as admin

KINDS = {
    admin.PLAN_STEP_KIND_JOIN: "join",
    admin.PLAN_STEP_KIND_COPY: "copy",
    admin.PLAN_STEP_KIND_COUNT: "count",
    admin.PLAN_STEP_KIND_HAND_OVER: "hand_over",
    admin.PLAN_STEP_KIND_TAKE_AWAY: "take_away",
}
NOTHING = "Nothing to do."


def step_items(steps: Sequence[admin.PlanStep]) -> list[Item]:
    """Return the steps of a plan as `-o json` prints them."""
    return [
        {"kind": KINDS.get(step.kind, "unknown"), "node": step.node, "shards": list(step.shards), "text": step.text}
        for step in steps
    ]


def say_plan(run: Run, steps: Sequence[admin.PlanStep]) -> None:
    """Print a plan on stderr, before a confirmation."""
    for line in plan_lines(steps):
        run.printer.say(line)


def print_plan(printer: Printer, item: Item, steps: Sequence[admin.PlanStep]) -> None:
    """Print a plan on stdout, as the result of --dry-run."""
    if printer.for_programs:
        printer.one({**item, "steps": step_items(steps)}, ())
        return
    for line in plan_lines(steps):
        printer.heading(line)


def plan_lines(steps: Sequence[admin.PlanStep]) -> list[str]:
    """Return a plan for people, a numbered line for each step."""
    return [f"{number}. {plain_text(step.text)}" for number, step in enumerate(steps, 1)] or [NOTHING]

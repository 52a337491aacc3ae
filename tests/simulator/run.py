"""Run one seed and report the result."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.simulator.linearizability import judge
from tests.simulator.shape import Fault, Shape, draw_faults, draw_shape
from tests.simulator.swarm.plan import Plan, draw_plan, draw_schedule
from tests.simulator.swarm.world import Swarm
from tests.simulator.watch import Violation
from tests.simulator.world import Figures, World

# Damage is injected on purpose, so silence the log lines about repairs.
logging.getLogger("tallymq").addHandler(logging.NullHandler())

RAFT, SERVICE = LEVELS = ("raft", "service")
"""The first runs the real Raft and storage under a part of the service, and the second all of it on an ideal log."""


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a run. `violation` is empty if every invariant held."""

    seed: int
    figures: Figures
    violation: str = ""
    is_judged: bool = False
    level: str = RAFT

    @property
    def kind(self) -> str:
        """The kind of violation: the message's text before the first colon."""
        return self.violation.split(":")[0]


def draw(seed: int, level: str) -> tuple[Shape | Plan, list[Fault]]:
    """Return the settings and the schedule of a seed."""
    if level == SERVICE:
        return (plan := draw_plan(seed)), draw_schedule(seed, plan)
    return (shape := draw_shape(seed)), draw_faults(seed, shape)


def build(seed: int, shape: Shape | Plan, faults: Sequence[Fault], trace: list[str] | None = None) -> World | Swarm:
    """Return a run at the level that its settings are for."""
    return (Swarm if isinstance(shape, Plan) else World)(seed, shape, faults, trace)


def run(seed: int, models: Path | None = None, level: str = RAFT) -> Report:
    """Run a seed. `models` is the linearizability checker, or None to skip that check."""
    return run_with(seed, *draw(seed, level), models)


def run_with(seed: int, shape: Shape | Plan, faults: Sequence[Fault], models: Path | None = None) -> Report:
    """Run a seed with these faults, instead of its own."""
    world, level = build(seed, shape, faults), SERVICE if isinstance(shape, Plan) else RAFT
    try:
        figures = world.run()
    except Violation as violation:
        world.note("violation", violation)
        return Report(seed, world.figures(), str(violation), level=level)
    is_judged = models is not None and level == RAFT
    return Report(seed, figures, judge(models, world.history) if is_judged else "", is_judged, level)

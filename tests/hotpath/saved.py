"""The saved baselines: the costs of a frame, of a transfer, and of each size of cluster."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

WORSE_MAX = 1.30
"""The allowed ratio to the baseline. A larger increase is a regression, or must be saved deliberately."""
STEPS_WORSE_MAX = 1.10
"""The same for steps. It is tighter because, unlike calls, steps do not depend on the version of Python."""


@dataclass(frozen=True)
class Saved:
    """The baselines in one unit."""

    path: Path
    unit: str

    def read(self) -> dict[str, float]:
        """Read the baselines."""
        return {str(name): float(cost) for name, cost in json.loads(self.path.read_text(encoding="utf-8")).items()}

    def save(self, found: Mapping[str, float]) -> None:
        """Replace the baselines of these workloads."""
        known = self.read() if self.path.exists() else {}
        known.update({name: round(cost, 1) for name, cost in found.items()})
        self.path.write_text(json.dumps(known, indent=2) + "\n", encoding="utf-8")

    def compare(self, found: Mapping[str, float]) -> tuple[list[str], list[str]]:
        """Return a line per workload, and the names of those with no baseline or above WORSE_MAX times it."""
        saved, lines, worse = self.read(), [], []
        for name, cost in found.items():
            before = saved.get(name, 0.0)
            change = f"{(cost / before - 1) * 100:+.1f} %" if before else "nothing is saved"
            lines.append(f"{name}: {before:,.0f} -> {cost:,.0f} {self.unit} for a frame, {change}")
            if not before or cost > before * WORSE_MAX:
                worse.append(name)
        return lines, worse


@dataclass(frozen=True)
class SavedSteps:
    """For each load, a count of each kind of step. A count may grow to `worse_max` times its baseline."""

    path: Path
    worse_max: float

    def read(self) -> dict[str, dict[str, float]]:
        """Read the baselines."""
        return dict(json.loads(self.path.read_text(encoding="utf-8")))

    def save(self, load: str, found: Mapping[str, float]) -> None:
        """Replace the baseline of one load."""
        known = self.read() | {load: {step: round(count, 2) for step, count in found.items()}}
        self.path.write_text(json.dumps(known, indent=2) + "\n", encoding="utf-8")

    def compare(self, load: str, found: Mapping[str, float]) -> tuple[str, list[str]]:
        """Return a line for the load, and the steps that have no baseline or exceed it by too much."""
        saved, parts, worse = self.read().get(load, {}), [], []
        for step, count in found.items():
            before = saved.get(step, 0.0)
            parts.append(f"{before:g} -> {round(count, 2):g} {step}")
            if round(count, 2) > before * self.worse_max:
                worse.append(step)
        return f"{load}: {', '.join(parts)}", worse


STEPS = SavedSteps(Path(__file__).with_name("saved_steps.json"), STEPS_WORSE_MAX)
SIZES = SavedSteps(Path(__file__).with_name("saved_sizes.json"), WORSE_MAX)
CALLS = Saved(Path(__file__).with_name("saved_calls.json"), "calls")
INSTRUCTIONS = Saved(Path(__file__).with_name("saved_instructions.json"), "yardsticks of instructions")

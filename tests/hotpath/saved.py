"""The saved figures: what a frame costs, by the name of the work."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

WORSE_MAX = 1.30
"""Times what is saved: less may be a rule that had to be made; more is a mistake, or to be saved on purpose."""


@dataclass(frozen=True)
class Saved:
    """The figures of one way of counting."""

    path: Path
    unit: str

    def read(self) -> dict[str, float]:
        """The saved figures."""
        return {str(name): float(cost) for name, cost in json.loads(self.path.read_text(encoding="utf-8")).items()}

    def save(self, found: Mapping[str, float]) -> None:
        """Save these in place of the same work's."""
        known = self.read() if self.path.exists() else {}
        known.update({name: round(cost, 1) for name, cost in found.items()})
        self.path.write_text(json.dumps(known, indent=2) + "\n", encoding="utf-8")

    def compare(self, found: Mapping[str, float]) -> tuple[list[str], list[str]]:
        """Return a line for each work, and the names of those that cost more than WORSE_MAX times what is saved."""
        saved, lines, worse = self.read(), [], []
        for name, cost in found.items():
            before = saved.get(name, 0.0)
            change = f"{(cost / before - 1) * 100:+.1f} %" if before else "nothing is saved"
            lines.append(f"{name}: {before:,.0f} -> {cost:,.0f} {self.unit} for a frame, {change}")
            if not before or cost > before * WORSE_MAX:
                worse.append(name)
        return lines, worse


CALLS = Saved(Path(__file__).with_name("saved_calls.json"), "calls")
INSTRUCTIONS = Saved(Path(__file__).with_name("saved_instructions.json"), "yardsticks of instructions")

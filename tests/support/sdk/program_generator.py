"""The one generator of database programs. A test chooses the steps, and runs them against its own oracle."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

DEPTH_MAX = 3
RAISE_CHANCE = 0.4
"""How often a block ends with the step "raise"."""


class Step(NamedTuple):
    name: str
    inside: list[Step]


@dataclass(frozen=True)
class Grammar:
    """The names of the steps that a program may take, each with its weight. A block has steps inside it."""

    steps: Sequence[tuple[str, float]]
    length_min: int
    length_max: int
    """Of the program. Each level of blocks has one step less."""
    blocks: Sequence[tuple[str, float]] = ()

    def generate(self, chance: Random, depth: int = 0) -> list[Step]:
        allowed = [*self.steps, *self.blocks] if depth < DEPTH_MAX else self.steps
        names, weights = zip(*allowed, strict=True)
        chosen = chance.choices(names, weights, k=chance.randint(self.length_min, self.length_max - depth))
        ending = [Step("raise", [])] if depth and chance.random() < RAISE_CHANCE else []
        blocks = dict(self.blocks)
        return [Step(name, self.generate(chance, depth + 1) if name in blocks else []) for name in chosen] + ending

"""The rule of the console and the command line: an action does no more than its plan showed, or shows a new plan.

After the operator has confirmed, the caller plans again, and acts only if `Shown.covers` the new plan's `Impact`.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self

CHANGED = "Nothing was changed, because what the plan showed has changed since."
_NO_LIMIT = "any"


@dataclass(frozen=True)
class Impact:
    """What a plan rests on, and how much it skips, deletes or replays.

    Attributes:
        basis: Values whose `repr` must stay the same, such as a topic's id.
        counts: Numbers that must not grow, by a name such as "skipped messages". A missing one is 0.
        rising: The same for numbers that running producers and consumers raise.
    """

    basis: object = None
    counts: Mapping[str, int] = field(default_factory=dict)
    rising: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def joined(cls, parts: Mapping[str, Self]) -> Self:
        """Return the impact of one action on several topics or groups, which are given by name."""
        return cls(
            [(name, part.basis) for name, part in parts.items()],
            {f"{what} of {name}": count for name, part in parts.items() for what, count in part.counts.items()},
            {f"{what} of {name}": count for name, part in parts.items() for what, count in part.rising.items()},
        )


@dataclass(frozen=True)
class Shown:
    """What an operator has seen of a plan. Names are digests, so that a form can carry thousands of groups.

    Attributes:
        basis: The digest of `Impact.basis`.
        limits: The most that the action may do of each count. None if the plan has warned that the count is rising.
    """

    basis: str
    limits: Mapping[str, int | None]

    @classmethod
    def of(cls, impact: Impact, earlier: Self | None = None) -> Self:
        """Return what a plan shows. `earlier` is the plan that it replaces. Show `warnings` with it."""
        counts = {**impact.counts, **impact.rising}
        limits: dict[str, int | None] = {_digest(name): count for name, count in counts.items() if count}
        basis = _digest(impact.basis)
        if earlier is not None and earlier.basis == basis:
            # Under traffic no such number holds until the operator confirms, so a second limit would only fail again.
            for name, count in impact.rising.items():
                limit = earlier._limit(name)
                if limit is None or count > limit:
                    limits[_digest(name)] = None
        return cls(basis, limits)

    def covers(self, impact: Impact) -> bool:
        """Return whether an action with this impact does no more than was shown."""
        counts = {**impact.counts, **impact.rising}
        return self.basis == _digest(impact.basis) and all(
            (limit := self._limit(name)) is None or count <= limit for name, count in counts.items()
        )

    def warnings(self, impact: Impact) -> list[str]:
        """Return a warning for each count of the plan that has no limit."""
        return [
            f"The number of {name} has risen since the first plan. If you confirm, it may be higher than shown here."
            for name in impact.rising
            if self._limit(name) is None
        ]

    def encode(self) -> str:
        """Return the text that a form carries."""
        limits = [f"{name}:{_NO_LIMIT if limit is None else limit}" for name, limit in self.limits.items()]
        return " ".join([self.basis, *limits])

    @classmethod
    def decode(cls, text: str) -> Self:
        """Read what `encode` has returned. Any other text covers no plan."""
        basis, *words = text.split(" ")
        pairs = [word.partition(":") for word in words]
        try:
            return cls(basis, {name: None if limit == _NO_LIMIT else int(limit) for name, _, limit in pairs})
        except ValueError:
            return cls("", {})

    def _limit(self, name: str) -> int | None:
        return self.limits.get(_digest(name), 0)


def _digest(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]

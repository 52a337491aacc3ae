"""The options of a chaos run, and the sequence of faults that they ask for."""

import json
import random
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.cluster.field import Field
from tests.cluster.nemeses import chosen
from tests.cluster.nemesis import Nemesis
from tests.cluster.recovery import Fault
from tests.workloads.bodies import now_us

HOLD_SPREAD = 0.4
ANOMALIES_SHOWN = 20
"""The number printed. verdict.txt lists all of them."""


@dataclass(frozen=True)
class Options:
    """The command-line options. `control` breaks the nodes' syncs, so that the run must find a violation."""

    profile: str
    minutes: float
    faults: int
    nemesis: str
    nodes: int
    rate: float
    hold_s: float
    seed: int
    control: str
    out: Path
    models: Path | None
    round: bool


def say(text: str) -> None:
    """Print a line with the time."""
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


class Schedule:
    """The faults of one round."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._chooser = random.Random(options.seed)
        self._kinds = chosen(options.nemesis, options.profile)
        self.needs_clocks = any(kind.needs_clocks for kind in self._kinds)
        self.faults: list[Fault] = []

    def run(
        self, field: Field, wait_for_load: Callable[[], float], meanwhile: Callable[[], None] = lambda: None
    ) -> None:
        """Inject and heal one fault at a time, once the cluster is whole and `wait_for_load` has returned its rate.

        `meanwhile` is called as each fault has begun.
        """
        options, began = self._options, time.monotonic()
        for kind in self._sequence():
            if time.monotonic() - began > options.minutes * 60 and len(self.faults) >= options.faults:
                break
            nemesis = kind(field, self._chooser)
            field.wait_whole()
            rate, began_us = wait_for_load(), now_us()
            what = nemesis.start()
            say(f"{nemesis.name}: {what} (at {rate:.0f} operations/s)")
            meanwhile()
            nemesis.hold(options.hold_s * self._chooser.uniform(1 - HOLD_SPREAD, 1 + HOLD_SPREAD))
            nemesis.heal()
            self.faults.append(Fault(nemesis.name, what, nemesis.keeps_majority, began_us, now_us(), rate))

    def _sequence(self) -> Iterator[type[Nemesis]]:
        """Yield all nemeses in random order, repeatedly."""
        while True:
            yield from self._chooser.sample(self._kinds, len(self._kinds))


def write_results(folder: Path, lines: list[str], faults: Iterable[Fault]) -> None:
    """Print the start and the end of a round's verdict, and store it with the faults."""
    for line in [*lines[:ANOMALIES_SHOWN], *lines[ANOMALIES_SHOWN:][-2:]]:
        say(line)
    (folder / "verdict.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")
    (folder / "faults.jsonl").write_text("".join(json.dumps(each.facts()) + "\n" for each in faults), encoding="utf-8")

"""Run a workload on real nodes under a sequence of faults, then check the clients' history.

`python -m tests.cluster.chaos --minutes N --nemesis all --nodes 3` exits with 0 if there was no anomaly, the load
before each fault was sufficient, and the cluster recovered from each. The run is split into rounds of about ten
minutes. Each round has its own cluster and its own namespaces, so nothing that it creates outlives it.
"""

import argparse
import contextlib
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.cluster.field import Field
from tests.cluster.load import ROOT, Load
from tests.cluster.nemeses import NEMESES, chosen
from tests.cluster.nemesis import Nemesis
from tests.cluster.recovery import Fault, recoveries, summary
from tests.cluster.settling import GROUPS, Settled, gather
from tests.linearizability.models import build_models
from tests.support.network import ISOLATED
from tests.support.waiting import wait_for
from tests.workloads.bodies import now_us
from tests.workloads.checker import check
from tests.workloads.history import read

TOPIC = "orders"
QUEUES = 8
ROUND_MINUTES_MAX = 10.0
RATE_MIN = 100.0
"""The successful operations per second required before each fault, or the run fails."""
RATE_WAIT_S = 60.0
HOLD_S = 10.0
HOLD_SPREAD = 0.4
IMAGE_BYTES = 8 << 30
NICENESS = -10
ANOMALIES_SHOWN = 20
"""The number printed. verdict.txt lists all of them."""


@dataclass(frozen=True)
class Options:
    """The command-line options. `control` breaks the nodes' syncs, so that the run must find a violation."""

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


class Round:
    """One cluster and its faults."""

    def __init__(self, options: Options, folder: Path) -> None:
        self.options = options
        self.folder = folder
        self.chooser = random.Random(options.seed)
        self.faults: list[Fault] = []

    def run(self) -> bool:
        """Run the round and return whether it found no violation."""
        nemeses = chosen(self.options.nemesis)
        clocks = any(one.needs_clocks for one in nemeses)
        with Field(self.folder, self.options.nodes, IMAGE_BYTES, self.options.control, clocks) as field:
            field.cluster.start()
            field.cluster.create_topic(TOPIC, QUEUES)
            field.cluster.put_groups(GROUPS)
            if self.options.control:
                field.keep_what_is_there()
            with Load(self.folder, field.addresses, TOPIC, QUEUES, self.options.rate, field.certificates) as load:
                try:
                    return self._disturb_and_judge(field, load, nemeses)
                finally:
                    for node in field.nodes:
                        if not node.is_running:
                            say(f"{node.name} does not run; it said last: {node.tail(3)}")

    def _disturb_and_judge(self, field: Field, load: Load, nemeses: list[type[Nemesis]]) -> bool:
        began = time.monotonic()
        for kind in self._sequence(nemeses):
            if time.monotonic() - began > self.options.minutes * 60 and len(self.faults) >= self.options.faults:
                break
            self._disturb(field, load, kind(field, self.chooser))
        settled = Settled(field, TOPIC, QUEUES, load)
        resting = time.monotonic()
        settled.settle()
        say(f"at rest after {time.monotonic() - resting:.0f} s")
        whole = self.folder / "history.jsonl"
        gather([client.history for client in load.clients], settled.events, whole)
        verdict = check(read(whole))
        lines = verdict.lines()
        for line in [*lines[:ANOMALIES_SHOWN], *lines[ANOMALIES_SHOWN:][-2:]]:
            say(line)
        linearizable = self._is_linearizable(whole)
        with (self.folder / "faults.jsonl").open("w", encoding="utf-8") as file:
            for fault in recoveries(self.faults, read(whole)):
                file.write(json.dumps(fault.facts()) + "\n")
        (self.folder / "verdict.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")
        return not verdict.anomalies and linearizable

    def _is_linearizable(self, whole: Path) -> bool:
        """Check the history with the linearizability models."""
        judged = subprocess.run(
            [str(self.options.models), str(whole)],
            capture_output=True,
            text=True,
            stdin=subprocess.DEVNULL,
            check=False,
        )
        for line in (judged.stdout + judged.stderr).splitlines():
            say(line)
        return judged.returncode == 0

    def _sequence(self, nemeses: list[type[Nemesis]]) -> Iterator[type[Nemesis]]:
        """Yield all nemeses in random order, repeatedly."""
        while True:
            yield from self.chooser.sample(nemeses, len(nemeses))

    def _disturb(self, field: Field, load: Load, nemesis: Nemesis) -> None:
        """Wait for enough load, then inject and heal one fault. Raises TimeoutError if the load stays too low."""
        field.wait_whole()
        wait_for(f"{RATE_MIN:g} operations a second", lambda: self._is_busy(load), RATE_WAIT_S)
        rate, began_us = load.rate(), now_us()
        what = nemesis.start()
        say(f"{nemesis.name}: {what} (at {rate:.0f} operations/s)")
        threading.Event().wait(self.options.hold_s * self.chooser.uniform(1 - HOLD_SPREAD, 1 + HOLD_SPREAD))
        nemesis.heal()
        self.faults.append(Fault(nemesis.name, what, nemesis.keeps_majority, began_us, now_us(), rate))
        load.expect_running()

    @staticmethod
    def _is_busy(load: Load) -> bool:
        load.expect_running()
        return load.rate() >= RATE_MIN


def rounds(options: Options) -> int:
    """Run each round in its own process and namespaces, and return the exit code."""
    options.out.mkdir(parents=True, exist_ok=True)
    models = build_models(options.out)
    count = max(1, round(options.minutes / ROUND_MINUTES_MAX))
    results = []
    for number in range(1, count + 1):
        folder = Path(tempfile.mkdtemp(prefix="tallymq-chaos-", dir=options.out))
        seed = options.seed + number
        say(f"round {number} of {count}, seed {seed}, in {folder}")
        command = [
            *ISOLATED, sys.executable, "-m", "tests.cluster.chaos", "--round",
            "--minutes", str(options.minutes / count), "--nemesis", options.nemesis, "--nodes", str(options.nodes),
            "--rate", str(options.rate), "--hold-s", str(options.hold_s), "--seed", str(seed),
            "--faults", str(options.faults), "--control", options.control, "--out", str(folder),
            "--models", str(models),
        ]  # fmt: skip
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONSAFEPATH": "1"}
        ended = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, check=False, start_new_session=True)
        for image in folder.glob("*.img"):
            image.unlink()
        results.append((folder, ended.returncode))
        say(f"round {number}: {'nothing found' if ended.returncode == 0 else f'FAILED, see {folder}'}")
    for line in summary([folder for folder, _ in results]):
        say(line)
    for folder, code in results:
        if code == 0:
            for path in folder.glob("*.jsonl"):
                if path.name != "faults.jsonl":
                    path.unlink()
            shutil.rmtree(folder / "cluster", ignore_errors=True)
    return 0 if all(code == 0 for _, code in results) else 1


def go_first() -> None:
    """Raise the scheduling priority of this round, if permitted.

    Linux divides CPU time among sessions first (autogroups). Without this, a round's thirteen processes together get as
    much as one other program, and on a busy machine they rarely reach the load that a fault requires.
    """
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, NICENESS)
        Path("/proc/self/autogroup").write_text(str(NICENESS), encoding="ascii")


def parse(arguments: list[str] | None = None) -> Options:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.chaos")
    parser.add_argument("--minutes", type=float, default=8.0)
    parser.add_argument(
        "--faults", type=int, default=1, help="at least so many, however long each has to wait for load"
    )
    parser.add_argument("--nemesis", default="all", help=f"all, or of {', '.join(sorted(NEMESES))}, joined by commas")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3)
    parser.add_argument("--rate", type=float, default=250.0, help="operations a second that the clients begin")
    parser.add_argument("--hold-s", type=float, default=HOLD_S, help="how long a fault lasts, more or less")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--control", choices=("", "no-sync", "lying-sync"), default="")
    parser.add_argument("--out", type=Path, default=ROOT / "build" / "chaos")
    parser.add_argument("--models", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--round", action="store_true", help=argparse.SUPPRESS)
    options = Options(**vars(parser.parse_args(arguments)))
    try:
        chosen(options.nemesis)
    except KeyError as error:
        parser.error(f"no nemesis {error}; there are {', '.join(sorted(NEMESES))}")
    return options


def main() -> int:
    """Run all rounds, or one with `--round`, and return the exit code."""
    options = parse()
    if not options.round:
        return rounds(options)
    go_first()
    return 0 if Round(options, options.out).run() else 1


if __name__ == "__main__":
    sys.exit(main())

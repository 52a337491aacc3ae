"""Run workloads on real nodes under a sequence of faults, then check the clients' history.

`python -m tests.cluster.chaos --minutes N --nemesis all --nodes 3` exits with 0 if there was no anomaly, the load
before each fault was sufficient, and the cluster recovered from each. The profile "engine" loads one topic heavily, and
"product" every feature lightly. The run is split into rounds of about ten minutes. Each round has its own cluster and
its own namespaces, so nothing that it creates outlives it.
"""

import argparse
import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.cluster.field import Field
from tests.cluster.load import ROOT, Load
from tests.cluster.nemeses import PROFILES, chosen
from tests.cluster.nemesis_network import Hidden
from tests.cluster.nemesis_silence import SilentMachine
from tests.cluster.product import ProductRound
from tests.cluster.recovery import recoveries, summary
from tests.cluster.schedule import Options, Schedule, say, write_results
from tests.cluster.settling import GROUPS, Settled, gather
from tests.linearizability.models import build_models
from tests.rocketmq.drivers import command_of
from tests.support.network import ISOLATED
from tests.support.programs import need_databases
from tests.support.waiting import wait_for
from tests.workloads.checker import check
from tests.workloads.history import Blocked, read
from tests.workloads.product.rocketmq_remoting import LANGUAGE

TOPIC = "orders"
QUEUES = 8
ROUND_MINUTES_MAX = 10.0
RATE_MIN = 100.0
"""The successful operations per second required before each fault, or the run fails."""
RATE_WAIT_S = 60.0
HOLD_S = 10.0
STREAM_ENDS_US = 35_000_000
"""By this long after a fault, a node has ended the streams that the fault broke: its keepalive takes 30 s."""
RATES = {"engine": 250.0, "product": 12.0}
IMAGE_BYTES = 8 << 30
NICENESS = -10
WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
"""A command prefix that ends a round with the program that started it, even if that is killed."""


class EngineRound:
    """One cluster and its faults."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.folder = options.out
        self.schedule = Schedule(options)

    def run(self) -> bool:
        """Run the round and return whether it found no violation."""
        clocks = self.schedule.needs_clocks
        with Field(self.folder, self.options.nodes, IMAGE_BYTES, self.options.control, clocks) as field:
            field.cluster.start()
            field.cluster.create_topic(TOPIC, QUEUES)
            field.cluster.put_groups(GROUPS)
            if self.options.control:
                field.keep_what_is_there()
            with Load(self.folder, field.addresses, TOPIC, QUEUES, self.options.rate, field.certificates) as load:
                try:
                    return self._disturb_and_judge(field, load)
                finally:
                    for node in field.nodes:
                        if not node.is_running:
                            say(f"{node.name} does not run; it said last: {node.tail(3)}")

    def _disturb_and_judge(self, field: Field, load: Load) -> bool:
        self.schedule.run(field, lambda: self._wait_for_load(load))
        settled = Settled(field, TOPIC, QUEUES, load)
        resting = time.monotonic()
        settled.settle()
        say(f"at rest after {time.monotonic() - resting:.0f} s")
        whole = self.folder / "history.jsonl"
        hidden = [fault for fault in self.schedule.faults if fault.nemesis in (Hidden.name, SilentMachine.name)]
        blocked = [Blocked("harness", fault.began_us, fault.healed_us + STREAM_ENDS_US) for fault in hidden]
        gather([client.history for client in load.clients], [*settled.events, *blocked], whole)
        verdict = check(read(whole))
        write_results(self.folder, verdict.lines(), recoveries(self.schedule.faults, read(whole)))
        return self._is_linearizable(whole) and not verdict.anomalies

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

    @staticmethod
    def _wait_for_load(load: Load) -> float:
        """Wait for enough load and return its rate. Raises TimeoutError if it stays too low."""

        def is_busy() -> bool:
            load.expect_running()
            return load.rate() >= RATE_MIN

        wait_for(f"{RATE_MIN:g} operations a second", is_busy, RATE_WAIT_S)
        return load.rate()


def prepare(options: Options) -> list[str]:
    """Build what the rounds need, which have no network to download it. Return their further arguments."""
    if options.profile == "engine":
        return ["--models", str(build_models(options.out))]
    need_databases()
    command_of(LANGUAGE)
    return []


def rounds(options: Options) -> int:
    """Run each round in its own process and namespaces, and return the exit code. A failed round keeps its files."""
    options.out.mkdir(parents=True, exist_ok=True)
    prepared = prepare(options)
    count = max(1, round(options.minutes / ROUND_MINUTES_MAX))
    results = []
    for number in range(1, count + 1):
        folder = Path(tempfile.mkdtemp(prefix="tallymq-chaos-", dir=options.out))
        seed = options.seed + number
        say(f"round {number} of {count}, seed {seed}, in {folder}")
        command = [
            *WITH_PARENT, *ISOLATED, sys.executable, "-m", "tests.cluster.chaos", "--round",
            "--minutes", str(options.minutes / count), "--nemesis", options.nemesis, "--nodes", str(options.nodes),
            "--rate", str(options.rate), "--hold-s", str(options.hold_s), "--seed", str(seed),
            "--faults", str(options.faults), "--control", options.control, "--out", str(folder),
            "--profile", options.profile, *prepared,
        ]  # fmt: skip
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONSAFEPATH": "1"}
        try:
            ran = subprocess.run(
                command, env=environment, stdin=subprocess.DEVNULL, check=False, start_new_session=True
            )
        except KeyboardInterrupt:
            remove_disks(folder)
            say(f"interrupted; the logs are in {folder}")
            return 130
        if ran.returncode == 0:
            remove_all_but_results(folder)
        results.append((folder, ran.returncode))
        say(f"round {number}: {'nothing found' if ran.returncode == 0 else f'FAILED, see {folder}'}")
    for line in summary([folder for folder, _ in results]):
        say(line)
    return 0 if all(code == 0 for _, code in results) else 1


def remove_disks(folder: Path) -> None:
    """Delete the images of a round's disks."""
    for image in folder.glob("*.img"):
        image.unlink()


def remove_all_but_results(folder: Path) -> None:
    """Delete a round's disks, logs and histories."""
    for path in folder.iterdir():
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        elif path.name not in ("faults.jsonl", "verdict.txt"):
            path.unlink()


def go_first() -> None:
    """Raise the scheduling priority of this round, if permitted.

    Linux divides CPU time among sessions first (autogroups). Without this, all of a round's processes together get as
    much as one other program, and on a busy machine they rarely reach the load that a fault requires.
    """
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, NICENESS)
        Path("/proc/self/autogroup").write_text(str(NICENESS), encoding="ascii")


def parse(arguments: list[str] | None = None) -> Options:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.chaos")
    parser.add_argument("--profile", choices=PROFILES, default="engine")
    parser.add_argument("--minutes", type=float, default=8.0)
    parser.add_argument(
        "--faults", type=int, default=1, help="at least so many, however long each has to wait for load"
    )
    parser.add_argument("--nemesis", default="all", help="all, or names joined by commas")
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3)
    parser.add_argument("--rate", type=float, help="operations a second that the clients begin")
    parser.add_argument("--hold-s", type=float, default=HOLD_S, help="how long a fault lasts, more or less")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--control", choices=("", "no-sync", "lying-sync"), default="")
    parser.add_argument("--out", type=Path, default=ROOT / "build" / "chaos")
    parser.add_argument("--models", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--round", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args(arguments)
    options = Options(**vars(given) | {"rate": given.rate or RATES[given.profile]})
    try:
        chosen(options.nemesis, options.profile)
    except KeyError as error:
        parser.error(
            f"no nemesis {error}; there are {', '.join(sorted(kind.name for kind in PROFILES[options.profile]))}"
        )
    return options


def main() -> int:
    """Run all rounds, or one with `--round`, and return the exit code."""
    options = parse()
    if options.round:
        go_first()
        return 0 if (EngineRound if options.profile == "engine" else ProductRound)(options).run() else 1
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.default_int_handler)
    return rounds(options)


if __name__ == "__main__":
    sys.exit(main())

"""No acknowledged message is lost, duplicated or corrupted under machine, disk, clock and network faults.

CI runs one seeded sample of faults. `make soak` runs the other tests, which draw and print their seeds, and
`make chaos MINUTES=60` runs for as long as asked.
"""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.cluster.field import KINDS
from tests.cluster.load import ROOT
from tests.cluster.nemeses import NEMESES
from tests.support.filesystem import BALLAST, LoopFileSystem, cut_power_together
from tests.support.seeds import SAMPLE_SEED
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.long,
    pytest.mark.alone,
    pytest.mark.needs_root,
    pytest.mark.needs_go,
    pytest.mark.needs_nft,
    pytest.mark.needs_strace,
    pytest.mark.needs_faketime,
]

RUN_S = 1_500
HOLD_S = "4"
FAULTS = 5
"""The minimum, each of a different kind. An idle machine runs two or three times as many."""
CLOCKS = ",".join(name for name, kind in NEMESES.items() if kind.needs_clocks)
SILENCES = ",".join(name for name, kind in NEMESES.items() if kind.demands_progress)
OTHERS = ",".join(name for name, kind in NEMESES.items() if not kind.needs_clocks and not kind.demands_progress)
"""Clock faults run separately because a fake clock costs a node 50% more CPU, and silences because they last longer.
`make chaos` mixes all faults."""
MISSED = re.compile(r" lost: |tallymqd: .*(?:run `tallymq node replace |The store could not )")
"""Output that shows data loss: a checker anomaly, or a node that fails to start or exits over missing data."""
MANY = ("--nemesis", OTHERS, "--faults", str(FAULTS), "--hold-s", HOLD_S)


def chaos(folder: Path, *arguments: str) -> tuple[int, str]:
    """Run the chaos program and return its exit code and output."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    ran = subprocess.run(
        [sys.executable, "-m", "tests.cluster.chaos", "--out", str(folder / "chaos"), *arguments],
        env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        timeout=RUN_S, check=False,
    )  # fmt: skip
    print(ran.stdout)
    return ran.returncode, ran.stdout


def kinds(said: str) -> int:
    """Count the kinds of faults named in the output."""
    return sum(f" {name}: " in said for name in NEMESES)


@pytest.mark.soak
def test_three_nodes_keep_their_promises_under_every_fault(tmp_path: Path) -> None:
    code, said = chaos(tmp_path, "--nodes", "3", "--minutes", "0.1", "--seed", SAMPLE_SEED, *MANY)
    assert code == 0, said
    assert kinds(said) >= FAULTS


@pytest.mark.soak
def test_five_nodes_keep_their_promises_under_every_fault(tmp_path: Path) -> None:
    code, said = chaos(tmp_path, "--nodes", "5", "--minutes", "1.2", *MANY)
    assert code == 0, said
    assert kinds(said) >= FAULTS


@pytest.mark.soak
def test_clocks_that_jump_back_and_forth_change_nothing(tmp_path: Path) -> None:
    code, said = chaos(tmp_path, "--nemesis", CLOCKS, "--minutes", "0.1", "--faults", "2", "--hold-s", HOLD_S)
    assert code == 0, said
    assert kinds(said) == len(CLOCKS.split(","))


@pytest.mark.soak
def test_messages_flow_under_load_while_a_link_or_a_machine_stays_silent(tmp_path: Path) -> None:
    code, said = chaos(tmp_path, "--nemesis", SILENCES, "--minutes", "0.1", "--faults", "3", "--hold-s", HOLD_S)
    assert code == 0, said
    assert kinds(said) == len(SILENCES.split(","))


@pytest.mark.soak
def test_nodes_come_and_go_while_other_things_go_wrong(tmp_path: Path) -> None:
    code, said = chaos(tmp_path, "--nemesis", "member", "--nodes", "3", "--minutes", "0.1", "--hold-s", HOLD_S)
    assert code == 0, said
    assert " joins, then " in said


@pytest.mark.needs_eatmydata
@pytest.mark.parametrize("control", ["no-sync", "lying-sync"])
@pytest.mark.soak
def test_disks_that_ignore_syncs_are_detected(tmp_path: Path, control: str) -> None:
    """A negative control: the same run detects lost data when syncs do nothing."""
    code, said = chaos(tmp_path, "--control", control, "--minutes", "0.1", "--nemesis", "power-all")
    assert code == 1
    assert MISSED.search(said), "it failed, but not because anything was missing"


@pytest.mark.needs_eatmydata
@pytest.mark.needs_java
@pytest.mark.needs_mariadb
@pytest.mark.needs_postgres
@pytest.mark.soak
def test_with_everything_on_the_history_shows_what_ignored_syncs_lose(tmp_path: Path) -> None:
    control = ("--control", "no-sync", "--nemesis", "power-all", "--hold-s", HOLD_S)
    code, said = chaos(tmp_path, "--profile", "product", "--minutes", "0", *control)
    assert code == 1
    assert ": lost: " in said


@pytest.mark.soak
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_run_leaves_no_process_and_no_disk_in_use(tmp_path: Path, ending: int) -> None:
    def is_a_disk_in_use() -> bool:
        devices = subprocess.run(["losetup", "--list"], capture_output=True, text=True, check=True)
        return str(tmp_path) in devices.stdout

    command = [sys.executable, "-m", "tests.cluster.chaos", "--out", str(tmp_path)]
    with psutil.Popen(command, env={**os.environ, "PYTHONPATH": str(ROOT)}, stdin=subprocess.DEVNULL) as run:
        try:
            wait_for("the nodes", lambda: list(tmp_path.glob("*/cluster/node-3/log.txt")), RUN_S)
            assert is_a_disk_in_use()
            started = run.children(recursive=True)
        finally:
            run.send_signal(ending)
    # This also waits for the orphans that the test's process has adopted, which would otherwise stay as zombies.
    wait_for("the processes to end", lambda: not psutil.wait_procs(started, timeout=0)[1])
    wait_for("the loop devices to be released", lambda: not is_a_disk_in_use())
    assert ending == signal.SIGKILL or not list(tmp_path.glob("*/*.img"))


@pytest.mark.parametrize("kind", KINDS)
def test_reclaimed_space_stays_free_after_a_power_cut(tmp_path: Path, kind: str) -> None:
    """Test the harness's disks: if a power cut undid `free`, the node would reject writes forever."""
    with LoopFileSystem(tmp_path / "disk", kind, 384 << 20) as disk:
        disk.fill()
        os.sync()
        disk.free()
        cut_power_together([disk])
        disk.unmount()
        disk.mount()
        assert not (disk.folder / BALLAST).exists()

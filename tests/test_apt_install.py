"""`.ci/apt-install` keeps servers from starting only while it runs. A shell script stands in for apt-get."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.paths import ROOT

DENIED = 101
CALLS = [f"{DENIED} update -qq", f"{DENIED} install -y -qq --no-install-recommends jq curl"]
KILL = "kill -KILL $PPID"


@pytest.fixture
def policy(tmp_path: Path) -> Path:
    return tmp_path / "policy-rc.d"


def install(policy: Path, ending: str) -> tuple[int, list[str]]:
    """Return the exit code, and each call of apt-get with the policy's answer at that time."""
    apt = policy.with_name("apt-get")
    apt.write_text(f'#!/bin/sh\n"$POLICY_RC_D"\necho $? "$@" >&2\n{ending}\n')
    apt.chmod(0o755)
    assert os.access(apt, os.X_OK), "the real apt-get would run"
    environment = {"PATH": f"{apt.parent}:{os.environ['PATH']}", "POLICY_RC_D": str(policy)}
    command = [ROOT / ".ci/apt-install", "jq", "curl"]
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    return ran.returncode, ran.stderr.splitlines()


@pytest.mark.parametrize(
    ("ending", "code", "calls"),
    [
        ("", 0, 2),
        ("exit 100", 100, 1),
        ("[ $1 = update ] || exit 100", 100, 2),
        ("kill -INT $PPID", 1, 1),
        ("kill -TERM $PPID", 1, 1),
    ],
)
def test_the_policy_is_removed_however_apt_ends(policy: Path, ending: str, code: int, calls: int) -> None:
    assert install(policy, ending) == (code, CALLS[:calls])
    assert not policy.exists()


def test_the_policy_of_a_killed_run_denies_nothing_and_removes_itself(policy: Path) -> None:
    install(policy, KILL)
    assert subprocess.run([policy], check=False).returncode == 0
    assert not policy.exists()


def test_the_next_run_replaces_the_policy_of_a_killed_one(policy: Path) -> None:
    install(policy, KILL)
    assert install(policy, "") == (0, CALLS)
    assert not policy.exists()


@pytest.mark.parametrize("code", [0, 100])
def test_the_machines_own_policy_is_kept(policy: Path, code: int) -> None:
    policy.write_text("#!/bin/sh\n")
    policy.chmod(0o755)
    assert install(policy, f"exit {code}")[0] == code
    assert policy.read_text() == "#!/bin/sh\n"

"""The script of CI: its arguments, its cache of Go packages, and the failures at the end of its output."""

import subprocess
import sys

import pytest

from tests.support import shards
from tests.support.paths import ROOT
from tests.support.toolchains import GO_FLAGS

TESTS = """
def test_good():
    pass

def test_bad():
    print("chat" + "ter")
    assert 1 + 1 == 3
"""


@pytest.mark.long
def test_the_output_ends_with_the_details_and_the_names_of_the_failures(tmp_path):
    (tmp_path / "test_some.py").write_text(TESTS)
    logs = tmp_path / "build/ci"
    logs.mkdir(parents=True)
    tested = subprocess.run([sys.executable, "-m", "pytest", "-rA"], cwd=tmp_path, capture_output=True, text=True)
    (logs / "test.log").write_text(tested.stdout)
    (logs / "static.log").write_text("sdk/aio.py:1: error: Name is not defined\n")

    shown = subprocess.check_output([ROOT / ".ci/failures", "static", "test"], cwd=tmp_path, text=True)

    assert "sdk/aio.py:1: error" in shown
    assert "assert (1 + 1) == 3" in shown
    assert "chatter" not in shown
    assert "test_good" not in shown
    assert shown.splitlines()[-2].startswith("FAILED test_some.py::test_bad")
    assert shown.splitlines()[-1] == "Repeat with: .ci/run static test"


def test_an_unknown_part_is_refused():
    ran = subprocess.run([ROOT / ".ci/run", "long"], capture_output=True, text=True)
    assert ran.returncode == 2
    assert "There is no part long" in ran.stderr


def test_go_packages_are_compiled_ahead_with_the_flags_of_the_tests():
    assert f'GOFLAGS="{GO_FLAGS}"' in (ROOT / ".ci/run").read_text("utf-8")


def test_the_script_and_the_workflow_know_every_shard():
    assert f"SHARD_COUNT={shards.COUNT}\n" in (ROOT / ".ci/run").read_text("utf-8")
    assert f"shard: {list(range(shards.COUNT))}\n" in (ROOT / ".github/workflows/ci.yml").read_text("utf-8")

"""`make` creates .venv with a Python that can run a node, or says which it needs. It needs no GNU tools."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.sample(1, rest="long")

NEEDS = "needs Python 3.14, not free-threaded"
VERSION_3_13 = "sys.version_info = (3, 13)"
VERSION_3_15 = "sys.version_info = (3, 15)"
FREE_THREADED = "sys.abiflags = 't'"
WITHOUT_VENV = "sys.modules['ensurepip'] = None"
SUPPORTED = "pass"


def add_python(path: Path, disguise: str) -> None:
    """Write a script that runs `-c` in a disguised Python. Instead of creating .venv, it prints its name and fails."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(
        f'#!/bin/sh\n[ "$1" = -c ] || {{ echo "chose {path.name} for .venv" >&2; exit 1; }}\n'
        f'code=$2; shift 2; exec "{sys.executable}" -S -c "import sys; {disguise}; $code" "$@"\n'
    )
    path.chmod(0o755)


def run_make(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run make with only a few POSIX tools, and the folder's own programs."""
    for program in subprocess.check_output(["which", "awk", "bash", "getconf", "make"], text=True).splitlines():
        (folder / Path(program).name).symlink_to(program)
    command = ["make", "--file", ROOT / "Makefile", "--old-file=build/sources.txt", *arguments]
    # The flags of a make that runs the tests may name a Python.
    environment = os.environ | {"PATH": str(folder), "PYTHON": "", "MAKEFLAGS": ""}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=60, check=False)


def errors_of_make(folder: Path, *arguments: str) -> str:
    ran = run_make(folder, *arguments)
    assert ran.returncode != 0
    return ran.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("pythons", "arguments", "expected"),
    [
        ({"python3": SUPPORTED, "python3.14": SUPPORTED}, [], "chose python3 for .venv"),
        ({"python3": VERSION_3_15, "python3.14": SUPPORTED}, [], "chose python3.14 for .venv"),
        ({"python3": WITHOUT_VENV, "python3.14": SUPPORTED}, [], "chose python3.14 for .venv"),
        ({"python3": SUPPORTED, "mine": SUPPORTED}, ["PYTHON=mine"], "chose mine for .venv"),
        ({"python3": SUPPORTED, "mine": VERSION_3_15}, ["PYTHON=mine"], NEEDS),
        ({"python3": VERSION_3_13, "python3.14": FREE_THREADED}, [], NEEDS),
        ({"python3": VERSION_3_15, "python3.14": WITHOUT_VENV}, [], "apt-get install python3.14-venv"),
    ],
)
def test_the_first_supported_python_is_chosen(tmp_path, pythons, arguments, expected):
    for name, disguise in pythons.items():
        add_python(tmp_path / name, disguise)
    assert expected in errors_of_make(tmp_path, ".venv/bin/pip", *arguments)


@pytest.mark.parametrize("target", ["demo", "setup"])
def test_an_existing_environment_with_another_python_is_reported(tmp_path, target):
    add_python(tmp_path / ".venv/bin/python", VERSION_3_15)
    for name in (".venv/bin/pip", "pyproject.toml", "constraints.txt"):
        (tmp_path / name).touch()
    assert "remove .venv" in errors_of_make(tmp_path, target)


def test_the_cores_are_counted_without_nproc(tmp_path):
    installed = ["--old-file=.venv/installed", "--old-file=.venv/compiled"]
    ran = run_make(tmp_path, "--dry-run", *installed, "test", "TEST_PROCESSES=")
    assert f" -n {2 * os.sysconf('SC_NPROCESSORS_ONLN')}" in ran.stdout

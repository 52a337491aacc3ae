"""Ctrl-C in a real process, during the CLI's imports and during interpreter shutdown."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

pytestmark = pytest.mark.sample(1, rest="long")

DEADLINE_S = 60
MODULE = (sys.executable, "-P", "-m", "tallymq.cli")
SCRIPT = (str(Path(sys.executable).with_name("tallymq")),)

# A shim that loads the real library, and waits for the end of standard input either before that or at exit.
WAITING = """
import atexit, sys
def wait():
    print("waiting", flush=True)
    sys.stdin.read()
{wait}
sys.path.remove({folder!r})
del sys.modules[__name__]
__import__(__name__)
"""


@contextmanager
def waiting(folder: Path, library: str, *command: str, wait: str = "wait()") -> Iterator[subprocess.Popen[str]]:
    """Start the CLI and pause it at its import of `library`, or at the point that `wait` selects."""
    (folder / f"{library}.py").write_text(WAITING.format(folder=str(folder), wait=wait), encoding="utf-8")
    running = subprocess.Popen(
        command, env={**os.environ, "PYTHONPATH": str(folder), "PYTHONDONTWRITEBYTECODE": "1"}, text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip
    try:
        assert running.stdout is not None
        while running.stdout.readline() not in ("waiting\n", ""):
            pass
        yield running
    finally:
        running.kill()
        running.communicate()


@pytest.mark.long
@pytest.mark.parametrize("program", [MODULE, SCRIPT], ids=["module", "script"])
@pytest.mark.parametrize("library", ["click", "grpclib"])
def test_ctrl_c_while_it_imports_is_an_interruption_like_any_other(
    tmp_path: Path, program: tuple[str, ...], library: str
) -> None:
    with waiting(tmp_path, library, *program, "topic", "list") as running:
        running.send_signal(signal.SIGINT)
        out, err = running.communicate(timeout=DEADLINE_S)
        assert (running.returncode, out, err) == (130, "", "Interrupted.\n")


@pytest.mark.long
def test_where_interrupts_are_ignored_they_are_ignored_from_the_start(tmp_path: Path) -> None:
    deaf = ("sh", "-c", 'trap "" INT; exec "$@"', "sh")
    with waiting(tmp_path, "click", *deaf, *MODULE, "--version") as running:
        running.send_signal(signal.SIGINT)
        out, err = running.communicate(timeout=DEADLINE_S)
        assert (running.returncode, err) == (0, "")
        assert out.startswith("tallymq ")


@pytest.mark.long
def test_ctrl_c_during_interpreter_shutdown_does_not_change_the_result(tmp_path: Path) -> None:
    with waiting(tmp_path, "click", *MODULE, "--version", wait="atexit.register(wait)") as running:
        running.send_signal(signal.SIGINT)
        assert running.communicate(timeout=DEADLINE_S) == ("", "")
        assert running.returncode == 0


def test_few_modules_are_imported_before_ctrl_c_is_handled() -> None:
    asking = (
        "import atexit, os, re, signal, sys; before = set(sys.modules); from tallymq.cli import main; "
        "print(*sorted(set(sys.modules) - before))"
    )
    ran = subprocess.run(
        (sys.executable, "-P", "-c", asking), capture_output=True, text=True, timeout=DEADLINE_S, check=True
    )
    # pip's launcher script imports `re` first. Python has loaded `os` by then, and `atexit` is built in.
    ours = ["_base", "_base.extensions", "_base.process_one", "cli", "cli.exits", "cli.interruption"]
    assert ran.stdout.split() == ["tallymq", *(f"tallymq.{name}" for name in ours)]

"""Build the linearizability checker, a Go program that uses porcupine."""

import os
import subprocess
from pathlib import Path

from tests.support.needs import find_program

SOURCE = Path(__file__).resolve().parent
BUILD_S = 600


def go(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the Go tool in the models' folder. Unlike `toolchains.go` it keeps inlining: a check can take minutes."""
    program = find_program("go") or "go"
    path = os.pathsep.join((str(Path(program).parent), os.environ.get("PATH", os.defpath)))
    return subprocess.run(
        [program, *arguments], cwd=SOURCE, env={**os.environ, "PATH": path, "GOFLAGS": "-buildvcs=false"},
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=BUILD_S, check=False,
    )  # fmt: skip


def build_models(folder: Path) -> Path:
    """Build the checker in `folder` and return its path. Raises RuntimeError with Go's output on failure."""
    program = folder / "linearizability"
    built = go("build", "-o", str(program.resolve()), ".")
    if built.returncode != 0:
        raise RuntimeError(f"the models do not build: {built.stderr}")
    return program.resolve()

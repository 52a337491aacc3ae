"""Builds the load generator that is written in Go."""

import functools
import os
import subprocess
from pathlib import Path

from tests.conftest import find_program

SOURCE = Path(__file__).resolve().parent / "unary"
BUILD_S = 600


@functools.cache
def build_unary(folder: Path) -> Path | None:
    """Build the program and return its path, or None without Go. Raises RuntimeError if the build fails."""
    go = find_program("go")
    if go is None:
        return None
    path = folder / "unary"
    path.parent.mkdir(parents=True, exist_ok=True)
    ran = subprocess.run(
        [go, "build", "-o", str(path), "."],
        cwd=SOURCE,
        env={**os.environ, "GOFLAGS": "-buildvcs=false"},
        capture_output=True,
        text=True,
        timeout=BUILD_S,
        check=False,
    )
    if ran.returncode:
        raise RuntimeError(f"the load generator in Go cannot be built: {ran.stderr}")
    return path

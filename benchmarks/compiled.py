"""Builds the load generators that are written in Go."""

import functools
from pathlib import Path

from tests.conftest import find_program
from tests.support.toolchains import go

HERE = Path(__file__).resolve().parent


@functools.cache
def build_go(source: str, folder: Path) -> Path:
    """Build the program in benchmarks/`source` into `folder`, and return its path. Raises RuntimeError."""
    if find_program("go") is None:
        raise RuntimeError("this benchmark needs Go; leave it out with --only")
    path = folder.resolve() / Path(source).name
    path.parent.mkdir(parents=True, exist_ok=True)
    go(HERE / source, "build", "-o", str(path), ".")
    return path

"""Builds the load generators that are written in Go."""

import functools
import shutil
from pathlib import Path

from tests.compatibility.releases import export
from tests.support.needs import find_program
from tests.support.toolchains import exclusive, run

HERE = Path(__file__).resolve().parent
BUILD = HERE.parent / "build" / "bench"


def go(folder: Path, *arguments: str, **environment: str) -> str:
    """Run `go` with a user's flags. The tests' flags add the race detector and turn inlining off."""
    with exclusive("go"):
        return run(folder, "go", *arguments, GOFLAGS="-buildvcs=false", **environment)


@functools.cache
def build_go(source: str, folder: Path) -> Path:
    """Build the program in benchmarks/`source` into `folder`, and return its path. Raises RuntimeError."""
    if find_program("go") is None:
        raise RuntimeError("this benchmark needs Go; leave it out with --only")
    path = folder.resolve() / Path(source).name
    path.parent.mkdir(parents=True, exist_ok=True)
    go(HERE / source, "build", "-o", str(path), ".")
    return path


def build_generator(commit: str, folder: Path) -> Path:
    """Build this tree's load generator, with the Go library of `commit` if that is given."""
    if not commit:
        return build_go("library/load", BUILD)
    export(commit, folder)
    return build_go(str(copy_generator(folder)), folder)


def copy_generator(tree: Path) -> Path:
    """Copy this tree's load generator into another commit's tree, without a part whose internal code that lacks."""
    source = shutil.copytree(HERE / "library/load", tree / "benchmarks/library/load", dirs_exist_ok=True)
    if not (tree / "clients/go/internal/load").exists():
        (source / "pipelined.go").unlink()
    return source

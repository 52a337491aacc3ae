"""Build the programs that are written in other languages, in their own folders, as a user would."""

import fcntl
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.programs import program_path

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
OFFLINE_PRISMA = {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": "/bin/false"}
"""Keeps Prisma from looking for updates, and from downloading an engine that only its migrations need."""
GO_LIBRARY = ROOT / "clients" / "go"
GO_MODULE = "tallymq.example/tallymq"
GO_FLAGS = "-buildvcs=false -vet=off '-gcflags=all=-l -dwarf=false'"
"""Without inlining and debug tables, compiling takes a third less. A test of its own runs `go vet`."""
BUILD_S = 1_200
"""Ends a hung tool. A first build, or a whole JUnit suite, can take ten minutes on a busy machine."""
QUICK_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
"""Halves the CPU time of a short run, and leaves no file behind when it is killed."""


def run(folder: Path, program: str, *arguments: str, **environment: str) -> str:
    """Run a build tool and return its output. Raises RuntimeError if it fails."""
    path = program_path(program)
    ran = subprocess.run(
        [path, *arguments],
        cwd=folder,
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=BUILD_S,
        check=False,
    )
    if ran.returncode:
        raise RuntimeError(f"{program} {' '.join(arguments)} ended with {ran.returncode}:\n{ran.stdout}{ran.stderr}")
    return ran.stdout


@contextmanager
def exclusive(name: str) -> Iterator[None]:
    """Keep other test processes from the build with this name, such as a language's."""
    (ROOT / "build").mkdir(exist_ok=True)
    with (ROOT / "build" / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def go(folder: Path, *arguments: str, **environment: str) -> str:
    """Run `go` and return its output. Raises RuntimeError."""
    return run_go_tool(folder, "go", *arguments, **environment)


def pinned_go_tool(name: str) -> str:
    """Build one of the tools that the Go library pins, and return its path."""
    return run(GO_LIBRARY / "tools", "go", "tool", "-n", name, GOFLAGS="-buildvcs=false").strip()


def run_go_tool(folder: Path, program: str, *arguments: str, **environment: str) -> str:
    """Run a program that compiles Go packages, and return its output. Raises RuntimeError.

    With a cold cache, compiling the dependencies takes longer than the tests. So that it happens only once, all callers
    use the race detector's build of each package, and take turns. A higher GOGC saves a third of staticcheck's time.
    """
    with exclusive("go"):
        return run(folder, program, *arguments, GOFLAGS=f"{GO_FLAGS} -race", GOGC="400", **environment)


def compile_maven(project: Path) -> str:
    """Compile a Maven project that copies its dependencies, and return its class path."""
    with exclusive("java"):
        run(project, "mvn", "--batch-mode", "--quiet", "compile", MAVEN_OPTS=" ".join(QUICK_JVM))
    return class_path(project)


def class_path(project: Path) -> str:
    """Return the class path of a compiled Maven project."""
    return f"{project}/target/classes:{project}/target/dependency/*"


def install_npm(project: Path) -> None:
    """Install a project's locked packages, unless they are there."""
    installed = project / "node_modules" / ".package-lock.json"
    with exclusive("node"):
        if not installed.exists() or installed.stat().st_mtime < (project / "package-lock.json").stat().st_mtime:
            run(project, "npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund")

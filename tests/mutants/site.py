"""A copy of the project in which mutants are applied and tested."""

import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import tallymq
from tests.mutants.catalogue import ROOT, Mutant

PACKAGES = ("proto", "raftlog", "service", "txn")
COPIED = (*PACKAGES, "benchmarks", "docs", "examples", "sdk", "tests", "pyproject.toml")
NOT_COPIED = shutil.ignore_patterns("node_modules", "target", "*.pyc.*")
# Without the other plugins and pytest's own tracebacks, which cost more than most of the tests.
PYTEST = ("pytest", "-q", "--tb=native", "--disable-plugin-autoload", "-p", "asyncio", "-p", "no:cacheprovider")


def withheld_s(process: int) -> float:
    """Return how long a process has been runnable but waiting for a CPU, or 0 if the system does not report it."""
    try:
        return int(Path(f"/proc/{process}/schedstat").read_text(encoding="ascii").split()[1]) / 1e9
    except OSError:
        return 0.0


class Site:
    """A copy of everything that the tests read. Its packages take precedence over the installed ones."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "project"
        for name in COPIED:
            source, target = ROOT / name, self.root / name
            if source.is_dir():
                # With its cached bytecode, which stays valid because the copies keep their mtimes.
                shutil.copytree(source, target, ignore=NOT_COPIED)
            else:
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, target)
        # In the root, because tests start programs with only that in PYTHONPATH. They would run the installed code.
        package = self.root / "tallymq"
        package.mkdir()
        for entry in (self.root / "sdk").iterdir():
            (package / entry.name).symlink_to(entry)
        for name in PACKAGES:
            (package / name).symlink_to(self.root / name)
        # The bytecode of the packages is cached beside the links of the development install.
        installed = Path(tallymq.__file__).parent
        for cache in installed.rglob("__pycache__"):
            shutil.copytree(cache, package / cache.relative_to(installed), ignore=NOT_COPIED, dirs_exist_ok=True)

    @contextlib.contextmanager
    def mutated(self, mutant: Mutant) -> Iterator[None]:
        """Apply a mutant for the duration of the block."""
        original = (self.root / mutant.file).read_text(encoding="utf-8")
        self._write(mutant.file, mutant.source(self.root))
        try:
            yield
        finally:
            self._write(mutant.file, original)

    def _write(self, file: str, source: str) -> None:
        """Write a file with a later mtime. Python reuses cached bytecode if the size and the second are unchanged."""
        path = self.root / file
        changed_s = path.stat().st_mtime + 1
        path.write_text(source, encoding="utf-8")
        os.utime(path, (changed_s, changed_s))

    def run(self, arguments: Sequence[str], seconds: float) -> tuple[int | None, str, float]:
        """Run `python -m ...` in the copy. Return its exit code (None on timeout), its output and the elapsed seconds.

        Time spent waiting for a CPU does not count towards the timeout.
        """
        environment = {
            **os.environ,
            "PYTHONPATH": str(self.root),
            "PYTHONSAFEPATH": "1",
            # Cache bytecode: recompiling everything for each mutant takes longer than most of the tests.
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONHASHSEED": "0",
            # pytest cuts the reason for a failure to this width.
            "COLUMNS": "240",
        }
        began = time.monotonic()
        process = subprocess.Popen(
            [sys.executable, "-m", *arguments],
            cwd=self.root,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        while (left_s := began + seconds + withheld_s(process.pid) - time.monotonic()) > 0:
            with contextlib.suppress(subprocess.TimeoutExpired):
                output, _ = process.communicate(timeout=left_s)
                return process.returncode, output, time.monotonic() - began
        # The process has its own session, so this also kills whatever the tests started.
        os.killpg(process.pid, 9)
        output, _ = process.communicate()
        return None, output, time.monotonic() - began

    def run_tests(self, tests: Sequence[str], seconds: float) -> tuple[int | None, str, float]:
        """Run pytest with these tests and options."""
        return self.run((*PYTEST, *tests), seconds)

    def run_seeds(self, minutes: float) -> str:
        """Run the simulator, and return its output if it failed."""
        code, output, _ = self.run(("tests.simulator", "--minutes", str(minutes)), 60 * minutes + 600)
        return output if code else ""

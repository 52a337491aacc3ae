"""A copy of the project in which a mutant can live, and the commands that judge it there."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.mutants.catalogue import ROOT, Mutant

PACKAGES = ("proto", "raftlog", "service", "txn")
COPIED = (*PACKAGES, "benchmarks", "sdk", "tests", "pyproject.toml")


def withheld_s(process: int) -> float:
    """Return for how long a process could have gone on and was given no processor; 0 where the system does not say."""
    try:
        return int(Path(f"/proc/{process}/schedstat").read_text(encoding="ascii").split()[1]) / 1e9
    except OSError:
        return 0.0


class Site:
    """Copies of all that the tests read. Importing from it finds its packages, not the installed ones."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "project"
        self._packages = folder / "packages"
        ignored = shutil.ignore_patterns("__pycache__")
        for name in COPIED:
            source, target = ROOT / name, self.root / name
            if source.is_dir():
                shutil.copytree(source, target, ignore=ignored)
            else:
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, target)
        package = self._packages / "tallymq"
        package.mkdir(parents=True)
        for entry in (self.root / "sdk").iterdir():
            (package / entry.name).symlink_to(entry)
        for name in PACKAGES:
            (package / name).symlink_to(self.root / name)

    def put(self, mutant: Mutant) -> None:
        """Let the bug in."""
        self._write(mutant.file, mutant.source(ROOT))

    def restore(self, mutant: Mutant) -> None:
        """Put the file back as it is in the project."""
        self._write(mutant.file, (ROOT / mutant.file).read_text(encoding="utf-8"))

    def _write(self, file: str, source: str) -> None:
        """Give each version a second of its own: while that and the size stay, Python runs what it compiled before."""
        path = self.root / file
        changed_s = path.stat().st_mtime + 1
        path.write_text(source, encoding="utf-8")
        os.utime(path, (changed_s, changed_s))

    def run(self, arguments: Sequence[str], seconds: float) -> tuple[int | None, str, float]:
        """Run `python -m ...` here; return its exit code (None: out of time), what it printed, seconds it took.

        Its time is what it computes and what it waits for: on a busy machine it has as much longer.
        """
        environment = {
            **os.environ,
            "PYTHONPATH": os.pathsep.join((str(self._packages), str(self.root))),
            "PYTHONSAFEPATH": "1",
            # To compile all anew for each mutant takes longer than most of their tests.
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONHASHSEED": "0",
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
        # A session of its own: what the tests started goes with them.
        os.killpg(process.pid, 9)
        output, _ = process.communicate()
        return None, output, time.monotonic() - began

    def run_tests(self, tests: Sequence[str], seconds: float) -> tuple[int | None, str, float]:
        """Run tests until the first that fails."""
        return self.run(("pytest", "-x", "-q", "-p", "no:cacheprovider", *tests), seconds)

    def run_seeds(self, minutes: float) -> tuple[int | None, str, float]:
        """Run the simulator: code 0 if it found nothing, 1 if it did, anything else if it could not run."""
        code, output, seconds = self.run(("tests.simulator", "--minutes", str(minutes)), 60 * minutes + 600)
        return (2 if code == 1 and "seed" not in output.lower() else code), output, seconds

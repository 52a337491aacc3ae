"""Count machine instructions per frame with Valgrind, to catch costs that calls miss, such as an extra copy in C.

Python builds differ in instruction counts, so results are in yardsticks: the cost of one iteration of a fixed loop in
the same process. Kernel instructions are not counted.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.hotpath.work import WORKS, Work, run

YARDSTICK_TURNS = 50_000
COUNT_S_MAX = 1_500.0
"""More than ten times the duration of all workloads."""


def count_instructions(works: Sequence[Work]) -> dict[str, float]:
    """Return the yardsticks per frame of each workload, by name. Raises FileNotFoundError without Valgrind."""
    with tempfile.TemporaryDirectory(prefix="tallymq-instructions-") as folder:
        command = ["valgrind", "--quiet", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={folder}/%p"]
        command += [sys.executable, "-m", __name__, *(work.name for work in works)]
        environment = {**os.environ, "PYTHONHASHSEED": "0", "PYTHONPATH": str(Path(__file__).parents[2])}
        ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=COUNT_S_MAX, check=False)
        if ran.returncode:
            raise RuntimeError(f"the count under Valgrind failed: {ran.stderr}")
        # The nodes log to the same stream.
        totals = [_total(Path(folder, name)) for name in re.findall(r"^mark (\d+)$", ran.stdout, re.MULTILINE)]
    yardstick, *spent = (after - before for before, after in zip(totals[::2], totals[1::2], strict=True))
    return {
        work.name: instructions / work.frames / (yardstick / YARDSTICK_TURNS)
        for work, instructions in zip(works, spent, strict=True)
    }


def _total(path: Path) -> int:
    (total,) = re.findall(rb"^summary: (\d+)", path.read_bytes(), re.MULTILINE)
    return int(total)


@contextmanager
def _marked() -> Iterator[None]:
    _mark()
    yield
    _mark()


def _mark() -> None:
    """Save the count so far and print its file name. A forked child inherits the count; Valgrind writes it on exit."""
    child = os.fork()
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
    print("mark", child, flush=True)


def _yardstick() -> None:
    """Run a reference loop with calls, small objects and a dictionary, like the hot path."""
    known: dict[bytes, tuple[int, int]] = {}

    def note(number: int) -> None:
        known[(number % 100).to_bytes(8, "big")] = (number, len(known))

    for number in range(YARDSTICK_TURNS):
        note(number)


def main(names: Sequence[str]) -> None:
    """Run under Valgrind: measure the yardstick and then each workload, each between two marks."""
    with _marked():
        _yardstick()
    works = {work.name: work for work in WORKS}
    for name in names:
        run(works[name], count=False, around=_marked)


if __name__ == "__main__":
    main(sys.argv[1:])

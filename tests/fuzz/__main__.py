"""`python -m tests.fuzz [TARGET ...] --executions N` fuzzes each target in turn in its own process.

Failing inputs are saved in build/fuzz. Reproduce one with `python -m tests.fuzz TARGET --replay FILE`.
"""

from __future__ import annotations

import argparse
import importlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.fuzz.targets import TARGETS

ROOT = Path(__file__).resolve().parents[2]
FOUND = ROOT / "build" / "fuzz"
RSS_MIB_MAX = 768
"""The memory limit of a fuzzing process. It catches a decoder whose input controls its allocations."""
EXECUTION_S_MAX = 10
INSTRUMENTED = ["tallymq"]


def fuzz_here(name: str, corpus: Path, executions: int) -> None:
    """Fuzz one target in this process, which exits afterwards."""
    import atheris  # needed only in the fuzzing process

    for loaded in [module for module in sys.modules if module.startswith(("tallymq", "tests"))]:
        del sys.modules[loaded]
    with atheris.instrument_imports(include=INSTRUMENTED):
        target = importlib.import_module("tests.fuzz.targets").TARGETS[name]
    for number, seed in enumerate(target.seeds()):
        (corpus / f"seed-{number}").write_bytes(seed)
    FOUND.mkdir(parents=True, exist_ok=True)
    options = [
        f"-runs={executions}",
        f"-max_len={target.length_max}",
        f"-rss_limit_mb={RSS_MIB_MAX}",
        f"-timeout={EXECUTION_S_MAX}",
        f"-artifact_prefix={FOUND}/{name}-",
        "-print_final_stats=1",
        # Decoders in C libraries report no coverage, so without this all valid seeds but one would be discarded.
        "-keep_seed=1",
    ]
    atheris.Setup([sys.argv[0], *options, str(corpus)], target.run)
    atheris.Fuzz()


def fuzz(name: str, executions: int) -> bool:
    """Fuzz one target in a child process and return whether it passed."""
    corpus = Path(tempfile.mkdtemp(prefix=f"tallymq-fuzz-{name}-"))
    try:
        command = [sys.executable, "-m", "tests.fuzz", name, "--here", str(corpus), "--executions", str(executions)]
        print(f"== {name}", flush=True)
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        ended = subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, check=False
        )
        print(f"== {name}: {'nothing found' if ended.returncode == 0 else 'FOUND'}", flush=True)
        return ended.returncode == 0
    finally:
        shutil.rmtree(corpus)


def main() -> int:
    """Return exit code 1 if any target failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz")
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"of {', '.join(TARGETS)}; none: all")
    parser.add_argument("--executions", type=int, default=100_000, help="of each target")
    parser.add_argument("--here", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--replay", type=Path, help="run the one target with the bytes of this file")
    options = parser.parse_args()
    unknown = [name for name in options.targets if name not in TARGETS]
    if unknown:
        parser.error(f"no target {unknown[0]!r}; there are {', '.join(TARGETS)}")
    if options.here is not None:
        fuzz_here(options.targets[0], options.here, options.executions)
        return 0
    if options.replay is not None:
        TARGETS[options.targets[0]].run(options.replay.read_bytes())
        return 0
    clean = [fuzz(name, options.executions) for name in options.targets or TARGETS]
    return 0 if all(clean) else 1


if __name__ == "__main__":
    sys.exit(main())

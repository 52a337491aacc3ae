"""`python -m tests.fuzz [TARGET ...] --executions N` fuzzes each target in turn in its own process.

Failing inputs are saved in build/fuzz. Reproduce one with `python -m tests.fuzz TARGET --replay FILE`.
"""

import argparse
import importlib
import multiprocessing
import os
import sys
import tempfile
from pathlib import Path

from tests.fuzz.targets import TARGETS, Target

ROOT = Path(__file__).resolve().parents[2]
FOUND = ROOT / "build" / "fuzz"
RSS_MIB_MAX = 768
"""The memory limit of a fuzzing process. It catches a decoder whose input controls its allocations."""
EXECUTION_S_MAX = 10
INSTRUMENTED = ["tallymq"]


def instrumented_targets() -> dict[str, Target]:
    """Import the targets again, with coverage. That takes longer than most of them run, so it is done once."""
    import atheris  # not needed for a replay

    for loaded in [module for module in sys.modules if module.startswith(("tallymq", "tests"))]:
        del sys.modules[loaded]
    with atheris.instrument_imports(include=INSTRUMENTED):
        return importlib.import_module("tests.fuzz.targets").TARGETS


def fuzz_here(name: str, target: Target, corpus: Path, executions: int) -> None:
    """Fuzz one target in this process, which exits afterwards."""
    import atheris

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
    os.dup2(sys.stdout.fileno(), sys.stderr.fileno())
    atheris.Setup([sys.argv[0], *options, str(corpus)], target.run)
    atheris.Fuzz()


def fuzz(name: str, target: Target, executions: int) -> bool:
    """Fuzz one target in a child process and return whether it passed."""
    print(f"== {name}", flush=True)
    with tempfile.TemporaryDirectory(prefix=f"tallymq-fuzz-{name}-") as corpus:
        child = multiprocessing.get_context("fork").Process(
            target=fuzz_here, args=(name, target, Path(corpus), executions)
        )
        child.start()
        child.join()
    print(f"== {name}: {'nothing found' if child.exitcode == 0 else 'FOUND'}", flush=True)
    return child.exitcode == 0


def main() -> int:
    """Return exit code 1 if any target failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz")
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"of {', '.join(TARGETS)}; none: all")
    parser.add_argument("--executions", type=int, default=100_000, help="of each target")
    parser.add_argument("--replay", type=Path, help="run the one target with the bytes of this file")
    options = parser.parse_args()
    unknown = [name for name in options.targets if name not in TARGETS]
    if unknown:
        parser.error(f"no target {unknown[0]!r}; there are {', '.join(TARGETS)}")
    if options.replay is not None:
        TARGETS[options.targets[0]].run(options.replay.read_bytes())
        return 0
    targets = instrumented_targets()
    clean = [fuzz(name, targets[name], options.executions) for name in options.targets or TARGETS]
    return 0 if all(clean) else 1


if __name__ == "__main__":
    sys.exit(main())

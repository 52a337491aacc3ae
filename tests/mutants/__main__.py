"""`make mutants`: applies each deliberate bug and says which test caught it. A survivor fails the run.

The tests that caught one then run on the unmodified source, because a test that always fails proves nothing. Nor does
a timeout or a failed fixture that does not repeat, or a mutant that only fails on a name that no longer exists.
"""

import argparse
import os
import re
import sys
import tempfile
import time
import zlib
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from tests.mutants.catalogue import Mutant, load
from tests.mutants.site import Site

AIMED_SECONDS = 300.0
"""The timeout for one mutant's targeted tests, about ten times what the slowest take."""
JOBS = 4 * (os.cpu_count() or 1)
"""One mutant in ten makes its test wait for a deadline, twice. With one job per core, most of a run is idle."""
WEEK_S = 7 * 24 * 3_600
TESTS_PER_BATCH = 20
"""How many tests share a process, and so their servers, in the run on the unmodified source."""
FAILED_TEST = re.compile(r"^(?:FAILED|ERROR) (tests/\S+::.+?)(?: - (.*))?$", re.MULTILINE)
"""Matches a test and its reason in pytest's summary."""
MAY_BE_LOAD = re.compile(r"^ERROR tests/|^FAILED tests/.* - .*(?:[Tt]imeout|timed out)", re.MULTILINE)
"""Matches a failed fixture, or a test that gave up waiting."""
UNKNOWN_NAME = re.compile(r"(?:Error: name|import name|no attribute|module named|keyword argument) '(?:\w+\.)*(\w+)'")
"""Matches Python's errors about a name that does not exist."""
BROKEN_SEED = re.compile(r"^seed (\d+): ", re.MULTILINE)
"""Matches the simulator's report of a failing seed."""


class Verdict(NamedTuple):
    """What killed a mutant ("" if it survived), and the tests that must therefore pass without it."""

    text: str
    tests: tuple[str, ...] = ()


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 0 if every mutant is killed and the unmodified source passes the tests that killed them."""
    options = _options(arguments)
    mutants = choose(load(), options.only, options.sample, options.seed)
    if options.sample:
        print(f'to repeat this sample: make mutants ARGS="--sample {options.sample} --seed {options.seed}"')
    with tempfile.TemporaryDirectory(prefix="mutants-") as folder:
        sites = [Site(Path(folder, str(number))) for number in range(min(options.jobs, len(mutants)))]
        print(f"{len(mutants)} mutants, {len(sites)} at a time", flush=True)
        verdicts = _spread(sites, mutants, lambda site, mutant: _try(site, mutant, options.minutes))
        tests = sorted({test for verdict in verdicts for test in verdict.tests})
        batches = [tests[first : first + TESTS_PER_BATCH] for first in range(0, len(tests), TESTS_PER_BATCH)]
        is_sound = all(_spread(sites, batches, _passes_unmodified))
    survivors = [mutant.name for mutant, verdict in zip(mutants, verdicts, strict=True) if not verdict.text]
    print(f"SURVIVED: {','.join(survivors)}" if survivors else f"all {len(mutants)} killed")
    if not is_sound:
        print("UNSOUND: a test above also fails without its mutant")
    return 0 if is_sound and not survivors else 1


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    parser.add_argument("--only", default="", help="names, groups or promises, with commas between them")
    parser.add_argument("--sample", type=int, default=0, help="so many, chosen by the seed")
    parser.add_argument(
        "--seed", type=int, default=int(time.time() // WEEK_S), help="of the sample (the week's number)"
    )
    parser.add_argument("--jobs", type=int, default=JOBS, help="so many at a time (four per core)")
    parser.add_argument("--minutes", type=float, default=0.0, help="of simulator seeds for each survivor (none)")
    return parser.parse_args(arguments)


def choose(mutants: Sequence[Mutant], only: str, sample: int, seed: int) -> list[Mutant]:
    """Return the requested mutants. Consecutive seeds take turns through all. Raises ValueError for an unknown name."""
    wanted = {name for name in only.split(",") if name}
    labels = {mutant: {mutant.name, mutant.group, *mutant.breaks} for mutant in mutants}
    unknown = wanted.difference(*labels.values())
    if unknown:
        raise ValueError(f"no such mutant, group or promise: {', '.join(sorted(unknown))}")
    chosen = [mutant for mutant in mutants if not wanted or wanted & labels[mutant]]
    if not 0 < sample < len(chosen):
        return chosen
    chosen.sort(key=lambda mutant: zlib.crc32(mutant.name.encode()))  # So that a sample mixes the groups.
    first = seed * sample % len(chosen)
    return (chosen + chosen)[first : first + sample]


def _spread[Job, Result](
    sites: Sequence[Site], jobs: Sequence[Job], work: Callable[[Site, Job], Result]
) -> list[Result]:
    """Do each job in the next free site, and return the results in the order of the jobs."""
    free: SimpleQueue[Site] = SimpleQueue()
    for site in sites:
        free.put(site)

    def run(job: Job) -> Result:
        site = free.get()
        try:
            return work(site, job)
        finally:
            free.put(site)

    with ThreadPoolExecutor(len(sites)) as pool:
        return list(pool.map(run, jobs))


def _passes_unmodified(site: Site, tests: Sequence[str]) -> bool:
    code, output, seconds = site.run_tests(tests, AIMED_SECONDS * len(tests))
    print(f"{len(tests)} tests without a mutant: {'passed' if code == 0 else output} ({seconds:.0f} s)", flush=True)
    return code == 0


def _try(site: Site, mutant: Mutant, minutes: float) -> Verdict:
    """Run the mutant's tests, and if they pass, `minutes` of seeds."""
    aimed = ("--exitfirst", *mutant.aimed)
    with site.mutated(mutant):
        code, output, seconds = site.run_tests(aimed, AIMED_SECONDS)
        if code is None or MAY_BE_LOAD.search(output):
            code, output, seconds = site.run_tests(aimed, AIMED_SECONDS)
        seeds = site.run_seeds(minutes) if code == 0 and minutes else ""
    if code == 0:
        verdict = Verdict(_by_seed(site, seeds))
    elif outdated := mutant.new_words().intersection(UNKNOWN_NAME.findall(output)):
        print(f"{mutant.name} is outdated: it uses {', '.join(sorted(outdated))}, which does not exist")
        verdict = Verdict("")
    elif code is None and site.run_tests(aimed, AIMED_SECONDS)[0] == 0:
        verdict = Verdict("killed by a timeout")
    elif code == 1 and (failed := FAILED_TEST.search(output)):
        verdict = Verdict(f"killed by {failed[1].partition('::')[2]}: {failed[2]}", (failed[1],))
    else:
        print(f"the tests of {mutant.name} do not run to their end, which says nothing about it:\n{output}")
        verdict = Verdict("")
    print(f"{mutant.group:12} {mutant.name} ({seconds:.0f} s) {verdict.text or f'SURVIVED: {mutant.says}'}", flush=True)
    return verdict


def _by_seed(site: Site, output: str) -> str:
    """Name a failing seed that passes on the unmodified source. A seed that fails on both proves nothing."""
    for seed in dict.fromkeys(BROKEN_SEED.findall(output)):
        code, replayed, _ = site.run(("tests.simulator", "--seed", seed), AIMED_SECONDS)
        if code == 0:
            return f"killed by seed {seed}"
        print(f"seed {seed} fails without the mutant, too:\n{replayed}", flush=True)
    return ""


if __name__ == "__main__":
    sys.exit(main())

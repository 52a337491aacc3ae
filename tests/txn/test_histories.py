"""10,000 random histories against the reference model, most of them in `make soak`. `SEED=n` replays one."""

import gc
import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor

import pytest

from tests.txn.reference.history import STEPS_MIN, History

HISTORIES = 10_000
QUICK = 180
BLOCK = 20
QUICK_BLOCK = 30
SEED = os.environ.get("SEED", "")
QUICK_BLOCKS = (
    [range(int(SEED), int(SEED) + 1)] if SEED else [range(n, n + QUICK_BLOCK) for n in range(0, QUICK, QUICK_BLOCK)]
)
LONG_BLOCKS = [range(n, n + BLOCK) for n in range(QUICK, HISTORIES, BLOCK)]


def check_histories(seeds: range) -> None:
    for seed in seeds:
        try:
            History(seed).run()
        except Exception as failure:
            failure.add_note(f"replay this history with SEED={seed}")
            raise


@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize("seeds", QUICK_BLOCKS, ids=lambda seeds: f"{seeds.start}-{seeds.stop - 1}")
@pytest.mark.sample(1, rest="long")
def test_random_histories_end_as_the_model_says(seeds: range) -> None:
    """Reference counting frees a history, and the cycle collector would cost an eighth of the time."""
    check_histories(seeds)


@pytest.mark.soak
def test_all_other_histories_end_as_the_model_says() -> None:
    """The work is CPU-bound, so it runs in one process per core."""
    with ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn"), initializer=gc.disable) as pool:
        under_way = [pool.submit(check_histories, seeds) for seeds in LONG_BLOCKS]
        assert [block.exception() for block in under_way] == [None] * len(LONG_BLOCKS)


def test_histories_are_long_and_many_enough() -> None:
    assert STEPS_MIN >= 30
    assert SEED or sum(map(len, QUICK_BLOCKS + LONG_BLOCKS)) == HISTORIES

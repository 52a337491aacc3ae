"""The generator draws every action of a mix, since an action that is never drawn is never tested."""

from collections import Counter
from random import Random

import pytest

from tests.workloads.generator import REAL, RECENT_MAX, SIMULATED, Handling, Mix, Steps, Work
from tests.workloads.history import TopicCall

DRAWS = 20_000


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("mix", [SIMULATED, REAL], ids=["simulated", "real"])
def test_each_step_is_drawn_as_often_as_its_share_says(mix: Mix) -> None:
    steps = Steps(mix, Random(0))
    for draw, shares in ((steps.work, mix.work), (steps.fate, mix.fates), (steps.handling, mix.handlings)):
        drawn = Counter(draw() for _ in range(DRAWS))
        assert {step: count / DRAWS for step, count in drawn.items()} == pytest.approx(shares, abs=0.01)


@pytest.mark.parametrize("mix", [SIMULATED, REAL], ids=["simulated", "real"])
def test_simulated_and_real_clients_do_every_kind_of_work(mix: Mix) -> None:
    assert (set(mix.work), set(mix.handlings), set(mix.topic_calls)) == (set(Work), set(Handling), set(TopicCall))


def test_only_the_latest_transactions_are_contradicted() -> None:
    steps = Steps(REAL, Random(0))
    assert {steps.contradicted(range(100)) for _ in range(1_000)} == set(range(100 - RECENT_MAX, 100))

"""A client that follows the manual's steps, and leaves its checks to `tallymq relay`, passes the senders' scenarios."""

import sys

import pytest

from tests.conformance import receiving, sending
from tests.conformance.runner import SCENARIOS, assert_conforms
from tests.conftest import ROOT

COMMAND = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.conformance.contract_program"]
QUICK = [
    sending.a_check_on_a_copy_rolls_nothing_back,
    sending.a_sender_dies_at_each_step,
    sending.a_sender_rolls_back_early,
    receiving.a_handler_commits_or_rolls_back_early,
]
# The scenario of the silent connection needs a whole receiver.
OTHERS = [
    *(each for each in vars(sending).values() if each in SCENARIOS and each.rule != "silent-connections"),
    receiving.a_handler_swallows_an_error,
]


@pytest.mark.needs_postgres
@pytest.mark.parametrize(
    "scenarios",
    [QUICK, pytest.param([each for each in OTHERS if each not in QUICK], marks=pytest.mark.soak)],
    ids=["quick", "other"],
)
def test_the_manuals_steps_conform_with_the_relay_as_the_checker(scenarios, tmp_path):
    assert_conforms(COMMAND, tmp_path, scenarios=scenarios)

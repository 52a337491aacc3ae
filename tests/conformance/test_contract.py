"""A client that follows the manual's steps, and leaves its checks to `tallymq relay`, passes the senders' scenarios."""

import sys

import pytest

from tests.conformance import receiving, sending
from tests.conformance.rig import Rig, expect, scenario
from tests.conformance.runner import SCENARIOS, assert_conforms
from tests.conformance.sending import play
from tests.support.paths import ROOT

COMMAND = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.conformance.contract_program"]


@scenario("transactions-that-end-early")
def a_publish_after_an_early_end_fails(rig: Rig) -> None:
    """This is no rule for every client: one that defers the ROLLBACK may let the application go on."""
    rig.start(topic="")
    for label, ending in (("autocommit", ["ROLLBACK"]), ("begun-again", ["ROLLBACK", "BEGIN"])):
        rig.expect_agreement(play(rig, rig.program.begin(label), "write", *ending, "publish", "return"))


@scenario("markers")
def the_steps_after_a_handler_work_on_its_connection(rig: Rig) -> None:
    """No check comes that could cover for them."""
    rig.start()
    play(rig, rig.deliver("second-try"), "write", "publish", "throw")
    handler = rig.program.handler()
    expect("the key locks after a failure", rig.database.run("SELECT COUNT(*) FROM tallymq_turn"), [1])
    rig.forward(handler)
    rig.drain()
    expect("the messages", rig.published(), ["second-try"])
    expect("the markers", rig.database.run("SELECT txn_id FROM tallymq_txn"), [])


QUICK = [
    a_publish_after_an_early_end_fails,
    the_steps_after_a_handler_work_on_its_connection,
    sending.a_check_on_a_copy_rolls_nothing_back,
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

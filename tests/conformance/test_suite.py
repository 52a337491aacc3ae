"""The suite names rules that exist, and fails a client that breaks them."""

import sys

import pytest

from tests.conformance.program import Program, ProgramError
from tests.conformance.runner import RULES, SCENARIOS, run
from tests.conftest import ROOT
from tests.test_markdown_links import anchors

FAULTY = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.conformance.faulty_program"]
QUICK_REASONS = {
    "messages_follow_their_transaction": "",
    "a_sender_loses_the_reply_to_commit": "but the messages are []",
    "a_handler_swallows_an_error": "acknowledged with 0 rows",
    "a_repair_after_a_restore_does_not_pay_the_next_service_twice": "the payments: expected 2, found 4",
}
"""What the runner says of the faulty client, by scenario. An empty reason is a pass."""


def test_each_scenario_names_a_rule_and_each_rule_has_a_scenario():
    titles = {"rules-for-every-client", "sending", "receiving", "the-process"}
    assert {scenario.rule for scenario in SCENARIOS} == anchors(ROOT / RULES) - titles


@pytest.mark.parametrize(("command", "problem"), [(["true"], "exited"), (["echo", "Starting..."], "no JSON object")])
def test_a_program_that_breaks_the_protocol_is_reported(command, problem, tmp_path):
    program = Program(command, tmp_path / "log")
    with pytest.raises(ProgramError, match=problem):
        program.launch()
    program.kill()


@pytest.mark.needs_postgres
@pytest.mark.parametrize("reasons", [pytest.param(QUICK_REASONS, id="quick")])
def test_a_faulty_client_fails_for_its_mistakes(reasons, tmp_path):
    verdicts = run(FAULTY, tmp_path, scenarios=[each for each in SCENARIOS if each.name in reasons])
    assert len(verdicts) == len(reasons)
    for verdict in verdicts:
        reason = reasons[verdict.scenario.name]
        assert verdict.result == ("FAILED" if reason else "passed"), str(verdict)
        assert reason in verdict.reason

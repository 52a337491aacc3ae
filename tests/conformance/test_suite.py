"""The suite names rules that exist, and fails a client that breaks them."""

import sys

import pytest

from tests.conformance.program import Program, ProgramError
from tests.conformance.runner import RULES, SCENARIOS, run
from tests.support.paths import ROOT
from tests.support.project_files import anchors

FAULTY = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "tests.conformance.faulty_program"]
QUICK_REASONS = {
    "messages_follow_their_transaction": "",
    "a_sender_loses_the_reply_to_commit": "but the messages are",
    "a_handler_swallows_an_error": "acknowledged with 0 rows",
    "a_repair_or_a_replay_does_not_pay_the_next_service_twice": "the payments: expected 2, found 4",
}
"""What the runner says of the faulty client, by scenario. An empty reason is a pass."""
OTHER_REASONS = {
    "a_silent_connection_is_replaced": "the group to finish its messages",
    "a_check_on_a_copy_rolls_nothing_back": "but the messages are []",
    "a_sender_dies_at_each_step": "but the messages are",
    "a_check_races_a_commit_at_each_step": "despite a fence row",
    "a_sender_swallows_an_error": "but the messages are",
    "a_sender_rolls_back_early": "but the messages are",
    "a_sender_commits_early": "1 rows, 0 messages",
    "a_sender_is_cancelled_at_each_step": "but the messages are",
    "a_cancelled_prepare_does_not_block_its_key": "a decision of each transaction",
    # The broker refunds an expired lease whatever the client asks for.
    "a_handler_dies_at_each_step": "",
    "a_message_whose_row_was_pruned_is_not_applied_again": "the dead letters are {}",
    "a_crash_uses_an_attempt_only_of_the_running_suspect": "lease ended",
    "a_running_handler_keeps_its_lease": "lease ended",
    "an_outage_of_the_database_uses_no_attempts": "but should be []",
    "a_handler_loses_the_reply_to_commit": "but the messages are",
    "a_fatal_error_leaves_no_idle_consumer": "the group to finish its messages",
    "failures_use_attempts_and_keep_the_order_of_a_key": "found ('rejected', 2)",
    "a_handler_commits_or_rolls_back_early": "acknowledged with 0 rows",
    "a_reset_applies_nothing_again_unless_asked_to": "has not renewed",
    "a_stale_delivery_is_not_applied": "the key locks",
    "handlers_leave_a_connection_of_a_small_pool_free": "PoolTimeout",
    "a_shutdown_finishes_running_handlers_and_gives_back_the_rest": "sql in",
}


def test_each_scenario_names_a_rule_and_each_rule_has_a_scenario():
    titles = {"writing-a-client", "sending", "answering-checks", "receiving"}
    titles |= {"early-ends", "the-process", "mysql-and-sqlite"}
    # The production level tests these.
    titles |= {"blocked-messages", "one-database-for-a-group"}
    # This needs a restore of the broker, so `test_lost_filters` has it.
    titles.add("filter-marks")
    assert {scenario.rule for scenario in SCENARIOS} == anchors(ROOT / RULES) - titles


@pytest.mark.parametrize(("command", "problem"), [(["true"], "exited"), (["echo", "Starting..."], "no JSON object")])
def test_a_program_that_breaks_the_protocol_is_reported(command, problem, tmp_path):
    program = Program(command, tmp_path / "log")
    with pytest.raises(ProgramError, match=problem):
        program.launch()
    program.kill()


def test_a_program_that_stops_reading_is_reported(tmp_path, monkeypatch):
    program = Program(["sh", "-c", """echo '{"event": "hello"}'; exec sleep 600"""], tmp_path / "log")
    program.launch()
    monkeypatch.setattr("tests.conformance.program.DEADLINE_S", 0.1)
    with pytest.raises(ProgramError, match="has not read its stdin"):
        program.send("send", text="x" * 2_000_000)
    program.kill()


@pytest.mark.needs_postgres
@pytest.mark.parametrize(
    "reasons", [QUICK_REASONS, pytest.param(OTHER_REASONS, marks=pytest.mark.soak)], ids=["quick", "other"]
)
def test_a_faulty_client_fails_for_its_mistakes(reasons, tmp_path):
    verdicts = run(FAULTY, tmp_path, scenarios=[each for each in SCENARIOS if each.name in reasons])
    assert len(verdicts) == len(reasons)
    for verdict in verdicts:
        reason = reasons[verdict.scenario.name]
        assert verdict.result == ("FAILED" if reason else "passed"), str(verdict)
        assert reason in verdict.reason

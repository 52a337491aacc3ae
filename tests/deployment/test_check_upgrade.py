"""The chart's hook admits a rollout only if it stops no healthy node while another is down."""

import itertools
import json
import runpy

import pytest

from tests.deployment.files import CHART

SCRIPT = runpy.run_path(str(CHART / "files/check_upgrade.py"))
HEALTHY, DOWN, SILENT, objection = (SCRIPT[name] for name in ("HEALTHY", "DOWN", "SILENT", "objection"))


def stops_a_second_node(states):
    """Follow the controller for pods that stay down: it deletes from the top, and waits for each replaced pod."""
    return any(DOWN in states for _ in itertools.takewhile(HEALTHY.__eq__, reversed(states)))


def test_a_rollout_is_rejected_if_it_would_or_may_later_stop_a_second_node():
    for states in itertools.product((HEALTHY, DOWN), repeat=4):
        # The rollout goes on if it repairs the pods at the top.
        repaired = list(itertools.dropwhile(DOWN.__eq__, reversed(states)))[::-1]
        assert bool(objection(list(states))) == stops_a_second_node(repaired), states


def test_nodes_that_cannot_be_reached_are_not_taken_for_stopped_ones():
    assert "Network policies" in objection([SILENT, SILENT, DOWN])
    assert objection([HEALTHY, HEALTHY, SILENT]) == ""


def pods_of(states, members):
    """Return a pod for each letter: healthy, with a leaderless shard, faulty, or absent."""
    running = {ordinal for ordinal, state in enumerate(states) if state != "a"}
    pods = []
    for ordinal, state in enumerate(states):
        peers = {f"mq-{peer}": peer in running for peer in range(members) if peer != ordinal and state != "a"}
        pods.append(SCRIPT["Pod"](f"mq-{ordinal}", HEALTHY if state == "h" else DOWN, state == "l", peers))
    return pods


@pytest.mark.parametrize("states", ["hhh", "lla", "hlha"])
def test_every_member_must_keep_its_pod(states):
    assert "mq-4. Set nodes.replicas=5" in SCRIPT["scale_objection"](pods_of(states, members=5))
    assert SCRIPT["scale_objection"](pods_of(states, members=3)) == ""


def test_an_outside_member_and_one_that_only_a_faulty_pod_remembers_need_no_pod():
    pods = pods_of("hhf", members=3)
    pods[0].peers |= {"other-7": True, "mq-west-7": True}
    pods[2].peers["mq-3"] = False
    assert SCRIPT["scale_objection"](pods) == ""


@pytest.mark.parametrize(
    ("states", "is_admitted"), [("lhlaa", True), ("alaaa", True), ("fhlaa", False), ("lahha", False), ("lhhhha", False)]
)
def test_a_leaderless_shard_is_excused_only_by_the_absence_of_the_last_members(states, is_admitted):
    assert (SCRIPT["rollout_objection"](pods_of(states, members=5)) == "") == is_admitted


def test_only_an_answer_without_reasons_or_with_too_few_voters_admits_a_stop():
    def answer(*checks):
        return json.dumps({"ok": not checks, "reasons": [{"check": check, "message": check} for check in checks]})

    reasons_in = SCRIPT["reasons_in"]
    assert reasons_in(answer()) == reasons_in(answer("redundancy")) == []
    assert reasons_in(answer("redundancy", "quorum", "unknown")) == ["quorum", "unknown"]
    assert reasons_in("") is reasons_in('{"error": {}}') is None


@pytest.mark.parametrize(("exit_code", "is_admitted"), [(6, True), (5, False), (1, False)])
def test_without_its_secret_only_a_denial_excuses_a_missing_answer(tmp_path, monkeypatch, exit_code, is_admitted):
    program = tmp_path / "tallymq"
    program.write_text(f"#!/bin/sh\nexit {exit_code}\n")
    program.chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    objection = SCRIPT["why_not_stop"]("node-1:7070", "node-1")
    assert (objection == "") == is_admitted

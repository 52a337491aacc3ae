"""Nodes may be stopped only if the other voters are known to form a healthy majority."""

import pytest

from tallymq._shared.cluster.health import examine
from tallymq._shared.cluster.stopping import obstacles
from tallymq._shared.cluster.survey import Answer
from tests.support.cli.answers import NOW_MS, behind, found, no_leader, sick, silence, stranger, well


def with_disks(syncs=1):
    whole = well()
    for each in whole.answers:
        each.report.disk.syncs = syncs
    return whole


def checks(whole, *names, since=None):
    return [(each.check, each.subject) for each in obstacles(set(names), whole, since)]


def hung(whole):
    whole.answers[2].report.disk.pending_sync_ms = 5_000


def slow(whole):
    whole.answers[2].report.disk.sync_ms = 500


def stalled(whole):
    whole.answers[0].report.stalled_replicas.add(shard=0, node="n3", duration_ms=15_000)


def down(whole):
    silence(whole, "n3")


def other_term(whole):
    whole.answers[2].shards[0].status.term = 3


def unlisted(whole):
    del whole.answers[2].shards[0].voters[:]


def awaits_snapshot(whole):
    whole.answers[0].shards[0].peers[1].waits_for_snapshot = True


@pytest.mark.parametrize("spoil", [hung, slow, stalled, down, sick, behind, other_term, unlisted, awaits_snapshot])
def test_only_the_flawed_node_may_stop(spoil):
    whole = with_disks(2)
    spoil(whole)
    for other in ("n1", "n2"):
        (reason,) = obstacles({other}, whole)
        assert reason.check == "quorum"
        assert "would stop: n3 " in reason.message
    assert checks(whole, "n3", since=with_disks()) == []


@pytest.mark.parametrize(("spoil", "check"), [(hung, "disks"), (slow, "disks"), (stalled, "copies")])
def test_health_names_the_node_and_does_not_count_it(spoil, check):
    whole = well()
    spoil(whole)
    health = examine(whole, {}, NOW_MS)
    assert (check, "problem", "n3") in found(health)
    assert health.spare_nodes == 0


def test_a_somewhat_slow_disk_and_a_blocked_key_are_notices():
    whole = well()
    whole.answers[2].report.disk.sync_ms = 150
    whole.answers[0].report.blocked_keys.add(topic="orders", transaction_id=b"\xab" * 16, duration_ms=61_000)
    health = examine(whole, {}, NOW_MS)
    assert found(health) == [("disks", "notice", "n3"), ("transactions", "notice", "transactions")]
    assert f"A key of orders is blocked by transaction {'ab' * 16}" in health.findings[1].message


def test_a_majority_may_not_stop_and_a_learner_does_not_count():
    whole = well()
    assert checks(whole, "n2", "n3") == [("redundancy", "shards 0, 1")]
    for each in whole.answers:
        each.shards[1].voters.remove("n3")
        each.shards[1].learners.append("n3")
    assert checks(whole, "n2") == [("redundancy", "shard 1")]
    assert checks(whole, "n3") == []


def test_the_leader_may_not_stop_while_its_followers_cannot_reach_each_other():
    whole = well()
    whole.answers[1].report.connected_nodes.remove("n3")
    assert checks(whole, "n1") == [("quorum", "shards 0, 1")]
    assert checks(whole, "n3") == []


def test_what_cannot_be_told_is_a_no():
    leaderless, ambiguous, incomplete = well(), well(), well()
    no_leader(leaderless)
    stranger(ambiguous)
    incomplete.answers[0].report.shards = 3
    assert checks(leaderless, "n2") == [("unknown", "shard 1")]
    assert checks(ambiguous, "n2") == [("unknown", "elsewhere:7070")]
    assert checks(incomplete, "n2") == [("unknown", "shard 2")]


def test_a_disk_that_has_just_become_slow_does_not_count():
    later = with_disks(2)
    later.answers[2].report.disk.last_sync_ms = 1_000
    assert checks(later, "n2", since=with_disks()) == [("unknown", "shards 0, 1")]
    assert checks(later, "n3", since=with_disks()) == []


def test_a_voter_must_have_synced_and_caught_up_since_the_question():
    first, later = with_disks(), with_disks(2)
    assert checks(later, "n2", since=first) == []
    assert checks(first, "n2", since=first) == [("unknown", "shards 0, 1")]
    later.answers[0].shards[1].peers[1].synced_index = 4_999
    assert checks(later, "n2", since=first) == [("unknown", "shard 1")]
    first.answers[2] = Answer("n3", "n3:7070", silent="no answer")
    assert checks(with_disks(2), "n2", since=first) == [("unknown", "shards 0, 1")]

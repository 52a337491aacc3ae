"""`tallymq cluster health` detects each problem on its own in an otherwise healthy cluster."""

import asyncio
import socket
from collections.abc import Callable, Iterator

import pytest

from tallymq._shared.cluster.health import CHECKS, examine
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.admin._nodes import _merge_answers
from tallymq.admin.cluster import health_of
from tallymq.cli.cluster import health_item
from tallymq.proto import admin_pb2 as admin
from tallymq.raftlog.raft.rejoin import LOST
from tests.support.cli.answers import (
    DAY_MS,
    NAMES,
    NOW_MS,
    behind,
    found,
    no_leader,
    node_answer,
    shard,
    sick,
    silence,
    stranger,
    well,
)


def test_a_healthy_cluster_has_no_problems() -> None:
    health = examine(well(), {("bank", "t"): 0}, NOW_MS)
    assert (health.is_healthy, health.findings, health.spare_nodes, health.tightest_shards) == (True, [], 1, [0, 1])


class Counted(list[admin.ShardReport]):
    """A list of shards that counts how often it is iterated."""

    times = 0

    def __iter__(self) -> Iterator[admin.ShardReport]:
        self.times += 1
        return super().__iter__()


def test_shards_are_not_rescanned_for_each_of_thousands_of_shards() -> None:
    """There may be 4,096 shards."""
    whole = well()
    for each in whole.answers:
        each.shards = Counted(shard(number, each.node) for number in range(100))
    assert examine(whole, {}, NOW_MS).is_healthy
    assert all(each.shards.times < 100 for each in whole.answers if isinstance(each.shards, Counted))


def other_leader(whole: Survey) -> None:
    whole.answers[1].shards[1].status.leader = "n3"


def test_a_leaderless_shard_with_a_damaged_replica_is_said_to_wait_for_an_intact_one() -> None:
    whole = well()
    no_leader(whole)
    whole.answers[1].shards[1].status.health = "this node's replica was damaged"
    silence(whole, "n1")
    (finding,) = [each for each in examine(whole, {}, NOW_MS).findings if each.check == "copies"]
    assert finding.message == "n2 does not serve shard 1: this node's replica was damaged."
    assert "the election for shard 1 waits for a majority of intact replicas" in finding.action


def damage(whole: Survey, *names: str) -> None:
    no_leader(whole)
    for name in names:
        whole.node(name).shards[1].status.health = LOST


@pytest.mark.parametrize(
    ("damaged", "survivor", "merged"),
    [(("n1", "n2"), "n3", ("n1", "n2")), (NAMES, "n2", ("n1", "n3"))],
    ids=["the intact node", "the longest log"],
)
def test_a_damaged_majority_gets_the_command_that_recovers_it(
    damaged: tuple[str, ...], survivor: str, merged: tuple[str, str]
) -> None:
    whole = well()
    damage(whole, *damaged)
    whole.node("n2").shards[1].status.last_index += 1
    findings = examine(whole, {}, NOW_MS).findings
    (finding,) = [each for each in findings if each.check == "quorum"]
    assert finding.message.startswith(f"Damage on {', '.join(damaged)} has left shard 1 without a majority")
    assert f"to {survivor}, and run there" in finding.action
    assert f"`tallymqd recover --merge DATA_OF_{merged[0]} --merge DATA_OF_{merged[1]}`" in finding.action
    assert "docs/runbooks/lost-majority.md" in finding.action
    assert not [each for each in findings if "Bring" in each.action or "start the other" in each.action]


@pytest.mark.parametrize(("damaged", "advice"), [(("n1",), "Bring nodes back"), (("n1", "n2"), "Start n3 if you can.")])
def test_a_silent_node_is_to_be_started_before_a_recovery(damaged: tuple[str, ...], advice: str) -> None:
    whole = well()
    damage(whole, *damaged)
    silence(whole, "n3")
    quorum = [
        each for each in examine(whole, {}, NOW_MS).findings if (each.check, each.subject) == ("quorum", "shard 1")
    ]
    assert quorum[0].action.startswith(advice)


def unapplied(whole: Survey) -> None:
    whole.answers[0].shards[1].status.applied_index = 3_000


def cut_off(whole: Survey) -> None:
    del whole.answers[1].report.connected_nodes[1]


def cut_off_from_leader(whole: Survey) -> None:
    whole.answers[0].report.connected_nodes.remove("n2")


def refuses(whole: Survey) -> None:
    whole.answers[1].report.refusal = "the disk of /data is nearly full"


def nearly_full(whole: Survey) -> None:
    whole.answers[1].report.free_bytes = (2 << 30) - 1


def old_doubt(whole: Survey) -> None:
    whole.answers[0].shards[1].oldest_in_doubt_time_ms = NOW_MS - 600_001
    whole.answers[0].shards[1].status.in_doubt = 7


def unanswered(whole: Survey) -> None:
    whole.answers[0].shards[1].unanswered = 7


def clocks(whole: Survey) -> None:
    whole.answers[2].clock_ahead_ms = 10 + 1_000 + 2 + 2 + 1


def ending(whole: Survey) -> None:
    whole.answers[0].report.certificates[0].end_time_ms = NOW_MS + 14 * DAY_MS - 1


def disagreeing(whole: Survey) -> None:
    whole.answers[1].nodes = whole.answers[1].nodes[:2]


PROBLEMS = [
    (no_leader, "leaders", "shard 1"),
    (other_leader, "leaders", "shard 1"),
    (cut_off, "nodes", "n2"),
    (nearly_full, "disks", "n2"),
    (old_doubt, "transactions", "transactions"),
    (unanswered, "transactions", "transactions"),
    (clocks, "clocks", "n1, n3"),
    (ending, "certificates", "n1"),
    (stranger, "nodes", "elsewhere:7070"),
    (disagreeing, "nodes", "tally"),
]


@pytest.mark.parametrize(("spoil", "check", "subject"), PROBLEMS, ids=lambda value: getattr(value, "__name__", None))
def test_each_problem_is_detected_on_its_own(spoil: Callable[[Survey], None], check: str, subject: str) -> None:
    whole = well()
    spoil(whole)
    health = examine(whole, {}, NOW_MS)
    assert found(health) == [(check, "problem", subject)]
    assert not health.is_healthy
    (finding,) = health.findings
    assert check in CHECKS
    assert finding.message.endswith(".")
    assert finding.action.endswith(".")
    assert "\n" not in finding.message + finding.action


@pytest.mark.parametrize(("spoil", "check", "node"), [(refuses, "disks", "n2"), (cut_off_from_leader, "nodes", "n1")])
def test_a_node_that_takes_no_writes_or_is_not_reached_counts_for_no_majority(
    spoil: Callable[[Survey], None], check: str, node: str
) -> None:
    whole = well()
    spoil(whole)
    health = examine(whole, {}, NOW_MS)
    assert sorted(found(health)) == [(check, "problem", node), ("quorum", "problem", "shards 0, 1")]
    assert health.spare_nodes == 0


@pytest.mark.parametrize(
    ("cuts", "advice"),
    [([(0, 1)], "If no leader moves to n3 within 20 seconds"), ([(0, 1), (1, 2)], "No node has all links")],
)
def test_a_cut_link_names_the_shards_that_wait_and_whether_their_leader_can_move(
    cuts: list[tuple[int, int]], advice: str
) -> None:
    whole = well()
    for one, other in (*cuts, *map(reversed, cuts)):
        whole.answers[one].report.connected_nodes.remove(whole.answers[other].node)
    (finding,) = [each for each in examine(whole, {}, NOW_MS).findings if each.subject == "n2"]
    assert finding.message.endswith("Its polls, calls and decisions for shards 0, 1 wait.")
    assert advice in finding.action


def replicas_wait(whole: Survey) -> None:
    whole.answers[1].report.refuses_copies = True


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (refuses, "nearly full. New replicas of shard 1 wait for disk space there."),
        (replicas_wait, "New replicas of shard 1 wait for disk space on n2."),
    ],
)
def test_low_disk_space_is_reported_as_blocking_new_replicas(spoil: Callable[[Survey], None], said: str) -> None:
    """This also holds after the operation that causes them is done, because it waits only for its own node."""
    whole = well()
    spoil(whole)
    for number, synced_index in ((0, 5_000), (1, 0)):
        leader = whole.answers[0].shards[number]
        leader.voters[:], leader.learners[:] = ["n1", "n3"], ["n2"]
        leader.peers[0].synced_index = synced_index
    (message,) = [each.message for each in examine(whole, {}, NOW_MS).findings if each.check == "disks"]
    assert message.endswith(said)


@pytest.mark.parametrize(
    ("spoil", "node", "shards"),
    [(sick, "n3", "shard 0"), (behind, "n3", "shards 0, 1"), (unapplied, "n1", "shard 1")],
)
def test_an_unhealthy_replica_counts_toward_no_quorum(spoil: Callable[[Survey], None], node: str, shards: str) -> None:
    whole = well()
    spoil(whole)
    health = examine(whole, {}, NOW_MS)
    assert found(health) == [("copies", "problem", node), ("quorum", "problem", shards)]
    assert health.spare_nodes == 0
    assert shards in health.findings[0].message


def test_values_within_their_thresholds_raise_no_problem() -> None:
    whole = well()
    whole.answers[0].shards[0].peers[1].behind_entries = 1_000
    whole.answers[0].shards[1].oldest_in_doubt_time_ms = NOW_MS - 600_000
    whole.answers[1].report.free_bytes = 2 << 30
    whole.answers[2].clock_ahead_ms = 10 + 1_000 + 2 + 2
    whole.answers[0].report.certificates[0].end_time_ms = NOW_MS + 14 * DAY_MS
    assert examine(whole, {}, NOW_MS).findings == []


def test_the_only_node_that_can_sign_is_a_notice() -> None:
    whole = well()
    whole.answers[0].report.admits = False
    assert found(examine(whole, {}, NOW_MS)) == []
    whole.answers[1].report.admits = False
    assert found(examine(whole, {}, NOW_MS)) == [("certificates", "notice", "n3")]
    for each in whole.answers:
        del each.report.certificates[:]
    assert found(examine(whole, {}, NOW_MS)) == [], "without peer certificates, nothing is signed"


def test_a_second_signer_that_is_down_brings_no_advice_to_copy_the_key() -> None:
    whole = well()
    whole.answers[0].report.admits = False
    silence(whole, "n3")
    assert "certificates" not in {each.check for each in examine(whole, {}, NOW_MS).findings}


def test_no_signer_is_a_notice_unless_a_silent_node_may_be_one() -> None:
    whole = well()
    for each in whole.answers:
        each.report.admits = False
    assert found(examine(whole, {}, NOW_MS)) == [("certificates", "notice", "tally")]
    silence(whole, "n3")
    assert "certificates" not in {each.check for each in examine(whole, {}, NOW_MS).findings}


def test_signers_that_do_not_vote_in_shard_0_admit_nobody() -> None:
    whole = well()
    whole.answers[0].report.admits = False
    whole.answers[0].shards[0].voters[:] = ["n1"]
    assert ("certificates", "notice", "tally") in found(examine(whole, {}, NOW_MS))


def test_two_silent_nodes_of_three_leave_no_majority() -> None:
    whole = well()
    silence(whole, "n2")
    assert found(examine(whole, {}, NOW_MS)) == [("nodes", "problem", "n2"), ("quorum", "problem", "shards 0, 1")]
    silence(whole, "n3")
    health = examine(whole, {}, NOW_MS)
    assert found(health)[-1] == ("quorum", "problem", "shards 0, 1")
    assert "Fewer than a majority" in health.findings[-1].message
    assert health.spare_nodes == 0


def test_a_leaderless_shard_tolerates_no_node_loss_however_many_are_healthy() -> None:
    whole = well()
    no_leader(whole)
    health = examine(whole, {}, NOW_MS)
    assert (health.spare_nodes, health.tightest_shards) == (0, [1])
    assert health_item(health_of(whole, health, NOW_MS))["spare_nodes"] == 0


def test_dead_letters_and_mixed_versions_are_only_notices() -> None:
    whole = well()
    whole.answers[1].report.version = "1.1"
    health = examine(whole, {("bank", "t"): 2, ("audit", "t"): 0}, NOW_MS)
    assert found(health) == [("nodes", "notice", "tally"), ("dead_letters", "notice", "bank")]
    assert health.is_healthy
    uncounted = examine(well(), None, NOW_MS)
    assert found(uncounted) == [("dead_letters", "notice", "groups")]
    assert "all nodes run this version" in uncounted.findings[0].action, "one of an earlier version never counts them"


def test_mixed_versions_are_listed_from_the_oldest_to_the_newest() -> None:
    whole = well()
    for answer, version in zip(whole.answers, ("0.10.0", "0.9.0", "0.10.1+patched"), strict=True):
        answer.report.version = version
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert finding.message == "The nodes run different versions: 0.9.0, 0.10.0, 0.10.1+patched."


def test_the_notice_about_dead_letters_gives_a_command_that_runs_as_printed() -> None:
    counts = {("audit", ""): 1, ("bank", "fees"): 1, ("bank", "transfers"): 2}
    of_older_node, bank = examine(well(), counts, NOW_MS).findings
    assert of_older_node.message == "Group audit dead-lettered 1 message."
    assert "`tallymq group show audit`" in of_older_node.action
    assert bank.message == "Group bank dead-lettered 3 messages."
    assert "`tallymq dead-letter list bank transfers`" in bank.action


def test_dead_letters_retained_by_a_dead_node_are_reported() -> None:
    whole = well()
    silence(whole, "n3")
    health = examine(whole, {("bank", "t"): 2}, NOW_MS)
    (letters,) = (each for each in health.findings if each.check == "dead_letters")
    assert letters.message.endswith("Until n3 answers or is removed, retention may not delete them.")


def test_an_overloaded_node_is_a_notice_until_it_sheds_normal_topics() -> None:
    whole = well()
    whole.answers[0].report.overload_stage, whole.answers[1].report.overload_stage = 2, 3
    problem, notice = examine(whole, {}, NOW_MS).findings
    assert (problem.check, problem.severity, problem.subject, notice.severity) == ("load", "problem", "n2", "notice")
    assert notice.message == "n1 is overloaded: it slows backlog reads and sheds bulk topics."


def test_lagging_groups_are_one_notice() -> None:
    whole = well()
    for group, minutes in (("nobody's", 50_000), ("bank", 16), ("busy", 14)):
        age_ms = minutes * 60_000
        whole.answers[0].report.group_lags.add(group=group, topic="t", messages=1_234, age_ms=age_ms, overdue_ms=age_ms)
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert (finding.check, finding.severity, finding.subject) == ("groups", "notice", "nobody's")
    assert finding.message == (
        "Group nobody's has not finished 1,234 messages of t, the oldest for 34d17h. Others that are behind: 1."
    )


def test_groups_that_hold_no_messages_are_named_in_one_notice() -> None:
    whole = well()
    whole.answers[0].report.unprotected_groups.add(group="bank", topic="transfers")
    whole.answers[0].report.unprotected_groups.add(group="mail")
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert (finding.severity, finding.message.partition(": ")[2]) == ("notice", "bank (on transfers), mail.")
    assert "`tallymq group create bank --topic transfers`" in finding.action


def test_stalled_groups_and_a_filling_disk_are_notices_beyond_the_thresholds_of_their_alerts() -> None:
    def messages(stalled_ms: int, full_ms: int) -> list[str]:
        whole = well()
        for each in whole.answers:
            each.report.silent_producers.add(group="shop", duration_ms=stalled_ms)
        for group in ("bank", "mail"):
            whole.answers[0].report.idle_consumers.add(group=group, duration_ms=stalled_ms)
        whole.answers[1].report.disk_full_ms = full_ms
        health = examine(whole, {}, NOW_MS)
        assert health.is_healthy
        return [finding.message for finding in health.findings]

    assert messages(300_000, 6 * 3_600_000) == []
    assert messages(301_500, 6 * 3_600_000 - 1) == [
        "The disk of n2 is filling: at the last hour's trend, it refuses writes in about 5h59m.",
        "Producer group shop has answered no checks for 5m1s.",
        "Group bank has unfinished messages, and has had no consumer for 5m1s. Others like it: 1. See also mail.",
    ]


def test_a_group_that_acknowledges_nothing_is_a_notice_with_its_last_error() -> None:
    whole = well()
    whole.answers[0].report.stalled_consumers.add(group="bank", duration_ms=61_500, topic="t", error="KeyError: 'vat'")
    whole.answers[0].report.stalled_consumers.add(group="mail", duration_ms=60_000, topic="t")

    health = examine(whole, {}, NOW_MS)

    failing, silent = health.findings
    assert health.is_healthy
    assert failing.message.endswith("acknowledged nothing for 1m1s. Its last error on t: KeyError: 'vat'.")
    assert "tallymq group retry bank" in failing.action
    assert "database may be down" in failing.action
    assert "its database is down" in silent.action


def test_an_unread_topic_is_a_notice_with_both_cures_that_blames_no_handler() -> None:
    whole = well()
    whole.answers[0].report.unread_topics.add(group="shop", topic="clicks", duration_ms=3_600_000)
    whole.answers[0].report.group_lags.add(
        group="shop", topic="clicks", messages=9, age_ms=3_600_000, overdue_ms=3_600_000
    )

    (finding,) = examine(whole, {}, NOW_MS).findings

    assert finding.message.startswith("Group shop has consumers, but has had none on clicks for 1h.")
    assert finding.action.startswith("Start a consumer of clicks")
    assert "`tallymq group leave shop clicks`" in finding.action


@pytest.mark.parametrize(("hours", "notices"), [(23, 0), (25, 1)])
def test_a_pause_is_named_once_it_has_kept_a_message_for_a_day(hours, notices) -> None:
    whole = well()
    lags = whole.answers[0].report.group_lags
    lags.add(group="bank", topic="t", messages=1, age_ms=hours * 3_600_000, overdue_ms=0, paused=True)
    assert ["is paused" in each.message for each in examine(whole, {}, NOW_MS).findings] == [True] * notices


@pytest.mark.parametrize(
    ("group", "silent", "advice"),
    [
        ("shop", "shop", "No producer of shop answers"),
        ("shop", "mail", "Producers answer its checks"),
        ("", "", "Producers answer its checks"),
        ("", "mail", "Start a producer of its group. If some run, its database transaction is still open"),
    ],
)
def test_a_blocked_key_is_blamed_on_missing_producers_only_if_none_answers(group, silent, advice) -> None:
    whole = well()
    whole.answers[0].report.blocked_keys.add(topic="t", transaction_id=b"1", duration_ms=61_000, producer_group=group)
    if silent:
        whole.answers[1].report.silent_producers.add(group=silent, duration_ms=50_000)
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert finding.action.startswith(advice)


def test_a_credential_that_expires_soon_is_one_notice_however_many_nodes_saw_it() -> None:
    whole = well()
    for used_ms, answer in enumerate(whole.answers, start=1):
        for credential, expires_ms in (("TMQ1", NOW_MS + 1), ("certificate", NOW_MS)):
            uses = answer.report.expiring_credentials
            uses.add(user="shop", credential=credential, expires_time_ms=expires_ms, used_time_ms=used_ms)

    health = examine(whole, {}, NOW_MS)

    certificate, key = health.findings
    assert health.is_healthy
    assert (certificate.check, "of shop expired at" in certificate.message) == ("certificates", True)
    assert (key.check, key.message.endswith("00:00:00.003Z.")) == ("access", True)
    assert "`tallymq user delete-key shop TMQ1`" in key.action
    assert "If `tallymq apply` manages the user" in key.action


def test_a_group_whose_old_messages_are_postponed_is_not_behind() -> None:
    whole = well()
    whole.answers[0].report.group_lags.add(group="bank", topic="t", messages=1, age_ms=86_400_000, overdue_ms=0)
    assert examine(whole, {}, NOW_MS).findings == []


def test_a_producer_group_without_a_checker_is_told_of_the_relay() -> None:
    whole = well()
    for each in whole.answers:
        each.report.silent_producers.add(group="shop", duration_ms=301_000)
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert "`tallymq relay DATABASE_URL --group shop`" in finding.action


def test_different_handlers_in_a_group_are_a_problem_once_a_deployment_would_have_ended() -> None:
    for names, minutes, severity in (("ab", 10, "notice"), ("ab", 11, "problem"), ("aa", 600, "notice")):
        whole = well()
        whole.answers[0].report.handler_conflicts.add(
            consumer_group="shop",
            handlers=[{"name": name} for name in names],
            duration_ms=minutes * 60_000,
            is_lasting=True,
            message="Why.",
        )
        (finding,) = examine(whole, {}, NOW_MS).findings
        assert (finding.check, finding.severity, finding.subject, finding.message) == (
            "groups",
            severity,
            "shop",
            "Why.",
        )


def test_shards_without_a_reachable_replica_are_counted() -> None:
    whole = well()
    for each in whole.answers:
        each.report.shards = 3
    item = health_item(health_of(whole, examine(whole, {}, NOW_MS), NOW_MS))
    assert (item["shards"], item["shards_led"]) == (3, 2)


def test_a_node_alone_is_a_notice_not_a_problem() -> None:
    alone = node_answer("n1")
    alone.nodes = alone.nodes[:1]
    del alone.report.connected_nodes[:]
    for each in alone.shards:
        del each.peers[:]
        del each.voters[1:]
    health = examine(Survey("tally", [alone], [], {"n1": alone.nodes[0]}), {}, NOW_MS)
    assert found(health) == [("quorum", "notice", "shards 0, 1")]
    assert health.is_healthy


def zoned(whole: Survey, *zones: str) -> Survey:
    for name, zone in zip(NAMES, zones, strict=True):
        whole.addresses[name].zone = zone
        whole.addresses[name].stage = admin.NODE_STAGE_JOINED
    return whole


def test_the_impact_of_losing_one_machine_is_a_notice() -> None:
    health = examine(zoned(well(), "big", "big", "big"), {}, NOW_MS)
    assert found(health) == [("zones", "notice", "big")]
    assert health.is_healthy
    assert "All replicas of shards 0, 1 are on one machine" in health.findings[0].message
    assert health_item(health_of(well(), health, NOW_MS))["zones"] == [
        {"zone": "big", "nodes": list(NAMES), "whole_shards": [0, 1], "stopped_shards": [0, 1]}
    ]


def test_a_machine_with_most_replicas_of_a_shard_is_its_single_point_of_failure() -> None:
    whole = zoned(well(), "big", "big", "small")
    for each in whole.answers:
        each.shards[0].voters[:] = ["n1", "n3", "n4"]
        each.shards[1].voters.append("n4")
    health = examine(whole, {}, NOW_MS)
    (finding,) = [each for each in health.findings if each.check == "zones"]
    assert "Too many replicas of shard 1 are on one machine" in finding.message
    assert [(place.zone, place.whole_shards, place.stopped_shards) for place in health.zones] == [
        ("big", [], [1]),
        ("small", [], []),
    ]


def test_a_node_without_a_zone_among_nodes_with_one_is_a_notice() -> None:
    health = examine(zoned(well(), "a", "b", ""), {}, NOW_MS)
    assert found(health) == [("zones", "notice", "n3")]
    assert "tallymq node set-zone n3=ZONE" in health.findings[0].action


def test_a_zone_in_the_settings_that_is_not_in_force_is_a_notice() -> None:
    whole = zoned(well(), "a", "b", "c")
    for each in whole.answers[:2]:
        for node, zone in {"n1": "a", "n3": "d", "removed": "e"}.items():
            each.report.setup.member_zones.add(node=node, zone=zone)
    health = examine(whole, {}, NOW_MS)
    assert found(health) == [("zones", "notice", "n3")]
    assert "The settings of n1, n2 put n3 in zone d" in health.findings[0].message


def test_nodes_in_different_zones_or_without_one_raise_no_notice() -> None:
    assert examine(zoned(well(), "a", "b", "c"), {}, NOW_MS).findings == []
    assert examine(zoned(well(), "", "", ""), {}, NOW_MS).findings == []


def test_a_node_that_was_removed_and_still_runs_is_named_and_not_believed() -> None:
    stays, gone = node_answer("n1"), node_answer("n4")
    gone.report.removed = True
    gone.nodes = gone.nodes[:1]
    whole = asyncio.run(_merge_answers({each.address: each for each in (gone, stays)}))
    assert ([each.node for each in whole.responding], whole.removed) == (["n1"], [gone])
    findings = [finding for finding in examine(whole, {}, NOW_MS).findings if finding.subject == "n4"]
    assert [(finding.severity, finding.action) for finding in findings] == [
        ("notice", "Stop it, and name other nodes with --server.")
    ]
    assert [each.node for each in asyncio.run(_merge_answers({gone.address: gone})).responding] == ["n4"], (
        "no other node answers"
    )


def test_no_dns_lookup_is_made_if_all_nodes_are_known_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the name server down, each lookup takes many seconds, and a cluster has up to sixteen nodes."""
    looked_up: list[object] = []
    monkeypatch.setattr(socket, "getaddrinfo", lambda *asked, **_options: looked_up.append(asked) or [])
    silent = Answer("", "n3:7070", silent="connection refused")
    whole = asyncio.run(_merge_answers({each.address: each for each in (node_answer("n1"), node_answer("n2"), silent)}))
    assert [(each.node, each.silent) for each in whole.answers] == [
        ("n1", ""),
        ("n2", ""),
        ("n3", "connection refused"),
    ]
    assert (whole.foreign, looked_up) == ([], [])


def test_a_lost_majority_points_to_recover() -> None:
    whole = well()
    silence(whole, "n1")
    silence(whole, "n2")
    (finding,) = (each for each in examine(whole, {}, NOW_MS).findings if each.check == "quorum")
    assert "`tallymqd recover`" in finding.action


def test_a_small_topic_is_not_blamed_for_a_full_disk() -> None:
    whole = well()
    report = whole.answers[1].report
    report.MergeFrom(admin.NodeReport(free_bytes=600 << 20, free_bytes_min=512 << 20))
    assert "have an administrator run" in examine(whole, {}, NOW_MS).findings[0].action, (
        "a caller without a grant sees no topics"
    )
    report.MergeFrom(admin.NodeReport(log_bytes=4 << 20, state_bytes=35 << 20))
    report.largest_topics.add(topic="orders", size_bytes=71)
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert finding.message.endswith("Its log takes 4.0 MiB. Its state takes 35.0 MiB.")
    assert finding.action.startswith("No topic is large enough")


def test_full_disks_are_reported_with_what_fills_them_and_need_no_recovery() -> None:
    whole = well()
    silence(whole, "n3")
    refuses(whole)
    whole.answers[1].report.largest_topics.add(
        topic="junk", size_bytes=1 << 30, slowest_group="g", unfinished=5, delayed=2
    )
    text = " ".join(each.message + each.action for each in examine(whole, {}, NOW_MS).findings)
    assert "junk, 1.0 GiB (no time limit, group g holds 5 messages, 2 delayed)" in text
    assert "because disks are full" in text
    assert "tallymqd recover" not in text


@pytest.mark.parametrize(("ahead_ms", "side"), [(DAY_MS, "ahead of"), (-DAY_MS, "behind")])
def test_a_shard_whose_time_is_off_is_named_with_the_remedy(ahead_ms: int, side: str) -> None:
    whole = well()
    whole.answers[0].shards[1].time_ms += ahead_ms
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert (finding.check, finding.severity, finding.subject) == ("clocks", "problem", "shard 1")
    assert (side in finding.message, "`tallymq shard sync-time 1`" in finding.action) == (True, True)


def test_a_wrong_clock_of_the_leader_is_not_blamed_on_its_shards() -> None:
    whole = well()
    whole.answers[0].report.time_ms += DAY_MS
    whole.answers[0].clock_ahead_ms += DAY_MS
    assert found(examine(whole, {}, NOW_MS)) == [("clocks", "problem", "n2, n1")]


def test_clocks_that_are_all_wrong_are_a_notice() -> None:
    """The machine that asks may be the one that is wrong."""
    whole = well()
    for answer in whole.answers:
        answer.clock_ahead_ms -= DAY_MS
    (finding,) = examine(whole, {}, NOW_MS).findings
    assert (finding.check, finding.severity, "behind the clock of this" in finding.message) == (
        "clocks",
        "notice",
        True,
    )


def set_up(whole: Survey) -> list[admin.NodeSetup]:
    for each in whole.answers:
        setup = admin.NodeSetup(
            public_listeners=["listen", "listen_http"],
            certificate_names=["10.0.0.9", "mq", f"alias-of-{each.node}"],
            http_hosts=["mq"],
            authority_end_time_ms=NOW_MS + 91 * DAY_MS,
            former_addresses=["127.0.0.1:7470"],
        )
        each.report.setup.CopyFrom(setup)
    return list(whole.setups.values())


def test_a_node_that_lacks_the_fronts_or_names_of_its_peers_is_a_notice() -> None:
    whole = well()
    last = set_up(whole)[2]
    assert examine(whole, {}, NOW_MS).findings == []
    last.CopyFrom(admin.NodeSetup(public_listeners=["listen"]))
    health = examine(whole, {}, NOW_MS)
    assert found(health) == [("nodes", "notice", "n3"), ("certificates", "notice", "n3")]
    assert "lacks `listen_http` beyond loopback, mq in `http_hosts`." in health.findings[0].message
    assert "tallymq certs n3 --san 'n3' --san '10.0.0.9' --san 'mq' --node-of tally" in health.findings[1].action
    whole.answers[2].report.ClearField("setup")
    assert examine(whole, {}, NOW_MS).findings == [], "an earlier release reports nothing"


def test_a_ca_that_expires_soon_is_a_notice() -> None:
    whole = well()
    set_up(whole)[1].authority_end_time_ms = NOW_MS + 89 * DAY_MS
    assert found(examine(whole, {}, NOW_MS)) == [("certificates", "notice", "tally")]


@pytest.mark.parametrize(
    ("address", "severity"), [("127.0.0.1:7470", "notice"), ("localhost:7470", "notice"), ("127.0.0.1:7570", "problem")]
)
def test_a_silent_server_is_only_a_notice_if_its_node_has_left(address: str, severity: str) -> None:
    whole = well()
    set_up(whole)
    for number, each in enumerate(whole.answers):
        each.address = f"127.0.0.1:7{number}70"
    asked = [Answer("", address, silent="connection refused"), *whole.answers]
    merged = asyncio.run(_merge_answers({each.address: each for each in asked}))
    assert found(examine(merged, {}, NOW_MS)) == [("nodes", severity, address)]

"""`tallymq group` and `tallymq cluster`: consumer groups and shard leaders."""

import pytest

from tallymq.proto import admin_pb2 as admin
from tests.cli import replies
from tests.cli.canned import Canned, Refuse
from tests.support.cli.outcome import Tallymq, Terminal

GROUP_JSON = {
    "name": "accounting",
    "attempts_max": 5,
    "lease_ms": 90_000,
    "backoff_ms_min": 1_000,
    "backoff_ms_max": 300_000,
}


def test_group_list_prints_settings_with_their_defaults(tallymq: Tallymq, server: Canned) -> None:
    server.will("ListGroups", admin.ListGroupsReply(groups=[replies.group()]))
    unknown = {"lag": None, "lag_bytes": None, "lag_ms": None, "drain_ms": None, "not_draining": False}
    assert tallymq("group", "list", "-o", "json").data == [GROUP_JSON | unknown]
    assert "1m30s" in tallymq("group", "list").out


def test_group_show_prints_the_time_to_drain_of_each_topic(tallymq: Tallymq, server: Canned) -> None:
    group = replies.group()
    for topic, trend in (("a", {"drain_ms": 90_000}), ("b", {"not_draining": True}), ("c", {})):
        group.lags.add(topic=topic, messages=7, record_bytes=2_048, age_ms=5_000, **trend)
    server.will("GetGroup", admin.GetGroupReply(group=group))
    assert tallymq("group", "show", "accounting").out.endswith(
        "LAG ON  LAG  LAG SIZE  OLDEST      DRAINS IN\n"
        "a         7   2.0 KiB      5s          1m30s\n"
        "b         7   2.0 KiB      5s   not draining\n"
        "c         7   2.0 KiB      5s  not known yet\n"
    )


def test_a_rate_per_minute_is_shown_as_given(tallymq: Tallymq, server: Canned) -> None:
    group = admin.Group(name="reports", options={"max_rate": 1, "max_rate_per_hour": 1_200})
    server.will("UpdateGroup", admin.UpdateGroupReply(group=group))
    assert " 20/m\n" in tallymq("group", "update", "reports", "--max-rate", "20/m").out


def test_group_show_prints_the_lag(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetGroup", admin.GetGroupReply(group=replies.group(with_queues=True)))
    shown = tallymq("group", "show", "accounting", "-o", "json")
    place = {"topic": "transfers", "queue": 0, "floor_offset": 3, "next_offset": 8, "end_offset": 10, "lag": 7}
    counts = {"leased": 4, "waiting": 1, "behind": 2, "dead_letters": 6}
    settings = {"topic_settings": [], "default_settings": {k: v for k, v in GROUP_JSON.items() if k != "name"}}
    assert shown.data == {
        **GROUP_JSON,
        **settings,
        "paused": False,
        "held_topics": [],
        "expires_after_ms": 0,
        "max_rate": 0,
        "max_rate_per_hour": 0,
        "tags": "",
        "where": "",
        "dead_letters_kept_ms": 0,
        "topic_options": [],
        "resets": [],
        "handler_conflicts": [],
        "consumers": 2,
        "lags": [],
        "queues": [{**place, **counts}],
        "missing_shards": [],
    }
    assert tallymq("group", "show", "accounting").out.endswith(
        "transfers      0           3     8   10    7       4        1       2             6\n"
    )


def test_group_show_lists_the_settings_of_single_topics(tallymq: Tallymq, server: Canned) -> None:
    group = replies.group()
    group.topic_settings.add(topic="mail", settings=admin.GroupSettings(attempts_max=3))
    group.default_settings.attempts_max = 16
    server.will("GetGroup", admin.GetGroupReply(group=group))
    shown = tallymq("group", "show", "accounting", "-o", "json").data
    assert [(each["topic"], each["attempts_max"]) for each in shown["topic_settings"]] == [("mail", 3)]
    assert shown["default_settings"]["attempts_max"] == 16
    *_, mail, others = tallymq("group", "show", "accounting").out.splitlines()
    assert (mail.split()[:2], others.split()[:3]) == (["mail", "3"], ["(other", "topics)", "16"])


def test_group_show_of_an_unknown_group_is_not_found(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetGroup", Refuse("UNKNOWN_GROUP"))
    assert tallymq("group", "show", "nobody").code == 3


def test_delete_asks_first_and_tells_what_is_gone(tallymq: Tallymq, server: Canned) -> None:
    server.will("DeleteGroup", admin.DeleteGroupReply(), Refuse("GROUP_IN_USE"))
    assert tallymq("group", "delete", "reports").code == 2
    partly = tallymq("group", "delete", "reports", "accounting", "--yes", "-o", "json")
    assert (partly.code, partly.data) == (7, [{"name": "reports", "deleted": True}])
    assert partly.error["message"] == "accounting: The group has consumers, so it was not deleted."
    asked = [request.name for request in server.asked["DeleteGroup"]]
    assert asked == ["reports", "accounting"]


def test_dead_letters_show_their_reason(tallymq: Tallymq, server: Canned) -> None:
    letter = admin.DeadLetter(
        topic="transfers", queue=1, offset=9, attempts=16, reason="ValueError: x", time_ms=replies.TIME_MS
    )
    server.will("ListDeadLetters", admin.ListDeadLettersReply(dead_letters=[letter]))
    listed = tallymq("group", "dead-letters", "accounting", "transfers", "--limit", "5", "-o", "json")
    assert listed.data == [
        {
            "topic": "transfers",
            "queue": 1,
            "offset": 9,
            "attempts": 16,
            "reason": "ValueError: x",
            "overtaken": "unknown",
            "time": replies.TIME,
        }
    ]
    assert server.asked["ListDeadLetters"] == [
        admin.ListDeadLettersRequest(group="accounting", topic="transfers", limit=5)
    ]


DELETING = ("group", "dead-letters", "accounting", "transfers", "--delete")


def test_dead_letters_are_deleted_after_their_count_is_confirmed(
    tallymq: Tallymq, server: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = admin.GetGroupReply(group=replies.group(with_queues=True), time_ms=replies.TIME_MS + 9)
    server.will("GetGroup", shown)
    counted = admin.DeleteDeadLettersReply(left=5_006, time_ms=replies.TIME_MS)
    some = admin.DeleteDeadLettersReply(deleted=4_000, left=1_007, more=True)
    server.will("DeleteDeadLetters", counted)
    assert tallymq(*DELETING).code == 2, "there is no terminal to confirm on"
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    given_up = tallymq(*DELETING)
    assert given_up.code == 1
    assert "Delete 5,006 dead letters of accounting on transfers permanently?" in given_up.err, "a copy may be old"
    count = admin.DeleteDeadLettersRequest(group="accounting", topic="transfers", until_time_ms=1)
    assert server.asked["DeleteDeadLetters"] == [count] * 2
    server.will("DeleteDeadLetters", counted, some, admin.DeleteDeadLettersReply(deleted=1_006, left=1))
    done = tallymq(*DELETING, "--yes", "-o", "json")
    assert (done.code, done.data) == (0, [{"topic": "transfers", "queue": 0, "deleted": 5_006, "left": 1}])
    assert "dead-lettered meanwhile" in done.err
    request = admin.DeleteDeadLettersRequest(group="accounting", topic="transfers", until_time_ms=replies.TIME_MS)
    assert server.asked["DeleteDeadLetters"] == [count] * 3 + [request] * 2


def test_deleting_dead_letters_handles_an_older_node_without_a_count_cutoff(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetGroup", admin.GetGroupReply(group=replies.group(with_queues=True), time_ms=replies.TIME_MS))
    server.will("DeleteDeadLetters", admin.DeleteDeadLettersReply(left=6), admin.DeleteDeadLettersReply(deleted=6))
    assert tallymq(*DELETING, "--yes").code == 0
    assert [each.until_time_ms for each in server.asked["DeleteDeadLetters"]] == [1, replies.TIME_MS]


def test_an_interrupted_deletion_of_dead_letters_reports_its_progress(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetGroup", admin.GetGroupReply(group=replies.group(with_queues=True), time_ms=replies.TIME_MS))
    some = admin.DeleteDeadLettersReply(deleted=4, left=2, more=True)
    server.will("DeleteDeadLetters", Refuse("UPGRADE_UNFINISHED"))
    none = tallymq(*DELETING, "--yes", "-o", "json")
    assert (none.code, none.out, none.error["name"]) == (1, "", "UPGRADE_UNFINISHED")
    server.will("DeleteDeadLetters", admin.DeleteDeadLettersReply(left=6), some, Refuse("DISK_FULL"))
    partly = tallymq(*DELETING, "--yes", "-o", "json")
    assert (partly.code, partly.data) == (7, [{"topic": "transfers", "queue": 0, "deleted": 4, "left": 2}])


def test_where_there_are_no_dead_letters_nothing_is_deleted(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetGroup", admin.GetGroupReply(group=replies.group()))
    server.will("ListDeadLetters", admin.ListDeadLettersReply())
    assert "No dead letters." in tallymq(*DELETING).err
    assert tallymq(*DELETING, "--limit", "5").code == 2, "--limit must not be ignored"


def test_cluster_status_shows_nodes_and_shards(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetClusterStatus", replies.status())
    status = tallymq("cluster", "status")
    assert status.code == 0
    assert status.out.splitlines()[-2].split() == ["0", "n1", "4", *"----", "ok"], "the node has no replica"


def test_cluster_status_is_one_object_for_programs(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetClusterStatus", replies.status())
    data = tallymq("cluster", "status", "-o", "json").data
    assert list(data) == ["cluster", "node", "version", "nodes", "shards"]
    assert data["nodes"][1] == {"node": "n2", "client_address": "127.0.0.1:8070", "peer_address": None,
                                "connected": False}  # fmt: skip
    assert data["shards"][1] == {
        "shard": 1, "leader": None, "term": 3, "majority_index": 9, "applied_index": 8, "last_index": 10,
        "in_doubt": 0, "health": "log damaged",
    }  # fmt: skip


def test_dead_letters_on_an_unreachable_shard_are_not_reported_as_none(tallymq: Tallymq, server: Canned) -> None:
    status = admin.NodeStatus(node="n1", client_address=server.address, connected=True)
    server.will("ListNodes", admin.ListNodesReply(cluster="tally", node="n1", nodes=[status]))
    # The only replicas of two shards may be on nodes that do not answer.
    for leader, count, found in (("n1", 1, "ok"), ("n2", 1, "notice"), ("n1", 2, "notice")):
        report = admin.NodeReport(dead_letters=admin.DeadLetterCounts(), shards=count)
        server.will("GetNode", admin.GetNodeReply(cluster="tally", node=status, report=report))
        shard = admin.ShardStatus(shard=1, leader=leader, health="ok")
        shards = [admin.ShardReport(status=shard, leads=leader == "n1", voters=["n1", "n2"])]
        server.will("ListShards", admin.ListShardsReply(cluster="tally", node="n1", shards=shards))
        assert tallymq("cluster", "health", "-o", "json").data["checks"]["dead_letters"] == found


def test_health_asks_each_node_once_for_the_dead_letters_of_all_groups(tallymq: Tallymq, server: Canned) -> None:
    status = admin.NodeStatus(node="n1", client_address=server.address, connected=True)
    server.will("ListNodes", admin.ListNodesReply(cluster="tally", node="n1", nodes=[status]))
    server.will("ListShards", admin.ListShardsReply(cluster="tally", node="n1"))
    counts = admin.DeadLetterCounts(groups=[admin.DeadLetterCount(group="accounting", messages=6)])
    counted, uncounted = admin.NodeReport(dead_letters=counts), admin.NodeReport()
    for report, message in (
        (counted, "Group accounting dead-lettered 6 messages."),
        (uncounted, "The dead letters could not be counted."),
    ):
        told = [admin.GetNodeReply(cluster="tally", node=status, report=each) for each in (uncounted, report)]
        server.will("GetNode", *told)
        server.asked.clear()
        findings = tallymq("cluster", "health", "-o", "json").data["findings"]
        assert [each["message"] for each in findings if each["check"] == "dead_letters"] == [message]
        assert [request.counts_dead_letters for request in server.asked["GetNode"]] == [False, True]
        assert server.asked.keys() == {"GetNode", "ListNodes", "ListShards"}

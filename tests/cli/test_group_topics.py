"""`tallymq group leave`, `start` and `reset --until`, and the overrides that `group update` shows and removes."""

from tallymq.proto import admin_pb2 as admin
from tests.support.cli.outcome import Terminal

LOSSES = admin.LeaveTopicReply(unread=1_200, dead_letters=1, was_member=True)
DEFAULTS = {"attempts_max": 50, "lease_ms": 30_000, "backoff_ms_min": 1_000, "backoff_ms_max": 300_000}
OVERRIDDEN = admin.Group(
    name="billing",
    settings=DEFAULTS,
    default_settings=DEFAULTS,
    topic_settings=[{"topic": "invoices", "settings": DEFAULTS | {"attempts_max": 3}}],
)


def dry_runs(server):
    return [each.dry_run for each in server.asked["LeaveTopic"]]


def test_leave_says_what_is_lost_and_asks(tallymq, server, monkeypatch):
    server.will("LeaveTopic", LOSSES)

    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    declined = tallymq("group", "leave", "shop", "clicks")
    assert "1,200 unread messages and 1 dead letter" in declined.err
    assert "starts like a new group" in declined.err
    assert "former dead letters" in declined.err
    assert "permanently" not in declined.err
    assert dry_runs(server) == [True]

    monkeypatch.setattr("sys.stdin", Terminal("y\n"))
    assert "shop has left clicks" in tallymq("group", "leave", "shop", "clicks").out
    assert dry_runs(server) == [True, True, True, False]


def test_leave_changes_nothing_without_a_terminal_or_in_a_dry_run(tallymq, server):
    server.will("LeaveTopic", LOSSES)
    assert tallymq("group", "leave", "shop", "clicks").code == 2
    assert "would leave" in tallymq("group", "leave", "shop", "clicks", "--dry-run", "--yes").out
    assert dry_runs(server) == [True, True]


def test_leave_prints_json(tallymq, server):
    server.will("LeaveTopic", LOSSES)
    assert tallymq("group", "leave", "shop", "clicks", "--yes", "-o", "json").data == {
        "group": "shop",
        "topic": "clicks",
        "unread": 1_200,
        "dead_letters": 1,
        "was_member": True,
        "dry_run": False,
    }


def test_leave_says_if_the_group_has_nothing_on_the_topic(tallymq, server):
    server.will("LeaveTopic", admin.LeaveTopicReply())
    assert "shop has nothing on clikcs" in tallymq("group", "leave", "shop", "clikcs").out


def test_update_shows_an_override_and_warns_that_it_hides_the_change(tallymq, server):
    server.will("UpdateGroup", admin.UpdateGroupReply(group=OVERRIDDEN))
    ran = tallymq("group", "update", "billing", "--attempts", "50")
    assert ran.code == 0
    assert "invoices" in ran.out
    assert "tallymq group update billing --topic invoices --remove-override" in ran.err
    (override,) = tallymq("group", "update", "billing", "--attempts", "50", "-o", "json").data["topic_settings"]
    assert override["attempts_max"] == 3


def test_an_override_is_removed(tallymq, server):
    server.will("GetGroup", admin.GetGroupReply(group=OVERRIDDEN))
    server.will("PutGroup", admin.PutGroupReply(group={"name": "billing", "settings": DEFAULTS}))
    ran = tallymq("group", "update", "billing", "--topic", "invoices", "--remove-override", "-o", "json")
    assert ran.data["topic_settings"] == []
    assert server.asked["PutGroup"] == [admin.PutGroupRequest(name="billing", topic="invoices")]
    assert "no override on x" in tallymq("group", "update", "billing", "--topic", "x", "--remove-override").err


def test_removing_an_override_needs_a_topic_and_nothing_else(tallymq, server):
    assert tallymq("group", "update", "billing", "--remove-override").code == 2
    assert tallymq("group", "update", "billing", "--topic", "t", "--remove-override", "--attempts", "5").code == 2


def test_start_says_what_becomes_of_the_dead_letters(tallymq, server):
    server.will("StartGroup", admin.StartGroupReply(unread=1_200, dead_letters=1))
    words = ("group", "start", "reports", "orders", "--like", "stock")
    assert tallymq(*words, "--dry-run", "-o", "json").data["unread"] == 1_200
    done = tallymq(*words)
    assert "1,200 unread messages and copies of 1 dead letter" in done.out
    assert "stock keeps its position and its dead letters" in done.err
    assert [each.dry_run for each in server.asked["StartGroup"]] == [True, False]


BOUNDED = ("group", "reset", "stock", "orders", "--to", "10", "--until", "40", "--reapply", "--yes")
RANGE = admin.GroupReset(topic="orders", to="offset 10", reapply=True, replayed=30, until="offset 40")


def test_a_bounded_reset_counts_what_is_applied_again_and_says_that_ids_stay(tallymq, server):
    server.will("ResetGroup", admin.ResetGroupReply(reset=RANGE, queues=[{"replayed": 30, "reapplied": 30}]))
    done = tallymq(*BOUNDED, "--include-overtaken")
    assert "up to 30 messages of orders again for stock, from offset 10 until offset 40" in done.out
    assert "publish keeps its ids" in done.err
    assert "that were deleted are delivered again too" in done.err
    assert (server.asked["ResetGroup"][-1].until_offset, server.asked["ResetGroup"][-1].include_overtaken) == (40, True)


def test_a_bounded_reset_that_has_left_messages_out_is_partly_done(tallymq, server):
    server.will("ResetGroup", admin.ResetGroupReply(reset=RANGE, queues=[{"replayed": 30, "overtaken": 2}]))
    done = tallymq(*BOUNDED)
    assert done.code == 7
    assert "2 messages of the range were left out" in done.err


def test_yes_skips_no_warning_of_a_reset(tallymq, server):
    server.will("ResetGroup", admin.ResetGroupReply(reset={"topic": "clicks", "replayed": 9}, queues=[{"replayed": 9}]))
    server.will("GetGroup", admin.GetGroupReply(group={"queues": [{"topic": "clicks", "dead_letters": 2}]}))
    said = tallymq("group", "reset", "shop", "clicks", "--to", "earliest", "--yes").err
    assert "Up to 2 dead letters" in said
    assert "that were deleted are delivered again too" in said
    assert "that state may go back" in said


def test_a_confirmed_reset_to_the_end_stops_where_its_plan_did(tallymq, server, monkeypatch):
    server.will("GetTopic", admin.GetTopicReply(topic={"name": "clicks", "queue_shards": [0, 0]}))
    queues = [{"queue": 0, "target_offset": 3}, {"queue": 1, "target_offset": 0}]
    server.will("ResetGroup", admin.ResetGroupReply(reset={"topic": "clicks", "skipped": 3}, queues=queues))
    monkeypatch.setattr("sys.stdin", Terminal("y\n"))
    assert "Skipped messages count as done" in tallymq("group", "reset", "shop", "clicks", "--to", "latest").err
    done = server.asked["ResetGroup"][-1]
    assert (done.dry_run, done.topic, list(done.planned_offsets)) == (False, "clicks", [3, 0])


def test_the_plan_of_a_reset_counts_the_dead_letters_that_it_replays(tallymq, server):
    queues = [{"queue": 0, "replayed": 100}, {"queue": 1}]
    server.will("ResetGroup", admin.ResetGroupReply(reset={"topic": "clicks", "replayed": 100}, queues=queues))
    places = (("clicks", 0), ("clicks", 1), ("views", 0))
    group = admin.Group(queues=[{"topic": topic, "queue": queue, "dead_letters": 92} for topic, queue in places])
    server.will("GetGroup", admin.GetGroupReply(group=group))
    assert "Up to 92 dead letters" in tallymq("group", "reset", "shop", "clicks", "--to", "earliest", "--dry-run").err


def test_resume_warns_of_a_pause_that_remains(tallymq, server):
    group = admin.Group(name="shop", topic_options=[{"topic": "clicks", "options": {"paused": True}}])
    server.will("UpdateGroup", admin.UpdateGroupReply(group=group))
    assert "stays paused on clicks" in tallymq("group", "resume", "shop").err

"""`tallymq topic`: its requests, its text and JSON output, and its exit codes."""

import pytest

from tallymq.proto import admin_pb2 as admin
from tests.cli import replies
from tests.cli.canned import Canned, Refuse
from tests.support.cli.outcome import Tallymq, Terminal

TOPIC_JSON = {
    "name": "transfers",
    "id": 7,
    "state": "ready",
    "queue_count": 2,
    "queue_shards": [0, 1],
    "order": "none",
    "priority": False,
    "retention_ms": 86_400_000,
    "has_default_retention": False,
    "retention_bytes": 10 * 2**20,
    "retention_bytes_str": "10485760",
    "dedup_window_ms": None,
    "class": "normal",
    "max_rate": None,
    "paused": False,
}


def test_create_asks_for_the_topic_as_written(tallymq: Tallymq, server: Canned) -> None:
    server.will("CreateTopic", admin.CreateTopicReply(topic=replies.topic()))
    done = tallymq("topic", "create", "transfers", "--queues", "2", "--retention", "1d", "--retention-bytes", "10MiB",
                   "--spread", "-o", "json")  # fmt: skip
    assert (done.code, done.data, done.err) == (0, TOPIC_JSON, "")
    settings = admin.TopicSettings(retention_ms=86_400_000, retention_bytes=10 * 2**20)
    assert server.asked["CreateTopic"] == [
        admin.CreateTopicRequest(name="transfers", queue_count=2, settings=settings, spread=True),
    ]


@pytest.mark.parametrize("is_beside", [True, False])
def test_create_warns_unless_the_topic_is_beside_the_other(tallymq: Tallymq, server: Canned, is_beside: bool) -> None:
    server.will("CreateTopic", admin.CreateTopicReply(topic=replies.topic(), is_beside=is_beside))
    done = tallymq("topic", "create", "transfers", "--beside", "orders")
    assert done.code == 0
    assert server.asked["CreateTopic"][0].beside == "orders"
    assert ("not known to be beside 'orders'" in done.err) != is_beside


def test_update_sends_the_class_the_rate_and_the_pause(tallymq: Tallymq, server: Canned) -> None:
    after = admin.Topic(settings=admin.TopicSettings(topic_class=admin.TOPIC_CLASS_BULK, max_rate=5_000, paused=True))
    server.will("UpdateTopic", admin.UpdateTopicReply(), admin.UpdateTopicReply(topic=after))
    done = tallymq("topic", "update", "t", "--class", "bulk", "--max-rate", "5,000/s", "--pause", "--dry-run")
    assert "--class from normal to bulk, --max-rate from no limit to 5,000/s, --pause from off to on" in done.err
    request = server.asked["UpdateTopic"][-1]
    assert (request.topic_class, request.max_rate, request.paused) == (admin.TOPIC_CLASS_BULK, 5_000, True)
    assert "could mean 1.5 or" in tallymq("topic", "update", "t", "--max-rate", "1,5").err


def test_create_asks_for_order_by_key(tallymq: Tallymq, server: Canned) -> None:
    made = replies.topic()
    made.settings.order = admin.TOPIC_ORDER_KEY
    server.will("CreateTopic", admin.CreateTopicReply(topic=made))
    done = tallymq("topic", "create", "transfers", "--order", "key", "-o", "json")
    assert (done.code, done.data) == (0, {**TOPIC_JSON, "order": "key"})
    (asked,) = server.asked["CreateTopic"]
    assert asked.settings == admin.TopicSettings(order=admin.TOPIC_ORDER_KEY)
    assert tallymq("topic", "create", "transfers", "--order", "tag").code == 2


def test_create_leaves_omitted_settings_to_the_service(tallymq: Tallymq, server: Canned) -> None:
    server.will("CreateTopic", admin.CreateTopicReply(topic=replies.topic()))
    assert tallymq("topic", "create", "transfers").code == 0
    assert server.asked["CreateTopic"] == [
        admin.CreateTopicRequest(name="transfers", settings=admin.TopicSettings()),
    ]


def test_create_fails_if_the_topic_exists_with_other_settings(tallymq: Tallymq, server: Canned) -> None:
    server.will("CreateTopic", Refuse("TOPIC_EXISTS"))
    refused = tallymq("topic", "create", "transfers")
    assert refused.code == 4
    assert refused.out == ""
    assert "TMQ-TXN-017 TOPIC_EXISTS" in refused.err


@pytest.mark.parametrize(
    ("options", "differences"),
    [
        (("--retention", "30d"), "--retention is 1d, not 30d"),
        (("--retention-bytes", "0"), "--retention-bytes is 10.0 MiB, not no limit"),
        (("--retention-bytes", "10485761"), "--retention-bytes is 10485760 B, not 10485761 B"),
        (
            ("--retention", "2h", "--retention-bytes", "1GiB"),
            "--retention is 1d, not 2h; --retention-bytes is 10.0 MiB, not 1.0 GiB",
        ),
        ((), ""),
    ],
)
def test_create_reports_how_an_existing_topic_differs_and_succeeds(
    tallymq: Tallymq, server: Canned, options: tuple[str, ...], differences: str
) -> None:
    server.will("CreateTopic", admin.CreateTopicReply(topic=replies.topic()))
    done = tallymq("topic", "create", "transfers", *options, "-o", "json")
    remark = differences and f"Topic transfers already exists and was not changed: {differences}.\n"
    assert (done.code, done.data, done.err) == (0, TOPIC_JSON, remark)


@pytest.mark.parametrize(
    ("options", "conflict"),
    [
        ("--queues 4 --order key", "--queues is 2, not 4; --order is none, not key"),
        ("--order key", "--order is none, not key"),
        ("", "--queues is 2, not 4"),
    ],
)
def test_create_names_the_queues_and_order_that_conflict(
    tallymq: Tallymq, server: Canned, options: str, conflict: str
) -> None:
    server.will("CreateTopic", Refuse("TOPIC_EXISTS"))
    server.will("GetTopic", admin.GetTopicReply(topic=replies.topic()))
    refused = tallymq("topic", "create", "transfers", *options.split())
    assert refused.code == 4
    assert f"exists with other settings: {conflict}." in refused.err


def test_show_says_which_shards_are_left_out(tallymq: Tallymq, server: Canned) -> None:
    reply = admin.GetTopicReply(topic=replies.topic(with_queues=True), missing_shards=[3, 5])
    server.will("GetTopic", reply)
    assert tallymq("topic", "show", "transfers", "-o", "json").data["missing_shards"] == [3, 5]
    assert tallymq("topic", "show", "transfers").err == "Leaving out shard 3, 5: it has no leader.\n"


def test_list_goes_on_to_the_last_page(tallymq: Tallymq, server: Canned) -> None:
    first = [replies.topic(f"t{number:04}") for number in range(1000)]
    server.will("ListTopics", admin.ListTopicsReply(topics=first), admin.ListTopicsReply(topics=[replies.topic("u")]))
    listed = tallymq("topic", "list", "-o", "json")
    assert [item["name"] for item in listed.data] == [f"t{number:04}" for number in range(1000)] + ["u"]
    assert [request.after for request in server.asked["ListTopics"]] == ["", "t0999"]


def test_an_empty_list_is_reported_on_stderr_and_is_an_empty_array_for_programs(
    tallymq: Tallymq, server: Canned
) -> None:
    server.will("ListTopics", admin.ListTopicsReply())
    people, programs = tallymq("topic", "list"), tallymq("topic", "list", "-o", "json")
    assert (people.code, people.out, people.err) == (0, "", "No topics.\n")
    assert (programs.code, programs.data, programs.err) == (0, [], "")


def test_show_prints_the_queues_in_order(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetTopic", admin.GetTopicReply(topic=replies.topic(with_queues=True)))
    shown = tallymq("topic", "show", "transfers", "-o", "json")
    assert shown.data["queues"] == [
        {"queue": 0, "shard": 0, "leader": "n1", "first_offset": 5, "next_offset": 6, "in_doubt": 0, "delayed": 4,
         "held": 5, "record_bytes": 10, "delayed_bytes": 0, "size_bytes": 10, "redriven": 0},
        {"queue": 1, "shard": 1, "leader": "n2", "first_offset": 0, "next_offset": 2, "in_doubt": 3, "delayed": 0,
         "held": 0, "record_bytes": 2048, "delayed_bytes": 0, "size_bytes": 2048, "redriven": 0},
    ]  # fmt: skip
    assert {key: shown.data[key] for key in TOPIC_JSON} == TOPIC_JSON
    people = tallymq("topic", "show", "transfers")
    assert people.code == 0
    assert "NAME:           transfers\n" in people.out
    assert people.out.endswith("    1      1  n2          0     2         3        0     0  2.0 KiB\n")


def test_show_of_an_unknown_topic_is_not_found(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetTopic", Refuse("UNKNOWN_TOPIC"))
    missing = tallymq("topic", "show", "nothing", "-o", "json")
    assert (missing.code, missing.out) == (3, "")
    assert missing.error == {
        "message": "The topic does not exist.",
        "code": "TMQ-TXN-010",
        "name": "UNKNOWN_TOPIC",
        "hint": "Create it with `tallymq topic create NAME`, or check the spelling with `tallymq topic list`.",
        "definite": None,
        "retryable": False,
        "exit_code": 3,
    }


def test_delete_does_not_start_if_it_cannot_ask_for_confirmation(tallymq: Tallymq, server: Canned) -> None:
    refused = tallymq("topic", "delete", "transfers")
    assert refused.code == 2
    assert "--yes" in refused.err
    assert server.asked == {}


def test_delete_tells_what_was_done_and_what_was_not(tallymq: Tallymq, server: Canned) -> None:
    server.will("DeleteTopic", admin.DeleteTopicReply(), Refuse("TOPIC_IN_DOUBT"), admin.DeleteTopicReply())
    partly = tallymq("topic", "delete", "a", "b", "c", "--yes", "-o", "json")
    assert partly.code == 7
    assert partly.data == [{"name": "a", "deleted": True}, {"name": "c", "deleted": True}]
    assert partly.error["code"] == "TMQ-TXN-019"
    assert partly.error["message"].startswith("b: ")
    assert "2 of 3 done." in partly.err


def test_a_delete_that_deleted_nothing_exits_with_its_first_error(tallymq: Tallymq, server: Canned) -> None:
    server.will("DeleteTopic", Refuse("UNKNOWN_TOPIC"), Refuse("TOPIC_IN_DOUBT"))
    assert tallymq("topic", "delete", "a", "b", "--yes").code == 3


def test_an_empty_name_keeps_its_released_error_code(tallymq):
    commands = ("topic create", "topic show", "topic delete --yes", "group show", "group delete --yes", "message tail")
    for command in (*commands, "topic update --queues 2", "group reset --to earliest g", "message find --key k"):
        refused = tallymq(*command.split(), "", "-o", "json")
        assert (refused.code, "MISSING_FIELD" in refused.out + refused.err) == (4, True), command


def test_an_invalid_retention_is_not_sent(tallymq: Tallymq, server: Canned) -> None:
    wrong = tallymq("topic", "create", "transfers", "--retention", "7 parsecs")
    assert wrong.code == 2
    assert tallymq("topic", "create", "transfers", "--retention-bytes", str(2**62 + 1)).code == 4
    assert server.asked == {}


def test_update_asks_before_it_adds_queues(tallymq: Tallymq, server: Canned) -> None:
    grown = replies.topic()
    grown.queue_shards.extend([0, 1])
    server.will("UpdateTopic", *[admin.UpdateTopicReply(topic=each) for each in (replies.topic(), grown)] * 3)
    words = ("topic", "update", "transfers", "--queues", "4")
    assert "would change --queues from 2 to 4" in tallymq(*words, "--dry-run").err
    assert (tallymq(*words).code, tallymq("topic", "update", "transfers").code) == (2, 2)
    assert tallymq(*words, "--yes", "-o", "json").data["queue_count"] == 4
    assert [each.dry_run for each in server.asked["UpdateTopic"]] == [True] * 6 + [False]


def test_update_counts_what_it_deletes_and_refuses_if_the_topic_has_changed_meanwhile(tallymq, server, monkeypatch):
    day_ms = 86_400_000
    topics = [admin.Topic(settings=admin.TopicSettings(retention_ms=days * day_ms)) for days in (7, 1, 365)]
    server.will("UpdateTopic", *[admin.UpdateTopicReply(topic=each) for each in topics])
    server.will("GetTopic", admin.GetTopicReply(topic=replies.topic()))
    server.will("PurgeTopic", admin.PurgeTopicReply(messages=15))
    monkeypatch.setattr("sys.stdin", Terminal("y\n"))
    refused = tallymq("topic", "update", "transfers", "--retention", "1d")
    assert "The topic has 30 messages older than 1d." in refused.err
    assert (refused.code, "what the plan showed has changed" in refused.err) == (1, True)
    assert all(each.dry_run for each in [*server.asked["UpdateTopic"], *server.asked["PurgeTopic"]])


@pytest.mark.parametrize(("queue_shards", "is_warned"), [([1, 2, 3], True), ([1, 2, 1], False)])
def test_queues_on_further_shards_warn_of_senders_that_will_not_use_them(tallymq, server, queue_shards, is_warned):
    topics = [admin.Topic(queue_shards=each) for each in ([1, 2], queue_shards, queue_shards)]
    server.will("UpdateTopic", *[admin.UpdateTopicReply(topic=each) for each in topics])
    done = tallymq("topic", "update", "transfers", "--queues", "3", "--yes")
    assert done.code == 0
    assert ("Some senders use only the shards" in done.err) == is_warned


@pytest.mark.parametrize(("old_bytes", "is_advised"), [(0, True), (2**30, False)])
def test_a_first_size_limit_advises_a_restart_of_the_senders(tallymq, server, old_bytes, is_advised):
    topics = [admin.Topic(settings=admin.TopicSettings(retention_bytes=each)) for each in (old_bytes, 2**20, 2**20)]
    server.will("UpdateTopic", *[admin.UpdateTopicReply(topic=each) for each in topics])
    done = tallymq("topic", "update", "transfers", "--retention-bytes", "1MiB", "--yes")
    assert (done.code, "Restart those senders" in done.err) == (0, is_advised)


def test_priorities_are_refused_together_with_key_order(tallymq: Tallymq) -> None:
    assert tallymq("topic", "create", "jobs", "--priority", "--order", "key").code == 2


def test_show_names_the_groups_that_hold_back_retention(tallymq: Tallymq, server: Canned) -> None:
    holder = admin.RetentionHolder(group="audit", messages=1_200, age_ms=2 * 86_400_000)
    server.will("GetTopic", admin.GetTopicReply(topic=replies.topic(), retention_holders=[holder]))
    assert tallymq("topic", "show", "transfers").out.split()[-3:] == ["audit", "1200", "2d"]

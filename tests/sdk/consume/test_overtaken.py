"""Listings, traces and redrives say which dead letters are overtaken, and a redrive can leave those out."""

import secrets
import shlex
from datetime import timedelta

import pytest

from tallymq import Tally
from tallymq._base.dead_letters import Walk
from tallymq._base.records import queue_of_key
from tallymq.proto import admin_pb2 as pb
from tests.support.sdk.consuming import take, wait_dead

pytestmark = pytest.mark.sample(1, rest="long")


def bury(client, topic, *keys, **options):
    """Make a dead letter of each key in the group that is named after the topic, and return their ids."""
    ids = [client.publish(topic, "old", key=key, **options).id for key in keys]
    take(client, topic, topic, len(keys), lambda _: "down")
    wait_dead(client, topic, topic, len(keys))
    return ids


def new_topic(client, **options):
    client.admin.create_topic(name := f"t-{secrets.token_hex(6)}", **options)
    return name


def verdicts(client, topic):
    return {each.message.key: each.overtaken for each in client.admin.list_dead_letters(topic, topic)}


@pytest.mark.parametrize("order", ["key", None])
def test_a_redrive_warns_of_overtaken_letters_or_leaves_them_out(tally, order, caplog):
    admin, topic = tally.admin, new_topic(tally, order=order)
    handled, waiting, delayed, _ = bury(tally, topic, "handled", "waiting", "delayed", "alone")
    tally.publish(topic, "new", key="handled")
    take(tally, topic, topic, 1)
    tally.publish(topic, "new", key="delayed", delay=timedelta(hours=1))
    assert verdicts(tally, topic) == {"handled": "yes", "waiting": "no", "delayed": "no", "alone": "no"}
    assert sorted(each.overtaken for each in admin.locate_dead_letters(topic, topic).dead_letters) == [
        *["no"] * 3,
        "yes",
    ]

    tally.publish(topic, "new", key="waiting")
    for dry_run in (True, False):
        count = admin.redrive_dead_letters(topic, topic, skip_overtaken=True, dry_run=dry_run)
        assert (count, set(count.overtaken_ids), count.maybe_overtaken) == (2, {handled, waiting}, 0)
    assert verdicts(tally, topic) == {"handled": "yes", "waiting": "yes"}
    assert "overtaken" not in caplog.text

    caplog.clear()
    count = admin.redrive_dead_letters(topic, topic)
    assert (count, count.overtaken, count.skipped) == ((0, 2, 2) if order else (2, 2, 0))
    assert [each in caplog.text for each in (handled, waiting, delayed)] == [True, True, False]
    assert ("include_overtaken=True" in caplog.text) == bool(order)
    assert admin.redrive_dead_letters(topic, topic, include_overtaken=True) == count.skipped
    assert verdicts(tally, topic) == {}


def test_a_message_that_the_group_filters_does_not_overtake(tally):
    topic = new_topic(tally, order="key")
    tally.admin.create_group(topic)
    tally.admin.update_group(topic, topic=topic, tags="wanted")
    bury(tally, topic, "a", "b", tag="wanted")
    tally.publish(topic, "new", key="a", tag="other")
    tally.publish(topic, "new", key="b", tag="wanted")
    assert verdicts(tally, topic) == {"a": "no", "b": "yes"}


def test_a_consumer_without_the_filter_of_another_may_have_handled_the_later_message(tally):
    topic = new_topic(tally, order="key")
    tally.publish(topic, "old", key="a", tag="wanted")
    with tally.receive(topic, group=topic, tags="wanted") as messages:
        next(messages).reject("down")
    wait_dead(tally, topic, topic, 1)
    tally.publish(topic, "new", key="a", tag="other")
    assert verdicts(tally, topic) == {"a": "unknown"}
    assert tally.admin.redrive_dead_letters(topic, topic) == 0


def test_a_message_of_another_priority_overtakes(tally):
    topic = new_topic(tally, priority=True, queues=2)
    tally.publish(topic, "earlier", key="b", priority=9)
    take(tally, topic, topic, 1)
    bury(tally, topic, "a", "b", priority=3)
    tally.publish(topic, "new", key="a", priority=1)
    assert verdicts(tally, topic) == {"a": "yes", "b": "no"}


@pytest.mark.parametrize("order", ["key", None])
def test_a_message_in_an_added_queue_overtakes(cluster, order):
    first, second = [key for key in "abcdefgh" if queue_of_key(key.encode(), 2)][:2]
    with Tally(cluster.url) as client:
        topic = new_topic(client, order=order, queues=1)
        bury(client, topic, first, second)
        client.admin.update_topic(topic, queues=2)
    with Tally(cluster.url) as client:
        client.publish(topic, "new", key=first)
        assert [each.queue for each in take(client, topic, topic, 1)] == [1]
        assert verdicts(client, topic) == {first: "yes", second: "no"}
        assert client.admin.redrive_dead_letters(topic, topic, skip_overtaken=True) == 1
        assert client.admin.redrive_dead_letters(topic, topic, include_overtaken=True) == 1
        take(client, topic, topic, 2, lambda _: "again")
        wait_dead(client, topic, topic, 2)
        assert verdicts(client, topic) == {first: "yes", second: "no"}


def test_the_command_line_and_its_advice(cluster, topic, bare_cli):
    def run(*words, output="json"):
        return bare_cli("--server", cluster.addresses, "-o", output, *words)

    with Tally(cluster.url) as client:
        old, _ = bury(client, topic, "a", "b")
        client.publish(topic, "new", key="a")
    listed = run("dead-letter", "list", topic, topic).data
    assert {each["key"]: each["overtaken"] for each in listed} == {"a": "yes", "b": "no"}
    assert "--skip-overtaken" in run("dead-letter", "list", topic, topic, output="table").err

    trace = run("message", "trace", old, "--topic", topic).data
    assert trace["messages"][0]["groups"][0]["overtaken"] == "yes"
    assert [each["command"] for each in trace["advice"]] == [f"tallymq dead-letter show {topic} {topic} {old}"]
    (advice,) = run("message", "trace", "b", "--topic", topic).data["advice"]
    assert advice["command"].endswith("--skip-overtaken")
    assert run(*shlex.split(advice["command"])[1:]).data["redriven"] == 1

    left = run("dead-letter", "redrive", topic, topic, "--id", old, "--skip-overtaken")
    assert (left.code, left.data["redriven"], left.data["skipped"], left.data["overtaken_ids"]) == (0, 0, 1, [old])
    asked = run("dead-letter", "redrive", topic, topic)
    assert (asked.code, old in asked.err, "would be redriven" in asked.err) == (2, True, True)
    done = run("dead-letter", "redrive", topic, topic, "--yes")
    assert (done.data["redriven"], done.data["overtaken"], "may overwrite newer data" in done.err) == (1, 1, True)


def test_a_plain_redrive_does_not_undo_a_later_message_of_an_ordered_key(cluster, bare_cli):
    def redrive(*options):
        return bare_cli("--server", cluster.addresses, "-o", "json", "dead-letter", "redrive", topic, topic, *options)

    with Tally(cluster.url) as client:
        topic = new_topic(client, order="key")
        old, _ = bury(client, topic, "a", "b")
        client.publish(topic, "new", key="a")
        plan = redrive("--dry-run")
        assert (plan.code, plan.data["redriven"], plan.data["skipped"]) == (0, 1, 1)
        done = redrive("--yes")
        assert (done.code, old in done.err, "--include-overtaken" in done.err) == (7, True, True)
        assert verdicts(client, topic) == {"a": "yes"}

        assert redrive("--yes", "--include-overtaken", "--skip-overtaken").code == 2
        assert redrive("--yes", "--include-overtaken").code == 0
        assert verdicts(client, topic) == {}


def test_a_letter_that_is_overtaken_after_the_plan_is_left_out_and_a_lost_reply_changes_no_count(memory_broker):
    def answer():
        return memory_broker._core.admin.answer("RedriveUnlessOvertaken", walk.request.SerializeToString())

    with Tally(memory_broker.url) as client:
        topic = new_topic(client, queues=1)
        old, _ = bury(client, topic, "a", "b")
        walk = Walk(pb.RedriveUnlessOvertakenRequest(group=topic, topic=topic))
        walk.answered(answer())
        client.publish(topic, "new", key="a")
        answer()
        walk.answered(answer())
    assert (walk.is_done, walk.count, walk.left_out, walk.overtakings.certain.ids) == (True, 1, 1, [old])

"""Dead letters are listed, redriven and deleted through `tally.admin` and the command line."""

import json
import secrets

import pytest

from tallymq import ConfigurationError, Tally, exceptions
from tallymq._base.dead_letters import Walk
from tallymq._base.formats import plain_text
from tallymq.proto import admin_pb2 as pb
from tests.support.sdk.consuming import take, wait_dead
from tests.support.waiting import wait_for


def kill(tally, topic, group, count):
    ids = [tally.publish(topic, {"n": n, "pad": "x" * 2_000}, key=f"k{n % 3}").id for n in range(count)]
    take(tally, topic, group, count, lambda message: "odd" if message.json()["n"] % 2 else "even")
    return ids


@pytest.mark.sample(1, rest="long")
def test_dead_letters_are_listed_and_redriven_for_their_group_only(tally):
    topic = group = f"t-{secrets.token_hex(6)}"
    admin = tally.admin
    admin.create_topic(topic, order="key")
    ids = kill(tally, topic, group, 6)
    wait_dead(tally, topic, group, 6)
    first = admin.list_dead_letters(group, topic, limit=4)
    letters = first + admin.list_dead_letters(group, topic, after=first.next)
    assert sorted((each.message.json()["n"], each.message.id, each.reason, each.attempts) for each in letters) == [
        (n, ids[n], "odd" if n % 2 else "even", 1) for n in range(6)
    ]
    assert admin.redrive_dead_letters(group, topic, reason="od", dry_run=True) == 3
    assert admin.delete_dead_letters(group, topic, message_id=ids[1]) == 1
    later = tally.publish(topic, "later", key="k0").id
    assert admin.redrive_dead_letters(group, topic, reason="od", rate=1_000, include_overtaken=True) == 2
    again = take(tally, topic, group, 3)
    assert {(each.id, each.attempt) for each in again} == {(ids[3], 1), (ids[5], 1), (later, 1)}
    assert [each.id for each in again if each.key == "k0"] == [later, ids[3]]
    last = [tally.publish(topic, "last", key=f"k{n}").id for n in range(3)]
    assert sorted(each.id for each in take(tally, topic, f"{group}-other", 10)) == sorted([*ids, later, *last])
    assert {each.message.id for each in admin.list_dead_letters(group, topic)} == set(ids[::2])
    with pytest.raises(exceptions.UnknownGroup):
        admin.redrive_dead_letters("nobody", topic)
    with pytest.raises(ConfigurationError):
        admin.delete_dead_letters(group, topic, reason="")


def test_a_run_repeats_no_call_and_passes_over_what_dies_again(memory_broker):
    with Tally(memory_broker.url) as tally:
        tally.admin.create_topic("t", queues=1)
        kill(tally, "t", "g", 3)
        wait_dead(tally, "t", "g", 3)
        walk = Walk(pb.RedriveDeadLettersRequest(group="g", topic="t"), rate=1)
        while not walk.is_done:
            is_real, before = not walk.request.dry_run, walk.count
            # Every reply is lost once.
            replies = [
                memory_broker._core.admin.answer("RedriveDeadLetters", walk.request.SerializeToString()) for _ in "12"
            ]
            walk.answered(replies[1])
            if is_real:
                assert ([each.count for each in replies], walk.count) == ([1, 0], before + 1)
                take(tally, "t", "g", 1, lambda message: "again")
                wait_dead(tally, "t", "g", 3)
        assert [each.reason for each in tally.admin.list_dead_letters("g", "t")] == ["again"] * 3
        assert tally.admin.redrive_dead_letters("g", "t") == 3
        assert len(memory_broker.messages("t")) == 3


def test_the_command_line(cluster, topic, bare_cli):
    def run(verb, *words):
        return bare_cli("--server", cluster.addresses, "-o", "json", "dead-letter", verb, topic, topic, *words)

    with Tally(cluster.url) as tally:
        ids = kill(tally, topic, topic, 4)
        wait_dead(tally, topic, topic, 4)
    page = run("list", "--limit", "1")
    listed = page.data + run("list", "--after", page.err.split()[-1]).data
    assert sorted(each["message_id"] for each in listed) == sorted(ids)
    shown = run("show", ids[1]).data
    assert (shown["body"][:7], shown["reason"], shown["attempts"]) == ('{"n":1,', "odd", 1)
    assert (run("redrive").code, run("redrive", "--dry-run").data["redriven"]) == (2, 4)
    assert run("redrive", "--id", ids[0]).data["redriven"] == 1
    assert [run("show", ids[0]).code, run("redrive", "--id", ids[0]).code] == [3, 3]
    assert run("delete", "--reason", "odd", "--yes").data["deleted"] == 2
    assert run("redrive", "--rate", "100", "--yes").data["redriven"] == 1
    tail = bare_cli("--server", cluster.addresses, "-o", "json", "message", "tail", topic, "-n", "1")
    assert json.loads(tail.out)["message_id"] in ids[2:]


@pytest.mark.long
def test_the_list_escapes_only_the_start_of_a_body_and_goes_on_over_pages(cluster, topic, bare_cli, monkeypatch):
    with Tally(cluster.url) as tally:
        for _ in range(5):
            tally.publish(topic, b"\n" * 900_000, key="a")
        take(tally, topic, topic, 5, lambda _: "large")
        wait_dead(tally, topic, topic, 5)
    escaped = []
    monkeypatch.setattr("tallymq.cli.record.plain_text", lambda text: escaped.append(len(text)) or plain_text(text))
    listed = bare_cli("--server", cluster.addresses, "dead-letter", "list", topic, topic, "--limit", "4")
    assert [line.split()[-1] for line in listed.out.splitlines()[1:]] == ["\\n" * 28 + "\\..."] * 4
    assert "continue with --after" in listed.err
    assert max(escaped) < 1_000


@pytest.mark.long
@pytest.mark.parametrize(("verb", "done"), [("redrive", "redriven"), ("delete", "deleted")])
def test_many_ids_take_one_walk_and_the_missing_ones_are_named(cluster, topic, bare_cli, monkeypatch, verb, done):
    walks = []
    monkeypatch.setattr("tallymq.cli.dead_letter.Walk", lambda *given: walks.append(Walk(*given)) or walks[-1])
    with Tally(cluster.url) as tally:
        ids = kill(tally, topic, topic, 12)
        wait_dead(tally, topic, topic, 12)
        chosen = [word for each in ("ab" * 16, *ids[:8], ids[0]) for word in ("--id", each)]
        words = ("dead-letter", verb, topic, topic, *chosen, "--yes", "-o", "json")
        partly = bare_cli("--server", cluster.addresses, *words)
        walk_count = len(walks)
        other = bare_cli("--server", cluster.addresses, *words[:4], "--id", ids[9], "--reason", "other", "--yes")
        left = tally.admin.list_dead_letters(topic, topic)
    assert "that matches --reason" in other.err
    assert (partly.code, partly.data[done], walk_count) == (7, 8, 1)
    assert f"no dead letter {'ab' * 16} on" in partly.error["message"]
    assert sorted(each.message.id for each in left) == sorted(ids[8:])


@pytest.mark.long
def test_the_audit_log_has_each_deleted_id(cluster, topic, bare_cli):
    with Tally(cluster.url) as tally:
        ids = kill(tally, topic, topic, 45)
        wait_dead(tally, topic, topic, 45)
    chosen = [word for each in ids for word in ("--id", each)]
    assert bare_cli("--server", cluster.addresses, "dead-letter", "delete", topic, topic, *chosen, "--yes").code == 0

    def is_recorded():
        log = bare_cli("--server", cluster.addresses, "audit", "list", "-o", "json").out
        return all(each in log for each in ids)

    wait_for("each id in the audit log", is_recorded)

"""Reconciliation finds exactly the acknowledged messages whose effect is lost, and delivers those again."""

import io
import json
import sqlite3
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from tallymq import ConfigurationError, Retry, Tally, exceptions
from tallymq.admin._reconcile import comparing, ledger
from tallymq.cli import reconcile as command
from tallymq.cli.printer import Printer
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import reconciliation
from tallymq.proto.headers import RELAYED_HEADER, content_hash
from tallymq.proto.messaging_pb2 import Record
from tallymq.txn.consumption import unhandled
from tests.support.sdk import adapters
from tests.support.sdk.inbox import on_a_node, on_both
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(reconciliation, "OFFSETS_MAX", 3)
    monkeypatch.setattr(reconciliation, "STEP", 2)
    monkeypatch.setattr(ledger, "PAGE", 2)
    monkeypatch.setattr(comparing, "SETTLE_S", 0)


def lost(found):
    return {each.message_id for each in found.differences if each.kind == "lost"}


def unchecked(found):
    return [(each.first_offset, each.end_offset, each.messages, each.reason) for each in found.unchecked]


@pytest.mark.long
@on_both
@pytest.mark.parametrize("order", [None, "key"])
def test_repair_delivers_exactly_the_lost_messages_to_their_group_only(receiver, order):
    ids = receiver.create(2, order=order).send(*range(10))
    receiver.consume()
    assert receiver.reconcile().is_consistent
    receiver.lose(*ids[2:9:2])
    receiver.send(10)
    steps = []
    found = receiver.reconcile(progress=lambda *step: steps.append(step))
    assert (lost(found), found.checked, found.is_consistent, found.unchecked) == (set(ids[2:9:2]), 10, False, ())
    assert steps[-1] == (10, 10)
    assert receiver.reconcile(repair=True, limit=1).repaired == 4
    again = receiver.reconcile(repair=True)
    assert (again.lost, again.repaired, again.redelivering) == (0, 0, 4)
    receiver.consume()
    assert receiver.effects() == list(range(11))
    others = []
    for message in receiver.tally.receive(receiver.name, group="other", limit=11, idle_timeout_s=60):
        others.append(message.json())
        message.ack()
    assert sorted(others) == list(range(11))
    assert list(receiver.tally.receive(receiver.name, group="other", idle_timeout_s=0.2)) == []
    receiver.lose(ids[2])
    assert receiver.reconcile(repair=True).repaired == 1


def test_an_error_after_a_part_of_a_repair_is_not_definite(receiver):
    ids = receiver.create().send(*range(3))
    receiver.consume()
    receiver.lose(*ids)
    calls = []

    async def refuse_the_second_page(method):
        calls.append(method)
        if calls.count("RedeliverMessages") == 2:
            raise exceptions.refusal_error("UNKNOWN_GROUP", "The group was deleted.")

    receiver.broker.on_call = refuse_the_second_page
    with pytest.raises(exceptions.UnknownGroup) as raised:
        receiver.reconcile(repair=True)
    assert not raised.value.definite


def test_a_repair_keeps_key_order_after_queues_were_added(receiver):
    receiver.create(order="key")
    ids = [receiver.send(n, key=f"k{n % 4}")[0] for n in range(8)]
    receiver.consume()
    receiver.admin.update_topic(receiver.name, queues=4)
    receiver.lose(*ids)
    assert receiver.reconcile(repair=True).repaired == 8
    assert receiver.reconcile().lost == 0
    receiver.consume()
    with closing(sqlite3.connect(receiver.path)) as connection:
        order = [n for (n,) in connection.execute("SELECT n FROM effect ORDER BY rowid")]
    assert sorted(order, key=lambda n: n % 4) == [0, 4, 1, 5, 2, 6, 3, 7]


def test_dead_letters_and_leased_messages_are_not_lost_but_a_redriven_one_can_be(receiver):
    ids = receiver.create().send(0, 1, 2, 3)
    receiver.rejected = {0, 1, 2}
    receiver.consume()
    receiver.admin.delete_dead_letters(receiver.name, receiver.name, message_id=ids[0])
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name, message_id=ids[1])
    receiver.send(4)
    receiver.admin.update_group(receiver.name, topic=receiver.name, retry=Retry(5))
    for held in receiver.tally.receive(receiver.name, group=receiver.name, limit=1):
        found = receiver.reconcile()
        assert (found.lost, found.redelivering, unchecked(found)) == (0, 1, [(0, 1, 1, "skipped")])
        held.nack(delay=0.001)
    receiver.rejected = set()
    receiver.consume()
    receiver.lose(ids[1])
    assert [(each.message_id, each.offset) for each in receiver.reconcile().differences] == [(ids[1], 4)]
    receiver.admin.trim_dead_letters(receiver.name, receiver.name, 0, until=datetime.now(UTC) + timedelta(seconds=1))
    assert unchecked(receiver.reconcile()) == [(0, 3, 2, "skipped")]


def test_the_service_redelivers_only_finished_offsets(receiver):
    receiver.create().send(0, 1)
    receiver.rejected = {1}
    receiver.consume()
    receiver.send(2)
    place = {"group": receiver.name, "topic": receiver.name}
    topic_id = receiver.admin.call(pb.ScanGroupRequest(**place), pb.ScanGroupReply).topic_id

    def redeliver(offsets, topic_id=topic_id):
        request = pb.RedeliverMessagesRequest(**place, topic_id=topic_id, offsets=offsets)
        return receiver.admin.call(request, pb.RedeliverMessagesReply).count

    assert redeliver([0, 0, 1, 2, 99]) == 1
    for arguments in (([],), ([1 << 63],), (range(1_001),), ([0], topic_id + 1)):
        with pytest.raises(exceptions.Refused):
            redeliver(*arguments)


def test_what_the_group_never_got_is_not_lost(receiver):
    receiver.create().send(0, 1)
    receiver.consume(start_at="latest")
    (handled,) = receiver.send(2)
    receiver.consume()
    receiver.send(3, 4)
    receiver.reset("latest")
    receiver.lose(handled)
    found = receiver.reconcile()
    assert (lost(found), unchecked(found)) == ({handled}, [(0, 5, 4, "skipped")])
    receiver.reset()
    receiver.consume()
    receiver.execute("DELETE FROM tallymq_inbox")
    assert receiver.reconcile().lost == 5


def test_only_an_operators_filter_proves_that_a_message_needs_no_row(receiver):
    receiver.create().send(0, tag="other")
    receiver.admin.create_group(receiver.name)
    receiver.admin.update_group(receiver.name, topic=receiver.name, tags="paid")
    receiver.consume()
    found = receiver.reconcile()
    assert (found.lost, found.unchecked) == (0, ())


def test_a_filter_counts_from_when_it_was_set(receiver):
    receiver.create().send(0, tag="other")
    (paid,) = receiver.send(1, tag="paid")
    receiver.consume(tags="paid")
    receiver.lose(paid)
    found = receiver.reconcile()
    assert (lost(found), unchecked(found)) == ({paid}, [(0, 1, 1, "skipped")])
    (other,) = receiver.send(2, tag="other")
    receiver.consume(tags="*")
    receiver.lose(other)
    found = receiver.reconcile()
    assert (lost(found), unchecked(found)) == ({other}, [(0, 2, 2, "skipped")])


def test_a_lost_reapplication_is_found_and_repaired_in_its_epoch(receiver):
    ids = receiver.create().send(1)
    receiver.consume()
    receiver.reset(reapply=True)
    receiver.consume()
    assert receiver.reconcile().lost == 0
    receiver.execute("DELETE FROM tallymq_inbox WHERE message_id != ?", *ids)
    assert receiver.reconcile(repair=True).repaired == 1
    receiver.consume()
    assert (receiver.effects(), receiver.reconcile().lost) == ([1, 1, 1], 0)


def test_the_second_copy_of_an_outbox_row_is_not_lost(receiver):
    number = "0" * 16 + content_hash(receiver.name, Record(key=b"k1", body=b"1"))
    receiver.create().send(1, 1, headers={RELAYED_HEADER: number})
    receiver.consume()
    assert (receiver.effects(), receiver.reconcile().lost) == ([1], 0)


@pytest.mark.usefixtures("no_waiting")
def test_pruned_rows_and_messages_before_since_are_named_as_unchecked(receiver):
    receiver.create().send(0, 1)
    receiver.consume()
    receiver.prune_until([])
    ids = receiver.send(2)
    receiver.consume()
    receiver.lose(*ids)
    found = receiver.reconcile()
    assert (lost(found), unchecked(found)) == (set(ids), [(0, 2, 2, "pruned")])
    assert unchecked(receiver.reconcile(since=found.differences[0].time)) == [(0, 2, 2, "since")]


@pytest.mark.long
@on_a_node
def test_what_retention_removed_is_named_as_unchecked(receiver):
    receiver.create(retention="1s").send(0)
    receiver.consume()
    wait_for("retention", lambda: receiver.admin.describe_topic(receiver.name).messages == 0)
    assert unchecked(receiver.reconcile()) == [(0, 1, 1, "retention")]


def test_ranges_of_unhandled_offsets_stay_bounded_and_keep_the_newest_exact():
    ranges = unhandled.added((), [(2 * n, 2 * n + 1) for n in range(100)])
    assert (len(ranges), ranges[:2], ranges[-1]) == (unhandled.RANGES_MAX, ((0, 137), (138, 139)), (198, 199))
    assert unhandled.after_reset(((0, 2), (4, 9), (12, 13)), 20, 6) == ((0, 2), (4, 6))


def on(server):
    return pytest.param(server, marks=[pytest.mark.long, getattr(pytest.mark, f"needs_{server}")])


@pytest.mark.parametrize("server", ["", on("postgres"), on("mariadb")])
def test_the_senders_keys_are_compared_both_ways(request, receiver, tmp_path, server):
    make = {"postgres": adapters.postgres_bank, "mariadb": adapters.mariadb_bank}.get(server, adapters.sqlite_bank)
    sender = make(request.getfixturevalue(server) if server else tmp_path / "a.db")
    sender.prepare()

    def record(key, time_s):
        with closing(sender.connect()) as connection:
            connection.cursor().execute(f"INSERT INTO account VALUES ('{key}', {round(time_s)})")
            connection.commit()

    def go_on(*_progress):
        """While the topic is read, one transfer commits, and another's message becomes visible."""
        if not late:
            record("k5", time.time())
            with Tally(receiver.url) as tally:
                late.extend(tally.publish(receiver.name, n, key=f"k{n}") for n in (4, 5))

    late = []
    for key in ("k1", "k3", "k4", "order-2"):
        record(key, time.time())
    record("k0", time.time() - 7_200)
    _, unrecorded = receiver.create().send(1, 9)
    receiver.send(2, keys=["order-2"])
    receiver.consume()
    options = {"sent_from": sender.connect, "since": "1h ago", "progress": go_on}
    found = receiver.reconcile(
        sent_query="SELECT id, balance FROM account WHERE id NOT LIKE 'i%?' AND id != 'it';", **options
    )
    assert [(each.kind, each.key, each.message_id) for each in found.differences] == [
        ("unsent", "k3", None),
        ("unrecorded", "k9", unrecorded),
    ]
    for wrong in ("DELETE FROM account", "SELECT nothing FROM nowhere"):
        with pytest.raises(ConfigurationError, match="query for the sent keys failed"):
            receiver.reconcile(sent_query=wrong, **options)
    assert len(sender.ask("SELECT id FROM account")) == 7


def kinds(receiver, times_s, **options):
    """Reconcile with a sender that has these keys, each with a time that many seconds from now, or with None."""
    rows = [
        f"SELECT '{key}', {'NULL' if after_s is None else time.time() + after_s}" for key, after_s in times_s.items()
    ]
    found = receiver.reconcile(sent_from=receiver.inbox, sent_query=" UNION ".join(rows), **options)
    return {each.key: each.kind for each in found.differences}, found.orphans


def apply_lost_message(receiver, offset):
    """Write the row that a message leaves which the group applies, and which a restore then loses."""
    row = receiver.name, "f" * 32, receiver.name, 0, offset, int(time.time() * 1_000)
    receiver.execute("INSERT INTO tallymq_inbox VALUES (?, ?, ?, ?, ?, ?)", *row)


@pytest.mark.parametrize(
    ("times_s", "unsent"),
    [
        pytest.param({"k1": None, "k2": None, "k3": None}, [], id="without times"),
        pytest.param({"k1": -1, "k2": -1, "k3": 600}, ["k3"], id="with times"),
        pytest.param({"k1": 7_200, "k2": -1, "k3": 7_100}, [], id="times ahead of the messages"),
        pytest.param({"k1": -1, "k2": 600, "k3": 600}, [], id="no key explains the row"),
    ],
)
def test_a_key_is_unsent_only_if_it_is_newer_than_every_lost_message_that_was_applied(receiver, times_s, unsent):
    receiver.create().send(1)
    receiver.consume()
    # The new history has used the lost message's offset again.
    apply_lost_message(receiver, offset=0)
    expected = {key: "unsent" if key in unsent else "uncertain" for key in ("k2", "k3")}
    assert kinds(receiver, times_s) == (expected, 1)


def test_the_rows_of_a_replay_and_of_messages_that_arrive_meanwhile_are_no_orphans(receiver, monkeypatch):
    receiver.create().send(1)
    receiver.consume()
    receiver.reset(reapply=True)
    receiver.consume()
    monkeypatch.setattr(comparing, "SETTLE_ROUNDS", 0)
    late = []

    def go_on(*_progress):
        if not late:
            with Tally(receiver.url) as tally:
                late.append(tally.publish(receiver.name, 2, key="k2"))
            with receiver.running():
                wait_for("the late message", lambda: 2 in receiver.effects())

    assert kinds(receiver, dict.fromkeys(["k1", "k2", "k3"]), progress=go_on) == ({"k3": "unsent"}, 0)


def test_a_key_from_before_the_messages_that_were_read_is_uncertain(receiver):
    receiver.create().send(1)
    receiver.consume()
    receiver.expire()
    assert kinds(receiver, {"k1": None, "k2": 600}) == ({"k1": "uncertain", "k2": "unsent"}, 0)


def test_a_pruned_inbox_clears_only_later_keys(receiver):
    receiver.create().send(1)
    receiver.consume()
    with closing(sqlite3.connect(receiver.path)) as connection, connection:
        row = receiver.name, receiver.name, 0, int(time.time() * 1_000), 1
        connection.execute("INSERT INTO tallymq_pruned VALUES (?, ?, ?, ?, ?)", row)
    assert kinds(receiver, {"k1": -1, "k2": -1, "k3": 600}) == ({"k2": "uncertain", "k3": "unsent"}, 0)


@pytest.mark.parametrize("is_terminal", [False, True])
def test_the_progress_bar_is_drawn_only_on_a_terminal_and_is_erased(receiver, is_terminal):
    receiver.create().send(1, 2, 3, 4)
    receiver.consume()
    out, err = io.StringIO(), io.StringIO()
    err.isatty = lambda: is_terminal
    with closing(command._Report(Printer("json", out, err))) as report:
        receiver.reconcile(progress=report.advance)
    drawn = err.getvalue()
    assert (f"[{'#' * 22:<30}] 3 of 4" in drawn, drawn.endswith("\r\x1b[K"), bool(drawn)) == (is_terminal,) * 3
    assert not out.getvalue()


@pytest.mark.long
@on_a_node
def test_the_command_reports_for_people_and_for_cron(receiver, cluster, bare_cli):
    ids = receiver.create().send(1, 2, 3)
    receiver.consume()

    def reconcile(*words, group=receiver.name):
        server = cluster.url.removeprefix("tally://")
        return bare_cli("--server", server, "reconcile", group, receiver.name, "--inbox", receiver.inbox, *words)

    clean = reconcile("-o", "json")
    assert (clean.code, json.loads(clean.out)["differences"]) == (0, [])
    receiver.lose(*ids[1:])
    for_people, for_cron = reconcile(), reconcile("-o", "json")
    assert (for_people.code, for_cron.code, "2 lost" in for_people.err) == (8, 8, True)
    assert [line.split()[:2] for line in for_people.out.splitlines()[1:]] == [["lost", each] for each in ids[1:]]
    report = json.loads(for_cron.out)
    assert ([each["message_id"] for each in report["differences"]], report["lost"]) == (ids[1:], 2)
    assert reconcile("--repair").code == 0
    receiver.consume()
    both = reconcile("--sent-query", "SELECT 'k' || (n + 1) FROM effect", "--from", receiver.inbox)
    assert (both.code, "1 key unsent, 1 message unrecorded" in both.err) == (8, True)
    apply_lost_message(receiver, offset=9)
    unsafe = reconcile("--sent-query", "SELECT 'k' || n FROM effect UNION SELECT 'k4'", "--from", receiver.inbox)
    assert unsafe.code == 8
    assert [line.split()[0] for line in unsafe.out.splitlines()[1:]] == ["uncertain"]
    assert "unsafe to send again" in unsafe.err
    assert (reconcile(group="nobody").code, reconcile("--sent-query", "SELECT 1").code) == (3, 2)


def test_purged_messages_are_unchecked_rather_than_lost_or_unsent(receiver):
    receiver.create().send(1)
    receiver.consume()
    sent_s = time.time() - 1
    receiver.send(2)
    receiver.send(3, delay=timedelta(hours=1))
    for delayed in (False, True):
        receiver.admin.purge_topic(receiver.name, delayed=delayed)
    query = f"SELECT 'k2', {sent_s} UNION SELECT 'k3', {sent_s}"
    found = receiver.reconcile(sent_from=receiver.inbox, sent_query=query)
    assert not found.differences
    assert {each.reason: each.messages for each in found.unchecked} == {"purged": 2, "purged_delayed": 1}

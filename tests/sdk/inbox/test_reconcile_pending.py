"""Reconciliation calls no key unsent whose message is on its way."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from tallymq import Tally
from tallymq.admin._reconcile import comparing
from tallymq.databases import schema
from tallymq.proto.broker_logic import trace
from tests.support.sdk.inbox import on_both

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(comparing, "SETTLE_S", 0)
    monkeypatch.setattr(trace, "ROWS_MAX", 2)


@pytest.fixture
def sender(tmp_path):
    path = tmp_path / "sender.db"
    with closing(sqlite3.connect(path, autocommit=True)) as db:
        db.execute("CREATE TABLE sent (id TEXT)")
        yield db, f"sqlite:///{path}"


def compared(receiver, sender, *keys):
    db, url = sender
    db.executemany("INSERT INTO sent VALUES (?)", [(each,) for each in keys])
    receiver.admin.create_group(receiver.name)
    return receiver.reconcile(sent_from=url, sent_query="SELECT id FROM sent")


def kinds(found):
    return {each.key: each.kind for each in found.differences}


@on_both
def test_the_keys_of_delayed_messages_and_of_those_in_doubt_are_matched(receiver, sender):
    receiver.create(2).send(0, 1, 2, 3, 4, delay=timedelta(hours=1))
    with Tally(receiver.url, service=receiver.name) as silent:
        silent.check(receiver.name)(lambda _half: None)
        silent.prepare(receiver.name, "", keys=["k5"])
        found = compared(receiver, sender, *(f"k{each}" for each in range(7)))
    assert (kinds(found), found.pending, found.on_the_way) == ({"k6": "unsent"}, 6, None)


def test_a_waiting_message_that_has_none_of_the_keys_makes_them_uncertain(receiver, sender):
    receiver.create().tally.publish(receiver.name, "", delay=timedelta(hours=1))
    found = compared(receiver, sender, "k0")
    assert kinds(found) == {"k0": "uncertain"}
    assert "none of the query's keys" in found.on_the_way


@pytest.mark.parametrize(
    ("insert", "kind"),
    [
        ("INSERT INTO tallymq_outbox VALUES (1, 'g', :topic, 0, '', NULL, 0, 0, '', '')", "uncertain"),
        ("INSERT INTO tallymq_messages (topic) VALUES (:topic)", "uncertain"),
        ("INSERT INTO tallymq_intake VALUES ('sent', :topic, 0)", "uncertain"),
        ("INSERT INTO tallymq_outbox VALUES (1, 'g', 'not ' || :topic, 0, '', NULL, 0, 0, '', '')", "unsent"),
    ],
    ids=["outbox", "relay", "own table of a relay", "other topic"],
)
def test_a_key_is_uncertain_while_rows_wait_in_the_senders_outbox(receiver, sender, insert, kind):
    db, _ = sender
    for statement in schema.statements("sqlite"):
        db.execute(statement)
    db.execute(insert, {"topic": receiver.create().name})
    assert kinds(compared(receiver, sender, "k0")) == {"k0": kind}

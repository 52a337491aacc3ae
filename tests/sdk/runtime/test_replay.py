"""Resets, start times and searches through the SDK, on a node and in memory."""

import sqlite3
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from tallymq import ConfigurationError, Tally
from tallymq._base.times import time_ms
from tallymq.admin._reconcile.sent import _time_ms as column_time_ms
from tallymq.databases import schema
from tallymq.memory import Broker
from tallymq.proto.headers import inbox_id
from tests.support.waiting import wait_for


@pytest.fixture(params=["memory", "node"])
def url(request):
    if request.param == "node":
        yield request.getfixturevalue("cluster").url
        return
    with Broker() as broker:
        yield broker.url


@pytest.mark.sample(1, rest="long")
def test_an_inbox_applies_replayed_messages_only_when_asked(url, unique_name, tmp_path):
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.executescript(";".join(schema.statements("sqlite")))
    with Tally(url, inbox=f"sqlite:///{tmp_path / 'db'}") as tally:
        tally.admin.create_topic(unique_name, queues=1, order="key")
        tally.admin.create_group(unique_name)
        applied = []

        @tally.consumer(unique_name, group=unique_name, ordered="key")
        def apply(message, db):
            applied.append((message.text(), bool(message.replay_epoch)))

        def catch_up():
            wait_for(
                "no lag", lambda: [each.ack_offset for each in tally.admin.describe_group(unique_name).queues] == [3]
            )

        for text in "abc":
            tally.publish(unique_name, text, key="k")
        tally.start()
        catch_up()
        plan = tally.admin.reset_group(unique_name, unique_name, offset=1, reapply=True, dry_run=True)
        assert (plan.time, plan.replayed, plan.queues[0].target_offset) == (None, 2, 1)
        for options in ({"to": "1h ago"}, {"offset": 1, "reapply": True}, {"to": "earliest"}):
            assert tally.admin.reset_group(unique_name, unique_name, **options).finished
            catch_up()
        assert applied == [("a", False), ("b", False), ("c", False), ("b", True), ("c", True)]
        assert [each.replayed for each in tally.admin.describe_group(unique_name).resets] == [3, 2, 3]


def test_messages_are_found_and_consumed_from_a_time(url, unique_name):
    with Tally(url) as tally:
        tally.admin.create_topic(unique_name, queues=2)
        tally.publish(unique_name, "old", keys=["order-1"])
        (old,) = tally.admin.find_messages(unique_name, "order-1")
        since = old.visible_time + timedelta(milliseconds=5)
        wait_for("a later time", lambda: datetime.now(UTC) > since + timedelta(milliseconds=20))
        tally.publish(unique_name, "order-1", keys=["order-10"])
        tally.publish(unique_name, "new", key="order-1")
        assert {each.text() for each in tally.admin.find_messages(unique_name, "order-1")} == {"old", "new"}
        assert [each.text() for each in tally.admin.find_messages(unique_name, "order-1", since=since)] == ["new"]
        got = []
        tally.consumer(unique_name, group=unique_name, start_at=since)(lambda message: got.append(message.text()))
        tally.start()
        wait_for("no lag", lambda: len(got) >= 2 and not tally.admin.describe_group(unique_name).lag)
        assert sorted(got) == ["new", "order-1"]


def test_an_abandoned_group_expires_in_memory():
    with Broker() as broker, Tally(broker.url) as tally:
        for group in ("idle", "used", "paused"):
            tally.admin.create_group(group, expire_after="1h", paused=group == "paused")
        with Tally(broker.url) as worker:
            worker.consumer("t", group="used")(lambda message: None)
            worker.start()
            broker.wait_until_idle()
            broker.advance(7_200)
        assert tally.admin.list_groups() == ["paused", "used"]
        broker.advance(3_601)
        assert tally.admin.list_groups() == ["paused"]


def test_the_inbox_key_of_a_replay_epoch_never_changes():
    assert inbox_id("0" * 32, 0) == "0" * 32
    assert inbox_id("0" * 32, 1_700_000_000_000) == "52f04e19bbe5494b477df6adbe5946a4"


NOW_MS = 1_700_000_000_000
"""2023-11-14T22:13:20Z, and 06:13:20 on the 15th in the zone that the tests set."""


@pytest.fixture
def clock(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CST-8")
        for module in ("tallymq._base.times", "tallymq.proto.parsing"):
            patch.setattr(f"{module}.time", type("Clock", (), {"time": lambda: NOW_MS / 1_000}))
        time.tzset()
        yield
    time.tzset()


def test_a_senders_column_of_text_is_in_utc_however_it_is_spelled(clock):
    for text in ("2027-01-05 09:05", "2027-01-05 9:05", "2027-01-05  09:05", "2027-01-05_9:05", " 2027-01-05 09:05  "):
        assert column_time_ms(text) == datetime(2027, 1, 5, 9, 5, tzinfo=UTC).timestamp() * 1_000, text
    assert column_time_ms("1801011201234") == 1_801_011_201_234


@pytest.mark.parametrize(
    "value",
    [Decimal(NOW_MS), Decimal(f"{NOW_MS}.250"), 1.7e12, f"{NOW_MS}.000", Decimal("1.7e9"), b"2023-11-14 22:13:20"],
)
def test_a_senders_time_is_read_in_each_type_that_a_driver_returns(value):
    assert column_time_ms(value) == NOW_MS


def test_times_are_read_as_people_write_them(clock):
    for ago_s, values in {
        0: ["now", "1700000000", "@1700000000", NOW_MS, 1.7e9, "2023-11-14T22:13:20Z", " 2023-11-14 22:13:20 UTC "],
        20: ["2023-11-15 06:13", "2023-11-15 6:13", "2023-11-14t23:13+01:00", "2023-11-14 17:13:00 -0500", "20s"],
        5_400: ["1h30m", "1.5h", "90 Minutes ago", "-90m", "1 hour 30 min ago", timedelta(minutes=90)],
        22_400: ["2023-11-15", "2023-11-15+08:00", datetime(2023, 11, 14, 16, tzinfo=UTC)],
    }.items():
        assert {value: time_ms("to", value) for value in values} == dict.fromkeys(values, NOW_MS - ago_s * 1_000)
    assert time_ms("to", "1970-01-01T00:00:00Z") == 1


def test_what_is_ambiguous_or_no_time_is_rejected():
    naive = datetime(2023, 1, 1)  # noqa: DTZ001
    for value in (
        "",
        "ago",
        "2",
        20231114,
        "11/12/2023",
        "2 months",
        "2023-13-01",
        "in 2h",
        "1h" * 99,
        True,
        None,
        naive,
    ):
        with pytest.raises(ConfigurationError):
            time_ms("to", value)

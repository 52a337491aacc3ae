"""`keep_sent` keeps each shipped row for its time, whichever process of the group ships it."""

import contextlib
import logging
import re
from datetime import UTC, datetime, timedelta

import pytest

from tallymq import ConfigurationError, Tally
from tallymq._base.records import outgoing
from tallymq._db import left_behind
from tallymq._outbox import keeper, keeping, kept_upkeep, leases, rows
from tallymq._runtime import unshipped
from tallymq.doctor import examine
from tests.support.paths import ROOT
from tests.support.sdk.keeping import HOUR_MS, age, commit, kept_count, send, sender, state
from tests.support.sdk.outbox import shipped_bodies
from tests.support.sdk.relay import every_dialect
from tests.support.waiting import WAIT_S, wait_for

pytestmark = [pytest.mark.usefixtures("quick_retries"), pytest.mark.sample(1, rest="long")]

DAY_MS = 24 * HOUR_MS


@pytest.fixture
def quick_upkeep(monkeypatch):
    monkeypatch.setattr(keeper, "UPKEEP_S", 0.05)
    monkeypatch.setattr(keeper, "LOOK_S", 0.05)


def problems_of(db, **options):
    return [each.problem for each in examine(db.url, **options) if each.check == "kept"]


@every_dialect
def test_a_shipped_row_is_kept_and_sent_once(memory_broker, db):
    with sender(memory_broker, db) as tally:
        send(tally, db, [1, 2])
        send(tally, db, [3])
    assert shipped_bodies(memory_broker) == [1, 2, 3]
    assert kept_count(db) == 3
    assert state(db).unkept_ms == 0


@every_dialect
def test_a_shipment_takes_a_row_for_each_topic_and_each_minute_of_delivery(memory_broker, db):
    due = datetime.now(UTC).replace(second=0, microsecond=0) + timedelta(days=1)
    with (
        sender(memory_broker, db) as tally,
        contextlib.closing(db.connect()) as connection,
        tally.transaction(connection) as tx,
    ):
        for number in range(1, 31):
            tx.publish("transfers", number, key="k")
            tx.publish("notices", number, key="k")
            tx.publish("transfers", number, key="k", deliver_at=due + timedelta(seconds=number))
    assert db.count("tallymq_sent") == 3
    assert kept_count(db) == 90


@pytest.mark.needs_postgres
@pytest.mark.parametrize("db", ["postgresql"], indirect=True)
def test_postgresql_spends_no_time_on_compressing_kept_rows(memory_broker, db):
    with sender(memory_broker, db) as tally:
        send(tally, db, ["x" * 100_000])
    assert db.ask("SELECT pg_column_size(messages) >= size_bytes FROM tallymq_sent") == [(True,)]


@every_dialect
def test_the_statement_of_the_guide_erases_a_key(memory_broker, db):
    with sender(memory_broker, db) as tally:
        send(tally, db, [1], key="customer-17")
        send(tally, db, [2], key="customer-18")
    guide = (ROOT / "docs/guides/resending.md").read_text("utf-8")
    statement = re.search(r"^DELETE FROM tallymq_sent .*", guide, re.MULTILINE)[0]
    if db.dialect == "sqlite":
        statement = re.sub(r"POSITION\(.*\)", re.search(r"`(INSTR.*?)`", guide)[1], statement)
    db.do(statement)
    assert kept_count(db) == 1


def test_without_the_option_nothing_is_kept_and_the_tables_are_not_needed(memory_broker, db):
    db.do("DROP TABLE tallymq_sent")
    db.do("DROP TABLE tallymq_keeping")
    with sender(memory_broker, db, keep_sent=None) as tally:
        send(tally, db, [1])
    assert shipped_bodies(memory_broker) == [1]


def test_the_option_without_its_table_stops_the_start(memory_broker, db):
    db.do("DROP TABLE tallymq_sent")
    with pytest.raises(ConfigurationError, match="tallymq_sent"), sender(memory_broker, db) as tally:
        tally.start()


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"keep_sent": "2d"}, 'mode="outbox"'),
        ({"keep_sent": "2d", "fallback": "outbox"}, "half messages leave no copy"),
        ({"keep_sent": "5s", "mode": "outbox"}, "at least a minute"),
    ],
)
@pytest.mark.sample(3)
def test_a_setting_that_cannot_work_is_refused(options, said):
    with pytest.raises(ConfigurationError, match=said):
        Tally("memory://", group="bank", database="sqlite://", **options)


def test_a_process_without_the_option_keeps_the_rows_of_its_group_and_says_so(memory_broker, db, caplog):
    with sender(memory_broker, db, keep_sent=None) as plain:
        send(plain, db, [1])
        with sender(memory_broker, db) as keeping_client:
            keeping_client.start()
            wait_for("the setting", lambda: state(db), WAIT_S)
        send(plain, db, [2])
        wait_for("the warning", lambda: "as another process has asked" in caplog.text, WAIT_S)
    assert kept_count(db) == 1


def test_switching_on_supersedes_a_shipper_that_keeps_nothing(db):
    db.run(rows.defer("bank", [outgoing("transfers", 1)]))
    held = db.run(leases.acquire("sqlite", "bank", "a"))
    db.run(kept_upkeep.ask("sqlite", "bank", DAY_MS, broker_ms=1))
    assert db.run(leases.advance("sqlite", held, leases.Published([held.rows[0].number]))) is None


@pytest.mark.usefixtures("quick_upkeep")
def test_a_shipper_that_cannot_see_the_setting_is_named(memory_broker, db, monkeypatch, caplog):
    with sender(memory_broker, db) as tally:
        send(tally, db, [1])
    with monkeypatch.context() as patch:
        # As for an earlier release, or a role without the grant.
        patch.setattr(keeping, "TABLE", "tallymq_hidden")
        with sender(memory_broker, db, keep_sent=None) as blind:
            send(blind, db, [2])
    with sender(memory_broker, db) as tally:
        tally.start()
        wait_for("health", lambda: "keeps no rows" in "".join(tally.health().background_problems), WAIT_S)
        assert tally.health().is_ready
    assert [each.levelno for each in caplog.records if "keeps no rows" in each.message] == [logging.ERROR]
    assert "kept no rows" in problems_of(db)[0]


def test_a_shorter_time_applies_once_nobody_asks_for_the_longer_one(db):
    def ask(keep_ms):
        db.run(kept_upkeep.ask("sqlite", "bank", keep_ms, broker_ms=1))
        return state(db).keep_ms

    assert [ask(DAY_MS), ask(2 * DAY_MS), ask(DAY_MS), ask(0)] == [DAY_MS, 2 * DAY_MS, 2 * DAY_MS, 2 * DAY_MS]
    db.do(f"UPDATE tallymq_keeping SET asked_ms = asked_ms - {HOUR_MS}")
    assert ask(DAY_MS) == DAY_MS


@pytest.mark.usefixtures("quick_upkeep")
def test_off_deletes_all_kept_rows(memory_broker, db):
    with sender(memory_broker, db) as tally:
        send(tally, db, [1], delay=timedelta(days=30))
    db.do("UPDATE tallymq_keeping SET asked_ms = 0")
    with sender(memory_broker, db, keep_sent="off") as tally:
        send(tally, db, [2])
        wait_for("the end of keeping", lambda: state(db) is None, WAIT_S)
    assert kept_count(db) == 0


@every_dialect
@pytest.mark.usefixtures("quick_upkeep")
def test_old_rows_are_deleted_and_a_delayed_one_only_after_it_was_due(memory_broker, db, monkeypatch):
    monkeypatch.setattr(kept_upkeep, "PRUNED_PACKS_MAX", 1)
    with sender(memory_broker, db) as tally:
        send(tally, db, range(3))
        send(tally, db, [3, 4])
        send(tally, db, range(3), "notices")
        send(tally, db, [5], delay=timedelta(days=2))
        db.do("UPDATE tallymq_keeping SET complete_ms = 1")
        age(db, 3 * DAY_MS)
        send(tally, db, [6])
        wait_for("the pruning", lambda: kept_count(db) <= 2, WAIT_S)
    assert kept_count(db) == 2
    assert state(db).complete_ms > 1


@pytest.mark.usefixtures("quick_upkeep")
def test_no_row_is_deleted_while_the_cluster_cannot_be_reached(memory_broker, db, monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(keeper, "CALL_S", 0.05)
    with sender(memory_broker, db) as tally:
        send(tally, db, [1])
        with memory_broker.unreachable():
            wait_for("a try", lambda: "cannot be deleted now" in caplog.text, WAIT_S)
            age(db, 3 * DAY_MS)
            caplog.clear()
            wait_for("two more tries", lambda: caplog.text.count("cannot be deleted now") >= 2, WAIT_S)
            assert kept_count(db) == 1


def test_the_doctor_compares_the_time_with_the_last_backup(memory_broker, db):
    with sender(memory_broker, db) as tally:
        commit(tally, db, [1])
    db.do(f"UPDATE tallymq_keeping SET complete_ms = complete_ms - {7 * DAY_MS}")
    now = datetime.now(UTC)
    assert problems_of(db, last_backup=now - timedelta(days=1)) == []
    assert "A restore would lose" in problems_of(db, last_backup=now - timedelta(days=3))[0]


def test_a_process_with_half_messages_says_that_it_keeps_none_even_without_the_outbox(memory_broker, db, monkeypatch):
    monkeypatch.setattr(left_behind, "LOOK_S", 0.05)
    monkeypatch.setattr(unshipped, "IDLE_S", 0.05)
    with sender(memory_broker, db) as tally:
        send(tally, db, [1])
    db.do("DROP TABLE tallymq_outbox")
    with Tally(memory_broker.url, group="bank", database=db.url) as tally:
        tally.start()
        commit(tally, db, [2])
        (problem,) = wait_for("the problem", lambda: tally.health().background_problems)
    assert "sends half messages, which leave no copy" in problem


def test_a_backup_from_the_time_of_half_messages_is_not_covered(memory_broker, db):
    backup = datetime.now(UTC) - timedelta(hours=1)
    with Tally(memory_broker.url, group="bank", database=db.url) as tally:
        commit(tally, db, [1])
    with sender(memory_broker, db) as tally:
        send(tally, db, [2])
    (problem,) = problems_of(db, last_backup=backup)
    assert "A restore would lose" in problem


@every_dialect
def test_the_doctor_compares_the_time_with_the_pruning_of_the_inbox(memory_broker, db):
    with sender(memory_broker, db) as tally:
        send(tally, db, [1])
    now_ms = state(db).asked_ms
    for group, age_ms in (("patient", 3 * DAY_MS), ("hasty", DAY_MS)):
        db.do(f"INSERT INTO tallymq_pruned VALUES ('{group}', 'transfers', 0, {now_ms - age_ms}, 0)")
    (problem,) = problems_of(db)
    assert "sooner for 'hasty' on 'transfers'. " in problem

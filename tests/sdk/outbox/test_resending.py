"""A shipper sends its kept rows again, before any newer row, when its cluster is restored, recovered or replaced."""

import contextlib
import json
import shutil
import sqlite3
from datetime import UTC, datetime, timedelta

import grpc
import pytest

from tallymq import Tally
from tallymq._db import left_behind
from tallymq._outbox import keeper, kept_rows
from tallymq._outbox.keeping import NOWHERE
from tallymq._transport.routes import Routes
from tallymq.exceptions import refusal_error
from tallymq.proto.messaging_pb2 import FindDataEndRequest
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.proto.refusals import Error
from tests.support.nodes import Cluster
from tests.support.restores import recover_from, restore
from tests.support.sdk.keeping import HOUR_MS, age, commit, send, sender, state, wait_for_resend
from tests.support.sdk.outbox import Seen
from tests.support.sdk.relay import every_dialect
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("quick_retries")


@contextlib.contextmanager
def site(folder, name="tests", queue_count=2):
    with Cluster.create(folder, node_count=1, settings={"cluster": name}) as made:
        made.start()
        made.create_topic("transfers", queue_count, order="key")
        yield made


@pytest.fixture
def cluster(tmp_path):
    with site(tmp_path / "cluster") as made:
        yield made


@pytest.fixture
def backups(tmp_path):
    return tmp_path / "backups"


@pytest.fixture
def lost(cluster, db, backups):
    """Ship 0 and 1 long before a backup and 2 to 4 after it, and then restore that backup while no shipper runs."""
    with sender(cluster, db) as tally:
        send(tally, db, [0, 1])
        age(db)
        tally.admin.create_backup(backups)
        send(tally, db, [2], keys=["lost"])
        send(tally, db, [3, 4], keys=["lost"])
    restore(cluster, backups)


def bodies_after(tally, cluster, db, last):
    """Send a last message, and return all that the topic has up to it."""
    send(tally, db, [last])
    with Seen(cluster, "transfers") as seen:
        wait_for("the last message", lambda: last in seen.bodies, WAIT_S)
    return seen.bodies


@pytest.mark.long
def test_a_chain_loses_its_cluster_and_every_order_arrives_once_and_in_order(cluster, bank, backups):
    cluster.create_topic("payments", 2, order="key")
    shop, payments, notices = (f"sqlite:///{bank(name)}" for name in ("shop", "payments", "notices"))
    paid, told = [], []

    def client(name, url):
        return stack.enter_context(Tally(cluster.url, service=name, database=url, mode="outbox", keep_sent="2d"))

    def place(orders):
        with contextlib.closing(sqlite3.connect(shop.removeprefix("sqlite:///"), timeout=WAIT_S)) as db:
            for order in orders:
                with seller.transaction(db) as tx:
                    tx.publish("transfers", order, key=f"customer-{order % 3}")

    with contextlib.ExitStack() as stack:
        seller, payer = client("shop", shop), client("payments", payments)

        @payer.consumer("transfers")
        def pay(message, db):
            paid.append(message.json())
            payer.publish(db, "payments", message.json(), key=message.key)

        payer.start()
        place(range(10))
        wait_for("the first payments", lambda: len(paid) == 10, WAIT_S)
        seller.admin.create_backup(backups)
        place(range(10, 20))
        wait_for("more payments", lambda: len(paid) == 20, WAIT_S)
        cluster.nodes[0].kill()
        place(range(20, 30))
        restore(cluster, backups)
        place(range(30, 40))
        teller = client("notices", notices)
        teller.consumer("payments")(lambda message, _db: told.append(message.json()))
        teller.start()
        wait_for("the notices", lambda: len(told) >= 40, WAIT_S)
    in_key_order = sorted(range(40), key=lambda order: order % 3)
    assert sorted(paid, key=lambda order: order % 3) == in_key_order
    assert sorted(told, key=lambda order: order % 3) == in_key_order


@pytest.mark.long
@pytest.mark.sample(1, rest="soak")
@every_dialect
def test_a_shipper_that_has_not_heard_of_the_restore_sends_the_lost_rows_first(cluster, db, backups, monkeypatch):
    monkeypatch.setattr(Routes, "epoch", 0)
    due = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    with sender(cluster, db) as tally:
        send(tally, db, [0, 1])
        send(tally, db, ["backed up"], key="other", deliver_at=due)
        age(db)
        tally.admin.create_backup(backups)
        send(tally, db, [2, 3])
        send(tally, db, ["lost"], key="other", deliver_at=due)
        restore(cluster, backups)
        assert bodies_after(tally, cluster, db, 4) == [0, 1, 2, 3, 4]
        assert [each.deliver_at for each in tally.admin.list_delayed_messages("transfers")] == [due, due]


@pytest.mark.long
def test_after_a_kill_half_way_and_a_second_restore_no_row_is_missing(lost, cluster, db, backups, monkeypatch):
    page = kept_rows.page

    def dying_after_one_row(selection, after):
        if db.count("tallymq_outbox"):
            raise OSError("killed")
        return (yield from page(selection, after))[:1]

    with monkeypatch.context() as patch:
        patch.setattr(kept_rows, "page", dying_after_one_row)
        with sender(cluster, db) as tally:
            tally.start()
            wait_for("the first row", lambda: db.count("tallymq_outbox"), WAIT_S)
            tally.admin.create_backup(backups)
    assert state(db).next_history != NOWHERE
    restore(cluster, backups)
    with sender(cluster, db, keep_sent=None) as tally:
        assert bodies_after(tally, cluster, db, 5) == [0, 1, 2, 3, 4, 5]


@pytest.mark.long
def test_until_the_resend_reconcile_waits_and_after_it_a_gap_is_named(lost, cluster, db, backups, bare_cli, caplog):
    with Tally(cluster.url) as tally, pytest.MonkeyPatch.context() as patch:
        patch.setattr("tallymq.admin._reconcile.comparing.SETTLE_S", 0)
        tally.admin.create_group("readers", topic="transfers")
        report = tally.admin.reconcile(
            "readers", "transfers", inbox=db.url, sent_from=db.url, sent_query="SELECT 'lost'"
        )
    assert "tallymq_sent" in report.on_the_way
    db.do(f"UPDATE tallymq_keeping SET complete_ms = asked_ms + {HOUR_MS}")
    with sender(cluster, db) as tally:
        assert bodies_after(tally, cluster, db, 5) == [0, 1, 2, 3, 4, 5]
        assert "do not reach back" in "".join(tally.health().background_problems)
    assert "do not reach back" in caplog.text
    assert "3 of 3 still wait" in caplog.text
    (kept,) = json.loads(bare_cli("relay", "status", db.url, "-o", "json").out)["kept"]
    assert (kept["resend_rows"], kept["resend_waiting"]) == (3, 0)
    assert kept["gap_from"] < kept["gap_until"]
    assert "A restore would lose" in bare_cli("doctor", db.url, "--backups", str(backups)).out


@pytest.mark.long
def test_a_second_site_gets_what_its_mirror_had_not_copied(tmp_path, db, monkeypatch):
    monkeypatch.setattr(keeper, "LOOK_S", 0.05)
    due = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    with (
        site(tmp_path / "paris", "paris", 1) as paris,
        site(tmp_path / "tokyo", "tokyo", 1) as tokyo,
        sender(paris, db) as old,
        Tally(tokyo.url) as operator,
    ):
        operator.admin.create_mirror("from-paris", servers=paris.addresses, topics="transfers")
        send(old, db, [0, 1])
        send(old, db, ["delayed"], key="other", deliver_at=due)
        age(db)
        wait_for("the copies", lambda: operator.admin.describe_topic("transfers").messages == 2, WAIT_S)
        operator.admin.delete_mirror("from-paris")
        send(old, db, [2, 3])
        with sender(tokyo, db) as new:
            assert bodies_after(new, tokyo, db, 4) == [0, 1, 2, 3, 4]
            assert [each.deliver_at for each in new.admin.list_delayed_messages("transfers")] == [due]
            wait_for("health", lambda: "named tokyo" in "".join(old.health().background_problems), WAIT_S)
        monkeypatch.setattr(keeper, "ABANDONED_S", 0)
        monkeypatch.setattr(keeper, "RESENDING_LOOK_S", 0)
        commit(old, db, [5])
        wait_for_resend(db, "paris", 0)


@pytest.mark.long
@pytest.mark.sample(1, rest="soak")
@pytest.mark.parametrize("is_in_source", [True, False])
def test_a_queue_that_was_never_used_causes_no_resend_and_no_gap(tmp_path, db, is_in_source):
    with (
        site(tmp_path / "paris", "paris") as paris,
        site(tmp_path / "tokyo", "tokyo") as tokyo,
        Tally(tokyo.url) as operator,
        grpc.insecure_channel(tokyo.addresses) as channel,
    ):
        paris.create_topic("notes", 2 if is_in_source else 1)
        tokyo.create_topic("notes", 2)
        with sender(paris, db) as old:
            send(old, db, [0, 1], "notes")
            age(db)
            operator.admin.create_mirror("from-paris", servers=paris.addresses, topics="notes")
            request = FindDataEndRequest(topic="notes", cluster="paris")
            wait_for("both queues", lambda: MessagingStub(channel).FindDataEnd(request).end_time_ms, WAIT_S)
            operator.admin.delete_mirror("from-paris")
            send(old, db, [2], "notes")
        with sender(tokyo, db) as new:
            new.start()
            wait_for_resend(db, "tokyo", 0)
    assert state(db).resend_rows == 1
    assert state(db).gap_until_ms == 0


@pytest.mark.soak
def test_a_recovery_gets_what_the_survivor_lacks(cluster, db, tmp_path):
    (node,) = cluster.nodes
    with sender(cluster, db) as tally:
        send(tally, db, [0, 1])
        age(db)
        node.stop()
        shutil.copytree(node.data, tmp_path / "survivor")
        cluster.start()
        send(tally, db, [2, 3])
        recover_from(cluster, tmp_path / "survivor")
        wait_for_resend(db, "tests", 1)
        assert bodies_after(tally, cluster, db, 4) == [0, 1, 2, 3, 4]


@pytest.mark.soak
def test_a_restart_and_a_drill_cause_no_resend(cluster, db, backups, tmp_path):
    with sender(cluster, db) as tally, site(tmp_path / "drill") as drill:
        send(tally, db, [0])
        tally.admin.create_backup(backups)
        send(tally, db, [1])
        restore(drill, backups)
        cluster.nodes[0].kill()
        cluster.start()
        assert bodies_after(tally, cluster, db, 2) == [0, 1, 2]
    assert state(db).resend_ms == 0


@pytest.mark.soak
def test_a_second_restore_of_the_same_backup_gets_the_rows_again(lost, cluster, db, backups):
    with sender(cluster, db) as tally:
        send(tally, db, [5])
        restore(cluster, backups)
        assert bodies_after(tally, cluster, db, 6) == [0, 1, 2, 3, 4, 5, 6]


@pytest.mark.soak
def test_a_topic_whose_end_is_denied_gets_all_its_kept_rows(lost, cluster, db, monkeypatch):
    find_end = keeper.Keeper._find_end

    async def without_the_grant(self, former, topic=""):
        if topic:
            raise refusal_error(Error.PERMISSION_DENIED)
        return await find_end(self, former)

    monkeypatch.setattr(keeper.Keeper, "_find_end", without_the_grant)
    with sender(cluster, db) as tally:
        assert bodies_after(tally, cluster, db, 5) == [0, 1, 0, 1, 2, 3, 4, 5]


@pytest.mark.long
def test_the_kept_rows_of_a_former_group_are_named_until_they_are_sent(lost, cluster, db, monkeypatch):
    monkeypatch.setattr(keeper, "LOOK_S", 0.05)
    monkeypatch.setattr(left_behind, "LOOK_S", 0.05)
    with Tally(cluster.url, group="renamed", database=db.url, mode="outbox", keep_sent="2d") as renamed:
        renamed.start()
        wait_for("the problem", lambda: "--group bank" in "".join(renamed.health().background_problems), WAIT_S)
        with sender(cluster, db) as tally:
            assert bodies_after(tally, cluster, db, 5) == [0, 1, 2, 3, 4, 5]
        wait_for("its end", lambda: not renamed.health().background_problems, WAIT_S)


@pytest.mark.soak
def test_a_declared_topic_that_is_newer_than_the_backup_gets_its_rows(cluster, db, backups):
    with sender(cluster, db) as tally:
        tally.admin.create_backup(backups)
        tally.declare_topic("newer", order="key")
        send(tally, db, [0, 1], "newer")
        restore(cluster, backups)
        commit(tally, db, [2], "newer")
        wait_for_resend(db, "tests", 1)
    with Seen(cluster, "newer") as seen:
        assert seen.wait(3) == [0, 1, 2]


@pytest.mark.long
def test_a_running_shipper_goes_on_if_its_database_returns_to_before_a_resend(cluster, db, backups, caplog):
    with (
        sender(cluster, db) as tally,
        contextlib.closing(sqlite3.connect(db.url.removeprefix("sqlite:///"), timeout=WAIT_S)) as primary,
        contextlib.closing(sqlite3.connect(":memory:")) as replica,
    ):
        tally.admin.create_backup(backups)
        send(tally, db, [0])
        primary.backup(replica)
        restore(cluster, backups)
        send(tally, db, [1])
        replica.backup(primary)
        bodies_after(tally, cluster, db, 2)
    assert "another cluster" not in caplog.text

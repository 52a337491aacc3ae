"""Kept rows are sent again together with sagas, a pruned inbox and a restored database."""

import contextlib
import sqlite3

import pytest

from tallymq import Retry, Tally
from tallymq._db.steps import now_ms
from tallymq.proto.headers import INBOX_PRUNED
from tallymq.sagas import sweep
from tests.support.nodes import Cluster
from tests.support.restores import restore
from tests.support.sdk.banks import ask
from tests.support.sdk.keeping import HOUR_MS, age, put_all_back, send, sender, wait_for_resend
from tests.support.sdk.sagas import REPLIES, step
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("quick_retries")


@pytest.fixture
def cluster(tmp_path):
    with Cluster.create(tmp_path / "cluster", node_count=1) as made:
        made.start()
        made.create_topic("transfers", 2, order="key")
        yield made


@pytest.mark.soak
def test_a_saga_that_both_the_sweep_and_the_resend_drive_on_runs_each_step_once(cluster, tmp_path, bank, monkeypatch):
    monkeypatch.setattr(sweep, "FIRST_LOOK_S", 0)
    monkeypatch.setattr(sweep, "LOOK_S", 0.1)
    shop_path = bank("shop")
    calls = []
    with contextlib.ExitStack() as stack:

        def client(name, path):
            options = {"mode": "outbox", "keep_sent": "2d"}
            return stack.enter_context(Tally(cluster.url, service=name, database=f"sqlite:///{path}", **options))

        def serve(topic):
            stock.consumer(topic, retry=Retry(3, "1s"))(lambda message, _db: calls.append((topic, message.json())))
            stock.start()

        for topic in "ab":
            cluster.create_topic(topic)
        stock = client("stock", bank("stock"))
        shop = client("shop", shop_path)
        order = shop.saga("order", [step("a"), step("b")])
        cluster.create_topic(REPLIES)
        shop.start()
        shop.admin.create_backup(tmp_path / "backups")
        with contextlib.closing(sqlite3.connect(shop_path, timeout=WAIT_S)) as db, shop.transaction(db) as tx:
            for each in "012":
                order.start(tx, each, id=each)
        serve("a")
        wait_for("the first steps", lambda: len(calls) == 3, WAIT_S)
        restore(cluster, tmp_path / "backups")
        serve("b")
        wait_for("the ends", lambda: ask(shop_path, "SELECT state FROM tallymq_saga") == [("done",)] * 3, WAIT_S)
    assert sorted(topic for topic, _ in calls) == [*"aaabbb"]


@pytest.mark.soak
def test_a_sender_whose_database_was_restored_too_sends_the_rows_of_its_backup(cluster, db, copies, tmp_path, bank):
    applied = []
    with Tally(cluster.url, service="reader", database=f"sqlite:///{bank('reader')}") as reader:
        reader.consumer("transfers")(lambda message, _db: applied.append(message.json()))
        with sender(cluster, db) as tally:
            send(tally, db, [0])
            tally.admin.create_backup(tmp_path / "backups")
            send(tally, db, [1, 2])
            dump = copies.dump(db)
            send(tally, db, ["forgotten"])
        restore(cluster, tmp_path / "backups")
        reader.start()
        restored = copies.restore(dump)
        with sender(cluster, restored) as tally:
            send(tally, restored, [3])
            wait_for_resend(restored, "tests", 1)
        wait_for("the last message", lambda: 3 in applied, WAIT_S)
    assert applied == [0, 1, 2, 3]


@pytest.mark.parametrize("is_pruned", [False, True])
def test_an_inbox_applies_a_resent_row_once_even_if_it_was_pruned(memory_broker, db, is_pruned):
    found = []
    with sender(memory_broker, db, service="bank") as tally:
        tally.consumer("transfers")(lambda message, _db: found.append(message.json()))
        tally.start()
        send(tally, db, [1])
        memory_broker.wait_until_idle(WAIT_S)
        if is_pruned:
            age(db)
            queue = memory_broker.messages("transfers")[0].queue
            db.do("DELETE FROM tallymq_inbox")
            db.do(f"INSERT INTO tallymq_pruned VALUES ('bank', 'transfers', {queue}, {now_ms() - HOUR_MS // 2}, 0)")
        put_all_back(db.run, "bank")
        wait_for("the copy", lambda: len(memory_broker.messages("transfers")) == 2, WAIT_S)
        memory_broker.wait_until_idle(WAIT_S)
        reasons = [each.reason.partition(":")[0] for each in tally.admin.list_dead_letters("bank", "transfers")]
    assert found == [1]
    assert reasons == [INBOX_PRUNED] * is_pruned

"""The receiving bank's PostgreSQL is restored from an older copy while transfers run, and the books are made whole."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tallymq import Tally
from tallymq.databases import schema
from tests.support.sdk import adapters
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_postgres]


def test_every_transfer_is_credited_once_after_a_restore_and_a_repair_under_load(cluster, topic, path):
    sender, stop = adapters.sqlite_bank(path), threading.Event()
    sender.connect().execute("CREATE TABLE transfer (id INTEGER)").connection.close()
    with Postgres() as server, ThreadPoolExecutor(1) as pool:
        receiver = adapters.postgres_bank(server)
        receiver.prepare()
        with server.connect() as connection:
            connection.execute("CREATE TABLE credit (id INTEGER, message_id TEXT)")
        with Tally(cluster.url, group="bank-a", checker=f"sqlite:///{path}", inbox=server.url) as tally:

            @tally.consumer(topic, group="bank-b", concurrency=2)
            def credit(message, db):
                db.execute("INSERT INTO credit VALUES (%s, %s)", [message.json(), message.id])

            def transfer():
                connection = sender.connect()
                for number in itertools.takewhile(lambda _: not stop.wait(0.01), itertools.count()):
                    with tally.transaction(connection) as tx:
                        connection.execute("INSERT INTO transfer VALUES (?)", [number])
                        tx.publish(topic, number, key=str(number))
                connection.close()

            def credited():
                return {each for (each,) in receiver.ask("SELECT message_id FROM credit")}

            def reconcile(**options):
                return tally.admin.reconcile("bank-b", topic, inbox=server.url, **options)

            tally.start()
            running = pool.submit(transfer)
            try:
                wait_for("some transfers", lambda: len(credited()) >= 20)
                place = ["-h", "127.0.0.1", "-p", str(server.port), "-U", "bank", "-D", str(server.folder / "copy")]
                server.run([server.program("pg_basebackup"), *place, "--checkpoint=fast", "--no-sync"])
                copied = credited()
                wait_for("transfers after the copy", lambda: len(credited()) >= len(copied) + 30)
                assert reconcile(sent_query="SELECT id FROM transfer", sent_from=sender.connect).is_consistent
                before = credited()
                server.kill()
                (server.folder / "data").rename(server.folder / "lost")
                (server.folder / "copy").rename(server.folder / "data")
                server.start()
                server.wait_ready()
                wait_for("transfers after the restore", lambda: credited() - before)
                lost = {each.message_id for each in reconcile().differences}
                assert (len(lost & before) >= 20, lost & credited()) == (True, set())
                assert reconcile(repair=True).repaired >= len(lost)
                assert reconcile(repair=True).lost == 0
            finally:
                stop.set()
            running.result()
            sent = sorted(sender.ask("SELECT id FROM transfer"))
            wait_for("all transfers", lambda: len(credited()) == len(sent))
            assert sorted(receiver.ask("SELECT id FROM credit")) == sent
            assert reconcile(sent_query="SELECT id FROM transfer", sent_from=sender.connect).is_consistent


def test_rows_are_found_by_their_keys_in_a_restored_table_that_has_no_statistics():
    with Postgres() as server:
        adapters.postgres_bank(server).prepare()
        with server.connect() as connection:
            connection.execute("ALTER TABLE tallymq_inbox SET (autovacuum_enabled = false)")
            rows = "SELECT 'g', lpad(n::text, 32, '0'), 't', 0, n, 1 FROM generate_series(1, 60000) AS n"
            connection.execute(f"INSERT INTO tallymq_inbox {rows}")
            ids = [f"{number:032}" for number in range(schema.IDS_MAX)]
            sql, values = schema.look_up_inbox("postgresql", "g", ids)
            sql = sql.replace("?", "%s")
            assert {found for (found,) in connection.execute(sql, values)} == set(ids[1:])
            plan = [line for (line,) in connection.execute(f"EXPLAIN {sql}", values)]
    assert any("Index Cond" in line and "message_id" in line for line in plan), plan

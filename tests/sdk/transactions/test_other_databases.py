"""Only a transaction's own database, or its successor, rolls it back. A transaction elsewhere cannot commit."""

import contextlib
import re
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import psycopg
import pytest
import sqlalchemy.orm

from tallymq import ConfigurationError, Tally, Unavailable
from tallymq._base.records import outgoing
from tallymq._db import lineage, steps, tables
from tallymq._db.adapter import adapter_of
from tallymq._db.identity import Moved, identify, leads_to, only_in
from tallymq._outbox import rows as outbox
from tallymq._runtime import sending
from tallymq._transactions import home
from tallymq.cli.exits import Exit
from tallymq.doctor import examine
from tallymq.proto import admin_pb2
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import SUBTRACT
from tests.support.sdk.checks import ROLLED_BACK, SERVERS, decision_by, leave_in_doubt, run, sql
from tests.support.sdk.transactions import received, transactions, wait_decided
from tests.support.servers import PgBouncer, Postgres
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

COMMITTED = admin_pb2.TRANSACTION_STATE_COMMITTED
ELSEWHERE = r"another database or schema than database= \(or checker=\)"
on_postgres = pytest.mark.parametrize("books", SERVERS[:1], indirect=True)


@pytest.fixture(params=SERVERS)
def books(request):
    made = getattr(adapters, f"{request.param}_bank")(request.getfixturevalue(request.param))
    made.prepare()
    return made


def stored(cluster, topic):
    with Tally(cluster.url) as tally:
        return tally.admin.describe_topic(topic).messages


def transfer(tally, books, topic, first=SUBTRACT):
    with contextlib.closing(books.connect()) as db, tally.transaction(db) as tx:
        db.cursor().execute(first)
        tx.publish(topic, b"")


def copy_stays_out(cluster, topic, original, copy):
    with Tally(cluster.url, group=topic, checker=copy.url()) as staging:
        staging.start()
        leave_in_doubt(cluster, topic, original, commits=True)
        wait_for("a check of the copy", lambda: run(copy, lineage.foreign_ages_ms(copy.dialect)))
        assert decision_by(cluster, topic, original) == COMMITTED
    assert copy.ask("SELECT * FROM tallymq_txn") == []
    assert "group" in {each.check for each in examine(copy.url(), group=topic)}


class Standby(Postgres):
    def __init__(self, primary):
        super().__init__()
        self._primary = primary

    def set_up(self):
        options = ["-d", self._primary.url, "-D", "data", "-R", "-c", "fast", "--no-sync"]
        self.run([self.program("pg_basebackup"), *options])

    def promote(self):
        self.run([self.program("pg_ctl"), "-D", "data", "-w", "promote"])
        return adapters.postgres_bank(self)


def test_a_copy_of_a_file_does_not_roll_back_the_originals_commit(cluster, topic, path, tmp_path):
    copy = shutil.copy(path, tmp_path / "copy.db")
    copy_stays_out(cluster, topic, adapters.sqlite_bank(path), adapters.sqlite_bank(copy))


def test_a_renamed_file_decides_after_the_command_that_doctor_and_the_log_name(cluster, topic, path, bare_cli, caplog):
    leave_in_doubt(cluster, topic, adapters.sqlite_bank(path), commits=False)
    url = adapters.sqlite_bank(shutil.move(path, f"{path}.renamed")).url()
    with Tally(cluster.url, group=topic, checker=url) as tally:
        tally.start()
        (command,) = wait_for("the finding", lambda: re.findall(r"transaction adopt \w+", str(examine(url))))
        assert command in caplog.text
        assert bare_cli("transaction", "adopt", "1" * 32, url, "--yes").code == Exit.USAGE
        assert bare_cli(*command.split(), url).code == Exit.USAGE
        assert bare_cli(*command.split(), url, "--yes").code == Exit.OK
        assert wait_decided(cluster, topic).state == ROLLED_BACK
    assert "group" not in {each.check for each in examine(url)}


def test_doctor_names_every_other_database(cluster, topic, bank, path, monkeypatch):
    monkeypatch.setattr("tallymq._transactions.stamps.REPORT_S", 3_600)
    for name in ("first", "second"):
        leave_in_doubt(cluster, topic, adapters.sqlite_bank(bank(name)), commits=False)
    url = adapters.sqlite_bank(path).url()
    with Tally(cluster.url, group=topic, checker=url) as tally:
        tally.start()
        wait_for("both findings", lambda: str(examine(url)).count("transaction adopt") == 2)


def test_an_adoption_covers_one_database_and_only_its_earlier_transactions(books):
    dialect, now_ms = books.dialect, steps.now_ms()
    gone, alive = (run(books, identify(dialect)).stamp._replace(database=each) for each in (1, 2))
    for stamp in (gone, alive):
        run(books, lineage.note_foreign(dialect, "g", stamp))
    assert [run(books, lineage.adopt(dialect, gone.text)) for _ in range(2)] == [True, True]
    assert list(run(books, lineage.foreign_ages_ms(dialect, "g"))) == [alive.text]
    asked = [(gone, now_ms), (gone, now_ms + 3_600_000), (alive, now_ms)]
    assert [run(books, lineage.holds(dialect, *each)) for each in asked] == [True, False, False]


def test_while_the_checker_fails_rows_enter_only_an_outbox_that_a_relay_has_used(cluster, topic, books):
    def refuse():
        raise ConnectionRefusedError

    with Tally(cluster.url, group=topic, checker=refuse, mode="outbox") as astray:
        with pytest.raises(Unavailable, match="no outbox shipper of group"):
            transfer(astray, books, topic)
        with Tally(cluster.url, group=topic, checker=books.url(), mode="outbox") as relaying:
            transfer(relaying, books, topic)
            received(cluster, topic, 1)
        transfer(astray, books, topic)
    assert books.balance() == 800


@on_postgres
def test_a_promoted_replica_decides_only_what_came_before_its_promotion(cluster, topic, books, postgres):
    leave_in_doubt(cluster, topic, books, commits=False)
    with Standby(postgres) as standby:
        assert "primary" in {each.check for each in examine(standby.url)}
        promoted = standby.promote()
        assert decision_by(cluster, topic, promoted) == ROLLED_BACK
        run(promoted, sql("DELETE FROM tallymq_txn"))
        cluster.create_topic(later := topic + "-later")
        copy_stays_out(cluster, later, books, promoted)
        with Tally(cluster.url, group=topic, checker=promoted.url()) as tally:
            tally.start()
            with pytest.raises(ConfigurationError, match="on another server"):
                transfer(tally, books, topic)


def test_a_successor_has_the_old_servers_heartbeats_and_came_after_the_transaction(books):
    own = run(books, lineage.heartbeat(books.dialect)).stamp
    ((first_ms,),) = books.ask("SELECT token FROM tallymq_relay WHERE owner = 'server'")
    last_ms, old, renamed = first_ms - 10_000, own._replace(server=1), own._replace(database=1)
    stale, stale_ms = own._replace(server=2), last_ms - lineage.GAP_MS_MAX
    for stamp, time_ms in ((old, last_ms), (renamed, last_ms), (stale, stale_ms)):
        run(books, sql(f"INSERT INTO tallymq_relay VALUES ('{lineage._row_of(stamp)}', 'server', 0, {time_ms})"))
    stamps = (own, old, renamed, stale, own._replace(server=3))
    for prepared_ms, held in ((first_ms - 1, [own, old]), (first_ms + 1, [own])):
        assert [each for each in stamps if run(books, lineage.holds(books.dialect, each, prepared_ms))] == held


def test_a_copy_that_keeps_receiving_the_originals_heartbeats_is_no_successor(books):
    own = run(books, lineage.heartbeat(books.dialect)).stamp
    ((first_ms,),) = books.ask("SELECT token FROM tallymq_relay WHERE owner = 'server'")
    older, younger = own._replace(server=1), own._replace(server=2)
    for stamp, since_ms in ((older, 0), (younger, first_ms + 1)):
        row = f"'{lineage._row_of(stamp)}', 'server', {since_ms}, {first_ms + 60_000}"
        run(books, sql(f"INSERT INTO tallymq_relay VALUES ({row})"))
    held = [each for each in (older, younger) if run(books, lineage.holds(books.dialect, each, first_ms + 61_000))]
    assert held == []


@on_postgres
def test_no_row_enters_a_tenants_outbox_before_the_checker_has_answered(cluster, topic, books):
    run(books, sql("CREATE SCHEMA early", "CREATE TABLE early.tallymq_outbox (LIKE tallymq_outbox INCLUDING ALL)"))
    absent = books.url() + "_absent"
    try:
        with Tally(cluster.url, group=topic, checker=absent, mode="outbox") as tally:
            with pytest.raises(Unavailable, match="Several schemas") as raised:
                transfer(tally, books, topic, "SET LOCAL search_path = early, public")
            assert (raised.value.definite, books.ask("SELECT 1 FROM early.tallymq_outbox")) == (True, [])
    finally:
        run(books, sql("DROP SCHEMA early CASCADE"))


@on_postgres
def test_a_locked_table_of_key_locks_does_not_use_up_the_timeout_of_a_start(memory_broker, books, monkeypatch):
    monkeypatch.setattr(tables.probe, "__defaults__", (None,))
    with Tally(memory_broker.url, inbox=books.url(), timeout_s=2) as tally, psycopg.connect(books.url()) as other:
        other.execute("LOCK tallymq_turn")
        tally.admin.create_topic("ordered", order="key")
        tally.consumer("ordered", group="g")(lambda _message, db: db.execute(SUBTRACT))
        tally.start()
        other.rollback()
        tally.publish("ordered", b"", key="k")
        wait_for("the debit", lambda: books.balance() == 900)


@pytest.mark.parametrize("count", [1, 3])
def test_the_insert_itself_tests_the_database(books, count):
    own = run(books, identify(books.dialect))
    messages = [outgoing("t", bytes([255, number])) for number in range(count)]
    with pytest.raises(Moved):
        run(books, only_in(replace(own, key="other"), outbox.defer("bank", messages)))
    run(books, only_in(own, outbox.defer("bank", messages)))
    assert books.ask("SELECT record FROM tallymq_outbox ORDER BY row_id") == [(each.record,) for each in messages]
    inserting = only_in(own, outbox.defer("bank", messages))
    next(inserting)
    with pytest.raises(StopIteration):
        inserting.send(steps.Rows(count))


@pytest.mark.parametrize("mode", ["half", "outbox"])
def test_a_block_in_a_tenants_tables_is_refused(cluster, topic, books, mode):
    like = "CREATE TABLE IF NOT EXISTS acme.{0} (LIKE {0})"
    run(books, sql("CREATE SCHEMA IF NOT EXISTS acme", *map(like.format, ("tallymq_txn", "tallymq_outbox"))))
    switch = "USE acme" if books.dialect == "mysql" else "SET LOCAL search_path = acme, public"
    with Tally(cluster.url, group=topic, checker=books.url(), mode=mode) as tally:
        tally.start()
        with pytest.raises(ConfigurationError, match=ELSEWHERE):
            transfer(tally, books, topic, switch)
        assert books.ask("SELECT txn_id FROM acme.tallymq_txn UNION SELECT txn_id FROM acme.tallymq_outbox") == []
        run(books, sql("DROP TABLE acme.tallymq_txn, acme.tallymq_outbox"))
        transfer(tally, books, topic, SUBTRACT if books.dialect == "mysql" else switch)
    assert stored(cluster, topic) == 1


@pytest.fixture(scope="module")
def transfers(cluster):
    cluster.create_topic("transfers")


@pytest.fixture
def trusted_identity(monkeypatch):
    monkeypatch.setattr(sending, "IDENTITY_AGE_S_MAX", 3_600)


@pytest.mark.sample(3)
@pytest.mark.usefixtures("transfers", "trusted_identity")
async def test_every_driver_follows_a_new_server_and_refuses_another_database(kit, cluster, path):
    async with Running(kit.client(cluster.url, group="drivers", checker=kit.where), kit) as tally:
        await kit.transfer(tally)
        known = tally._expected.identity
        tally._expected.identity = replace(known, server="gone", key=known.key and "gone")
        await kit.transfer(tally)
        assert tally._expected.identity == known
        async with kit.open() as db:
            work = tally._transactions.new(adapter_of(db), db)
            inserts = only_in(known, outbox.defer("nobody", [outgoing("t", b"\xff")] * 2))
            async with adapters.entered(tally.transaction(db)):
                assert not known.key or await adapters.done(tally._drive(work.execute(leads_to(known))))
                await adapters.done(tally._drive(work.execute(inserts)))
    async with Running(kit.client(cluster.url, group="astray", checker=f"sqlite:///{path}"), kit) as tally:
        with pytest.raises(ConfigurationError, match=ELSEWHERE):
            await kit.transfer(tally)
    assert (kit.bank.balance(), len(kit.bank.ask("SELECT row_id FROM tallymq_outbox"))) == (800, 2)


@on_postgres
def test_a_sessions_quoting_does_not_change_its_database(cluster, topic, books, monkeypatch):
    monkeypatch.setattr(sending, "IDENTITY_AGE_S_MAX", 0)
    with Tally(cluster.url, group=topic, checker=books.url()) as tally:
        transfer(tally, books, topic)
        transfer(tally, books, topic, "SET LOCAL quote_all_identifiers = on")
    assert stored(cluster, topic) == 2


@on_postgres
def test_a_block_in_pipeline_mode_commits(cluster, topic, books):
    with (
        Tally(cluster.url, group=topic, checker=books.url()) as tally,
        psycopg.connect(books.url()) as db,
        db.pipeline(),
        tally.transaction(db) as tx,
    ):
        tx.publish(topic, b"")
    assert wait_decided(cluster, topic).state == COMMITTED


@on_postgres
def test_an_idle_sender_that_dies_after_a_restart_leaves_nothing_in_doubt(cluster, topic, books, postgres):
    with Tally(cluster.url, group=topic, checker=books.url()) as tally:
        cluster.create_topic(earlier := topic + "-earlier")
        transfer(tally, books, earlier)
        tally._expected.confirmed_at -= 1
        postgres.kill()
        postgres.wait_ready()
        run(books, lineage.heartbeat(books.dialect))
        with contextlib.closing(books.connect()) as db:
            work = tally._transactions.new(adapter_of(db), db)
            work.outgoing.append(outgoing(topic, b""))
            tally._drive(sending._prepare(work, tally._drive(sending._presumed_database(work))))
    assert decision_by(cluster, topic, books) == ROLLED_BACK


@on_postgres
@pytest.mark.usefixtures("trusted_identity")
def test_senders_and_relays_go_on_after_a_restart(cluster, topic, books, postgres):
    with (
        Tally(cluster.url, group=topic, checker=books.url()) as half,
        Tally(cluster.url, group=topic, checker=books.url(), mode="outbox") as relaying,
    ):
        transfer(half, books, topic)
        transfer(relaying, books, topic)
        received(cluster, topic, 2)
        old, half._expected.confirmed_at = half._expected.identity.stamp, time.monotonic()
        postgres.kill()
        postgres.wait_ready()
        transfer(half, books, topic)
        transfer(relaying, books, topic)
        received(cluster, topic, 2)
        ownership = half._host.runtime()._sessions._checks._ownership
        assert half._host.run(lambda _runtime: ownership.decidable(old, steps.now_ms(), ["late"])) == ["late"]
    assert sorted(each.state for each in transactions(cluster, topic)) == sorted([COMMITTED] * 2 + [ROLLED_BACK])
    assert stored(cluster, topic) == 4


@on_postgres
def test_markers_alone_are_enough_while_the_server_stays(cluster, topic, books):
    run(books, sql("DROP TABLE tallymq_relay, tallymq_outbox"))
    leave_in_doubt(cluster, topic, books, commits=False)
    assert decision_by(cluster, topic, books) == ROLLED_BACK


@on_postgres
@pytest.mark.needs_pgbouncer
def test_twelve_fresh_workers_share_one_pooled_connection(cluster, topic, books, postgres, monkeypatch):
    monkeypatch.setattr(home, "WAIT_S_MAX", 0.2)
    together = threading.Barrier(12, timeout=60)

    def serve(number):
        mode, sessions = ("half", "outbox")[number % 2], sqlalchemy.orm.sessionmaker(engine)
        with Tally(cluster.url, group=topic, checker=pooled.url(), mode=mode) as tally:
            together.wait()
            if number % 3:
                return transfer(tally, pooled, topic)
            tally.bind(sessions)
            with sessions.begin() as session:
                session.execute(sqlalchemy.text(SUBTRACT))
                return tally.publish(session, topic, b"")

    with ThreadPoolExecutor(12) as workers, PgBouncer(postgres) as bouncer:
        pooled = adapters.Bank("postgresql", lambda: psycopg.connect(pooled.url()), port=bouncer.port)
        engine = sqlalchemy.create_engine(pooled.url("psycopg"), poolclass=sqlalchemy.NullPool)
        list(workers.map(serve, range(12), timeout=60))
    assert (books.balance(), len(received(cluster, topic, 12))) == (-200, 12)

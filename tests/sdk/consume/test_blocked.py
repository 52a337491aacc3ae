"""A message whose rows another session holds goes back without using an attempt, and health names that session."""

import contextlib
import math
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace

import psycopg
import pytest
from sqlalchemy import create_engine

from tallymq import Retry, Step, Tally
from tallymq._base import flows
from tallymq._consume import blocked
from tallymq._consume.buffer import Buffer
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.sources import source_of
from tallymq._db.steps import Statement, now_ms
from tallymq._inbox import bound
from tallymq._inbox.bound import Blocked, Bound, Wait
from tallymq._inbox.inbox import Inbox
from tallymq._inbox.keepalive import Keepalive
from tallymq._inbox.rows import InboxRows
from tallymq._inbox.sql import key_locks
from tallymq.sagas import command_of
from tallymq.sagas.client import lock_rows
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import ADD, delivered, done, on_cursor
from tests.support.sdk.driver_params import ALL_ADAPTERS, SQLITE_ADAPTERS, kit_fixture
from tests.support.servers import MySql, PgBouncer
from tests.support.waiting import DEADLINE_S, until, wait_for

OPTIONS = {"group": "bank", "concurrency": 1, "retry": Retry(1)}
SESSION_ID = {"postgresql": "SELECT pg_backend_pid()", "mysql": "SELECT CONNECTION_ID()"}
LOCK_TIMEOUT = {"postgresql": "SHOW lock_timeout", "mysql": "SELECT @@innodb_lock_wait_timeout"}

kit = kit_fixture([each for each in ALL_ADAPTERS if each.values[0] not in SQLITE_ADAPTERS])


@pytest.fixture(
    params=[
        pytest.param("psycopg", marks=pytest.mark.needs_postgres),
        pytest.param("pymysql", marks=pytest.mark.needs_mariadb),
        pytest.param("MySQL", marks=[pytest.mark.needs_mysql, pytest.mark.soak]),
    ]
)
def server_bank(request, tmp_path):
    if request.param != "MySQL":
        yield adapters.bank_of(request, tmp_path, request.param)
        return
    with MySql() as server:
        made = adapters.mariadb_bank(server)
        made.prepare()
        yield made


@pytest.fixture
def postgres_bank(request, tmp_path):
    return adapters.bank_of(request, tmp_path, "psycopg")


@pytest.fixture
def hurried(monkeypatch):
    """Shorten the waits, and report a block at its second try."""
    monkeypatch.setattr(blocked, "LONG", Wait(postgresql_ms=200, mariadb_s=1, mysql_s=1))
    monkeypatch.setattr(blocked, "DELAY_S_MAX", 0.05)
    monkeypatch.setattr(blocked, "REPORT_S", 0.01)
    monkeypatch.setattr(blocked, "LOOK_UP_AFTER_S", 0)
    monkeypatch.setattr(blocked, "LOOK_UP_INTERVAL_S", 0)


def value_of(connection, sql):
    cursor = connection.cursor()
    cursor.execute(sql)
    return cursor.fetchone()[0]


@contextlib.contextmanager
def holding(bank, steps):
    """Keep a transaction open that has run these steps. Give its session's id."""
    with contextlib.closing(bank.connect()) as holder:
        drive(adapter_of(holder), holder, steps)
        yield value_of(holder, SESSION_ID[bank.dialect])


def inbox_rows(bank, messages):
    return InboxRows("bank").insert(bank.dialect, [(each.inbox_id, each) for each in messages])


async def send(tally, place, amounts):
    """Publish each amount under a key of its own, and return the messages."""
    place.create_topic("transfers", order="key")
    for amount in amounts:
        await done(tally.publish("transfers", amount, key=str(amount)))
    return sorted(place.messages("transfers"), key=lambda message: message.json())


@pytest.mark.parametrize(
    ("count", "blocked_s", "delay_s"),
    [
        pytest.param(12, 2, 1, id="the first try"),
        pytest.param(300, 6, 2, id="a short lock on many keys"),
        pytest.param(12, 21, 7, id="a longer lock"),
        pytest.param(2, 3_600, 8, id="a lost worker with two messages"),
        pytest.param(300, 3_600, 30, id="a lost worker with hundreds"),
    ],
)
def test_a_blocked_message_waits_for_a_third_of_its_block(monkeypatch, count, blocked_s, delay_s):
    clock = SimpleNamespace(now=0)
    monkeypatch.setattr(blocked, "monotonic", lambda: clock.now)
    messages = blocked.BlockedMessages(SimpleNamespace(source=object(), topic="transfers", group="bank"))

    def block(number):
        work = SimpleNamespace(message=SimpleNamespace(id=str(number), attempt=1), suspect=False)
        clock.now = 0
        with messages.trying(Bound(), [work]):
            clock.now = blocked_s
            raise Blocked("postgresql")

    for number in range(count):
        with pytest.raises(Blocked) as raised:
            block(number)
    assert raised.value.delay_s == delay_s


@pytest.mark.sample(2)
@pytest.mark.parametrize("batch", [0, 10])
@pytest.mark.usefixtures("hurried")
async def test_other_keys_go_on_and_the_blocked_message_keeps_its_only_attempt(kit, memory_broker, batch):
    tally = kit.client(memory_broker.url, inbox=kit.sessions or kit.where)
    options = OPTIONS | ({"batch": batch} if batch else {})
    tally.consumer("transfers", **options)(kit.handler(lambda _messages: None, batch=bool(batch)))
    first, *_others = await send(tally, memory_broker, [1, 10, 100])
    await done(tally.publish("transfers", 1_000, key="1"))
    with contextlib.ExitStack() as hold:
        hold.enter_context(holding(kit.bank, inbox_rows(kit.bank, [first])))
        async with Running(tally, kit):
            await until(lambda: tally.health().background_problems and kit.bank.balance() == 1_110)
            assert tally.health().is_ready
            hold.close()
            await until(lambda: kit.bank.balance() == 2_111)
            await until(lambda: not tally.health().problems)


@pytest.mark.usefixtures("hurried")
async def test_health_and_the_log_say_how_to_end_the_holder_of_a_key(server_bank, memory_broker, caplog, monkeypatch):
    bank = server_bank
    monkeypatch.setattr(blocked, "LONG", bound.LONG)
    with Tally(memory_broker.url, inbox=bank.url()) as tally:
        tally.consumer("transfers", **OPTIONS)(lambda _message, db: on_cursor(db, ADD + "1"))
        (message,) = await send(tally, memory_broker, [1])
        key = key_locks.FencingToken(message.queue, message.key_hash, 1)
        with (
            holding(bank, key_locks.take(bank.dialect, "bank", "transfers", [key])) as session,
            holding(bank, inbox_rows(bank, [delivered(2, token=1)])) as bystander,
        ):
            ending = "KILL {}" if bank.dialect == "mysql" else "SELECT pg_terminate_backend({})"
            tally.start()
            wait_for("the warning", lambda: ending.format(session) in caplog.text)
            (problem,) = tally.health().background_problems
            assert problem.endswith(ending.format(session))
            assert f"session {bystander} " not in problem
            bank.ask(ending.format(session))
            wait_for("the credit", lambda: bank.balance() == 1_001)


@pytest.mark.needs_mariadb
@pytest.mark.usefixtures("hurried")
async def test_without_the_grant_to_see_the_holder_health_has_the_administrators_query(mariadb, memory_broker):
    bank = adapters.mariadb_bank(mariadb)
    bank.prepare()
    bank.ask("CREATE USER IF NOT EXISTS teller@'127.0.0.1'")
    bank.ask("GRANT SELECT, INSERT, UPDATE, DELETE ON bank.* TO teller@'127.0.0.1'")
    with Tally(memory_broker.url, inbox=bank.url().replace("root@", "teller@")) as tally:
        tally.consumer("transfers", **OPTIONS)(lambda _message, _db: None)
        with holding(bank, inbox_rows(bank, await send(tally, memory_broker, [1]))) as session:
            tally.start()
            (problem,) = wait_for("the problem", lambda: tally.health().background_problems)
            query = problem.partition("an administrator runs: ")[2].partition(", and ends it")[0]
            wait_for("the holder", lambda: session in [row[0] for row in bank.ask(query)], pause_s=0.2)


@pytest.mark.needs_postgres
async def test_only_the_first_of_many_blocked_messages_gets_the_long_wait(postgres_bank, memory_broker, monkeypatch):
    waits = []
    run = Bound.run
    monkeypatch.setattr(Bound, "run", lambda own, *given, **named: waits.append(own.wait) or run(own, *given, **named))
    with Tally(memory_broker.url, inbox=postgres_bank.url()) as tally:
        tally.consumer("transfers", **OPTIONS)(lambda _message, _db: None)
        with holding(postgres_bank, inbox_rows(postgres_bank, await send(tally, memory_broker, range(5)))):
            tally.start()
            wait_for("a try of each message", lambda: len(waits) >= 5)
    assert waits[:5] == [bound.LONG, *[bound.SHORT] * 4]


@pytest.mark.needs_postgres
@pytest.mark.usefixtures("hurried")
async def test_a_lost_batch_is_reported_at_once_and_begins_few_attempts(postgres_bank, memory_broker, monkeypatch):
    monkeypatch.setattr(blocked, "REPORT_S", math.inf)
    begun = []
    extend = Buffer.extend

    def note_attempts(buffer, shard, works, *, begin_attempt=False):
        begun.extend(work.message.json() for work in works if begin_attempt)
        return extend(buffer, shard, works, begin_attempt=begin_attempt)

    monkeypatch.setattr(Buffer, "extend", note_attempts)
    with Tally(memory_broker.url) as lost:
        *held, _free = await send(lost, memory_broker, [*range(1, 10), 100])
        # A message that nothing refers to would fail before its lease ends.
        leased = list(lost.receive("transfers", group="bank", limit=10))
        memory_broker.advance(31)
        assert len(leased) == 10
    with Tally(memory_broker.url, inbox=postgres_bank.url()) as tally:
        tally.consumer("transfers", **OPTIONS)(lambda message, db: on_cursor(db, ADD + message.text()))
        with holding(postgres_bank, inbox_rows(postgres_bank, held)):
            tally.start()
            wait_for("the report", lambda: "has 9 blocked messages" in " ".join(tally.health().background_problems))
            wait_for("the free message", lambda: postgres_bank.balance() == 1_100)
        wait_for("the other messages", lambda: postgres_bank.balance() == 1_145)
    assert 100 in begun
    # The others are the first suspect, and the one after the free message.
    assert len(begun) <= 3


@pytest.mark.parametrize(
    "messages", [[delivered(1, token=0)], [delivered(1, 1)], [delivered(1, 1), delivered(2, 2, 8)]]
)
def test_the_handler_and_the_connection_keep_their_lock_timeout(server_bank, messages):
    bank = server_bank
    limit = Bound()
    limit.wait = bound.SHORT
    limit.is_wary = True
    seen = []
    with contextlib.closing(bank.connect()) as db:
        # Long enough that only the bound can end the wait.
        on_cursor(db, "SET innodb_lock_wait_timeout = 4700" if bank.dialect == "mysql" else "SET lock_timeout = '2h'")
        before = value_of(db, LOCK_TIMEOUT[bank.dialect])
        db.commit()
        source = source_of(lambda: db)
        source.give_back = lambda _adapter, _db: None
        inbox = Inbox(source, "bank", "transfers", bound=limit)
        with holding(bank, inbox_rows(bank, messages[-1:])), pytest.raises(Blocked):
            inbox.handle(messages, seen.append)
        limit.wait = Wait(postgresql_ms=40_000, mariadb_s=40, mysql_s=40)
        inbox.handle(messages, lambda db: seen.append(value_of(db, LOCK_TIMEOUT[bank.dialect])))
    assert seen == [before]


@pytest.mark.parametrize("held", ["an inbox row", "a key"])
def test_a_short_wait_keeps_its_connection_and_on_mysql_waits_for_no_lock(server_bank, held, request):
    bank = server_bank
    limit = Bound()
    limit.wait = bound.SHORT
    limit.is_wary = True
    *free, last = batch = [delivered(number, number, number) for number in range(1, 501)]
    key = key_locks.FencingToken(last.queue, last.key_hash, 1)
    steps = key_locks.take(bank.dialect, "bank", "transfers", [key]) if held == "a key" else inbox_rows(bank, [last])
    connections = []

    def insert_from_another_session(_db):
        """It would wait if a probe had left a gap locked."""
        with holding(bank, inbox_rows(bank, free[1:2])):
            pass

    source = source_of(lambda: connections.append(bank.connect()) or connections[-1])
    with contextlib.closing(Inbox(source, "bank", "transfers", bound=limit)) as inbox, holding(bank, steps):
        for messages in (batch, [last]):
            with pytest.raises(Blocked):
                inbox.handle(messages, lambda _db: None)
        assert inbox.handle(free[:1], insert_from_another_session)
    assert len(connections) == 1
    if request.node.get_closest_marker("needs_mysql"):
        assert bank.ask("SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_waits'") == [("Innodb_row_lock_waits", "0")]


@pytest.mark.needs_mariadb
@pytest.mark.parametrize("has_orm", [False, True])
def test_a_deadlock_on_a_sagas_row_leaves_mysqls_lock_timeout_as_it_was(mariadb, monkeypatch, has_orm):
    # MariaDB stands in for MySQL, on which the limit is the session's.
    monkeypatch.setattr(bound, "IS_MARIADB", Statement("SELECT 0"))
    bank = adapters.mariadb_bank(mariadb)
    bank.prepare()
    engine = create_engine(bank.url("pymysql"))
    seen = []

    def deadlock(_dialect):
        yield Statement("SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213")

    def handler(db):
        seen.append(adapter_of(db).execute(db, Statement(LOCK_TIMEOUT["mysql"])).rows[0][0])
        if len(seen) == 1:
            flows.run(lock_rows(db, deadlock, is_wary=True))

    with contextlib.closing(Inbox(source_of(engine if has_orm else bank.url()), "bank", "transfers")) as inbox:
        inbox.handle([delivered(1, token=0)], handler)
    engine.dispose()
    assert seen[1] == seen[0]


@pytest.mark.needs_postgres
@pytest.mark.parametrize("setting", ["lock_timeout", "statement_timeout"])
def test_a_stricter_limit_of_the_server_stays_and_means_blocked(postgres_bank, setting):
    limit = Bound()
    limit.wait = Wait(postgresql_ms=3_600_000, mariadb_s=0, mysql_s=0)
    message = delivered(1, token=1)
    source = source_of(lambda: psycopg.connect(postgres_bank.url(), options=f"-c {setting}=50"))
    with holding(postgres_bank, inbox_rows(postgres_bank, [message])), pytest.raises(Blocked):
        Inbox(source, "bank", "transfers", bound=limit).handle([message], lambda _db: None)


@pytest.mark.needs_postgres
def test_the_watermark_is_bounded_at_serializable(postgres_bank):
    limit = Bound()
    limit.wait = bound.SHORT
    source = source_of(postgres_bank.url() + "?options=-c%20default_transaction_isolation%3Dserializable")
    with postgres_bank.connect() as holder:
        holder.execute("INSERT INTO tallymq_turn VALUES ('bank', 'transfers', 'queue 1', 1, 0, 0)")
        with pytest.raises(Blocked):
            Inbox(source, "bank", "transfers", bound=limit).handle([delivered(1, token=1)], lambda _db: None)


def test_the_cleanup_of_idle_keys_is_bounded(server_bank):
    """A lost worker's change of a key is not committed, so the cleanup still takes that key for idle."""
    bank = server_bank
    limit = Bound()
    limit.wait = bound.SHORT

    def take(token):
        return key_locks.take(bank.dialect, "bank", "transfers", [key_locks.FencingToken(0, 7, token)])

    with contextlib.closing(bank.connect()) as db:
        drive(adapter_of(db), db, take(1))
        db.commit()
        cleanup = key_locks.clean(bank.dialect, "bank", "transfers", "", now_ms() + 3_600_000)
        with ThreadPoolExecutor(1) as thread, holding(bank, take(2)):
            cleaning = thread.submit(drive, adapter_of(db), db, limit.run(bank.dialect, cleanup, is_wary=True))
            assert isinstance(cleaning.exception(DEADLINE_S), Blocked)


@pytest.mark.needs_pgbouncer
@pytest.mark.needs_postgres
def test_the_bound_holds_behind_pgbouncer_and_leaves_no_setting(postgres, postgres_bank):
    limit = Bound(Keepalive(is_on=True))
    limit.wait = bound.SHORT
    message = delivered(1, token=1)
    with PgBouncer(postgres) as bouncer:
        pooled = replace(postgres_bank, port=bouncer.port).url()
        with contextlib.closing(Inbox(source_of(pooled), "bank", "transfers", bound=limit)) as inbox:
            with holding(postgres_bank, inbox_rows(postgres_bank, [message])), pytest.raises(Blocked):
                inbox.handle([message], lambda _db: None)
            assert inbox.handle([delivered(2, token=2, key=8)], lambda _db: None)
        with psycopg.connect(pooled) as db:
            assert value_of(db, "SHOW lock_timeout") == "0"


@pytest.mark.needs_postgres
def test_a_lock_timeout_of_the_handlers_own_statement_uses_an_attempt(postgres_bank, memory_broker):
    with Tally(memory_broker.url, inbox=postgres_bank.url()) as tally, postgres_bank.connect() as holder:
        tally.consumer("transfers", **OPTIONS)(lambda _message, db: on_cursor(db, f"SET lock_timeout = 10; {ADD}1"))
        holder.execute(ADD + "1")
        tally.publish("transfers", 1)
        tally.start()
        (letter,) = wait_for("the dead letter", lambda: memory_broker.dead_letters("transfers", "bank"))
    assert "lock timeout" in letter.reason


@pytest.mark.parametrize("table", ["tallymq_barrier", "tallymq_saga"])
@pytest.mark.usefixtures("hurried")
def test_a_saga_waits_for_its_rows_without_failing(server_bank, memory_broker, table):
    bank = server_bank
    timeouts = []
    with Tally(memory_broker.url, group="bank", database=bank.url()) as tally:
        saga = tally.saga("transfer", [Step("credits", group="bank")], concurrency=1, retry=Retry(1))

        @tally.consumer("credits", **OPTIONS)
        def credit(_message, db):
            timeouts.append(value_of(db, LOCK_TIMEOUT[bank.dialect]))

        with contextlib.closing(bank.connect()) as db:
            with tally.transaction(db) as tx:
                saga.start(tx, {}, id=1)
            (message,) = wait_for("the command", lambda: memory_broker.messages("credits"))
            if table == "tallymq_saga":
                on_cursor(db, "UPDATE tallymq_saga SET changed_ms = 1")
            else:
                on_cursor(db, f"INSERT INTO tallymq_barrier (step_id, state) VALUES ('{command_of(message).step}', '')")
            tally.start()
            wait_for("the problem", lambda: tally.health().background_problems)
        wait_for("the saga's end", lambda: bank.ask("SELECT state FROM tallymq_saga") == [("done",)])
    assert [(each,) for each in timeouts] == bank.ask(LOCK_TIMEOUT[bank.dialect])


@pytest.mark.needs_postgres
@pytest.mark.usefixtures("hurried")
def test_the_wait_for_a_barrier_is_not_the_handlers_time(postgres_bank, memory_broker, monkeypatch, caplog):
    monkeypatch.setattr(blocked, "LONG", Wait(postgresql_ms=500, mariadb_s=1, mysql_s=1))
    with Tally(memory_broker.url, group="bank", database=postgres_bank.url()) as tally, postgres_bank.connect() as db:
        saga = tally.saga("transfer", [Step("credits", group="bank")])
        tally.consumer("credits", handler_timeout_s=0.1, **OPTIONS)(lambda _message, _db: None)
        with tally.transaction(db) as tx:
            saga.start(tx, {}, id=1)
        (message,) = wait_for("the command", lambda: memory_broker.messages("credits"))
        db.execute("INSERT INTO tallymq_barrier (step_id, state) VALUES (%s, '')", [command_of(message).step])
        tally.start()
        wait_for("the problem or a failure", lambda: tally.health().background_problems or "Timeout" in caplog.text)
        assert "HandlerTimeout" not in caplog.text

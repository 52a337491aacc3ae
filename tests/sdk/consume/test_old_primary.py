"""A connection that answers "read-only" is not used again, and its message keeps its attempt."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import psycopg2.pool
import psycopg_pool
import pytest
from django.db import connections

from tallymq import Retry, Tally
from tallymq._consume import inbox_outage
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.reach import Demoted, require_primary
from tallymq._db.sources import source_of
from tallymq._inbox.inbox import ReadOnlyConnection
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running, only, publish
from tests.support.sdk.adapters import ADD, done, new_sessions_read_only, postgres_bank
from tests.support.sdk.driver_params import MARIADB, MYSQL_ADAPTERS, POSTGRES, POSTGRESQL_ADAPTERS, adapter_params
from tests.support.waiting import WAIT_S, until, wait_for

OPTIONS = {"group": "bank", "concurrency": 1, "retry": Retry(1)}
AWAY = "is unreachable; messages wait"
BLOCKING_POOLS = {
    "psycopg": lambda url: psycopg_pool.ConnectionPool(url, min_size=2, open=True),
    "psycopg with close_returns": lambda url: psycopg_pool.ConnectionPool(
        url, min_size=2, open=True, close_returns=True
    ),
    "psycopg2": lambda url: psycopg2.pool.ThreadedConnectionPool(2, 2, url),
}


@pytest.fixture
def own(postgres):
    bank = postgres_bank(postgres)
    bank.prepare()
    return bank


@pytest.mark.sample(3)
@pytest.mark.parametrize("name", adapter_params(*POSTGRESQL_ADAPTERS, *MYSQL_ADAPTERS))
async def test_a_consumer_leaves_the_old_primary(request, tmp_path, memory_broker, caplog, name):
    bank = adapters.bank_of(request, tmp_path, name)
    with contextlib.ExitStack() as failover:
        failover.enter_context(new_sessions_read_only(bank))
        kit = await adapters.make(name, bank)
        tally = kit.client(memory_broker.url, inbox=kit.sessions or kit.where)
        tally.consumer("transfers", **OPTIONS)(kit.handler(lambda _messages: None, batch=False))
        async with Running(tally, kit):
            await publish(kit, tally, 1)
            await until(lambda: AWAY in caplog.text)
            assert tally.health().is_live
            failover.close()
            await memory_broker.until_idle(WAIT_S)
    assert bank.balance() == 1_001
    await kit.close()


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("django_bank", "options"),
    [
        pytest.param("postgresql", {}, marks=POSTGRES.marks),
        pytest.param("postgresql", {"pool": {"min_size": 2}}, marks=POSTGRES.marks),
        pytest.param("mysql", {}, marks=MARIADB.marks),
    ],
    indirect=["django_bank"],
)
def test_a_django_consumer_leaves_the_old_primary(request, tmp_path, django_bank, monkeypatch, caplog, options):
    from tallymq.django import consumer

    connection = connections[django_bank.alias]
    connection.close()
    bank = adapters.bank_of(request, tmp_path, "psycopg" if django_bank.alias == "postgresql" else "pymysql")
    monkeypatch.setitem(connections.settings[django_bank.alias], "OPTIONS", options)
    consumer("transfers", **OPTIONS)(lambda _message, _db: django_bank.take())
    with new_sessions_read_only(bank):
        django_bank.tally.publish("transfers", 1)
        django_bank.tally.start()
        wait_for("the outage noticed", lambda: AWAY in caplog.text)
    django_bank.place.wait_until_idle(WAIT_S)
    django_bank.tally.close()
    if options:
        connection.close_pool()
    assert bank.balance() == 900


@pytest.mark.needs_postgres
@pytest.mark.sample(1)
@pytest.mark.parametrize("make_pool", BLOCKING_POOLS.values(), ids=BLOCKING_POOLS)
async def test_the_clients_own_work_rids_a_blocking_pool_of_the_old_primary(own, make_pool):
    with new_sessions_read_only(own):
        pool = make_pool(own.url())
        getattr(pool, "wait", lambda: None)()
    with ThreadPoolExecutor(1) as executor:
        background_sql = BackgroundSql(source_of(pool), executor)
        with pytest.raises(Demoted):
            await background_sql.run(require_primary)
        with contextlib.suppress(Demoted):
            await background_sql.run(require_primary)
        await background_sql.run(require_primary)
    (getattr(pool, "closeall", None) or pool.close)()


@pytest.mark.sample(1)
@pytest.mark.needs_postgres
@pytest.mark.parametrize("name", ["asyncpg-pool", "psycopg-async-pool"])
async def test_the_clients_own_work_rids_an_async_pool_of_the_old_primary(own, name):
    with new_sessions_read_only(own):
        kit = await adapters.make(name, own)
        async with kit.open():
            pass
    with ThreadPoolExecutor(1) as executor:
        background_sql = BackgroundSql(source_of(kit.where), executor)
        with pytest.raises(Demoted):
            await background_sql.run(require_primary)
        with contextlib.suppress(Demoted):
            await background_sql.run(require_primary)
        await background_sql.run(require_primary)
    await kit.close()


@pytest.mark.needs_postgres
def test_a_client_is_not_live_while_a_hidden_pool_keeps_its_read_only_connection(own, memory_broker):
    with new_sessions_read_only(own):
        pool = psycopg_pool.ConnectionPool(own.url(), min_size=1, open=True, close_returns=True)
        pool.wait()
    with pool, Tally(memory_broker.url, inbox=pool.getconn) as tally:
        tally.consumer("transfers", **OPTIONS)(lambda _message, db: db.execute(ADD + "1"))
        tally.publish("transfers", 1)
        tally.start()
        wait_for("a failed liveness", lambda: not tally.health().is_live)
        assert any("read-only" in each for each in tally.health().problems)
        pool.drain()
        memory_broker.wait_until_idle(WAIT_S)
        assert tally.health().is_live
    assert own.balance() == 1_001


@pytest.mark.needs_postgres
def test_a_handlers_own_read_only_transaction_uses_an_attempt(own, memory_broker):
    with Tally(memory_broker.url, inbox=own.url()) as tally:

        @tally.consumer("transfers", **OPTIONS)
        def credit(_message, db):
            db.execute("SET TRANSACTION READ ONLY")
            db.execute(ADD + "1")

        tally.publish("transfers", 1)
        tally.start()
        memory_broker.wait_until_idle(WAIT_S)
    (letter,) = memory_broker.dead_letters("transfers", "bank")
    assert letter.reason.startswith("ReadOnlySqlTransaction")


@pytest.mark.sample(1)
@only("pymysql", "sqlalchemy-session-pymysql")
@pytest.mark.parametrize("is_own_server", [True, False])
async def test_a_mysql_server_that_turns_read_only_during_a_call_costs_no_attempt(kit, memory_broker, is_own_server):
    """read_only does not stop the tests' administrator, so the handler raises the server's error itself."""
    attempts = []

    async def credit(message, db):
        attempts.append(message.attempt)
        kit.bank.ask(f"SET GLOBAL read_only = {is_own_server and len(attempts) == 1}")
        if len(attempts) == 1:
            await done(kit.run(db, "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290"))

    tally = kit.client(memory_broker.url, inbox=kit.sessions or kit.where)
    tally.consumer("transfers", group="bank", retry=Retry(2, "1ms"))(kit.as_handler(credit))
    async with Running(tally, kit):
        await publish(kit, tally, 1)
        await until(lambda: len(attempts) == 2)
    assert attempts == ([1, 1] if is_own_server else [1, 2])


async def test_workers_take_turns_to_probe_a_server_that_stays_read_only_and_all_return_together(monkeypatch):
    pauses = []
    is_writable = asyncio.Event()

    async def pause(wake, timeout_s):
        """Let the pauses of the first probes pass at once. Record each worker's first long one, and wait in it."""
        if len(probes) < inbox_outage.DRAINING_PROBES_MAX:
            return await asyncio.sleep(0, result=False)
        pauses.append(timeout_s)
        await (is_writable if len(pauses) == 1 else wake).wait()
        return wake.is_set()

    class ReadOnlyWorker:
        async def probe_insert(self, _template):
            probes.append(self)
            return None if is_writable.is_set() else ReadOnlyConnection()

    probes = []
    monkeypatch.setattr(inbox_outage, "_is_set_within", pause)
    monkeypatch.setattr(inbox_outage, "monotonic", lambda: 100.0)
    outage = inbox_outage.InboxOutage(ConsumerSpec("transfers", "bank", print, None, 8, None, 30_000, False, None))
    workers = [ReadOnlyWorker() for _ in range(8)]
    outage._waiting.update(workers)
    reconnecting = asyncio.gather(*(outage.reconnect(worker, None) for worker in workers))
    await until(lambda: len(pauses) == len(workers))
    assert pauses == [1, 2, 3, 4, 5, 6, 7, 8]
    is_writable.set()
    await asyncio.wait_for(reconnecting, WAIT_S)

"""While a consumer's database is unreachable, or breaks a connection, its messages wait and use no attempts."""

import contextlib
import sqlite3
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from django.db import connections

from tallymq import Message, Retry, Tally
from tallymq._consume import inbox_outage
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running, publish
from tests.support.sdk.adapters import ADD, bank_of, done
from tests.support.sdk.banks import Bank
from tests.support.sdk.consuming import GIVEN_UP, LONG_LEASE_S, attempts_seen
from tests.support.sdk.django import DjangoBank
from tests.support.sdk.driver_params import (
    MARIADB,
    MYSQL_ADAPTERS,
    POSTGRES,
    POSTGRESQL_ADAPTERS,
    adapter_params,
)
from tests.support.sdk.drivers import SERVERS
from tests.support.servers import Postgres, Server
from tests.support.waiting import WAIT_S, until, wait_for

pytestmark = pytest.mark.usefixtures("django_project")

AWAY = "is unreachable; messages wait"
ONCE = Retry(1, "1s")
"""A single attempt, so that a wrongly charged attempt dead-letters the message."""
ADAPTERS = adapter_params(
    "sqlite3", "aiosqlite", "psycopg", "psycopg-async", "asyncpg", "aiomysql-pool", "sqlalchemy-session-pymysql"
)


@contextlib.contextmanager
def away(bank: adapters.Bank, server: Server | None) -> Iterator[None]:
    """Make the database unavailable for the block: kill the server or, for SQLite, take the SDK's table away."""
    if server is None:
        bank.ask("ALTER TABLE tallymq_inbox RENAME TO elsewhere")
        yield
        bank.ask("ALTER TABLE elsewhere RENAME TO tallymq_inbox")
        return
    server.kill()
    yield
    server.start()
    server.wait_ready()


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("name", ADAPTERS)
async def test_a_database_outage_uses_no_attempts(
    request: pytest.FixtureRequest, tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str
) -> None:
    bank = bank_of(request, tmp_path, name)
    fixture = SERVERS.get(bank.dialect)
    kit = await adapters.make(name, bank)
    attempts: list[int] = []

    def seen(messages: list[Message]) -> None:
        attempts.extend(message.attempt for message in messages)

    with Broker() as place:
        tally = kit.client(place.url, inbox=kit.where)
        tally.consumer("transfers", group="ones", retry=ONCE, concurrency=1)(kit.handler(seen, batch=False))
        tally.consumer("transfers", group="many", retry=ONCE, concurrency=1, batch=9)(kit.handler(seen, batch=True))
        async with Running(tally, kit):
            # After this, each worker or the pool holds a connection.
            await publish(kit, tally, 1)
            await place.until_idle(WAIT_S)
            with away(bank, fixture and request.getfixturevalue(fixture)):
                for amount in (2, 4, 8):
                    await publish(kit, tally, amount)
                await until(lambda: caplog.text.count(AWAY) == 2)
            await place.until_idle(WAIT_S)
        assert [place.dead_letters("transfers", group) for group in ("ones", "many")] == [[], []]
    assert (bank.balance(), attempts) == (1_030, [1] * 8)
    assert caplog.text.count(AWAY) == 2
    await kit.close()


@pytest.mark.parametrize("django_bank", [POSTGRES], indirect=True)
def test_a_django_database_outage_uses_no_attempts(
    django_bank: DjangoBank, postgres: Postgres, caplog: pytest.LogCaptureFixture
) -> None:
    from tallymq.django import consumer

    @consumer("transfers", group="bank-b", retry=ONCE, concurrency=1)
    def credit(message: Message, db: Any) -> None:
        with connections[django_bank.alias].cursor() as cursor:
            cursor.execute("UPDATE account SET balance = balance + %s", [message.json()])

    django_bank.tally.publish("transfers", 1)
    django_bank.tally.start()
    django_bank.place.wait_until_idle(WAIT_S)
    postgres.kill()
    connections[django_bank.alias].close()
    for amount in (2, 4):
        django_bank.tally.publish("transfers", amount)
    wait_for("the outage noticed", lambda: AWAY in caplog.text)
    postgres.start()
    postgres.wait_ready()
    django_bank.place.wait_until_idle(WAIT_S)
    assert django_bank.place.dead_letters("transfers", "bank-b") == []
    assert django_bank.balance() == 1_007


def kill_own_connection(dialect: str) -> str:
    """Return a statement that makes the server end the connection that runs it."""
    return "KILL CONNECTION_ID()" if dialect == "mysql" else "SELECT pg_terminate_backend(pg_backend_pid())"


@pytest.mark.parametrize("name", adapter_params(*POSTGRESQL_ADAPTERS, *MYSQL_ADAPTERS))
@pytest.mark.sample(8)
async def test_a_lost_connection_uses_no_attempt_unless_the_message_always_causes_it(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(inbox_outage, "PAUSE_S_MIN", 0.001)
    kit = await adapters.make(name, bank_of(request, tmp_path, name))
    calls: Counter[int] = Counter()

    async def credit(message: Message, db: Any) -> None:
        amount = message.json()
        calls[amount] += 1
        await done(kit.run(db, ADD + str(amount)))
        if amount == 4 or calls[amount] == 1:
            # The handler of 2 hides the error, so the client's own statement or COMMIT meets the broken connection.
            with contextlib.suppress(*[Exception] * (amount == 2)):
                await done(kit.run(db, kill_own_connection(kit.bank.dialect)))

    with Broker() as place:
        tally = kit.client(place.url, inbox=kit.sessions or kit.where)
        tally.consumer("transfers", group="bank-b", retry=ONCE, concurrency=1)(kit.as_handler(credit))
        async with Running(tally, kit):
            for amount in (1, 2, 4):
                await publish(kit, tally, amount)
            await place.until_idle(WAIT_S)
        (letter,) = place.dead_letters("transfers", "bank-b")
    assert (letter.message.json(), letter.reason.partition(":")[0]) == (4, "ConnectionLost")
    assert (calls, kit.bank.balance()) == ({1: 2, 2: 2, 4: inbox_outage.FREE_LOSSES_MAX + 1}, 1_003)
    await kit.close()


@pytest.mark.needs_postgres
@pytest.mark.parametrize("batch", [0, 2])
def test_a_message_that_breaks_every_connection_is_the_only_dead_letter(postgres: Postgres, batch: int) -> None:
    """Like a message that crashes the database. The others stay in their handlers until it has struck four times."""
    own = adapters.postgres_bank(postgres)
    own.prepare()
    strikes = 0
    sleepers = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"

    def credit(given: Any, db: psycopg.Connection) -> None:
        nonlocal strikes
        amounts = [each.json() for each in (given if batch else [given])]
        if 0 in amounts:
            if strikes < inbox_outage.FREE_LOSSES_MAX:
                wait_for("a neighbour in its handler", lambda: own.ask(sleepers))
            strikes += 1
            db.execute(f"SELECT pg_terminate_backend(pid) FROM ({sleepers}) AS others")
            db.execute(kill_own_connection(own.dialect))
        if strikes < inbox_outage.FREE_LOSSES_MAX:
            db.execute(f"SELECT pg_sleep({WAIT_S})")
        db.execute(ADD + str(sum(amounts)))

    with Broker() as place, Tally(place.url, inbox=postgres.url) as tally:
        tally.consumer("transfers", group="bank-b", retry=ONCE, concurrency=2, batch=batch)(credit)
        place.create_topic("transfers", 1)
        for amount in (0, 1, 2, 4):
            tally.publish("transfers", amount)
        tally.start()
        place.wait_until_idle(WAIT_S)
        assert [each.message.json() for each in place.dead_letters("transfers", "bank-b")] == [0]
    assert own.balance() == 1_007


@pytest.mark.parametrize("django_bank", [POSTGRES, MARIADB], indirect=True)
def test_a_lost_django_connection_uses_no_attempt(django_bank: DjangoBank) -> None:
    from tallymq.django import consumer

    calls = []

    @consumer("transfers", group="bank-b", retry=ONCE, concurrency=1)
    def debit(message: Message, db: Any) -> None:
        calls.append(message.attempt)
        django_bank.take()
        if len(calls) == 1:
            django_bank.ask(kill_own_connection(db.vendor))

    django_bank.tally.publish("transfers", 1)
    django_bank.tally.start()
    django_bank.place.wait_until_idle(WAIT_S)
    assert (calls, django_bank.balance()) == ([1, 1], 900)


class Moody:
    """Connects to a SQLite file, unless `gone` is set."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.gone = True

    def __call__(self) -> sqlite3.Connection:
        if self.gone:
            raise sqlite3.OperationalError("gone")
        return sqlite3.connect(self._path, timeout=30)


def test_what_waits_for_the_database_is_handled_in_order(
    cluster: Cluster, unique_name: str, bank: Bank, caplog: pytest.LogCaptureFixture
) -> None:
    topic = unique_name
    cluster.create_topic(topic, order="key")
    connect, handled = Moody(bank("hanmeimei")), list[int]()
    with Tally(cluster.url, inbox=connect) as tally:

        @tally.consumer(topic, group="in-order", retry=ONCE, concurrency=3, ordered="key")
        def credit(message: Message, db: sqlite3.Connection) -> None:
            handled.append(message.json())

        for number in range(6):
            tally.publish(topic, number, key="it")
        tally.start()
        wait_for("the outage noticed", lambda: AWAY in caplog.text)
        connect.gone = False
        wait_for("all handled", lambda: len(handled) == 6)
    assert handled == list(range(6))


def test_a_lasting_outage_is_logged_repeatedly(
    bank: Bank, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbox_outage, "WARN_S", 0.0)
    with Broker() as place, Tally(place.url, inbox=Moody(bank("hanmeimei"))) as tally:
        tally.consumer("transfers", group="bank-b", concurrency=1)(lambda _message, _db: None)
        tally.publish("transfers", 1)
        tally.start()
        wait_for("two warnings", lambda: caplog.text.count(AWAY) >= 2)


def test_what_waits_for_the_database_is_released_when_the_client_closes(
    cluster: Cluster, topic: str, bank: Bank, caplog: pytest.LogCaptureFixture
) -> None:
    with Tally(cluster.url, inbox=Moody(bank("hanmeimei")), shutdown_timeout_s=WAIT_S) as tally:

        @tally.consumer(topic, group="released", concurrency=2, prefetch=4, lease_s=LONG_LEASE_S)
        def credit(message: Message, db: sqlite3.Connection) -> None:
            raise AssertionError

        for number in range(4):
            tally.publish(topic, number, key="one queue")
        tally.start()
        runtime = tally._host._runtime
        assert runtime is not None
        (consumer,) = runtime._started.values()
        wait_for("all held", lambda: len(consumer._buffer.held) == 4)
        wait_for("the outage noticed", lambda: AWAY in caplog.text)
    assert GIVEN_UP not in caplog.text
    assert attempts_seen(cluster, topic, "released", 4) == [1, 1, 1, 1]


@pytest.mark.needs_postgres
def test_a_message_whose_transaction_cannot_begin_blocks_no_other(postgres: Postgres) -> None:
    """The database refuses this message's inbox row, and is available for all other messages."""
    own = adapters.postgres_bank(postgres)
    own.prepare()
    handled: list[str] = []
    with Broker() as place:
        tally = Tally(place.url, inbox=postgres.url)

        @tally.consumer("transfers", group="bank-b", retry=ONCE, concurrency=1)
        def credit(message: Message, db: psycopg.Connection) -> None:
            handled.append(message.text())

        with tally:
            claimed = tally.publish("transfers", "claimed", key="it").id
            with own.connect() as db:
                db.execute(f"ALTER TABLE tallymq_inbox ADD CHECK (message_id <> '{claimed}')")
            tally.publish("transfers", "behind it", key="it")
            tally.start()
            place.wait_until_idle(WAIT_S)
        (letter,) = place.dead_letters("transfers", "bank-b")
    assert (letter.message.id, handled) == (claimed, ["behind it"])

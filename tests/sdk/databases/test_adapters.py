"""The database guarantees hold for every adapter: each test here runs with all of them."""

import asyncio
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from tallymq import Message, Retry, StaleAttempt
from tallymq._base.threads import DaemonThreads
from tallymq._consume.handlers import Worker
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.background_sql import BackgroundSql
from tallymq._db.sources import source_of
from tallymq._db.steps import now_ms
from tallymq._inbox.key_locks import SplitBatch
from tallymq._inbox.sql import key_locks
from tallymq.memory import Broker, DeadLetter, SimulatedCrash
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running, publish
from tests.support.sdk.adapters import Kit, bank_of, delivered
from tests.support.servers import MariaDb, Postgres
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.sample(1, rest="long")


async def test_a_check_is_answered_from_the_database(kit: Kit, memory_broker: Broker) -> None:
    async with Running(kit.client(memory_broker.url, group="bank-a", checker=kit.where), kit) as tally:
        with pytest.raises(KeyError):
            await kit.transfer(tally, KeyError("rolled back by the program"))
        assert memory_broker.transactions() == []
        for step in ("prepared", "database_commit"):
            memory_broker.crash_after(step)
            with pytest.raises(SimulatedCrash):
                await kit.transfer(tally)
        memory_broker.advance(6.1)
        await memory_broker.until_idle(WAIT_S)
        found = {(each.state, each.decided_by) for each in memory_broker.transactions()}
        assert found == {("committed", "check"), ("rolled back", "check")}
        assert kit.bank.balance() == 900
        await kit.transfer(tally)
        await memory_broker.until_idle(WAIT_S)
        assert [message.json() for message in memory_broker.messages("transfers")] == [100, 100]
    assert kit.bank.balance() == 800
    # The fence of the transaction that did not commit stays.
    assert kit.bank.ask("SELECT count(*) FROM tallymq_txn WHERE state = 2") == [(1,)]


async def test_an_effect_happens_once_and_rolls_back_on_a_handler_error(kit: Kit, memory_broker: Broker) -> None:
    attempts: list[int] = []

    def seen(messages: list[Message]) -> None:
        attempts.extend(message.attempt for message in messages)
        if attempts == [1]:
            raise ConnectionError("the effect goes with the error")

    memory_broker.stop_clock()
    tally = kit.client(memory_broker.url, inbox=kit.where)
    tally.consumer("transfers", group="bank-b", retry=Retry(5, "1s"), concurrency=1)(kit.handler(seen, batch=False))
    async with Running(tally, kit):
        await publish(kit, tally, 100)
        await memory_broker.until_idle(WAIT_S)
        assert (attempts, kit.bank.balance()) == ([1], 1_000)
        memory_broker.deliver_twice()
        memory_broker.advance(2)
        await memory_broker.until_idle(WAIT_S)
    assert (attempts, kit.bank.balance()) == ([1, 2], 1_100)
    assert kit.bank.ask("SELECT consumer_group, count(*) FROM tallymq_inbox GROUP BY consumer_group") == [("bank-b", 1)]


@pytest.mark.sample(8)
async def test_batches_are_handled_once_and_a_poison_message_fails_no_other(kit: Kit, memory_broker: Broker) -> None:
    sizes: list[int] = []

    def seen(messages: list[Message]) -> None:
        if any(message.json() == 13 for message in messages):
            raise ValueError("thirteen")
        sizes.append(len(messages))

    tally = kit.client(memory_broker.url, inbox=kit.where)
    consume = tally.consumer("transfers", group="bank-b", retry=Retry(2, "10ms"), concurrency=1, batch=50)
    consume(kit.handler(seen, batch=True))
    sender = kit.client(memory_broker.url)
    async with Running(sender, kit):
        for amount in (1, 2, 13, 4):
            await publish(kit, sender, amount)
    memory_broker.deliver_twice()
    async with Running(tally, kit):
        await memory_broker.until_idle(WAIT_S)
        # Trigger the poison message's second attempt and the redeliveries.
        memory_broker.advance(1)
        await memory_broker.until_idle(WAIT_S)
    assert kit.bank.balance() == 1_007
    (letter,) = memory_broker.dead_letters("transfers", "bank-b")
    assert (letter.message.json(), letter.attempts, letter.reason) == (13, 2, "ValueError: thirteen")
    assert kit.bank.ask("SELECT count(*) FROM tallymq_inbox") == [(3,)]
    assert sum(sizes) == 3


async def letters_of(kit: Kit, place: Broker, handler: object) -> list[DeadLetter]:
    """Deliver one message of 100 to the handler at most twice, and return the dead letters."""
    tally = kit.client(place.url, inbox=kit.where)
    tally.consumer("transfers", group="bank-b", retry=Retry(2, "10ms"), concurrency=1)(handler)
    async with Running(tally, kit):
        await publish(kit, tally, 100)
        await place.until_idle(WAIT_S)
        place.advance(1)
        await place.until_idle(WAIT_S)
    return place.dead_letters("transfers", "bank-b")


async def test_a_handler_that_catches_the_databases_error_loses_no_effect(kit: Kit, memory_broker: Broker) -> None:
    """PostgreSQL aborts the whole transaction on an error. The other databases undo only the statement."""
    letters = await letters_of(kit, memory_broker, kit.careless(lambda db: kit.run(db, adapters.DUPLICATE)))
    found = (
        [letter.attempts for letter in letters],
        kit.bank.balance(),
        kit.bank.ask("SELECT count(*) FROM tallymq_inbox"),
    )
    if kit.bank.dialect == "postgresql":
        assert found == ([2], 1_000, [(0,)])
        assert "can only roll back, after an error that the handler caught" in letters[0].reason
    else:
        assert found == ([], 1_100, [(1,)])


async def test_a_handler_that_rolls_back_by_itself_is_not_acknowledged(kit: Kit, memory_broker: Broker) -> None:
    # With most adapters, the next statement begins a new transaction.
    handler = kit.careless(adapters.roll_back, lambda db: kit.run(db, "SELECT balance FROM account"))
    letters = await letters_of(kit, memory_broker, handler)
    assert [letter.attempts for letter in letters] == [2]
    assert "its transaction was rolled back" in letters[0].reason
    assert (kit.bank.balance(), kit.bank.ask("SELECT count(*) FROM tallymq_inbox")) == (1_000, [(0,)])


class Turns:
    """A consumer's worker that is fed deliveries of a key-ordered topic."""

    def __init__(self, kit: Kit, batch: int = 0) -> None:
        self.kit = kit
        self.seen: list[int] = []
        note = lambda messages: self.seen.extend(message.json() for message in messages)  # noqa: E731 - a callback
        handler = kit.handler(note, batch=batch > 0)
        where = source_of(kit.where)
        self.worker = Worker(ConsumerSpec("transfers", "bank-b", handler, None, 1, None, 30_000, True, where, batch), 0)

    async def handle(self, *messages: Message) -> bool:
        return await self.worker.handle(messages)

    def noted(self) -> list[tuple[str, int]]:
        found = self.kit.bank.ask("SELECT turn, token FROM tallymq_turn ORDER BY token, turn")
        return [(str(turn), int(token)) for turn, token in found]

    async def clean(self, before_ms: int) -> None:
        await self.worker._run(
            lambda _inbox, dialect: key_locks.clean(dialect, "bank-b", "transfers", "", before_ms),
            commit=True,
        )


@pytest.mark.sample(8)
async def test_a_delivery_with_a_stale_fencing_token_changes_nothing(kit: Kit) -> None:
    """A consumer was paused with message 1. Meanwhile that was dead-lettered and message 2 was handled."""
    given = Turns(kit)
    first, second = delivered(1, token=5), delivered(2, token=9)
    assert await given.handle(second)
    with pytest.raises(StaleAttempt, match="came too late"):
        await given.handle(first)
    assert (kit.bank.balance(), given.seen) == (1_002, [2])
    assert kit.bank.ask("SELECT count(*) FROM tallymq_inbox") == [(1,)]
    # Each key has its own tokens, and a redelivery has a higher token.
    assert await given.handle(delivered(4, token=6, key=8))
    assert await given.handle(delivered(1, token=10))
    # A duplicate is acknowledged without running the handler, whatever its token.
    assert not await given.handle(second)
    assert (kit.bank.balance(), given.seen) == (1_007, [2, 4, 1])
    assert given.noted() == [(f"{8:016x}", 6), (f"{7:016x}", 10)]
    await given.worker.close(wait=True)


@pytest.mark.sample(8)
async def test_only_the_stale_delivery_of_a_batch_is_rejected(kit: Kit) -> None:
    given = Turns(kit, batch=10)
    assert await given.handle(delivered(2, token=9))
    late, fine = delivered(1, token=5), delivered(4, token=6, key=8)
    with pytest.raises(SplitBatch):
        await given.handle(late, fine)
    # Two messages of one key, one of them with an expired lease.
    with pytest.raises(SplitBatch):
        await given.handle(delivered(8, token=11), delivered(16, token=12))
    assert kit.bank.balance() == 1_002
    assert await given.handle(fine, delivered(32, token=13))
    with pytest.raises(StaleAttempt):
        await given.handle(late)
    assert (kit.bank.balance(), given.seen) == (1_038, [2, 4, 32])
    await given.worker.close(wait=True)


@pytest.mark.sample(8)
async def test_a_stale_delivery_is_detected_after_its_key_lock_is_deleted(kit: Kit) -> None:
    given = Turns(kit)
    for amount, token, key in ((2, 9, 7), (4, 6, 8), (8, 12, 9)):
        assert await given.handle(delivered(amount, token, key))
    await given.clean(before_ms=0)
    assert [token for _turn, token in given.noted()] == [6, 9, 12]
    await given.clean(before_ms=now_ms() + 60_000)
    # Keys 7 and 9 belong to queue 1, and key 8 to queue 0.
    assert given.noted() == [("queue 0", 6), ("queue 1", 12)]
    with pytest.raises(StaleAttempt):
        await given.handle(delivered(1, token=5))
    assert await given.handle(delivered(1, token=13))
    assert await given.handle(delivered(16, token=7, key=8))
    assert kit.bank.balance() == 1_031
    await given.worker.close(wait=True)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param("psycopg", marks=pytest.mark.needs_postgres),
        pytest.param("pymysql", marks=pytest.mark.needs_mariadb),
    ],
)
async def test_a_stale_delivery_waits_for_its_keys_running_handler_and_is_rejected(
    request: pytest.FixtureRequest, tmp_path: Path, name: str
) -> None:
    """Both transactions are open, and the stale one began reading before the other committed."""
    bank = bank_of(request, tmp_path, name)

    def connect_after_a_look() -> object:
        connection = bank.connect()
        if name == "pymysql":
            begin = connection.begin

            def begin_and_look() -> None:
                begin()
                # Under the default REPEATABLE READ, plain reads see an old snapshot from here on.
                connection.cursor().execute("SELECT count(*) FROM tallymq_turn")

            connection.begin = begin_and_look
        return connection

    kit = Kit(bank, connect_after_a_look, bank.connect, adapters.on_cursor)
    given, other = Turns(kit), Turns(kit)
    in_handler, go_on = threading.Event(), threading.Event()

    def slow(message: Message, db: object) -> None:
        adapters.on_cursor(db, adapters.ADD + "2")
        in_handler.set()
        assert go_on.wait(WAIT_S)

    spec = replace(other.worker._spec, handler=slow)
    next_one = Worker(spec, 1)
    running = asyncio.create_task(next_one.handle([delivered(2, token=9)]))
    await asyncio.to_thread(in_handler.wait, WAIT_S)
    late = asyncio.create_task(given.handle(delivered(1, token=5)))
    await asyncio.to_thread(bank.wait_for_blocked_transaction)
    go_on.set()
    assert await running
    with pytest.raises(StaleAttempt):
        await late
    assert (bank.balance(), given.seen) == (1_002, [])
    for worker in (given.worker, other.worker, next_one):
        await worker.close(wait=True)


@pytest.mark.needs_mariadb
async def test_a_pool_gets_its_connections_back_as_they_were(mariadb: MariaDb, tmp_path: Path) -> None:
    bank = adapters.mariadb_bank(mariadb)
    bank.prepare()
    kit = await adapters.make("aiomysql-pool", bank)
    try:
        background_sql = BackgroundSql(source_of(kit.where), DaemonThreads(1, "checks"))
        ask = "SELECT @@autocommit, @@innodb_lock_wait_timeout, @@lock_wait_timeout"
        async with kit.connect() as before, before.cursor() as cursor:
            await cursor.execute(ask)
            settings = await cursor.fetchone()
        assert await background_sql.outcomes(["0" * 32]) == {"0" * 32: False}
        async with kit.connect() as after, after.cursor() as cursor:
            await cursor.execute(ask)
            assert await cursor.fetchone() == settings
        assert min(settings[1:]) > 1
    finally:
        await kit.close()


@pytest.mark.needs_postgres
@pytest.mark.parametrize("autocommit", [False, True])
def test_a_nested_psycopg_transaction_is_a_savepoint(
    postgres: Postgres, memory_broker: Broker, autocommit: bool
) -> None:
    import psycopg

    from tallymq import Tally

    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    with (  # noqa: SIM117
        Tally(memory_broker.url, group="bank-a", checker=bank.url()) as tally,
        psycopg.connect(bank.url(), autocommit=autocommit) as connection,
    ):
        with pytest.raises(KeyError), tally.transaction(connection):  # noqa: PT012
            # This comes first in the block: if no transaction had begun yet, leaving it would commit.
            with connection.transaction():
                connection.execute(adapters.SUBTRACT)
            raise KeyError
    assert bank.balance() == 1_000

"""At MySQL's REPEATABLE READ, the application's first read takes the snapshot, and no statement of the client does."""

import contextlib

import pytest

from tallymq import Step, Tally
from tallymq._db.sources import source_of
from tallymq._inbox.inbox import Inbox
from tallymq._inbox.sql import pruning
from tallymq.memory import Broker
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import ADD, delivered, done, entered
from tests.support.sdk.driver_params import MYSQL_ADAPTERS
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.needs_mariadb

LOCK = "SELECT 1 FROM account FOR UPDATE"
COUNT_SOLD = "SELECT @sold := COUNT(*) FROM sold"


@pytest.fixture
def bank(mariadb):
    made = adapters.mariadb_bank(mariadb)
    made.prepare()
    made.do("DROP TABLE IF EXISTS sold", "CREATE TABLE sold (seat SERIAL)", "UPDATE account SET balance = 0")
    return made


@pytest.fixture
def broker():
    with Broker() as made:
        yield made


@pytest.fixture(params=MYSQL_ADAPTERS)
async def kit(request, bank):
    made = await adapters.make(request.param, bank)
    yield made
    await made.close()


def count_after_a_sale(bank):
    """Let another connection sell a seat. Then yield statements that store the number of sold seats as the balance."""
    bank.do("INSERT INTO sold VALUES ()")
    yield from (LOCK, COUNT_SOLD, "UPDATE account SET balance = @sold")


@pytest.mark.sample(2)
@pytest.mark.usefixtures("no_waiting")
async def test_a_block_a_handler_and_a_saga_read_the_latest_commits(kit, bank, broker):
    broker.create_topic("orders", 1, order="key")
    tally = kit.client(broker.url, group="shop", checker=kit.where, inbox=kit.sessions or kit.where)
    saga = tally.saga("order", [Step("orders", group="shop")])
    counts = []

    async def count(_message, db):
        counts.append(bank.balance())
        for sql in count_after_a_sale(bank):
            await done(kit.run(db, sql))

    tally.consumer("orders", group="shop", ordered="key")(kit.as_handler(count))
    saga.on_done(kit.as_handler(count))
    async with Running(tally, kit):
        async with (
            entered(kit.sessions.begin()) if kit.sessions else kit.open() as db,
            entered(contextlib.nullcontext(db) if kit.sessions else tally.transaction(db)) as tx,
        ):
            await done(saga.start(tx, "seat", key="show"))
            await count(None, db)
        await broker.until_idle(WAIT_S)
    assert [*counts, bank.balance()] == [0, 1, 2, 3]


@pytest.mark.parametrize("cached_ms", [60_000, 0], ids=["cached", "expired during the insert"])
def test_reading_the_horizons_needs_only_select_and_takes_no_snapshot(bank, monkeypatch, cached_ms):
    monkeypatch.setattr(pruning, "HORIZON_CACHED_MS", cached_ms)
    grants = [
        f"GRANT ALL ON {table} TO clerk@localhost" for table in ("account", "sold", "tallymq_inbox", "tallymq_turn")
    ]
    bank.do("CREATE USER IF NOT EXISTS clerk@localhost", "GRANT SELECT ON tallymq_pruned TO clerk@localhost", *grants)

    def count(db):
        if cached_ms:
            bank.do("SET innodb_lock_wait_timeout = 1", "INSERT INTO tallymq_pruned VALUES ('g', 't', 9, 0, 0)")
        for sql in count_after_a_sale(bank):
            db.cursor().execute(sql)

    with contextlib.closing(Inbox(source_of(bank.url().replace("root@", "clerk@")), "g", "t")) as inbox:
        assert inbox.handle([delivered(1, token=5)], count)
    assert bank.balance() == 1


@pytest.mark.parametrize(
    ("isolation", "statements", "has_groups"),
    [
        ("REPEATABLE READ", [LOCK, COUNT_SOLD], False),
        ("REPEATABLE READ", [ADD + "0", "SELECT COUNT(*) FROM sold"], False),
        ("REPEATABLE READ", ["SELECT COUNT(*) FROM sold", LOCK, "SELECT COUNT(*) FROM sold"], True),
        ("REPEATABLE READ", [LOCK, ADD + "0"], True),
        ("READ COMMITTED", [LOCK, COUNT_SOLD], True),
    ],
)
def test_a_read_after_a_lock_shares_no_snapshot(bank, broker, caplog, isolation, statements, has_groups):
    def connect():
        connection = bank.connect()
        connection.cursor().execute(f"SET SESSION TRANSACTION ISOLATION LEVEL {isolation}")
        return connection

    with Tally(broker.url, inbox=connect) as tally:

        @tally.consumer("orders", group="shop", group_commit=3, concurrency=1, prefetch=3)
        def handle(_message, db):
            for sql in statements:
                db.cursor().execute(sql)
            committed.append(bank.ask("SELECT COUNT(*) FROM tallymq_inbox")[0][0])

        committed = []
        broker.create_topic("orders", 1)
        for number in range(3):
            tally.publish("orders", number)
        tally.start()
        broker.wait_until_idle(WAIT_S)
    assert committed[-3:] == ([0, 0, 0] if has_groups else [0, 1, 2])
    notices = [each for each in caplog.records if "a transaction for each message" in each.message]
    assert [each.levelname for each in notices] == ([] if has_groups else ["WARNING"])
    assert all("READ COMMITTED" in each.message for each in notices)

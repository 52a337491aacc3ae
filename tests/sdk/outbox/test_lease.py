"""A relay that is slow keeps its lease, and one that is frozen does no harm."""

import asyncio
import contextlib

import pymysql
import pytest

from tallymq import Tally
from tallymq._base.records import outgoing
from tallymq._db.adapter import adapter_of, drive
from tallymq._outbox import leases, schedule
from tallymq._outbox import rows as outbox
from tallymq._produce.engine import Engine
from tests.support.sdk import adapters
from tests.support.sdk.banks import ask
from tests.support.sdk.outbox import ROWS, outbox_client, put
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("quick_retries")


@pytest.mark.parametrize(
    "server", [pytest.param(name, marks=getattr(pytest.mark, f"needs_{name}")) for name in ("postgres", "mariadb")]
)
def test_a_relay_that_freezes_in_its_transaction_blocks_no_other(request, memory_broker, monkeypatch, server):
    monkeypatch.setattr(outbox, "SILENT_S_MAX", 1)
    bank = getattr(adapters, f"{server}_bank")(request.getfixturevalue(server))
    bank.prepare()
    with contextlib.closing(bank.connect()) as frozen:
        adapter = adapter_of(frozen)
        adapter.own(frozen)
        drive(adapter, frozen, outbox.defer("bank", [outgoing("transfers", "1")]))
        acquiring = leases.acquire(bank.dialect, "bank", "frozen")
        statement = next(acquiring)
        while statement.sql != "COMMIT":
            statement = acquiring.send(adapter.execute(frozen, statement))
        with Tally(memory_broker.url, group="bank", checker=bank.url(), mode="outbox") as tally:
            tally.start()
            wait_for("the row to be shipped", lambda: bank.ask(ROWS) == [(0,)], WAIT_S)
    assert [message.json() for message in memory_broker.messages("transfers")] == [1]


def test_relays_whose_shipments_outlast_the_lease_do_not_supersede_each_other_forever(memory_broker, path, monkeypatch):
    store = Engine.ship

    async def slow(*arguments):
        await asyncio.sleep(2 * leases.LEASE_MS / 1000)
        await store(*arguments)

    monkeypatch.setattr(leases, "LEASE_MS", 400)
    monkeypatch.setattr(schedule, "LINGER_S", 0.01)
    monkeypatch.setattr(Engine, "ship", slow)
    with outbox_client(memory_broker, path) as first, outbox_client(memory_broker, path) as second:
        first.start()
        second.start()
        put(path, "bank", ("transfers", 1, "k"))
        wait_for("the row to be shipped", lambda: ask(path, ROWS) == [(0,)], WAIT_S)
    assert [message.json() for message in memory_broker.messages("transfers")] == [1]


@pytest.mark.needs_mariadb
def test_a_connection_that_cannot_read_decimals_finds_the_rows_to_ship(mariadb):
    adapters.mariadb_bank(mariadb).prepare()
    with pymysql.connect(host="127.0.0.1", port=mariadb.port, user="root", database="bank", use_unicode=False) as db:
        adapter = adapter_of(db)
        adapter.own(db)
        drive(adapter, db, outbox.defer("other", [outgoing("transfers", "1", key="held")]))
        drive(adapter, db, outbox.defer("bank", [outgoing("transfers", "2", key=key) for key in ("held", "free")]))
        acquired = drive(adapter, db, leases.acquire("mysql", "bank", "owner"))
    assert [row.outgoing.key for row in acquired.rows] == [b"free"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        pytest.param({}, ["WARNING", "INFO", "INFO"], id="outbox mode"),
        pytest.param({"mode": "half", "fallback": "outbox"}, ["INFO", "WARNING", "INFO"], id="fallback"),
    ],
)
def test_a_shipper_that_cannot_use_the_database_warns_but_not_in_each_round(
    memory_broker, path, caplog, options, expected
):
    caplog.set_level("INFO", "tallymq")

    def levels():
        return [each.levelname for each in caplog.records if "cannot be shipped from the database" in each.message]

    with outbox_client(memory_broker, path, **options) as tally:
        tally.start()
        ask(path, "DROP TABLE tallymq_relay")
        wait_for("three failed rounds", lambda: len(levels()) >= 3, WAIT_S)
    assert levels()[:3] == expected

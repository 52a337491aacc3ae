"""With mode="outbox" a transaction only inserts its messages, and a relay ships each once, in key order."""

import contextlib
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import transaction
from django.test.utils import override_settings

from tallymq import ConfigurationError, DeliveryPath, Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq._outbox import rows as outbox
from tallymq._outbox import schedule, shipper
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.banks import ask
from tests.support.sdk.django import DjangoBank
from tests.support.sdk.outbox import FOR_EVER_S, ROWS, Seen, numbers_of, outbox_client, shipped_bodies, spend
from tests.support.waiting import WAIT_S, wait_for

pytestmark = [pytest.mark.usefixtures("quick_retries"), pytest.mark.usefixtures("django_project")]


@pytest.mark.sample(8)
async def test_a_transaction_commits_without_the_broker_and_its_message_follows(kit, memory_broker):
    async with Running(kit.client(memory_broker.url, group="bank-a", checker=kit.where, mode="outbox"), kit) as tally:
        with memory_broker.unreachable():
            await kit.transfer(tally)
            with pytest.raises(KeyError):
                await kit.transfer(tally, KeyError())
        await kit.transfer(tally)
        await memory_broker.until_idle(WAIT_S)
        assert [message.json() for message in memory_broker.messages("transfers")] == [100, 100]
    assert (kit.bank.balance(), kit.bank.ask(ROWS)) == (800, [(0,)])


def test_a_blocks_messages_are_one_statement_and_savepoints_and_handlers_work(memory_broker, path):
    statements = []
    with (
        outbox_client(memory_broker, path, inbox=f"sqlite:///{path}") as tally,
        contextlib.closing(sqlite3.connect(path)) as db,
    ):
        tally.consumer("orders", group="shop", group_commit=8)(
            lambda m, db: tally.publish(db, "transfers", m.json(), key="k")
        )
        db.set_trace_callback(statements.append)
        with tally.transaction(db) as tx:
            for number in range(3):
                with contextlib.suppress(KeyError), tx.savepoint():
                    tx.publish("orders", number, key="k")
                    adapters.raise_if(KeyError() if number == 1 else None)
        tally.start()
        assert sorted(shipped_bodies(memory_broker)) == [0, 2]
    assert tx.delivery_path is DeliveryPath.OUTBOX
    assert sum(each.startswith("INSERT INTO tallymq_outbox") for each in statements) == 1


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("size", [10, 400_000])
def test_a_transaction_too_large_for_one_statement_keeps_its_order(memory_broker, path, size):
    count = 300 if size == 10 else 4
    with outbox_client(memory_broker, path) as tally, contextlib.closing(sqlite3.connect(path)) as db:
        with tally.transaction(db) as tx:
            for number in range(count):
                tx.publish("transfers", [number, "x" * size], key="k")
        assert [number for number, _ in shipped_bodies(memory_broker)] == list(range(count))


def test_both_kinds_of_django_block_use_the_outbox(django_project, memory_broker):
    from tallymq.django import atomic, publish

    with override_settings(TALLYMQ={"URL": memory_broker.url, "GROUP": "bank-a", "MODE": "outbox"}):
        world = DjangoBank("default", memory_broker)
        world.prepare()
        with memory_broker.unreachable():
            for number, block in enumerate([atomic(), transaction.atomic()]):
                with block:
                    publish("transfers", number, key="k")
                    with contextlib.suppress(KeyError), transaction.atomic():
                        publish("transfers", "withdrawn", key="k")
                        raise KeyError
        assert shipped_bodies(memory_broker) == [0, 1]


@pytest.mark.long
def test_a_key_keeps_its_order_across_clients_of_both_modes(cluster, path, monkeypatch):
    """No client polls by itself here, so every row is found through a wake-up or by a lingering relay."""
    # On any other topic, the next client's row may pass a half message whose decision is still on its way.
    topic = cluster.create_topic("both-modes", order="key").name
    monkeypatch.setattr(schedule, "PAUSE_S", FOR_EVER_S * 10)
    monkeypatch.setattr(schedule, "LINGER_S", 0.02)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(outbox_client(cluster, path)) for _ in range(2)]
        seen = stack.enter_context(Seen(cluster, topic))
        for number in range(40):
            spend(clients[number % 2], path, topic, ["k", number], "k")
            seen.wait(number + 1 if number % 5 == 4 else 0)
        monkeypatch.setattr(schedule, "PAUSE_S", 0.05)
        clients.append(stack.enter_context(outbox_client(cluster, path, mode="half", fallback="outbox")))
        for number in range(40, 70):
            spend(clients[number % 3], path, topic, ["k", number], "k")
        assert numbers_of(seen.wait(70)) == {"k": list(range(70))}


@pytest.mark.needs_postgres
def test_a_row_that_commits_after_newer_ones_is_not_skipped(postgres, memory_broker):
    from tallymq._base.records import outgoing

    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    with Tally(memory_broker.url, group="bank", checker=bank.url(), mode="outbox") as tally, bank.connect() as slow:
        drive(adapter_of(slow), slow, outbox.defer("bank", [outgoing("transfers", "1")]))
        with bank.connect() as fast, tally.transaction(fast) as tx:
            tx.publish("transfers", 2)
        assert shipped_bodies(memory_broker) == [2]
        slow.commit()
        wait_for("the older row", lambda: sorted(shipped_bodies(memory_broker)) == [1, 2])


def test_close_ships_its_rows_or_says_that_they_wait_for_a_later_client(memory_broker, path, caplog, monkeypatch):
    monkeypatch.setattr(shipper, "STORE_S", 0.1)
    with memory_broker.unreachable(), outbox_client(memory_broker, path) as tally:
        spend(tally, path, "transfers", 1, "k")
    assert "Messages of producer group bank wait in tallymq_outbox" in caplog.text
    caplog.clear()
    monkeypatch.setattr(shipper, "STORE_S", WAIT_S)
    with outbox_client(memory_broker, path) as tally:
        spend(tally, path, "transfers", 2, "k")
    assert (shipped_bodies(memory_broker), ask(path, ROWS), "wait in" in caplog.text) == ([1, 2], [(0,)], False)


def test_a_commit_while_close_ships_is_reported(memory_broker, path, caplog, freeze):
    frozen, thawed = freeze("before")
    with outbox_client(memory_broker, path) as tally, ThreadPoolExecutor(1) as thread:
        spend(tally, path, "transfers", 1, "k")
        assert frozen.wait(WAIT_S)
        shipper = tally._host.runtime()._shipper
        closing = thread.submit(tally.close)
        wait_for("the start of the drain", lambda: not (shipper._linger_s or shipper._has_written))
        spend(tally, path, "transfers", 2, "k")
        thawed.set()
        closing.result()
    assert caplog.text.count("wait in tallymq_outbox") == 1


def test_a_commit_that_close_overtakes_is_reported(memory_broker, path, caplog):
    class ClosesTheClient(sqlite3.Connection):
        def execute(self, sql, *parameters):
            cursor = super().execute(sql, *parameters)
            if sql == "COMMIT":
                tally.close()
            return cursor

    db = sqlite3.connect(path, factory=ClosesTheClient, isolation_level=None)
    with contextlib.closing(db), outbox_client(memory_broker, path) as tally, tally.transaction(db) as tx:
        tx.publish("transfers", 1)
    assert caplog.text.count("wait in tallymq_outbox") == 1


def test_a_missing_table_fails_the_first_transaction_before_it_commits(memory_broker, path):
    ask(path, "DROP TABLE tallymq_relay")
    with outbox_client(memory_broker, path) as tally, pytest.raises(ConfigurationError, match="tallymq migrate"):
        spend(tally, path, "transfers", 1)
    assert ask(path, ROWS) == [(0,)]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"mode": "Outbox"}, "mode is"),
        ({"mode": "outbox"}, 'mode="outbox" needs checker='),
        ({"mode": "outbox", "checker": "sqlite:///x.db", "check_by": "pg_xact_status"}, "does not go together"),
    ],
)
def test_wrong_settings_are_rejected(options, error):
    with pytest.raises(ConfigurationError, match=error):
        Tally("memory://", group="bank", **options)


@pytest.mark.long
def test_commits_do_not_hurry_the_shipper_during_a_lasting_database_error(memory_broker, path, monkeypatch, caplog):
    monkeypatch.setattr(schedule, "PAUSE_S", FOR_EVER_S)
    caplog.set_level("INFO", "tallymq")

    def attempts_after_a_commit():
        with tally.transaction(db) as tx:
            tx.publish("transfers", 1)
        return caplog.text.count("cannot be shipped from the database")

    with (
        outbox_client(memory_broker, path, shutdown_timeout_s=0.1) as tally,
        contextlib.closing(sqlite3.connect(path, timeout=30)) as db,
    ):
        tally.start()
        db.execute("DROP TABLE tallymq_relay")
        wait_for("a second failure", lambda: attempts_after_a_commit() >= 2)
        assert {attempts_after_a_commit() for _ in range(50)} == {2}

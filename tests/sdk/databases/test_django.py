"""Django on all three databases: Django's and the SDK's atomic blocks, the migration and the worker."""

import asyncio
import contextlib
import functools
import io
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import django
import pymysql
import pytest
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.db.transaction import TransactionManagementError
from django.test.utils import override_settings

from tallymq import ConfigurationError, Decline, DeliveryPath, Message, Retry, StaleAttempt, Step, Tally
from tallymq._consume.handlers import Worker
from tallymq._pruning import upkeep
from tallymq.databases.schema import table_names
from tallymq.memory import Broker, SimulatedCrash
from tests.sdk.adapters import delivered
from tests.sdk.inbox.conftest import no_waiting  # noqa: F401 - a fixture
from tests.support.faulty_broker import FaultyBroker
from tests.support.interruptions import UNAWAITED, interruptions
from tests.support.nodes import Cluster
from tests.support.servers import MariaDb, Postgres
from tests.support.traces import recorded
from tests.support.waiting import wait_for

WAIT_S = 60.0
TABLE = "CREATE TABLE account (id VARCHAR(20) PRIMARY KEY, balance INTEGER NOT NULL)"
POSTGRES = pytest.param("postgresql", marks=pytest.mark.needs_postgres)
MARIADB = pytest.param("mysql", marks=pytest.mark.needs_mariadb)


@pytest.fixture(scope="module", autouse=True)
def project(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Configure Django once for all test files. Server fixtures add their own databases."""
    if settings.configured:
        return
    # Django uses MySQLdb for MariaDB, and PyMySQL can stand in for it.
    if "MySQLdb" not in sys.modules:
        pymysql.install_as_MySQLdb()
    path = tmp_path_factory.mktemp("project") / "bank.db"
    databases = {
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": path, "OPTIONS": {"timeout": 30}},
        "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": path.with_name("other.db")},
        "postgresql": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "bank"},
        "mysql": {"ENGINE": "django.db.backends.mysql", "NAME": "bank", "USER": "root"},
    }
    settings.configure(DATABASES=databases, INSTALLED_APPS=["tallymq.django"], TALLYMQ={}, USE_TZ=True)
    django.setup()


@pytest.fixture(scope="module")
def postgres(project: None) -> Iterator[Postgres]:
    with Postgres() as server:
        connections.settings["postgresql"].update(HOST="127.0.0.1", PORT=server.port)
        yield server
        connections["postgresql"].close()


@pytest.fixture(scope="module")
def mariadb(project: None) -> Iterator[MariaDb]:
    with MariaDb() as server:
        connections.settings["mysql"].update(HOST="127.0.0.1", PORT=server.port)
        yield server
        connections["mysql"].close()


class World:
    """A bank in one of the project's databases, and an in-memory broker."""

    def __init__(self, alias: str, place: FaultyBroker) -> None:
        self.alias = alias
        self.place = place

    @property
    def tally(self) -> Tally:
        from tallymq.django import tally

        return tally()

    def ask(self, sql: str) -> list[tuple[Any, ...]]:
        with connections[self.alias].cursor() as cursor:
            cursor.execute(sql)
            return [tuple(row) for row in cursor.fetchall()] if cursor.description else []

    def balance(self) -> int:
        return int(self.ask("SELECT balance FROM account")[0][0])

    def take(self) -> None:
        self.ask("UPDATE account SET balance = balance - 100")

    def settled(self) -> list[tuple[str, str]]:
        self.place.wait_until_idle(WAIT_S)
        return [(each.state, each.decided_by) for each in self.place.transactions()]

    def bodies(self) -> list[str]:
        self.place.wait_until_idle(WAIT_S)
        return sorted(message.text() for message in self.place.messages("transfers"))

    def prepare(self) -> None:
        call_command("migrate", "tallymq", database=self.alias, verbosity=0)
        for sql in ("DROP TABLE IF EXISTS account", TABLE, "INSERT INTO account VALUES ('it', 1000)"):
            self.ask(sql)
        self.ask("DELETE FROM tallymq_txn")
        self.ask("DELETE FROM tallymq_inbox")
        self.ask("DELETE FROM tallymq_turn")


@pytest.fixture(params=["default", POSTGRES, MARIADB])
def world(request: pytest.FixtureRequest, project: None) -> Iterator[World]:
    if request.param != "default":
        request.getfixturevalue({"postgresql": "postgres", "mysql": "mariadb"}[request.param])
    told = {"GROUP": "bank-a", "DATABASE": request.param}
    with FaultyBroker() as place, override_settings(TALLYMQ={**told, "URL": place.url}):
        made = World(request.param, place)
        made.prepare()
        yield made
        made.tally.close()
        made.tally.consumers.clear()


@pytest.mark.parametrize("block", ["tallymq", "django", "transaction"])
def test_manual_savepoints_withdraw_their_messages(world: World, block: str) -> None:
    from tallymq.django import atomic, publish

    connection = connections[world.alias]
    blocks = {"tallymq": atomic(), "django": transaction.atomic(world.alias)}
    with blocks.get(block) or world.tally.transaction(connection) as tx:
        send = functools.partial(tx.publish if block == "transaction" else publish, "transfers")
        first = transaction.savepoint(world.alias)
        send("before any other message")
        transaction.savepoint_rollback(first, world.alias)
        send("kept")
        outer = transaction.savepoint(world.alias)
        with transaction.atomic(world.alias):
            send("released into a savepoint that is rolled back")
        transaction.savepoint_rollback(outer, world.alias)
        world.ask("SAVEPOINT by_hand")
        send("by hand")
        world.ask("ROLLBACK TO SAVEPOINT by_hand")
        send("released")
        transaction.savepoint_commit(outer, world.alias)
    world.place.advance(6.1)
    assert world.bodies() == ["kept", "released"]


@pytest.mark.usefixtures("no_waiting")
def test_inbox_keep_prunes_the_inbox(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    from tallymq.django import consumer, publish

    monkeypatch.setattr(upkeep, "PASS_MS_MIN", 50)
    told = {"DATABASE": world.alias, "URL": world.place.url, "INBOX_KEEP": "1ms"}
    with override_settings(TALLYMQ=told):
        consumer("transfers", group="pruned")(lambda _message, _db: world.take())
        publish("transfers", "one")
        world.tally.start()
        rows = "SELECT 1 FROM tallymq_inbox WHERE consumer_group = 'pruned'"
        wait_for("its row to go", lambda: world.balance() == 900 and not world.ask(rows))


def test_a_handler_publishes_on_its_connection(world: World) -> None:
    from tallymq.django import consumer

    @consumer("orders", group="bank-a", concurrency=1)
    def charge(message: Message, db: Any) -> None:
        world.take()
        world.tally.publish(db, "transfers", "kept")
        with contextlib.suppress(KeyError), world.tally.transaction(db) as tx:
            world.take()
            tx.publish("transfers", "withdrawn")
            raise KeyError

    world.place.deliver_twice()
    world.tally.publish("orders", 1)
    world.tally.start()
    assert (world.bodies(), world.balance()) == (["kept"], 900)


def test_a_commit_sends_what_no_savepoint_took_back(world: World) -> None:
    from tallymq.django import atomic, publish

    order: list[str] = []

    def users_own() -> None:
        order.append("on_commit")
        raise LookupError("of the user's own")

    with pytest.raises(LookupError), atomic():  # noqa: PT012
        world.take()
        transaction.on_commit(users_own, using=world.alias)
        publish("transfers", "outer", key="it")
        with atomic():
            publish("transfers", "released")
        with pytest.raises(KeyError), transaction.atomic(using=world.alias):  # noqa: PT012
            publish("transfers", "lost with a block of Django's own")
            with atomic():
                publish("transfers", "lost, though released inside")
            raise KeyError
        # Nothing is sent before the block ends.
        assert world.place.transactions() == []
    assert (world.balance(), order) == (900, ["on_commit"])
    assert world.bodies() == ["outer", "released"]
    assert {by for _state, by in world.settled()} == {"call"}


@pytest.mark.parametrize("world", ["default"], indirect=True)
def test_messages_carry_the_trace_of_the_request_in_both_kinds_of_block(world: World) -> None:
    from tallymq.django import atomic, publish

    with recorded() as traces, traces.span("request") as request:
        for block in (atomic, transaction.atomic):
            with block():
                publish("transfers", "traced")
    assert world.bodies() == ["traced"] * 2
    trace_ids = {message.headers["traceparent"].split(b"-")[1] for message in world.place.messages("transfers")}
    assert trace_ids == {b"%032x" % request.get_span_context().trace_id}


def test_a_rollback_never_calls_the_service(world: World) -> None:
    from tallymq.django import atomic, publish

    @atomic
    def fails() -> None:
        world.take()
        publish("transfers", "never")
        raise KeyError

    with pytest.raises(KeyError):
        fails()
    with pytest.raises(TransactionManagementError), atomic():  # noqa: PT012
        publish("transfers", "never")
        # After an error is swallowed in a block without a savepoint, Django can only roll back.
        with pytest.raises(KeyError), atomic(savepoint=False):
            raise KeyError
        world.take()
    assert (world.balance(), world.settled()) == (1_000, [])
    assert world.ask("SELECT * FROM tallymq_txn") == []


@pytest.mark.parametrize(
    ("step", "left", "state"), [("prepared", 1_000, "rolled back"), ("database_commit", 900, "committed")]
)
def test_a_crash_is_settled_by_the_check(world: World, step: str, left: int, state: str) -> None:
    from tallymq.django import atomic, publish

    world.place.crash_after(step)
    with pytest.raises(SimulatedCrash), atomic():  # noqa: PT012
        world.take()
        publish("transfers", "told")
    world.place.advance(6.1)
    assert (world.settled(), world.balance()) == ([(state, "check")], left)


def test_the_settings_give_a_credential_that_error_pages_hide(world: World) -> None:
    from django.conf import settings
    from django.views.debug import SafeExceptionReporterFilter

    from tallymq.django import tally

    key = f"TMQ{'A' * 16}:5ec2e7"
    with override_settings(TALLYMQ={"DATABASE": world.alias, "URL": "tally://127.0.0.1:1", "SECRET": key}):
        assert tally().settings.credential.read() == key
        assert key not in str(SafeExceptionReporterFilter().cleanse_setting("TALLYMQ", settings.TALLYMQ))


def test_a_half_that_cannot_be_stored_rolls_the_transaction_back(world: World) -> None:
    from tallymq import Unavailable
    from tallymq.django import atomic, publish

    told = {"GROUP": "bank-a", "DATABASE": world.alias, "URL": world.place.url, "TIMEOUT_S": 0.5}
    with override_settings(TALLYMQ=told):
        # Cache the topic's route before the network fails, as a running application would have.
        publish("transfers", "known")
        with world.place.unreachable(), pytest.raises(Unavailable), atomic():  # noqa: PT012
            world.take()
            publish("transfers", "never")
        world.tally.close()
    assert world.balance() == 1_000


def test_in_djangos_atomic_block_the_half_message_is_sent_at_once(world: World) -> None:
    from tallymq.django import atomic, publish

    with transaction.atomic(using=world.alias):
        world.take()
        publish("transfers", "committed")
        with atomic():
            publish("transfers", "committed too")
        assert [state for state, _by in world.settled()] == ["in doubt"] * 2
        with pytest.raises(KeyError), atomic():  # noqa: PT012
            publish("transfers", "lost with its savepoint")
            raise KeyError
        # While the transaction is open, no check decides the messages that may still be sent.
    assert world.bodies() == ["committed", "committed too"]
    with pytest.raises(KeyError), transaction.atomic(using=world.alias):  # noqa: PT012
        world.take()
        publish("transfers", "rolled back")
        raise KeyError
    world.place.advance(6.1)
    assert sorted(world.settled()) == [("committed", "call")] * 2 + [("rolled back", "call")] * 2
    assert world.balance() == 900


@pytest.mark.parametrize("way", [DeliveryPath.SERVICE, DeliveryPath.OUTBOX])
def test_a_block_reports_its_delivery_path(world: World, tmp_path: Path, way: DeliveryPath) -> None:
    from tallymq.django import atomic, publish

    away = Cluster.create(tmp_path, node_count=1).url
    told = {**settings.TALLYMQ, "FALLBACK": "outbox", "FALLBACK_AFTER_S": 0.5}
    with override_settings(TALLYMQ={**told, "URL": world.place.url if way is DeliveryPath.SERVICE else away}):
        with atomic() as sent:
            world.take()
            publish("transfers", "x")
            with atomic() as inner:
                publish("transfers", "y")
            assert inner.way is None
        assert sent.delivery_path is sent.way is inner.way is way
        with pytest.raises(KeyError), atomic() as sent:  # noqa: PT012
            publish("transfers", "z")
            raise KeyError
        assert sent.way is None
        with atomic() as sent:
            world.take()
        assert sent.way is None
        assert world.ask("SELECT count(*) FROM tallymq_outbox") == [(2 if way is DeliveryPath.OUTBOX else 0,)]
        world.ask("DELETE FROM tallymq_outbox")


def test_a_check_is_answered_unknown_while_djangos_atomic_block_is_open(world: World) -> None:
    from tallymq.django import publish

    with transaction.atomic(using=world.alias):
        world.take()
        publish("transfers", "long")
        world.place.advance(6.1)
        assert world.settled() == [("in doubt", "")]
    assert (world.bodies(), world.balance()) == (["long"], 900)


def test_without_a_transaction_a_message_is_stored_at_once(world: World) -> None:
    from tallymq.django import publish

    publish("transfers", "at once")
    assert [message.text() for message in world.place.messages("transfers")] == ["at once"]
    connection = connections[world.alias]
    connection.set_autocommit(False)
    try:
        with pytest.raises(ConfigurationError, match="by hand"):
            publish("transfers", "who knows when")
    finally:
        connection.set_autocommit(True)


def test_the_encoder_setting_applies_and_a_decorated_async_handler_runs(project: None) -> None:
    from tallymq.django import consumer, publish, tally

    handled = []

    async def handle(message):
        handled.append(message.json())

    with Broker() as place, override_settings(TALLYMQ={"URL": place.url, "ENCODER": "builtins.str"}):
        World("default", place).prepare()
        publish("transfers", {"root": 1j})
        consumer("transfers", group="g", prefetch=1, handler_timeout_s=WAIT_S)(lambda message: handle(message))
        tally().start()
        place.wait_until_idle(WAIT_S)
        tally().close()
        tally().consumers.clear()
    assert handled == [{"root": "1j"}]


def test_consumers_do_their_work_once_in_batches_too(world: World) -> None:
    from tallymq.django import consumer, publish

    def effect(db: Any, amount: int) -> None:
        # The handler uses the thread's own connection, as the ORM does.
        assert db is connections[world.alias]
        with connections[world.alias].cursor() as cursor:
            cursor.execute("UPDATE account SET balance = balance + %s", [amount])

    attempts: list[int] = []

    @consumer("transfers", group="ones", retry=Retry(3, "1s"), concurrency=1)
    def credit(message: Message, db: Any) -> None:
        effect(db, message.json())
        attempts.append(message.attempt)
        if message.json() == 13:
            raise ValueError("thirteen")
        publish("answers", "from the handler's transaction")

    @consumer("transfers", group="many", retry=Retry(3, "1s"), concurrency=1, batch=10)
    def credit_many(messages: list[Message], db: Any) -> None:
        for message in messages:
            effect(db, 1_000 * message.json())
            if message.json() == 13:
                raise ValueError("thirteen")

    for amount in (1, 13, 2):
        publish("transfers", amount)
    world.place.deliver_twice(times=2)
    world.tally.start()
    world.place.wait_until_idle(WAIT_S)
    world.place.advance(10)
    world.place.wait_until_idle(WAIT_S)
    world.place.advance(10)
    world.place.wait_until_idle(WAIT_S)
    assert world.balance() == 1_000 + 3 + 3_000
    assert len(world.place.messages("answers")) == 2
    for group in ("ones", "many"):
        (letter,) = world.place.dead_letters("transfers", group)
        assert letter.reason == "ValueError: thirteen"
    assert sorted(attempts) == [1, 1, 1, 2, 3]


def test_a_delivery_with_a_stale_fencing_token_changes_nothing(world: World) -> None:
    from tallymq.django import consumer

    @consumer("transfers", group="bank-b")
    def credit(message: Message, db: Any) -> None:
        with connections[world.alias].cursor() as cursor:
            cursor.execute("UPDATE account SET balance = balance + %s", [message.json()])

    async def handle() -> None:
        worker = Worker(world.tally.consumers[-1], 0)
        assert await worker.handle([delivered(2, token=9)])
        with pytest.raises(StaleAttempt):
            await worker.handle([delivered(1, token=5)])
        assert await worker.handle([delivered(1, token=10)])
        assert not await worker.handle([delivered(2, token=9)])
        await worker.close(wait=True)

    asyncio.run(handle())
    assert world.balance() == 1_003


def test_a_handler_that_swallowed_an_error_is_not_acknowledged(world: World) -> None:
    from tallymq.django import atomic, consumer, publish

    @consumer("transfers", group="ones", retry=Retry(1, "1s"))
    def credit(message: Message, db: Any) -> None:
        world.take()
        try:
            with atomic(savepoint=False):
                raise KeyError
        except KeyError:
            pass

    publish("transfers", "x")
    world.tally.start()
    world.place.wait_until_idle(WAIT_S)
    (letter,) = world.place.dead_letters("transfers", "ones")
    assert letter.reason.startswith("TransactionManagementError: ")
    assert world.balance() == 1_000


def test_the_migration_creates_and_drops_the_tables(world: World) -> None:
    tables = set(table_names())
    inspection = connections[world.alias].introspection
    assert tables <= set(inspection.table_names())
    call_command("migrate", "tallymq", "zero", database=world.alias, verbosity=0)
    assert not tables & set(inspection.table_names())
    call_command("migrate", "tallymq", database=world.alias, verbosity=0)
    assert tables <= set(inspection.table_names())


def test_the_key_lock_table_is_added_to_an_existing_project(world: World) -> None:
    inspection = connections[world.alias].introspection
    call_command("migrate", "tallymq", "0001", database=world.alias, verbosity=0)
    assert set(table_names()) - set(inspection.table_names()) == {"tallymq_turn"}
    plan = io.StringIO()
    call_command("migrate", "tallymq", database=world.alias, plan=True, stdout=plan)
    assert plan.getvalue().count("TallyMQ's missing tables and indexes") == 5
    call_command("migrate", "tallymq", database=world.alias, verbosity=0)
    assert set(table_names()) <= set(inspection.table_names())


def test_a_missing_table_is_reported_at_start(world: World) -> None:
    from tallymq.django import publish

    call_command("migrate", "tallymq", "zero", database=world.alias, verbosity=0)
    with pytest.raises(ConfigurationError, match="no table tallymq_txn"):
        publish("transfers", "x")


@pytest.mark.long
def test_blocks_and_handlers_follow_a_new_server(world: World, cluster: Cluster, topic: str) -> None:
    from tallymq.django import atomic, publish

    def send(body: str) -> None:
        known = world.tally._expected.identity
        world.tally._expected.identity = replace(known, server="gone", key=known.key and "gone")
        world.take()
        publish(topic, body)

    def answer(message: Message, _db: Any) -> None:
        send("answer") if message.text() == "question" else world.take()

    with override_settings(TALLYMQ={"GROUP": topic, "DATABASE": world.alias, "URL": cluster.url}):
        world.tally.start()
        for block in (atomic(), transaction.atomic(world.alias)):
            with block:
                send("question")
        world.tally.consumer(topic, group="reader", concurrency=1)(answer)
        world.tally.start()
        wait_for("two questions, each answered and received", lambda: world.balance() == 400)


def test_the_deployment_check_examines_the_database(world: World) -> None:
    world.ask("DROP TABLE tallymq_turn")
    said = io.StringIO()
    call_command("check", deploy=True, tags=["tallymq"], stderr=said)
    assert "(tallymq.tables) Tables are missing, or hidden from this role: tallymq_turn." in said.getvalue()
    assert "could not finish" not in said.getvalue()
    call_command("migrate", "tallymq", "zero", database=world.alias, verbosity=0)


def test_invalid_settings_are_reported_by_the_system_check(project: None) -> None:
    from django.core.management.base import SystemCheckError

    from tallymq.django import atomic, publish

    wrongs = ({"URLS": "tally://localhost"}, {"URL": "localhost"}, {"DATABASE": "nowhere"}, {"CLUSTER": "the bank"})
    for wrong in wrongs:
        with pytest.raises((SystemCheckError, ConfigurationError)), override_settings(TALLYMQ=wrong):
            call_command("check")
    with override_settings(TALLYMQ={"URL": "memory://"}):
        call_command("check")
        with pytest.raises(CommandError, match="No consumer"):
            call_command("tallymq_worker")
        with pytest.raises(ConfigurationError, match="group"), atomic():
            publish("transfers", "x")


@pytest.mark.parametrize("block", ["tallymq", "django"])
def test_a_declined_saga_is_refunded(world: World, block: str) -> None:
    from tallymq.django import atomic, consumer, saga

    world.ask("DELETE FROM tallymq_saga")
    transfer = saga("transfer", [Step("credits", group="bank-b")], concurrency=1)
    transfer.on_failed(lambda failed, _db: world.ask(f"UPDATE account SET balance = balance + {failed.as_(int)}"))

    @consumer("credits", group="bank-b", concurrency=1)
    def credit(_message: Message, _db: object) -> None:
        world.take()
        raise Decline("account closed")

    with pytest.raises(ConfigurationError, match="atomic"):
        transfer.start(101)
    with atomic() if block == "tallymq" else transaction.atomic(world.alias):
        world.take()
        transfer.start(101)
    world.tally.start()
    world.place.wait_until_idle(WAIT_S)
    assert (world.balance(), world.ask("SELECT state FROM tallymq_saga")) == (1_001, [("failed",)])


def test_a_handler_that_runs_again_publishes_under_the_same_outbox_id(world: World) -> None:
    from tallymq.django import consumer, publish

    consumer("orders", group="shop")(lambda _message, _db: publish("transfers", "payout"))
    world.tally.start()
    publish("orders", 1)
    assert world.bodies() == ["payout"]
    world.ask("DELETE FROM tallymq_inbox")
    world.tally.admin.reset_group("shop", "orders", to="earliest")
    assert world.bodies() == ["payout"] * 2
    first, second = world.tally.receive("transfers", group="next", limit=2)
    assert first.outbox_id == second.outbox_id != ""


def test_service_and_topics_in_the_settings(place: Broker) -> None:
    from tallymq.django import atomic, consumer, publish, tally

    world = World("default", place)
    with override_settings(TALLYMQ={"URL": place.url, "SERVICE": "bank", "TOPICS": {"debits": {"order": "key"}}}):
        try:
            world.prepare()
            assert tally().migrate() == []
            consumer("debits")(lambda _message, _db: world.take())
            tally().start()
            with atomic():
                publish("debits", 100, key="it")
            assert (world.settled(), world.balance()) == ([("committed", "call")], 900)
            assert tally().admin.describe_topic("debits").topic.order == "key"
            assert tally().admin.list_groups() == ["bank"]
        finally:
            tally().consumers.clear()
            tally()._topics.clear()


@pytest.mark.long
@UNAWAITED
@pytest.mark.parametrize("world", ["default"], indirect=True)
@pytest.mark.parametrize("is_plain", [False, True], ids=["tallymq's block", "Django's block"])
def test_an_interrupted_block_leaves_nothing_open(world: World, is_plain: bool) -> None:
    from tallymq.django import atomic, publish

    world.tally.start()
    world.place.create_topic("transfers")
    for interruption in interruptions("store"):
        with interruption, transaction.atomic() if is_plain else atomic():
            world.take()
            publish("transfers", "a")
        connections["default"].close()
        world.place.wait_until_idle(WAIT_S)
        world.place.advance(60)
        assert 100 * len(world.bodies()) == 1_000 - world.balance()
        assert world.place.in_doubt() == []

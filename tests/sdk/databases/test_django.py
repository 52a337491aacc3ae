"""Django on all three databases: Django's and the SDK's atomic blocks, the migration and the worker."""

import asyncio
import contextlib
import functools
import io
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.db.transaction import TransactionManagementError
from django.test.utils import override_settings

from tallymq import ConfigurationError, Decline, DeliveryPath, Message, Postpone, Retry, StaleAttempt, Step
from tallymq._consume.handlers import Worker
from tallymq._pruning import upkeep
from tallymq.databases.schema import table_names
from tallymq.memory import Broker, SimulatedCrash
from tests.support.interruptions import UNAWAITED, interruptions
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import delivered
from tests.support.sdk.django import DjangoBank
from tests.support.traces import recorded
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("django_project")


@pytest.mark.parametrize("block", ["tallymq", "django", "transaction"])
def test_manual_savepoints_withdraw_their_messages(django_bank: DjangoBank, block: str) -> None:
    from tallymq.django import atomic, publish

    connection = connections[django_bank.alias]
    blocks = {"tallymq": atomic(), "django": transaction.atomic(django_bank.alias)}
    with blocks.get(block) or django_bank.tally.transaction(connection) as tx:
        send = functools.partial(tx.publish if block == "transaction" else publish, "transfers")
        first = transaction.savepoint(django_bank.alias)
        send("before any other message")
        transaction.savepoint_rollback(first, django_bank.alias)
        send("kept")
        outer = transaction.savepoint(django_bank.alias)
        with transaction.atomic(django_bank.alias):
            send("released into a savepoint that is rolled back")
        transaction.savepoint_rollback(outer, django_bank.alias)
        django_bank.ask("SAVEPOINT by_hand")
        send("by hand")
        django_bank.ask("ROLLBACK TO SAVEPOINT by_hand")
        send("released")
        transaction.savepoint_commit(outer, django_bank.alias)
    django_bank.place.advance(6.1)
    assert django_bank.bodies() == ["kept", "released"]


@pytest.mark.usefixtures("no_waiting")
def test_inbox_keep_prunes_the_inbox(django_bank: DjangoBank, monkeypatch: pytest.MonkeyPatch) -> None:
    from tallymq.django import consumer, publish

    monkeypatch.setattr(upkeep, "PASS_MS_MIN", 50)
    told = {"DATABASE": django_bank.alias, "URL": django_bank.place.url, "INBOX_KEEP": "1ms"}
    with override_settings(TALLYMQ=told):
        consumer("transfers", group="pruned")(lambda _message, _db: django_bank.take())
        publish("transfers", "one")
        django_bank.tally.start()
        rows = "SELECT 1 FROM tallymq_inbox WHERE consumer_group = 'pruned'"
        wait_for("its row to go", lambda: django_bank.balance() == 900 and not django_bank.ask(rows))


def test_a_handler_publishes_on_its_connection(django_bank: DjangoBank) -> None:
    from tallymq.django import consumer

    @consumer("orders", group="bank-a", concurrency=1)
    def charge(message: Message, db: Any) -> None:
        django_bank.take()
        django_bank.tally.publish(db, "transfers", "kept")
        with contextlib.suppress(KeyError), django_bank.tally.transaction(db) as tx:
            django_bank.take()
            tx.publish("transfers", "withdrawn")
            raise KeyError

    django_bank.place.deliver_twice()
    django_bank.tally.publish("orders", 1)
    django_bank.tally.start()
    assert (django_bank.bodies(), django_bank.balance()) == (["kept"], 900)


def test_postponing_rolls_back_and_keeps_the_attempt(django_bank: DjangoBank) -> None:
    from tallymq.django import consumer, publish

    calls = []

    @consumer("orders", group="bank-a", concurrency=1, retry=Retry(1))
    def charge(message: Message, db: Any) -> None:
        calls.append(message)
        django_bank.take()
        publish("transfers", f"call {len(calls)}")
        if len(calls) == 1:
            raise Postpone(3_600)

    django_bank.tally.publish("orders", 1)
    django_bank.tally.start()
    assert django_bank.bodies() == []
    django_bank.place.advance(3_601)
    assert django_bank.bodies() == ["call 2"]
    assert django_bank.balance() == 900


def test_a_commit_sends_what_no_savepoint_took_back(django_bank: DjangoBank) -> None:
    from tallymq.django import atomic, publish

    order: list[str] = []

    def users_own() -> None:
        order.append("on_commit")
        raise LookupError("of the user's own")

    with pytest.raises(LookupError), atomic():  # noqa: PT012
        django_bank.take()
        transaction.on_commit(users_own, using=django_bank.alias)
        publish("transfers", "outer", key="it")
        with atomic():
            publish("transfers", "released")
        with pytest.raises(KeyError), transaction.atomic(using=django_bank.alias):  # noqa: PT012
            publish("transfers", "lost with a block of Django's own")
            with atomic():
                publish("transfers", "lost, though released inside")
            raise KeyError
        # Nothing is sent before the block ends.
        assert django_bank.place.transactions() == []
    assert (django_bank.balance(), order) == (900, ["on_commit"])
    assert django_bank.bodies() == ["outer", "released"]
    assert {by for _state, by in django_bank.settled()} == {"call"}


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_messages_carry_the_trace_of_the_request_in_both_kinds_of_block(django_bank: DjangoBank) -> None:
    from tallymq.django import atomic, publish

    with recorded() as traces, traces.span("request") as request:
        for block in (atomic, transaction.atomic):
            with block():
                publish("transfers", "traced")
    assert django_bank.bodies() == ["traced"] * 2
    trace_ids = {message.headers["traceparent"].split(b"-")[1] for message in django_bank.place.messages("transfers")}
    assert trace_ids == {b"%032x" % request.get_span_context().trace_id}


def test_a_rollback_never_calls_the_service(django_bank: DjangoBank) -> None:
    from tallymq.django import atomic, publish

    @atomic
    def fails() -> None:
        django_bank.take()
        publish("transfers", "never")
        raise KeyError

    with pytest.raises(KeyError):
        fails()
    with pytest.raises(TransactionManagementError), atomic():  # noqa: PT012
        publish("transfers", "never")
        # After an error is swallowed in a block without a savepoint, Django can only roll back.
        with pytest.raises(KeyError), atomic(savepoint=False):
            raise KeyError
        django_bank.take()
    assert (django_bank.balance(), django_bank.settled()) == (1_000, [])
    assert django_bank.ask("SELECT * FROM tallymq_txn") == []


@pytest.mark.parametrize(
    ("step", "left", "state"), [("prepared", 1_000, "rolled back"), ("database_commit", 900, "committed")]
)
def test_a_crash_is_settled_by_the_check(django_bank: DjangoBank, step: str, left: int, state: str) -> None:
    from tallymq.django import atomic, publish

    django_bank.place.crash_after(step)
    with pytest.raises(SimulatedCrash), atomic():  # noqa: PT012
        django_bank.take()
        publish("transfers", "told")
    django_bank.place.advance(6.1)
    assert (django_bank.settled(), django_bank.balance()) == ([(state, "check")], left)


def test_the_settings_give_a_credential_that_error_pages_hide(django_bank: DjangoBank) -> None:
    from django.conf import settings
    from django.views.debug import SafeExceptionReporterFilter

    from tallymq.django import tally

    key = f"TMQ{'A' * 16}:5ec2e7"
    with override_settings(TALLYMQ={"DATABASE": django_bank.alias, "URL": "tally://127.0.0.1:1", "SECRET": key}):
        assert tally().settings.credential.read() == key
        assert key not in str(SafeExceptionReporterFilter().cleanse_setting("TALLYMQ", settings.TALLYMQ))


def test_a_half_that_cannot_be_stored_rolls_the_transaction_back(django_bank: DjangoBank) -> None:
    from tallymq import Unavailable
    from tallymq.django import atomic, publish

    told = {"GROUP": "bank-a", "DATABASE": django_bank.alias, "URL": django_bank.place.url, "TIMEOUT_S": 0.5}
    with override_settings(TALLYMQ=told):
        # Cache the topic's route before the network fails, as a running application would have.
        publish("transfers", "known")
        with django_bank.place.unreachable(), pytest.raises(Unavailable), atomic():  # noqa: PT012
            django_bank.take()
            publish("transfers", "never")
        django_bank.tally.close()
    assert django_bank.balance() == 1_000


def test_in_djangos_atomic_block_the_half_message_is_sent_at_once(django_bank: DjangoBank) -> None:
    from tallymq.django import atomic, publish

    with transaction.atomic(using=django_bank.alias):
        django_bank.take()
        publish("transfers", "committed")
        with atomic():
            publish("transfers", "committed too")
        assert [state for state, _by in django_bank.settled()] == ["in doubt"] * 2
        with pytest.raises(KeyError), atomic():  # noqa: PT012
            publish("transfers", "lost with its savepoint")
            raise KeyError
        # While the transaction is open, no check decides the messages that may still be sent.
    assert django_bank.bodies() == ["committed", "committed too"]
    with pytest.raises(KeyError), transaction.atomic(using=django_bank.alias):  # noqa: PT012
        django_bank.take()
        publish("transfers", "rolled back")
        raise KeyError
    django_bank.place.advance(6.1)
    assert sorted(django_bank.settled()) == [("committed", "call")] * 2 + [("rolled back", "call")] * 2
    assert django_bank.balance() == 900


@pytest.mark.parametrize("way", [DeliveryPath.SERVICE, DeliveryPath.OUTBOX])
def test_a_block_reports_its_delivery_path(django_bank: DjangoBank, tmp_path: Path, way: DeliveryPath) -> None:
    from tallymq.django import atomic, publish

    away = Cluster.create(tmp_path, node_count=1).url
    told = {**settings.TALLYMQ, "FALLBACK": "outbox", "FALLBACK_AFTER_S": 0.5}
    with override_settings(TALLYMQ={**told, "URL": django_bank.place.url if way is DeliveryPath.SERVICE else away}):
        with atomic() as sent:
            django_bank.take()
            publish("transfers", "x")
            with atomic() as inner:
                publish("transfers", "y")
            assert inner.delivery_path is None
        assert sent.delivery_path is inner.delivery_path is way
        with pytest.raises(KeyError), atomic() as sent:  # noqa: PT012
            publish("transfers", "z")
            raise KeyError
        assert sent.delivery_path is None
        with atomic() as sent:
            django_bank.take()
        assert sent.delivery_path is None
        assert django_bank.ask("SELECT count(*) FROM tallymq_outbox") == [(2 if way is DeliveryPath.OUTBOX else 0,)]
        django_bank.ask("DELETE FROM tallymq_outbox")


def test_a_check_is_answered_unknown_while_djangos_atomic_block_is_open(django_bank: DjangoBank) -> None:
    from tallymq.django import publish

    with transaction.atomic(using=django_bank.alias):
        django_bank.take()
        publish("transfers", "long")
        django_bank.place.advance(6.1)
        assert django_bank.settled() == [("in doubt", "")]
    assert (django_bank.bodies(), django_bank.balance()) == (["long"], 900)


def test_without_a_transaction_a_message_is_stored_at_once(django_bank: DjangoBank) -> None:
    from tallymq.django import publish

    publish("transfers", "at once")
    assert [message.text() for message in django_bank.place.messages("transfers")] == ["at once"]
    connection = connections[django_bank.alias]
    connection.set_autocommit(False)
    try:
        with pytest.raises(ConfigurationError, match="by hand"):
            publish("transfers", "who knows when")
    finally:
        connection.set_autocommit(True)


def test_the_encoder_setting_applies_and_a_decorated_async_handler_runs(django_project: None) -> None:
    from tallymq.django import consumer, publish, tally

    handled = []

    async def handle(message):
        handled.append(message.json())

    with Broker() as place, override_settings(TALLYMQ={"URL": place.url, "ENCODER": "builtins.str"}):
        DjangoBank("default", place).prepare()
        publish("transfers", {"root": 1j})
        consumer("transfers", group="g", inbox=False, prefetch=1, handler_timeout_s=WAIT_S)(
            lambda message: handle(message)
        )
        tally().start()
        place.wait_until_idle(WAIT_S)
        tally().close()
        tally().consumers.clear()
    assert handled == [{"root": "1j"}]


def test_consumers_do_their_work_once_in_batches_too(django_bank: DjangoBank) -> None:
    from tallymq.django import consumer, publish

    def effect(db: Any, amount: int) -> None:
        # The handler uses the thread's own connection, as the ORM does.
        assert db is connections[django_bank.alias]
        with connections[django_bank.alias].cursor() as cursor:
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
    django_bank.place.deliver_twice(times=2)
    django_bank.tally.start()
    django_bank.place.wait_until_idle(WAIT_S)
    django_bank.place.advance(10)
    django_bank.place.wait_until_idle(WAIT_S)
    django_bank.place.advance(10)
    django_bank.place.wait_until_idle(WAIT_S)
    assert django_bank.balance() == 1_000 + 3 + 3_000
    assert len(django_bank.place.messages("answers")) == 2
    for group in ("ones", "many"):
        (letter,) = django_bank.place.dead_letters("transfers", group)
        assert letter.reason == "ValueError: thirteen"
    assert sorted(attempts) == [1, 1, 1, 2, 3]


def test_a_delivery_with_a_stale_fencing_token_changes_nothing(django_bank: DjangoBank) -> None:
    from tallymq.django import consumer

    @consumer("transfers", group="bank-b")
    def credit(message: Message, db: Any) -> None:
        with connections[django_bank.alias].cursor() as cursor:
            cursor.execute("UPDATE account SET balance = balance + %s", [message.json()])

    async def handle() -> None:
        worker = Worker(django_bank.tally.consumers[-1], 0)
        assert await worker.handle([delivered(2, token=9)])
        with pytest.raises(StaleAttempt):
            await worker.handle([delivered(1, token=5)])
        assert await worker.handle([delivered(1, token=10)])
        assert not await worker.handle([delivered(2, token=9)])
        await worker.close(wait=True)

    asyncio.run(handle())
    assert django_bank.balance() == 1_003


def test_a_handler_that_swallowed_an_error_is_not_acknowledged(django_bank: DjangoBank) -> None:
    from tallymq.django import atomic, consumer, publish

    @consumer("transfers", group="ones", retry=Retry(1, "1s"))
    def credit(message: Message, db: Any) -> None:
        django_bank.take()
        try:
            with atomic(savepoint=False):
                raise KeyError
        except KeyError:
            pass

    publish("transfers", "x")
    django_bank.tally.start()
    django_bank.place.wait_until_idle(WAIT_S)
    (letter,) = django_bank.place.dead_letters("transfers", "ones")
    assert letter.reason.startswith("TransactionManagementError: ")
    assert django_bank.balance() == 1_000


def test_the_migration_creates_and_drops_the_tables(django_bank: DjangoBank) -> None:
    tables = set(table_names())
    inspection = connections[django_bank.alias].introspection
    assert tables <= set(inspection.table_names())
    call_command("migrate", "tallymq", "zero", database=django_bank.alias, verbosity=0)
    assert not tables & set(inspection.table_names())
    call_command("migrate", "tallymq", database=django_bank.alias, verbosity=0)
    assert tables <= set(inspection.table_names())


def test_the_key_lock_table_is_added_to_an_existing_project(django_bank: DjangoBank) -> None:
    inspection = connections[django_bank.alias].introspection
    call_command("migrate", "tallymq", "0001", database=django_bank.alias, verbosity=0)
    assert set(table_names()) - set(inspection.table_names()) == {"tallymq_turn"}
    plan = io.StringIO()
    call_command("migrate", "tallymq", database=django_bank.alias, plan=True, stdout=plan)
    assert plan.getvalue().count("TallyMQ's missing tables and indexes") == 6
    call_command("migrate", "tallymq", database=django_bank.alias, verbosity=0)
    assert set(table_names()) <= set(inspection.table_names())


def test_a_missing_table_is_reported_at_start(django_bank: DjangoBank) -> None:
    from tallymq.django import publish

    call_command("migrate", "tallymq", "zero", database=django_bank.alias, verbosity=0)
    with pytest.raises(ConfigurationError, match="no table tallymq_txn"):
        publish("transfers", "x")


@pytest.mark.long
def test_blocks_and_handlers_follow_a_new_server(django_bank: DjangoBank, cluster: Cluster, topic: str) -> None:
    from tallymq.django import atomic, publish

    def send(body: str) -> None:
        known = django_bank.tally._expected.identity
        django_bank.tally._expected.identity = replace(known, server="gone", key=known.key and "gone")
        django_bank.take()
        publish(topic, body)

    def answer(message: Message, _db: Any) -> None:
        send("answer") if message.text() == "question" else django_bank.take()

    with override_settings(TALLYMQ={"GROUP": topic, "DATABASE": django_bank.alias, "URL": cluster.url}):
        django_bank.tally.start()
        for block in (atomic(), transaction.atomic(django_bank.alias)):
            with block:
                send("question")
        django_bank.tally.consumer(topic, group="reader", concurrency=1)(answer)
        django_bank.tally.start()
        wait_for("two questions, each answered and received", lambda: django_bank.balance() == 400)


def test_the_deployment_check_examines_the_database(django_bank: DjangoBank) -> None:
    django_bank.ask("DROP TABLE tallymq_turn")
    said = io.StringIO()
    call_command("check", deploy=True, tags=["tallymq"], stderr=said)
    assert "(tallymq.tables) Tables are missing, or hidden from this role: tallymq_turn." in said.getvalue()
    assert "could not finish" not in said.getvalue()
    call_command("migrate", "tallymq", "zero", database=django_bank.alias, verbosity=0)


def test_invalid_settings_are_reported_by_the_system_check(django_project: None) -> None:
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


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("block", ["tallymq", "django"])
def test_a_declined_saga_is_refunded(django_bank: DjangoBank, block: str) -> None:
    from tallymq.django import atomic, consumer, saga

    django_bank.ask("DELETE FROM tallymq_saga")
    transfer = saga("transfer", [Step("credits", group="bank-b")], concurrency=1)
    transfer.on_failed(lambda failed, _db: django_bank.ask(f"UPDATE account SET balance = balance + {failed.as_(int)}"))

    @consumer("credits", group="bank-b", concurrency=1)
    def credit(_message: Message, _db: object) -> None:
        django_bank.take()
        raise Decline("account closed")

    with pytest.raises(ConfigurationError, match="atomic"):
        transfer.start(101)
    with atomic() if block == "tallymq" else transaction.atomic(django_bank.alias):
        django_bank.take()
        transfer.start(101)
    django_bank.tally.start()
    django_bank.place.wait_until_idle(WAIT_S)
    assert (django_bank.balance(), django_bank.ask("SELECT state FROM tallymq_saga")) == (1_001, [("failed",)])


def test_a_handler_that_runs_again_publishes_under_the_same_outbox_id(django_bank: DjangoBank) -> None:
    from tallymq.django import consumer, publish

    consumer("orders", group="shop")(lambda _message, _db: publish("transfers", "payout"))
    django_bank.tally.start()
    publish("orders", 1)
    assert django_bank.bodies() == ["payout"]
    django_bank.ask("DELETE FROM tallymq_inbox")
    django_bank.tally.admin.reset_group("shop", "orders", to="earliest")
    assert django_bank.bodies() == ["payout"] * 2
    first, second = django_bank.tally.receive("transfers", group="next", limit=2)
    assert first.outbox_id == second.outbox_id != ""


def test_service_and_topics_in_the_settings(memory_broker: Broker) -> None:
    from tallymq.django import atomic, consumer, publish, tally

    world = DjangoBank("default", memory_broker)
    with override_settings(
        TALLYMQ={"URL": memory_broker.url, "SERVICE": "bank", "TOPICS": {"debits": {"order": "key"}}}
    ):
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


@pytest.mark.soak
@UNAWAITED
@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
@pytest.mark.parametrize("is_plain", [False, True], ids=["tallymq's block", "Django's block"])
def test_an_interrupted_block_leaves_nothing_open(django_bank: DjangoBank, is_plain: bool) -> None:
    from tallymq.django import atomic, publish

    django_bank.tally.start()
    django_bank.place.create_topic("transfers")
    for interruption in interruptions("store"):
        with interruption, transaction.atomic() if is_plain else atomic():
            django_bank.take()
            publish("transfers", "a")
        connections["default"].close()
        django_bank.place.wait_until_idle(WAIT_S)
        django_bank.place.advance(60)
        assert 100 * len(django_bank.bodies()) == 1_000 - django_bank.balance()
        assert django_bank.place.in_doubt() == []


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
@pytest.mark.parametrize("has_inbox", [True, False])
def test_a_worker_keeps_no_queries_of_earlier_messages(django_bank: DjangoBank, has_inbox: bool) -> None:
    from tallymq.django import consumer

    counts = []

    def count(_message: Message) -> None:
        django_bank.ask("SELECT 'logged'")
        counts.append(sum("logged" in each["sql"] for each in connections["default"].queries))

    register = consumer("transfers", group="g", concurrency=1, inbox=None if has_inbox else False)
    register((lambda message, db: count(message)) if has_inbox else count)
    with override_settings(DEBUG=True):
        django_bank.tally.publish("transfers", 1)
        django_bank.tally.publish("transfers", 2)
        django_bank.tally.start()
        django_bank.settled()
    assert counts == [1, 1]

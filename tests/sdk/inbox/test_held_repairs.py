"""A repair commits nothing that would take effect twice, until an operator has chosen a way on."""

import pytest

from tallymq import Reject, Step, Tally
from tallymq.types import utc_time
from tests.support.sdk.adapters import ADD
from tests.support.sdk.banks import balance
from tests.support.sdk.inbox import paying, restore
from tests.support.sdk.transactions import transactions
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture
def tally(memory_broker, path):
    with Tally(memory_broker.url, group="b", checker=f"sqlite:///{path}", inbox=f"sqlite:///{path}") as made:
        yield made


@pytest.fixture
def repair(tally, memory_broker, path):
    def run(**options):
        memory_broker.wait_until_idle(WAIT_S)
        found = tally.admin.reconcile("b", "orders", inbox=f"sqlite:///{path}", repair=True, **options)
        memory_broker.wait_until_idle(WAIT_S)
        return found.repaired

    return run


def reasons(place, topic="orders", group="b"):
    place.wait_until_idle(WAIT_S)
    return [each.reason.partition(":")[0] for each in place.dead_letters(topic, group)]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["batch", "saga"])
def test_a_repair_is_held_and_then_sends_or_skips_as_told(tally, memory_broker, path, repair, kind):
    saga = tally.saga("pay", [Step("payouts", group="c")], concurrency=1)
    if kind == "batch":
        tally.consumer("orders", group="b", concurrency=1, batch=3)(paying(tally, "payouts"))
    else:
        register = tally.consumer("orders", group="b", concurrency=1, group_commit=3)
        register(lambda _message, db: db.execute(f"{ADD}1") and saga.start(db, ""))
    tally.start()
    first, *_ = [tally.publish("orders", "").id for _ in range(3)]
    assert repair() == 0
    restore(path)
    assert (repair(), repair()) == (3, 3)
    tally.admin.redrive_dead_letters("b", "orders")
    assert (reasons(memory_broker), balance(path), len(memory_broker.messages("payouts"))) == (
        ["repair held"] * 3,
        1_000,
        3,
    )
    tally.admin.redrive_dead_letters("b", "orders", message_id=first)
    assert (repair(skip_held=True), repair()) == (2, 0)
    assert (reasons(memory_broker), balance(path), len(memory_broker.messages("payouts"))) == ([], 1_003, 4)


def test_a_repair_that_failed_for_another_reason_is_still_one_after_a_redrive(tally, memory_broker, path, repair):
    errors = []

    @tally.consumer("orders", group="b", concurrency=1, batch=2)
    def pay(_messages, db):
        if errors:
            raise errors.pop()
        tally.publish(db, "payouts", "")

    tally.start()
    tally.publish("orders", "")
    assert repair() == 0
    restore(path)
    errors.append(Reject("a bug"))
    assert (repair(), reasons(memory_broker)) == (1, ["a bug"])
    tally.admin.redrive_dead_letters("b", "orders")
    assert (reasons(memory_broker), len(memory_broker.messages("payouts"))) == (["repair held"], 1)


def test_a_reapplied_message_is_held_whatever_an_earlier_repair_did(tally, memory_broker, path, repair):
    tally.admin.create_topic("orders", queues=1)
    tally.consumer("orders", group="b", concurrency=1, batch=2)(paying(tally, "payouts"))
    tally.start()
    tally.publish("orders", "")
    assert repair() == 0
    restore(path)
    memory_broker.advance(10)
    since = utc_time(memory_broker.now_ms() - 1_000)
    assert repair(skip_held=True) == 1
    memory_broker.advance(1)
    tally.admin.reset_group("b", "orders", to=since, reapply=True)
    assert reasons(memory_broker) == ["repair held"]
    assert (balance(path), len(memory_broker.messages("payouts"))) == (1_001, 1)


def test_a_held_command_does_not_count_as_declined(tally, memory_broker, path, repair):
    saga = tally.saga("order", [Step("orders", group="b")], concurrency=1)
    tally.consumer("starts", group="b", concurrency=1)(lambda _message, db: saga.start(db, ""))
    tally.consumer("orders", group="b", concurrency=1, batch=2)(paying(tally, "payouts"))
    tally.start()
    tally.publish("starts", "")
    assert repair() == 0
    restore(path)
    assert (repair(), reasons(memory_broker), repair(skip_held=True), balance(path)) == (1, ["repair held"], 1, 1_001)


@pytest.mark.usefixtures("no_waiting")
@pytest.mark.parametrize("reason", ["inbox pruned", "repair held"])
def test_the_next_consumer_stops_a_second_copy_if_it_has_pruned_or_lost_the_first(
    tally, memory_broker, path, repair, reason
):
    tally.admin.create_topic("payouts", queues=1)
    tally.consumer("orders", group="b", concurrency=1)(lambda _message, db: tally.publish(db, "payouts", ""))
    tally.consumer("payouts", group="c", concurrency=1, batch=2)(paying(tally, "receipts"))
    tally.start()
    tally.publish("orders", "")
    assert repair() == 0
    restore(path)
    if reason == "inbox pruned":
        restore(path, f"INSERT INTO tallymq_pruned VALUES ('c', 'payouts', 0, {memory_broker.now_ms() + 1}, 0)")
        memory_broker.advance(1)
    assert (repair(), reasons(memory_broker, "payouts", "c"), balance(path)) == (1, [reason], 1_000)
    tally.admin.redrive_dead_letters("c", "payouts", reason=reason)
    assert (reasons(memory_broker, "payouts", "c"), balance(path)) == ([], 1_001)


@pytest.mark.long
def test_the_commands_hold_and_skip_on_a_server(cluster, topic, path, bare_cli):
    url = f"sqlite:///{path}"
    cluster.create_topic(payouts := topic + "-payouts")

    def run(*words):
        wait_for("the consumer", lambda: not tally.admin.describe_group(topic).lag)
        return bare_cli(*words, topic, topic, "--server", cluster.url, "-o", "json").data

    with Tally(cluster.url, group=topic, checker=url, inbox=url) as tally:
        tally.consumer(topic, group=topic, batch=2)(paying(tally, payouts))
        tally.start()
        tally.publish(topic, "")
        wait_for("the credit", lambda: balance(path) == 1_001)
        restore(path)
        wait_for("the repair", lambda: run("reconcile", "--inbox", url, "--repair")["repaired"])
        wait_for("the dead letter", lambda: "repair held" in str(run("dead-letter", "list")))
        assert run("reconcile", "--inbox", url, "--repair", "--skip-held")["repaired"] == 1
        wait_for("the credit", lambda: balance(path) == 1_001)
        assert (run("dead-letter", "list"), len(transactions(cluster, payouts))) == ([], 1)

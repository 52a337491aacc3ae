"""`group reset --reapply` repairs one service, and doubles nothing in the next."""

import pytest

from tallymq import Reject, Step, Tally
from tallymq.exceptions import OutOfRange
from tallymq.types import utc_time
from tests.support.sdk.adapters import ADD
from tests.support.sdk.banks import balance
from tests.support.sdk.inbox import paying, restore
from tests.support.waiting import WAIT_S


@pytest.fixture
def tally(memory_broker, path):
    with Tally(memory_broker.url, group="b", checker=f"sqlite:///{path}", inbox=f"sqlite:///{path}") as made:
        yield made


@pytest.fixture
def reapply(tally, memory_broker):
    def run(**options):
        memory_broker.wait_until_idle(WAIT_S)
        memory_broker.advance(1)
        done = tally.admin.reset_group("b", "orders", **{"to": "earliest", "reapply": True} | options)
        memory_broker.wait_until_idle(WAIT_S)
        return done

    return run


def add_one(_message, db):
    db.execute(f"{ADD}1")


def test_ids_stay_if_the_reapplied_message_came_from_a_handler(tally, memory_broker, path, reapply):
    tally.consumer("carts", group="a", concurrency=1)(lambda _message, db: tally.publish(db, "orders", ""))
    tally.consumer("orders", group="b", concurrency=1)(lambda _message, db: tally.publish(db, "payouts", ""))
    tally.consumer("payouts", group="c", concurrency=1)(add_one)
    tally.start()
    tally.publish("carts", "")
    reapply()
    reapply()
    assert (len(memory_broker.messages("payouts")), balance(path)) == (3, 1_001)


@pytest.mark.usefixtures("no_waiting")
def test_a_next_inbox_that_has_pruned_the_first_copy_stops_the_second(tally, memory_broker, path, reapply):
    tally.admin.create_topic("payouts", queues=1)
    tally.consumer("orders", group="b", concurrency=1)(lambda _message, db: tally.publish(db, "payouts", ""))
    tally.consumer("payouts", group="c", concurrency=1)(add_one)
    tally.start()
    tally.publish("orders", "")
    memory_broker.wait_until_idle(WAIT_S)
    restore(path, f"INSERT INTO tallymq_pruned VALUES ('c', 'payouts', 0, {memory_broker.now_ms() + 1}, 0)")
    reapply()
    (letter,) = memory_broker.dead_letters("payouts", "c")
    assert (letter.reason.partition(":")[0], balance(path)) == ("inbox pruned", 1_000)


@pytest.mark.parametrize("kind", ["batch", "saga"])
def test_what_has_no_stable_id_is_held_until_a_redrive(tally, memory_broker, reapply, kind):
    if kind == "batch":
        tally.consumer("orders", group="b", concurrency=1, batch=2)(paying(tally, "payouts"))
    else:
        saga = tally.saga("pay", [Step("payouts", group="c")], concurrency=1)
        tally.consumer("orders", group="b", concurrency=1)(lambda _message, db: saga.start(db, ""))
    tally.start()
    tally.publish("orders", "")
    reapply()
    (letter,) = memory_broker.dead_letters("orders", "b")
    assert (letter.reason.partition(":")[0], len(memory_broker.messages("payouts"))) == ("repair held", 1)

    tally.admin.redrive_dead_letters("b", "orders", reason="repair held")
    memory_broker.wait_until_idle(WAIT_S)
    assert len(memory_broker.messages("payouts")) == 2


def test_a_redrive_after_another_failure_does_not_release_a_reapplied_message(tally, memory_broker, reapply):
    errors = []

    @tally.consumer("orders", group="b", concurrency=1, batch=2)
    def pay(_messages, db):
        if errors:
            raise errors.pop()
        tally.publish(db, "payouts", "")

    tally.start()
    tally.publish("orders", "")
    memory_broker.wait_until_idle(WAIT_S)
    errors.append(Reject("the table was not emptied"))
    reapply()
    tally.admin.redrive_dead_letters("b", "orders")
    memory_broker.wait_until_idle(WAIT_S)
    assert len(memory_broker.messages("payouts")) == 1

    tally.admin.redrive_dead_letters("b", "orders", reason="repair held")
    memory_broker.wait_until_idle(WAIT_S)
    assert len(memory_broker.messages("payouts")) == 2


def test_only_the_messages_before_the_bound_are_applied_again(tally, memory_broker, reapply):
    applied = []
    times = []
    tally.admin.create_topic("orders", queues=1)
    tally.consumer("orders", group="b", concurrency=1)(lambda message, db: applied.append(message.json()))
    tally.start()
    for number in range(4):
        memory_broker.advance(10)
        times.append(utc_time(memory_broker.now_ms() - 1_000))
        tally.publish("orders", number)
        memory_broker.wait_until_idle(WAIT_S)  # Otherwise the next steps of the clock would end its lease.

    def applied_again(**options):
        applied.clear()
        (plan,) = reapply(**options).queues
        assert plan.reapplied == len(applied)
        return applied

    assert applied_again(to=times[1], until=times[3]) == [1, 2]
    # Message 2 keeps the first replay's epoch, and 3 has none.
    assert applied_again(until_offset=2) == [0, 1]
    assert applied_again(until=times[0]) == []


@pytest.mark.parametrize(
    "options",
    [
        {"until": "1h ago", "reapply": False},
        {"until": "1h ago", "until_offset": 1},
        {"until": "2h ago", "to": "1h ago"},
        {"until": "1h ago", "to": "latest"},
    ],
    ids=str,
)
def test_a_bound_that_makes_no_sense_is_refused(tally, reapply, options):
    tally.admin.create_topic("orders", queues=1)
    tally.admin.create_group("b")
    with pytest.raises(OutOfRange, match="until"):
        reapply(**options)


@pytest.mark.parametrize("redrives", [1, 2])
def test_a_bounded_range_covers_a_redriven_message_by_where_it_first_stood(tally, memory_broker, reapply, redrives):
    applied = []
    failures_left = {"before": 1, "inside": redrives}
    tally.admin.create_topic("orders", queues=1)

    @tally.consumer("orders", group="b", concurrency=1)
    def record(message, _db):
        if failures_left[message.text()]:
            failures_left[message.text()] -= 1
            raise Reject("a bug")
        applied.append(message.text())

    def redrive():
        memory_broker.wait_until_idle(WAIT_S)
        tally.admin.redrive_dead_letters("b", "orders")

    tally.start()
    tally.publish("orders", "before")
    redrive()
    memory_broker.wait_until_idle(WAIT_S)
    # Offset 1 is the copy of "before", and "inside" gets offset 2.
    tally.publish("orders", "inside")
    for _ in range(redrives - 1):
        redrive()
    memory_broker.wait_until_idle(WAIT_S)
    tally.admin.update_group("b", paused=True)
    redrive()
    reapply(to=None, offset=1, until_offset=3)
    tally.admin.update_group("b", paused=False)
    memory_broker.wait_until_idle(WAIT_S)
    assert applied == ["before", "inside"]

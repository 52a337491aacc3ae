"""A saga ends as done or as compensated, once, however its commands are repeated, delayed or reordered."""

import threading

import pytest

from tallymq import Decline, Postpone, Reject, Retry, RetryLater, SagaExists, Step
from tallymq.sagas import command_of
from tests.support.sdk.banks import ask
from tests.support.sdk.sagas import HOUR_S, ONCE, REPLIES, step
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.sample(1, rest="long")


def test_steps_run_in_order_and_see_the_earlier_results(world):
    world.results = {"a": {"reservation": "预订"}}
    world.declare(step("a"), step("b", timeout="1h"))
    world.serve("a", "b", "b.undo")
    world.start({"amount": 100}, id="order-17", key="k", tag="t", headers={"region": "eu"})
    world.settle(HOUR_S)
    assert (world.effects, world.ends, world.progress.state) == (["a", "b"], ["done"], "done")
    (saga,), (second,) = world.finished, world.place.messages("b")
    assert (saga.id, saga.json(), saga.results) == ("order-17", {"amount": 100}, [{"reservation": "预订"}, None])
    assert (second.json(), second.key, second.tag, second.headers["region"]) == ({"amount": 100}, "k", "t", b"eu")
    assert (command_of(second).id, command_of(second).results) == ("order-17", [{"reservation": "预订"}])


def test_a_declined_step_has_no_effect_and_the_earlier_ones_are_compensated_in_reverse(world):
    world.errors = {"d": Decline("account closed")}
    world.declare(step("a"), step("b", compensate=None), step("c"), step("d"), step("e"))
    world.serve("a", "a.undo", "b", "c", "c.undo", "d", "d.undo", "e")
    world.place.deliver_twice(times=8)
    world.start()
    assert (world.effects, world.ends) == (["a", "b", "c", "c.undo", "a.undo"], ["failed"])
    assert [(each.failed_step, each.reason) for each in world.finished] == [("d", "account closed")]
    assert world.place.dead_letters("d", "stock") == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("error", "reason"),
    [(KeyError("x"), "KeyError: 'x'"), (Reject("bad"), "bad"), (RetryLater(1, "busy"), "RetryLater: busy")],
)
def test_a_dead_lettered_action_is_declined_and_its_redrive_does_nothing(world, caplog, error, reason):
    world.errors = {"b": error}
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo")
    world.serve("b", retry=None)
    world.stock.admin.update_group("stock", topic="b", retry=Retry(2, "1s"))
    world.start()
    assert world.ends == (["failed"] if isinstance(error, Reject) else [])
    world.settle(2)
    assert [letter.reason for letter in world.place.dead_letters("b", "stock")] == [reason]
    (logged,) = [each.exc_info[1] for each in caplog.records if each.levelname == "ERROR"]
    assert error in (logged, logged.__cause__)
    world.errors.clear()
    world.redrive("b")
    assert (world.effects, world.ends, world.finished[0].reason) == (["a", "a.undo"], ["failed"], reason)


def test_an_action_that_is_postponed_in_its_last_attempt_is_not_declined(world):
    world.errors = {"a": Postpone(60)}
    world.declare(step("a"))
    world.serve("a", retry=Retry(1))
    world.start()
    assert world.ends == []
    world.errors.clear()
    world.settle(61)
    assert world.effects == ["a"]
    assert world.ends == ["done"]


def test_a_compensation_that_overtakes_its_action_does_nothing_and_neither_does_the_late_action(world):
    world.declare(step("a", timeout="1h"))
    world.start()
    world.settle(HOUR_S)
    assert (world.progress.state, world.ends) == ("compensating", [])
    world.serve("a.undo")
    assert (world.ends, world.finished[0].reason) == (["failed"], "timed out")
    world.serve("a")
    assert (world.effects, world.ends) == ([], ["failed"])


def test_an_action_that_ran_after_its_timeout_is_compensated(world):
    world.declare(step("a", timeout="1h"))
    world.start()
    world.settle(HOUR_S)
    world.serve("a")
    assert (world.effects, world.ends) == (["a"], [])
    world.serve("a.undo")
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])


def test_a_repeated_reply_does_not_count_for_the_next_step(world):
    world.declare(step("a"), step("b"))
    world.serve("a")
    world.start()
    world.shop.admin.reset_group("shop", REPLIES, to="earliest", reapply=True)
    world.settle()
    assert (world.effects, world.ends) == (["a"], [])
    world.serve("b")
    assert (world.effects, world.ends) == (["a", "b"], ["done"])


@pytest.mark.long
def test_a_replay_of_commands_and_replies_changes_nothing(world):
    world.errors = {"b": Decline()}
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo", "b")
    world.start()
    world.errors.clear()
    for group, topic in (("stock", "a"), ("stock", "a.undo"), ("stock", "b"), ("shop", REPLIES)):
        world.shop.admin.reset_group(group, topic, to="earliest", reapply=True)
        world.settle()
    assert len(world.place.messages(REPLIES)) == 6
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])


@pytest.mark.long
@pytest.mark.parametrize("error", [KeyError("x"), Decline("no")])
@pytest.mark.parametrize("repair", ["retry", "redrive"])
def test_a_compensation_that_fails_leaves_the_saga_stuck_until_it_is_repeated(world, caplog, error, repair):
    world.errors = {"b": Decline(), "a.undo": error}
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo", "b")
    world.start(id="order-17")
    assert (world.progress.state, world.effects, world.ends) == ("stuck", ["a"], [])
    assert "Saga order order-17 is stuck" in caplog.text
    world.errors.clear()
    world.retry() if repair == "retry" else world.redrive("a.undo")
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])
    world.redrive("a.undo")
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])


def test_an_unanswered_step_shows_as_stuck_and_goes_on_when_it_is_answered(world):
    world.declare(step("a"), stuck_after="10m")
    world.start()
    world.settle(599)
    assert world.progress.state == "running"
    world.settle(2)
    assert (world.progress.state, world.progress.stuck_reason) == ("stuck", "group stock has not answered")
    world.retry()
    assert (world.progress.state, len(world.place.messages("a"))) == ("running", 2)
    world.settle(601)
    world.results = {"a": 7}
    world.serve("a")
    assert (world.effects, world.ends, world.finished[0].results) == (["a"], ["done"], [7])
    assert [each.json()["detail"] for each in world.place.messages(REPLIES)[-2:]] == [7, 7]


@pytest.mark.parametrize("callback", ["done", "failed"])
def test_a_callback_that_keeps_raising_leaves_the_saga_stuck(world, callback):
    world.errors = {callback: KeyError("x")} | ({"a": Decline()} if callback == "failed" else {})
    world.declare(step("a", timeout="1h"), retry=Retry(1, "1s"))
    world.serve("a", "a.undo")
    world.start()
    world.settle(HOUR_S)
    assert (world.progress.stuck_reason, world.ends) == ("the starter failed: KeyError: 'x'", [])
    world.errors.clear()
    world.retry()
    world.retry()
    assert (world.progress.state, world.ends) == (callback, [callback])


@pytest.mark.long
def test_confirmations_follow_all_actions_and_are_never_compensated(world):
    world.errors = {"b.confirm": Decline("no")}
    world.declare(step("a", confirm="a.confirm"), step("b", confirm="b.confirm"), step("c"))
    world.serve("a", "b", "c", "a.confirm", "b.confirm", "a.undo", "b.undo")
    world.start()
    assert (world.progress.state, world.effects) == ("stuck", ["a", "b", "c", "a.confirm"])
    world.errors.clear()
    world.retry()
    world.redrive("b.confirm")
    assert (world.effects, world.ends) == (["a", "b", "c", "a.confirm", "b.confirm"], ["done"])


def test_an_action_whose_handler_hangs_is_compensated(world):
    release = threading.Event()
    world.declare(step("a"))

    @world.stock.consumer("a", group="stock", retry=Retry(1, "1s"), handler_timeout_s=0.05)
    def hang(_message, db):
        world.act(db, "a")
        release.wait(WAIT_S)

    world.stock.start()
    world.start()
    assert world.progress.state == "compensating"
    release.set()
    world.serve("a.undo")
    wait_for("the end", lambda: world.ends)
    assert (world.effects, world.ends) == ([], ["failed"])


def test_only_the_named_group_answers(world):
    world.declare(step("a"))
    audit = world.client("audit")

    @audit.consumer("a", group="audit", inbox=False)
    def observe(message):
        audit.publish("copies", message.body, headers=message.headers)

    @audit.consumer("a", group="misspelt", retry=ONCE)
    def apply(_message, db):
        world.act(db, "misspelt")

    @audit.consumer("a", group="filtered", where='"tallymq-saga-step" IS NULL')
    def apply_others(_message, db):
        world.act(db, "filtered")

    audit.start()
    world.start()
    world.serve("copies")
    assert (world.effects, world.progress.state) == (["copies"], "running")
    (letter,) = world.place.dead_letters("a", "misspelt")
    assert "participant 'stock', but has reached group 'misspelt'" in letter.reason
    assert world.place.dead_letters("a", "filtered") == []
    assert ask(world.stock_path, "SELECT * FROM tallymq_barrier") == []
    world.serve("a")
    assert world.ends == ["done"]


@pytest.mark.parametrize("option", ["batch", "group_commit"])
def test_commands_share_a_transaction_with_each_other_and_with_other_messages(world, option):
    world.place.create_topic("a", 1, order="key")
    world.declare(Step("a", group="stock"), group_commit=8)
    for number in range(6):
        world.start(number, id=number, key=str(number % 2))
    world.shop.publish("a", 6, key="0")
    sizes = []

    def one(message, db):
        world.act(db, message.text())
        if message.json() == 3:
            raise Decline("three")
        return message.json() * 10

    def many(messages, db):
        sizes.append(len(messages))
        return [one(each, db) for each in messages]

    world.stock.consumer("a", group="stock", ordered="key", **{option: 8})(many if option == "batch" else one)
    world.stock.start()
    world.settle()
    assert [each for each in world.effects if int(each) % 2 == 0] == ["0", "2", "4", "6"]
    assert [each for each in world.effects if int(each) % 2 == 1] == ["1", "5"]
    ended = {saga.id: saga.results or saga.reason for saga in world.finished}
    assert ended == {"0": [0], "1": [10], "2": [20], "3": "three", "4": [40], "5": [50]}
    assert option != "batch" or max(sizes) > 1


def test_an_id_starts_one_saga(world):
    world.declare(step("a"))
    world.serve("a")
    world.start(id="order-17")
    with pytest.raises(SagaExists, match="order-17"):
        world.start(id="order-17")
    world.start(id="order-18")
    assert (world.effects, world.ends) == (["a", "a"], ["done", "done"])


def test_a_running_saga_keeps_the_steps_that_it_began_with(world):
    world.declare(step("a"), step("b"))
    world.start()
    world.shop.close()
    world.shop = world.client("shop")
    world.declare(step("c"))
    world.serve("a", "b", "c")
    assert (world.effects, world.ends) == (["a", "b"], ["done"])


@pytest.mark.parametrize("crash", ["prepared", "database_commit"])
def test_a_crash_of_the_participant_neither_loses_nor_repeats_the_step(world, crash):
    world.declare(step("a"))
    world.start()
    world.place.crash_after(crash)
    world.serve("a", retry=Retry(3, "1s"))
    world.settle(7)
    assert (world.effects, world.ends) == (["a"], ["done"])

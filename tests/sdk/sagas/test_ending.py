"""`tallymq saga abort` and `close` end a saga once, whatever is answered meanwhile."""

import contextlib
import sqlite3
import threading
from functools import partial

import pytest

from tallymq import Decline, Tally
from tallymq._db.steps import now_ms
from tallymq._relay.database import Database
from tallymq.cli import saga as command
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.sagas import ending, store
from tallymq.sagas.pruning import finished_sagas
from tests.support.ports import free_port
from tests.support.sdk.adapters import ADD, bank_of
from tests.support.sdk.driver_params import ONE_EACH
from tests.support.sdk.sagas import HOUR_S, ONCE, REPLIES, step
from tests.support.waiting import WAIT_S

pytestmark = [pytest.mark.sample(1, rest="long"), pytest.mark.usefixtures("clean_environment")]


@pytest.fixture
def saga(world, bare_cli, monkeypatch):
    """Runs a command on the saga "it", with the broker in memory."""
    monkeypatch.setattr(Run, "client", lambda _run: Tally(world.place.url))

    def run(verb, *words, output="json"):
        outcome = bare_cli("saga", verb, "it", f"sqlite:///{world.shop_path}", "-o", output, *words)
        world.settle()
        return outcome

    return run


def effects(outcome):
    return [(each["topic"], each["effect"], each["compensation"]) for each in outcome.data["plan"]]


def test_an_abort_compensates_what_may_be_done_and_runs_on_failed_once(world, saga):
    world.declare(step("a"), step("b", compensate=None), step("c"), step("d"))
    world.serve("a", "b")
    world.start(id="it")
    plan = [("a", "done", "a.undo"), ("b", "done", None), ("c", "may be done", "c.undo"), ("d", "not run", None)]
    assert effects(saga("abort", "--dry-run")) == plan
    unconfirmed = saga("abort", output="table")
    assert (unconfirmed.code, world.progress.state) == (Exit.USAGE, "running")
    assert "may be done" in unconfirmed.out
    for _ in range(2):
        assert effects(saga("abort", "--yes")) == plan
    assert len(world.place.messages("c.undo")) == 1
    world.serve("c")
    world.serve("a.undo", "c.undo", "d")
    assert saga("abort", "--yes").data["state"] == "failed"
    world.settle(HOUR_S)
    assert world.effects == ["a", "b", "c", "c.undo", "a.undo"]
    assert [(each.failed_step, each.reason) for each in world.finished] == [("c", "aborted")]


def test_an_action_that_comes_after_the_abort_does_nothing(world, saga):
    world.declare(step("a"))
    world.serve("a.undo")
    world.start(id="it")
    world.settle(HOUR_S)
    saga("abort", "--yes")
    world.serve("a")
    assert (world.effects, world.ends) == ([], ["failed"])


def abort_without_barriers(world, saga):
    """Abort while "b" is outstanding, after the participant has lost the barrier of "a", which is done."""
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo", "b.undo")
    world.start(id="it")
    with contextlib.closing(sqlite3.connect(world.stock_path)) as db, db:
        db.execute("DELETE FROM tallymq_barrier")
    saga("abort", "--yes")


def test_an_abort_needs_the_barrier_of_a_done_step_but_not_of_an_unanswered_one(world, saga):
    abort_without_barriers(world, saga)
    assert (world.progress.state, world.progress.topic) == ("stuck", "a.undo")
    assert world.progress.stuck_reason.startswith("barrier missing")
    assert world.ends == []
    with contextlib.closing(sqlite3.connect(world.stock_path)) as db, db:
        db.execute("INSERT INTO tallymq_barrier (step_id, state) VALUES (?, 'done')", world.progress.step_ids[:1])
    saga("abort", "--yes")
    assert world.effects == ["a", "a.undo"]
    assert [each.reason for each in world.finished] == ["aborted"]


def test_a_saga_whose_barrier_is_lost_for_good_can_be_closed(world, saga):
    abort_without_barriers(world, saga)
    closed = saga("close", "--yes", "--reason", "refunded by hand")
    assert effects(closed) == [("a", "done", None), ("b", "compensated", None)]
    assert (world.progress.state, world.ends) == ("closed", [])


def test_an_abort_undoes_a_saga_whose_on_done_keeps_failing(world, saga):
    world.errors = {"done": KeyError("x")}
    world.declare(step("a"), retry=ONCE)
    world.serve("a", "a.undo")
    world.start(id="it")
    saga("abort", "--yes")
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])


@pytest.mark.parametrize(
    ("options", "served", "refusal"),
    [
        ({"confirm": "a.confirm"}, "a", "confirmations have begun"),
        ({"compensate": None}, "other", "has no compensation"),
        ({}, "a", "has ended as done"),
    ],
)
def test_an_abort_that_cannot_undo_the_saga_is_refused(world, saga, options, served, refusal):
    world.declare(step("a", **options))
    world.serve(served)
    world.start(id="it")
    before = world.progress
    outcome = saga("abort", "--yes")
    assert (outcome.code, world.progress) == (Exit.REFUSED, before)
    assert refusal in outcome.err


@pytest.mark.parametrize("words", [["abort"], ["close", "--reason", "by hand"]])
def test_a_reply_after_the_plan_makes_a_new_plan(world, saga, monkeypatch, words):
    world.declare(step("a"), step("b"))
    world.start(id="it")
    replies = ["a"]
    monkeypatch.setattr(command, "confirm", lambda *_, **__: replies and world.serve(replies.pop()))
    outcome = saga(*words)
    assert "moved on" in outcome.err
    assert [effect for _topic, effect, _compensation in effects(outcome)] == ["done", "may be done"]


@pytest.mark.long
def test_an_abort_that_the_broker_missed_shows_as_stuck_and_can_be_repeated(world, saga, monkeypatch):
    world.declare(step("a"))
    world.serve("a.undo")
    world.start(id="it")
    with monkeypatch.context() as patch:
        patch.setattr(Run, "client", lambda _run: Tally(f"tally://127.0.0.1:{free_port()}", timeout_s=0.2))
        outcome = saga("abort", "--yes")
    assert (outcome.code, world.progress.state) == (Exit.UNAVAILABLE, "stuck")
    assert "The abort is stored" in outcome.err
    saga("abort", "--yes")
    assert world.ends == ["failed"]


def test_a_closed_saga_keeps_its_first_reason_and_runs_nothing_more(world, saga, bare_cli, caplog):
    world.errors = {"c": Decline(), "b.undo": KeyError("x")}
    world.declare(step("a"), step("b"), step("c"))
    world.serve("a", "a.undo", "b", "b.undo", "c")
    world.start(id="it")
    assert saga("close", "--reason", " ", "--yes").code == Exit.USAGE
    assert saga("close", "--reason", "no", "--dry-run").data["state"] == "stuck"
    for reason in ("手工退款", "another"):
        assert saga("close", "--reason", reason, "--yes").code == Exit.OK
    assert [saga(*words).code for words in (["retry"], ["abort", "--yes"])] == [Exit.REFUSED] * 2
    world.errors.clear()
    world.redrive("b.undo")
    world.settle(HOUR_S)
    assert (world.effects, world.ends) == (["a", "b", "b.undo"], [])
    shown = saga("show").data
    assert (shown["state"], shown["reason"]) == ("closed", "手工退款")
    events = [(each["event"], each["detail"]) for each in shown["timeline"][-2:]]
    assert events == [("closed", "手工退款"), ("late answer", "compensated")]
    assert "was closed, but its last command is now answered" in caplog.text
    listed = bare_cli("saga", "list", f"sqlite:///{world.shop_path}", "--state", "closed", "-o", "json")
    assert [each["id"] for each in listed.data] == ["it"]


def test_a_closed_saga_is_pruned_like_a_finished_one(world, saga):
    world.declare(step("a"))
    world.start(id="it")
    saga("close", "--reason", "by hand", "--yes")
    finished = finished_sagas("shop", REPLIES, before_ms=now_ms() + 1)
    assert Database(f"sqlite:///{world.shop_path}").ask(finished.delete_page) == 1


@pytest.mark.parametrize("driver", ONE_EACH)
@pytest.mark.parametrize("end", [ending.abort, partial(ending.close, reason="by hand")], ids=["abort", "close"])
def test_an_ending_yields_to_the_reply_that_holds_the_row(request, tmp_path, memory_broker, driver, end):
    bank = bank_of(request, tmp_path, driver)
    database, is_in_callback, is_ending = Database(bank.url()), threading.Event(), threading.Event()
    with Tally(memory_broker.url, group="shop", checker=bank.url(), inbox=bank.url()) as tally:
        order = tally.saga("order", [step("a")], concurrency=1)

        @order.on_done
        def book(_saga, db):
            db.cursor().execute(ADD + "1")
            is_in_callback.set()
            is_ending.wait(WAIT_S)

        tally.consumer("a", group="stock", concurrency=1)(lambda _message, _db: None)
        tally.start()
        with contextlib.closing(bank.connect()) as db, tally.transaction(db) as tx:
            order.start(tx, 1, id="it")
        assert is_in_callback.wait(WAIT_S)
        (shown,) = database.ask(lambda _dialect: store.with_id("it", "", ""))
        assert shown.progress.state == "running"
        assert database.ask(lambda dialect: is_ending.set() or end(dialect, shown.progress)) is None
        memory_broker.wait_until_idle(WAIT_S)
    assert (bank.ask("SELECT state FROM tallymq_saga"), bank.balance()) == ([("done",)], 1_001)

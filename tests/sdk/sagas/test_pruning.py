"""Pruning the inbox deletes finished sagas and old barriers, and no step runs twice or stays undone because of that."""

import contextlib
import re
import sqlite3

import pytest

from tallymq import Decline, Tally
from tallymq._db.steps import now_ms
from tallymq.sagas.barrier import watermark_id
from tallymq.sagas.protocol import first_step_id
from tests.support.sdk.adapters import SUBTRACT, bank_of
from tests.support.sdk.banks import ask
from tests.support.sdk.driver_params import ONE_EACH
from tests.support.sdk.sagas import HOUR_S, step
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("no_waiting")
BARRIERS = "SELECT state FROM tallymq_barrier WHERE topic <> ''"


def prune(tally, place, url, **options):
    """Prune all that has happened so far. Both the broker's and the database's clock must have passed it."""
    place.advance(0.01)
    broker_ms = place.now_ms()
    tick_ms = 1_000 if url.startswith("mysql") else 1
    wait_for("the database's clock", lambda: now_ms() // tick_ms * tick_ms > broker_ms)
    return sum(each.deleted for each in tally.admin.prune_inbox(url, keep="1ms", **options))


def prune_both(world):
    for path in (world.shop_path, world.stock_path):
        prune(world.shop, world.place, f"sqlite:///{path}")


@pytest.mark.parametrize("driver", ONE_EACH)
def test_finished_sagas_and_old_barriers_go_and_a_replay_still_does_nothing(request, tmp_path, memory_broker, driver):
    bank = bank_of(request, tmp_path, driver)
    calls = []
    with Tally(memory_broker.url, group="shop", checker=bank.url(), inbox=bank.url()) as tally:
        order, waiting = (
            tally.saga("order", [step("a")], concurrency=1),
            tally.saga("other", [step("b")], concurrency=1),
        )

        @tally.consumer("a", group="stock", concurrency=1)
        def take(_message, db):
            calls.append(1)
            db.cursor().execute(SUBTRACT)

        tally.start()
        with contextlib.closing(bank.connect()) as db, tally.transaction(db) as tx:
            order.start(tx, 1, id="finished")
            waiting.start(tx, 1, id="running")
        memory_broker.wait_until_idle(WAIT_S)
        assert prune(tally, memory_broker, bank.url(), dry_run=True) == prune(tally, memory_broker, bank.url()) == 4
        assert (bank.ask("SELECT saga_id FROM tallymq_saga"), bank.ask(BARRIERS)) == ([("running",)], [])
        assert bank.ask("SELECT state FROM tallymq_barrier WHERE consumer_group = 'shop'") == []
        tally.admin.reset_group("stock", "a", to="earliest", reapply=True)
        memory_broker.wait_until_idle(WAIT_S)
    assert (bank.balance(), bank.ask(BARRIERS), calls) == (900, [], [1])
    assert [letter.reason[:14] for letter in memory_broker.dead_letters("a", "stock")] == ["barrier pruned"]


@pytest.mark.long
def test_a_saga_that_outlives_its_barrier_gets_stuck_until_the_barrier_is_back(world):
    world.errors = {"b": Decline()}
    world.declare(step("a"), step("b", group="other"))
    world.serve("a", "a.undo")
    world.start()
    prune_both(world)
    world.stock.consumer("b", group="other")(lambda _message, db: world.act(db, "b"))
    world.stock.start()
    world.settle()
    assert (world.progress.state, world.effects, world.ends) == ("stuck", ["a"], [])
    assert world.progress.stuck_reason.startswith("barrier pruned")
    (name,) = re.findall(r"[0-9a-f]{46}", world.progress.stuck_reason)
    with contextlib.closing(sqlite3.connect(world.stock_path)) as db, db:
        db.execute("INSERT INTO tallymq_barrier (step_id, state) VALUES (?, 'done')", [name])
    world.retry()
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])


@pytest.mark.long
def test_a_pruned_barrier_of_a_step_that_timed_out_gets_its_saga_stuck(world):
    world.declare(step("a", timeout="1h"))
    world.start()
    # The pruner has passed the saga's start, so the action may have run and lost its barrier.
    with contextlib.closing(sqlite3.connect(world.stock_path)) as db, db:
        row = [watermark_id("stock"), first_step_id(world.place.now_ms() + 1)]
        db.execute("INSERT INTO tallymq_barrier (step_id, state) VALUES (?, ?)", row)
    world.serve("a.undo")
    world.settle(HOUR_S)
    assert world.progress.stuck_reason.startswith("barrier pruned")


@pytest.mark.long
def test_a_backlog_on_another_topic_keeps_the_barriers(world):
    world.errors = {"b": Decline()}
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo", "b")
    world.stock.admin.update_group("stock", topic="a.undo", paused=True)
    world.start()
    prune_both(world)
    assert sorted(ask(world.stock_path, BARRIERS)) == [("declined",), ("done",)]
    world.stock.admin.update_group("stock", topic="a.undo", paused=False)
    world.settle()
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])

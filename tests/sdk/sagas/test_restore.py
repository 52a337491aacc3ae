"""A restored database runs no step twice, and a step whose answer has changed is reported."""

import sqlite3
from contextlib import closing

import pytest

from tallymq import Decline
from tests.support.sdk.sagas import REPLIES, step

pytestmark = pytest.mark.sample(1, rest="long")


def back_up(path):
    """Return a function that restores the database to its present state."""
    copy = path.with_suffix(".backup")

    def transfer(source, target):
        with closing(sqlite3.connect(source, timeout=30)) as read, closing(sqlite3.connect(target)) as written:
            read.backup(written)

    transfer(path, copy)
    return lambda: transfer(copy, path)


def repair(world, group, topic, path):
    assert world.shop.admin.reconcile(group, topic, inbox=f"sqlite:///{path}", repair=True).repaired
    world.settle()


@pytest.mark.long
def test_a_restored_starter_runs_no_later_step_twice(world):
    world.declare(step("a"), step("b"))
    world.start()
    restore = back_up(world.shop_path)
    world.serve("a", "b")
    restore()
    world.settle(1)
    repair(world, "shop", REPLIES, world.shop_path)
    assert (world.effects, world.ends) == (["a", "b"], ["done"])


def lose_an_action(world):
    """Let a saga compensate the step "a" after the participant's database has lost it."""
    world.errors = {"b": Decline()}
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo")
    restore = back_up(world.stock_path)
    world.start()
    restore()
    world.serve("b")


def test_a_compensation_of_a_lost_action_waits_for_its_repair(world):
    lose_an_action(world)
    assert world.progress.state == "stuck"
    assert world.progress.stuck_reason.startswith("barrier missing")
    assert world.ends == []
    repair(world, "stock", "a", world.stock_path)
    world.retry()
    assert world.effects == ["a", "a.undo"]
    assert world.ends == ["failed"]


def test_a_lost_action_that_is_recorded_as_compensated_never_runs(world):
    lose_an_action(world)
    with closing(sqlite3.connect(world.stock_path)) as db, db:
        sql = "INSERT INTO tallymq_barrier (step_id, state) VALUES (?, 'compensated')"
        db.execute(sql, world.progress.step_ids[:1])
    world.retry()
    repair(world, "stock", "a", world.stock_path)
    assert world.effects == []
    assert world.ends == ["failed"]


def test_a_compensation_that_is_repaired_before_its_action_runs_after_a_redrive(world):
    world.errors = {"b": Decline()}
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo", "b")
    restore = back_up(world.stock_path)
    world.start()
    restore()
    repair(world, "stock", "a.undo", world.stock_path)
    repair(world, "stock", "a", world.stock_path)
    world.redrive("a.undo")
    assert world.effects == ["a", "a.undo"]


@pytest.mark.parametrize("declines_again", [False, True])
@pytest.mark.parametrize("declines_first", [False, True])
def test_a_restored_participant_that_answers_otherwise_is_reported(world, declines_first, declines_again):
    world.declare(step("a"))
    world.serve("a")
    restore = back_up(world.stock_path)
    world.errors = {"a": Decline()} if declines_first else {}
    world.start()
    restore()
    world.errors = {"a": Decline()} if declines_again else {}
    repair(world, "stock", "a", world.stock_path)
    assert world.ends == ["failed" if declines_first else "done"]
    reported = ["contradiction"] * (declines_first != declines_again)
    assert [letter.reason.partition(":")[0] for letter in world.place.dead_letters(REPLIES, "shop")] == reported
    assert [each.event for each in world.progress.events[3:]] == reported

"""The starter drives on the sagas whose messages the broker has lost, and sends nothing for any other."""

import asyncio
import contextlib
import shutil
import sqlite3
import subprocess
import sys

import pytest

from tallymq import Retry, Tally, TallyError
from tallymq.sagas import store, sweep
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import bank_of
from tests.support.sdk.banks import ask
from tests.support.sdk.driver_params import ONE_EACH
from tests.support.sdk.sagas import HOUR_S, REPLIES, step
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.sample(1, rest="long")
SETTLE_S = sweep.SETTLE_MS // 1_000 + 1


@pytest.fixture(autouse=True)
def only_the_test_looks(monkeypatch):
    monkeypatch.setattr(sweep, "FIRST_LOOK_S", HOUR_S)
    monkeypatch.setattr(store, "PAGE", 2)


def look(*starters):
    for tally in starters:
        replies = tally.consumers[0].interceptor._replies
        asyncio.run_coroutine_threadsafe(replies.sweep.look(), replies.engine.loop).result(WAIT_S)


def sweep_once(place, *starters):
    """Take a watermark, let it settle, and look again."""
    look(*starters)
    place.advance(SETTLE_S)
    place.wait_until_idle(WAIT_S)
    look(*starters)
    place.wait_until_idle(WAIT_S)


def lose_messages(tally):
    for topic in ("a", REPLIES):
        tally.admin.purge_topic(topic)
        tally.admin.purge_topic(topic, delayed=True)


def outcomes(place):
    return [each.json()["outcome"] for each in place.messages(REPLIES)]


@pytest.mark.parametrize("driver", ONE_EACH)
def test_every_overdue_saga_gets_its_lost_command_again(request, tmp_path, memory_broker, driver):
    memory_broker.stop_clock()
    bank = bank_of(request, tmp_path, driver)
    with Tally(memory_broker.url, group="shop", checker=bank.url(), inbox=bank.url()) as tally:
        order = tally.saga("order", [step("a")], concurrency=1)
        tally.start()
        with contextlib.closing(bank.connect()) as db, tally.transaction(db) as tx:
            for number in range(5):
                order.start(tx, number)
        memory_broker.wait_until_idle(WAIT_S)
        lose_messages(tally)
        assert len(memory_broker.messages("a")) == 0
        tally.consumer("a", group="stock", concurrency=1)(lambda _message, _db: None)
        tally.start()
        memory_broker.advance(HOUR_S)
        sweep_once(memory_broker, tally)
    assert bank.ask("SELECT state FROM tallymq_saga") == [("done",)] * 5


def test_a_lost_timer_times_its_step_out_but_not_early(world):
    world.declare(step("a", timeout="2h"), stuck_after="1m")
    world.start()
    lose_messages(world.shop)
    world.serve("a.undo")
    world.settle(HOUR_S)
    sweep_once(world.place, world.shop)
    assert outcomes(world.place) == []
    world.settle(HOUR_S)
    sweep_once(world.place, world.shop)
    assert [each.reason for each in world.finished] == ["timed out"]


def test_several_starters_store_one_request(world):
    world.declare(step("a"))
    other = world.client("shop")
    other.saga("order", [step("a")]).on_done(lambda _saga, _db: None)
    other.start()
    world.start()
    lose_messages(world.shop)
    world.shop.admin.update_group("shop", paused=True)
    world.settle(HOUR_S)
    sweep_once(world.place, world.shop, other)
    assert outcomes(world.place) == ["retry"]
    # The broker has forgotten the request's id by now.
    world.settle(24 * HOUR_S)
    sweep_once(world.place, world.shop, other)
    assert outcomes(world.place) == ["retry"]


def test_a_saga_whose_timer_waits_in_a_backlog_gets_no_request(world):
    world.declare(step("a"))
    world.start()
    world.shop.admin.update_group("shop", paused=True)
    world.settle(HOUR_S)
    sweep_once(world.place, world.shop)
    world.shop.admin.update_group("shop", paused=False)
    world.settle()
    look(world.shop)
    assert (outcomes(world.place), world.progress.state) == (["deadline"], "stuck")


def test_a_saga_whose_timer_waits_in_the_outbox_gets_no_request(world):
    world.declare(step("a"))
    world.start()
    lose_messages(world.shop)
    # No process ships the rows of this group, so the row stays as it would in an outage.
    row = f"'away', '{REPLIES}', 0, {world.progress.due_ms(3_600_000)}, 0, x'', x''"
    columns = "producer_group, topic, key_hash, delivery_time_ms, created_ms, message_key, record"
    with contextlib.closing(sqlite3.connect(world.shop_path, timeout=30)) as db, db:
        db.execute(f"INSERT INTO tallymq_outbox ({columns}) VALUES ({row})")
    world.settle(HOUR_S)
    sweep_once(world.place, world.shop)
    assert outcomes(world.place) == []


@pytest.mark.long
def test_an_outage_of_the_broker_causes_no_request(world, monkeypatch):
    monkeypatch.setattr(sweep, "CALL_S", 0.1)
    world.declare(step("a"))
    world.start()
    with world.place.unreachable():
        world.place.advance(HOUR_S)
        with contextlib.suppress(TallyError):
            look(world.shop)
    wait_for("the timer", lambda: world.settle(1) or world.progress.state == "stuck")
    monkeypatch.setattr(sweep, "CALL_S", WAIT_S)
    sweep_once(world.place, world.shop)
    assert outcomes(world.place) == ["deadline"]


@pytest.mark.long
def test_after_a_restore_of_the_cluster_running_starters_end_every_saga(tmp_path, bank, monkeypatch):
    monkeypatch.setattr(sweep, "FIRST_LOOK_S", 0)
    monkeypatch.setattr(sweep, "LOOK_S", 0.1)
    shop_path, stock_path, calls = bank("shop"), bank("stock"), []
    with Cluster.create(tmp_path / "cluster", node_count=1) as cluster, contextlib.ExitStack() as stack:

        def client(group, path):
            url = f"sqlite:///{path}"
            return stack.enter_context(Tally(cluster.url, group=group, checker=url, inbox=url))

        def start(*ids):
            with contextlib.closing(sqlite3.connect(shop_path, timeout=30)) as db, shop.transaction(db) as tx:
                for each in ids:
                    order.start(tx, each, id=each)

        def serve(topic):
            register = stock.consumer(topic, group="stock", retry=Retry(3, "1s"))
            register(lambda message, _db: calls.append((topic, message.json())))
            stock.start()

        cluster.start()
        (node,) = cluster.nodes
        for topic in ("a", "b", REPLIES):
            cluster.create_topic(topic)
        stock = client("stock", stock_path)
        for _ in range(2):
            shop = client("shop", shop_path)
            order = shop.saga("order", [step("a"), step("b")])
            shop.start()
        start(0)
        shop.admin.create_backup(tmp_path / "backups")
        start(1, 2, 3, 4)
        serve("a")
        wait_for("the first steps", lambda: len(calls) == 5)
        node.kill()
        shutil.rmtree(node.data)
        words = ["restore", tmp_path / "backups", "--config", node.folder / "node.toml"]
        subprocess.run([sys.executable, "-P", "-m", "tallymq.service", *words], check=True, capture_output=True)
        cluster.start()
        serve("b")
        wait_for("the ends", lambda: ask(shop_path, "SELECT state FROM tallymq_saga") == [("done",)] * 5)
    assert sorted(calls) == [(topic, number) for topic in "ab" for number in range(5)]


def test_a_timer_from_before_a_restore_repeats_its_command_once(world, monkeypatch):
    world.declare(step("a"))
    world.start()
    monkeypatch.setattr(sweep.Sweep, "restored_ms", world.place.now_ms() + 1)
    world.settle(HOUR_S)
    assert (world.progress.state, len(world.place.messages("a"))) == ("running", 2)
    world.settle(HOUR_S)
    assert (world.progress.state, len(world.place.messages("a"))) == ("stuck", 2)


@pytest.mark.parametrize(("cause", "state"), [("no answer", "running"), ("error", "stuck")])
def test_a_restore_repeats_an_unanswered_command_but_nothing_that_has_failed(world, monkeypatch, cause, state):
    world.errors = {"done": KeyError("x")}
    world.declare(step("a"), retry=Retry(1, "1s"))
    if cause == "error":
        world.serve("a")
    world.start()
    world.settle(HOUR_S)
    world.errors.clear()
    monkeypatch.setattr(sweep.Sweep, "restored_ms", world.place.now_ms() + 1)
    look(world.shop)
    world.settle()
    assert world.progress.state == state

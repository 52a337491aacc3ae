"""A callback runs once although some processes lack it, and a reply that was stored in time beats its timer."""

import asyncio
import contextlib
import secrets
import sqlite3

import pytest

from tallymq import AsyncTally, ConfigurationError, Decline, Retry, SagaExists, Tally
from tallymq._db import left_behind
from tallymq.sagas import command_of, replies, timers
from tests.support import replicas
from tests.support.sdk import adapters
from tests.support.sdk.adapters import ADD, bank_of, raise_if
from tests.support.sdk.banks import ask
from tests.support.sdk.driver_params import ONE_EACH
from tests.support.sdk.sagas import HOUR_S, ONCE, REPLIES, awaiting, step
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.sample(1, rest="long")


def deploy(world, *callbacks, **options):
    """Start another process of the starter, which from now on starts the sagas."""
    world.shop = world.client("shop")
    world.saga = world.shop.saga("order", [step("a")], concurrency=1, **options)
    for what in callbacks:
        getattr(world.saga, f"on_{what}")(lambda _saga, db, what=what: world.act(db, what))
    world.shop.start()
    world.settle()
    return world.shop


@pytest.fixture
def declining(world):
    world.errors = {"a": Decline()}
    world.serve("a")
    return world


@pytest.mark.long
def test_a_process_without_callbacks_leaves_the_replies_to_a_worker_that_is_down(declining):
    deploy(declining, "failed").close()
    deploy(declining)
    declining.start()
    declining.settle(HOUR_S)
    assert (declining.progress.state, declining.ends) == ("running", [])
    deploy(declining, "failed")
    assert (declining.progress.state, declining.ends) == ("failed", ["failed"])


def test_a_process_with_only_the_other_callback_hands_the_saga_over(declining):
    deploy(declining, "failed").close()
    other = deploy(declining, "done")
    declining.start()
    declining.settle(HOUR_S)
    assert [each.detail for each in declining.progress.events[2:]] == ["it waits for a process that has on_failed"]
    other.close()
    deploy(declining, "failed")
    declining.settle(61)
    assert (declining.progress.state, declining.ends) == ("failed", ["failed"])


@pytest.mark.parametrize("driver", ONE_EACH)
def test_the_first_worker_refunds_the_sagas_that_ended_before_it_once(request, tmp_path, memory_broker, driver):
    bank = bank_of(request, tmp_path, driver)
    with Tally(memory_broker.url, group="shop", checker=bank.url(), inbox=bank.url()) as web:
        order = web.saga("order", [step("a")], concurrency=1)
        web.consumer("a", group="stock", concurrency=1)(lambda each, _db: raise_if(Decline() if each.json() else None))
        web.start()
        with contextlib.closing(bank.connect()) as db, web.transaction(db) as tx:
            for number in range(3):
                order.start(tx, number)
        memory_broker.wait_until_idle(WAIT_S)
    assert sorted(bank.ask("SELECT state FROM tallymq_saga")) == [("done",), ("failed",), ("failed",)]
    with Tally(memory_broker.url, group="shop", checker=bank.url()) as worker:
        worker.saga("order", [step("a")], concurrency=1).on_failed(lambda _saga, db: db.cursor().execute(ADD + "1"))
        worker.start()
        memory_broker.wait_until_idle(WAIT_S)
        worker.admin.reset_group("shop", REPLIES, to="earliest", reapply=True)
        memory_broker.wait_until_idle(WAIT_S)
    assert bank.balance() == 1_002
    assert bank.ask("SELECT state FROM tallymq_barrier WHERE consumer_group = 'shop'") == [("failed",)]


@pytest.mark.long
def test_a_running_process_makes_way_for_a_worker_that_starts_later(declining):
    web = deploy(declining)
    for _ in range(4):
        declining.start()
    deploy(declining, "failed")
    wait_for("the refunds", lambda: declining.settle(1) or len(declining.ends) >= 4)
    wait_for("the web process to leave", lambda: web.consumers[0].interceptor._replies.streams == 0)
    declining.settle(HOUR_S)
    assert declining.ends == ["failed"] * 4


def test_a_late_callback_that_raises_leaves_the_saga_stuck(declining):
    with deploy(declining):
        declining.start()
    declining.errors["failed"] = KeyError("x")
    deploy(declining, "failed", retry=ONCE)
    assert (declining.progress.state, declining.ends) == ("stuck", [])
    declining.errors.clear()
    declining.retry()
    assert (declining.progress.state, declining.ends) == ("failed", ["failed"])


def test_an_on_done_that_is_added_beside_on_failed_does_not_run_for_old_sagas(world):
    world.serve("a")
    with deploy(world, "failed"):
        world.start()
    deploy(world, "failed", "done")
    assert (world.progress.state, world.ends) == ("done", [])


def test_a_forgotten_callback_is_neither_awaited_nor_run_late(declining, bare_cli):
    words = ["saga", "forget-callback", "on_failed", f"sqlite:///{declining.shop_path}", "-o", "json"]
    words += ["--group", "shop", "--name", "order"]
    deploy(declining, "failed").close()
    assert bare_cli(*words).data == {"deleted": 1}
    with deploy(declining):
        declining.start()
    assert bare_cli(*words).data == {"deleted": 1}
    deploy(declining, "failed")
    assert (declining.progress.state, declining.ends) == ("failed", [])


@pytest.mark.long
def test_a_starter_without_the_barrier_table_ends_its_sagas_and_a_worker_refunds_them(declining, caplog, monkeypatch):
    monkeypatch.setattr(replies, "REPEAT_S", 0)
    ask(declining.shop_path, "DROP TABLE tallymq_barrier")
    deploy(declining)
    for number in range(4):
        declining.start(id=number)
    assert ask(declining.shop_path, "SELECT state FROM tallymq_saga") == [("failed",)] * 4
    deploy(declining, "failed")
    wait_for("the refunds", lambda: declining.settle(1) or len(declining.ends) >= 4)
    deploy(declining, "failed")
    assert declining.ends == ["failed"] * 4
    assert "Saga order 3 ended in a process without on_failed, which runs late" in caplog.text


@pytest.mark.parametrize(("first", "ends"), [("done", ["done"]), ("failed", [])])
def test_without_the_barrier_table_on_done_runs_late_unless_it_was_added_later(world, first, ends):
    ask(world.shop_path, "DROP TABLE tallymq_barrier")
    world.serve("a")
    with deploy(world):
        world.start()
    deploy(world, first).close()
    deploy(world, "done", "failed")
    assert (world.ends, world.progress.has_skipped) == (ends, False)


def test_a_callback_that_only_the_timeline_notes_can_be_forgotten(declining, bare_cli):
    ask(declining.shop_path, "ALTER TABLE tallymq_barrier RENAME TO hidden")
    with deploy(declining):
        declining.start()
    ask(declining.shop_path, "ALTER TABLE hidden RENAME TO tallymq_barrier")
    words = ["on_failed", f"sqlite:///{declining.shop_path}", "--group", "shop", "--name", "order", "-o", "json"]
    assert bare_cli("saga", "forget-callback", *words).data == {"deleted": 1}
    deploy(declining, "failed")
    assert declining.ends == []


@pytest.mark.long
@pytest.mark.parametrize("rights", ["UPDATE", "SELECT", "SELECT, INSERT", "ALL"])
@pytest.mark.parametrize(
    "kind", [pytest.param(each, marks=getattr(pytest.mark, f"needs_{each}")) for each in ("postgres", "mariadb")]
)
@pytest.mark.sample(3)
def test_a_starter_with_few_rights_on_the_barrier_table_refunds_once(request, declining, kind, rights):
    server, role = request.getfixturevalue(kind), f"r{secrets.token_hex(4)}"
    (bank := getattr(adapters, f"{kind}_bank")(server)).prepare()
    user = role if kind == "postgres" else f"{role}@localhost"
    replicas.ask(server, f"CREATE USER {user}")
    replicas.ask(server, f"GRANT {rights} ON tallymq_barrier TO {user}")
    if (kind, rights) == ("postgres", "ALL"):
        replicas.ask(server, "ALTER TABLE tallymq_barrier ENABLE ROW LEVEL SECURITY")
    for table in ("account", "tallymq_txn", "tallymq_inbox", "tallymq_pruned", "tallymq_saga"):
        replicas.ask(server, f"GRANT ALL ON {table} TO {user}")
    url = bank.url().replace("bank@", f"{role}@").replace("root@", f"{role}@")
    with Tally(declining.place.url, group="shop", checker=url) as web:
        order = web.saga("order", [step("a")], concurrency=1)
        web.start()
        with contextlib.closing(bank.connect()) as db, web.transaction(db) as tx:
            order.start(tx, 1)
        declining.settle()
    assert bank.ask("SELECT state FROM tallymq_saga") == [("failed",)]
    for _ in range(2):
        with Tally(declining.place.url, group="shop", checker=url) as worker:
            worker.saga("order", [step("a")], concurrency=1).on_failed(lambda _saga, db: db.cursor().execute(ADD + "1"))
            worker.start()
            declining.settle()
        assert bank.balance() == 1_001


@pytest.mark.parametrize("undoes", [True, False])
def test_after_a_caught_saga_exists_only_a_savepoint_lets_the_block_commit(world, undoes):
    world.declare(step("a"))
    outcome = contextlib.nullcontext() if undoes else pytest.raises(ConfigurationError, match="failed with SagaExists")
    with (
        contextlib.closing(sqlite3.connect(world.shop_path, timeout=30)) as db,
        outcome,
        world.shop.transaction(db) as tx,
    ):
        world.saga.start(tx, 1, id=17)
        with contextlib.suppress(SagaExists), tx.savepoint() if undoes else contextlib.nullcontext():
            world.act(db, "debit")
            world.saga.start(tx, 1, id=17)
    assert not world.ends


@pytest.mark.parametrize("has_key", [True, False])
def test_a_reply_that_waits_for_another_attempt_beats_the_timer(world, has_key):
    world.errors = {"done": KeyError("x")}
    world.declare(step("a", timeout="1h"), retry=Retry(3, "2h"))
    world.start()
    if has_key:
        world.serve("a")
    else:
        (command,) = map(command_of, world.place.messages("a"))
        world.stock.publish(REPLIES, {"step": command.step, "phase": "action", "outcome": "done"})
        world.settle()
    world.errors.clear()
    world.settle(HOUR_S)
    world.settle(HOUR_S)
    assert (world.progress.state, world.ends, world.place.messages("a.undo")) == ("done", ["done"], [])


@pytest.mark.long
def test_timers_share_their_scans_of_a_backlog_and_each_finds_its_own_reply(world, monkeypatch):
    read, reply_of = [], timers.reply_of
    monkeypatch.setattr(timers, "reply_of", lambda message: read.append(message.id) or reply_of(message))
    monkeypatch.setattr(timers, "CLOCK_SKEW_MS", 2**50)
    monkeypatch.setattr(timers, "SCANNED_S", HOUR_S)
    world.errors = {"done": KeyError("x")}
    world.declare(step("a", timeout="1h"), retry=Retry(3, "2h"))
    for _ in range(16):
        world.start()
    for command in map(command_of, world.place.messages("a")[::8]):
        world.stock.publish(REPLIES, {"step": command.step, "phase": "action", "outcome": "done"})
    world.settle()
    world.errors.clear()
    world.settle(HOUR_S)
    assert (world.ends, len(world.place.messages("a.undo"))) == (["done"] * 2, 14)
    assert max(map(read.count, read)) < 8


def test_a_reply_that_was_stored_after_the_timer_does_not_beat_it(world):
    world.declare(step("a", timeout="1h"))
    world.start()
    world.shop.close()
    world.settle(HOUR_S)
    world.serve("a", "a.undo")
    deploy(world, "done", "failed")
    assert (world.effects, world.ends) == (["a", "a.undo"], ["failed"])


async def test_an_async_starter_searches_for_the_reply_and_then_times_out(world):
    world.declare(step("a", timeout="1h"))
    world.start()
    world.shop.close()
    async with AsyncTally(world.place.url, group="shop", checker=f"sqlite:///{world.shop_path}") as tally:
        tally.saga("order", [step("a")], concurrency=1).on_failed(awaiting)
        await tally.start()
        await asyncio.to_thread(world.settle, HOUR_S)
    assert world.progress.reason == "timed out"


@pytest.mark.long
def test_a_renamed_starter_names_the_sagas_of_its_old_group_until_they_end(world, monkeypatch, caplog):
    monkeypatch.setattr(left_behind, "LOOK_S", 0)
    deploy(world, "done")
    world.start()
    world.shop.close()
    world.serve("a")
    with Tally(world.place.url, service="store", database=f"sqlite:///{world.shop_path}") as renamed:
        renamed.saga("order", [step("a")])
        renamed.start()
        (problem,) = wait_for("the problem", lambda: renamed.health().background_problems)
        assert 'also run a process with group="shop"' in problem
        assert problem in caplog.messages
        assert world.progress.state == "running"

        deploy(world, "done")
        assert world.ends == ["done"]
        wait_for("the end of the problem", lambda: not renamed.health().problems)

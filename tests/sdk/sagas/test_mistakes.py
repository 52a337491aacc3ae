"""A saga that is declared or used wrongly gets a clear error, and changes nothing."""

import contextlib
import sqlite3
from datetime import timedelta

import aiosqlite
import pytest

from tallymq import AsyncTally, ConfigurationError, Decline, Step, Tally
from tallymq.sagas.progress import EVENTS_MAX, Progress
from tests.support.sdk.adapters import SUBTRACT
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.sagas import ONCE, REPLIES, awaiting, step

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda _world: Step("a", group="g", timeout="1h"), "no compensation"),
        (lambda _world: Step("a", group="g", compensate="a"), "topic of its own"),
        (lambda _world: step("a", timeout="400d"), "365 days"),
        (lambda _world: step("a", timeout=5), "timedelta or text"),
        (lambda world: world.shop.saga("a b", [step("a")]), "name"),
        (lambda world: world.shop.saga("other", []), "1 to 16"),
        (lambda world: world.shop.saga("other", ["a"]), "1 to 16"),
        (lambda world: world.shop.saga("other", step("a")), "1 to 16"),
        (lambda world: world.shop.saga("order", [step("a")]), "already"),
        (lambda world: Tally(world.place.url, group="g").saga("other", [step("a")]), "checker="),
        (lambda world: world.saga.on_done(print), "already"),
        (lambda world: world.shop.saga("other", [step("a")]).on_done(awaiting), "wrong kind"),
        (lambda world: world.shop.saga("other", [step("a")]).on_done(lambda _saga: None), "saga, db"),
        (lambda world: world.start(id="订单"), "ASCII"),
        (lambda world: world.start(id=""), "ASCII"),
        (lambda world: world.start(delay=timedelta(hours=1)), "at once"),
        (lambda world: world.start(b"x" * 2**20), "1 MiB"),
        (lambda world: world.start(headers={"h": "x" * 9_000}), "8 KiB"),
    ],
)
def test_a_bad_argument_is_rejected(world, mistake, text):
    world.saga = world.shop.saga("order", [step("a")])
    world.saga.on_done(lambda _saga, _db: None)
    with pytest.raises(ConfigurationError, match=text):
        mistake(world)
    assert ask(world.shop_path, "SELECT * FROM tallymq_saga") == []


def test_a_start_needs_a_transaction_and_the_table(world):
    world.declare(step("a"))
    with contextlib.closing(sqlite3.connect(world.shop_path, isolation_level=None)) as db:
        with pytest.raises(ConfigurationError, match="no transaction open"):
            world.saga.start(db, 1)
        assert db.execute("SELECT * FROM tallymq_saga").fetchall() == []
        db.execute("DROP TABLE tallymq_saga")
    with pytest.raises(ConfigurationError, match="tallymq migrate"):
        world.start()


async def test_a_start_that_is_not_awaited_rolls_the_transaction_back(memory_broker, path):
    async with (
        AsyncTally(memory_broker.url, group="shop", checker=f"sqlite:///{path}") as tally,
        aiosqlite.connect(path) as db,
    ):
        saga = tally.saga("order", [step("a")])

        async def forget():
            async with tally.transaction(db) as tx:
                await db.execute(SUBTRACT)
                saga.start(tx, 1).close()

        with pytest.raises(ConfigurationError, match="not awaited"):
            await forget()
    assert balance(path) == 1_000


@pytest.mark.parametrize(("lacks", "text"), [("db", "has no db"), ("checker", "producer group"), ("table", "migrate")])
def test_a_participant_that_cannot_answer_does_not_run_and_says_why(world, lacks, text):
    world.declare(step("a", compensate=None))
    calls = []
    if lacks == "table":
        ask(world.stock_path, "DROP TABLE tallymq_barrier")
    with Tally(world.place.url, inbox=f"sqlite:///{world.stock_path}") as bare:
        tally = bare if lacks == "checker" else world.stock
        if lacks == "db":
            tally.consumer("a", group="stock", retry=ONCE, inbox=False)(lambda message: calls.append(message))
        else:
            tally.consumer("a", group="stock", retry=ONCE)(lambda message, _db: calls.append(message))
        tally.start()
        world.start()
    assert (calls, world.progress.state) == ([], "stuck")
    assert text in world.progress.stuck_reason


@pytest.mark.parametrize(("result", "text"), [(object(), "cannot be sent"), ("x" * 1_024, "at most 1,024")])
def test_a_result_that_cannot_be_sent_fails_the_step(world, result, text):
    world.results = {"a": result}
    world.declare(step("a"))
    world.serve("a")
    world.start()
    assert (world.effects, world.ends) == ([], ["failed"])
    assert text in world.finished[0].reason


@pytest.mark.long
def test_malformed_commands_and_replies_become_dead_letters(world):
    world.declare(step("a"))
    world.start()
    (command,) = world.place.messages("a")
    for name, value in (("reply-to", "transfers"), ("step", "1"), ("phase", "x"), ("results", "{"), ("id", b"\xff")):
        world.shop.publish("a", 1, headers=command.headers | {f"tallymq-saga-{name}": value})
    unknown = {"step": "0" * 46, "phase": "action", "outcome": "done"}
    for body in (b"\xff", [], {"step": 1, "phase": "action", "outcome": "done"}, unknown):
        world.shop.publish(REPLIES, body)
    world.serve("a")
    assert (len(world.place.dead_letters("a", "stock")), len(world.place.dead_letters(REPLIES, "shop"))) == (5, 4)
    assert (world.effects, world.ends) == (["a"], ["done"])


def test_outside_a_saga_decline_makes_a_dead_letter(world):
    world.errors = {"a": Decline("account closed")}
    world.shop.publish("a", 1)
    world.serve("a", retry=None)
    assert [letter.reason for letter in world.place.dead_letters("a", "stock")] == ["account closed"]


def test_the_timeline_is_bounded_and_keeps_both_ends():
    progress = Progress("0" * 32, [step("a", timeout=timedelta(seconds=90))])
    for time_ms in range(1_000):
        progress.send(time_ms)
    stored = Progress.loads(progress.dumps())
    assert (len(stored.events), stored.events[0].time_ms, stored.events[-1].time_ms) == (EVENTS_MAX, 0, 999)
    assert stored.timeout == "90000ms"

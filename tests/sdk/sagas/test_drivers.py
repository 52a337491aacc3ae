"""Sagas run on every driver, in both modes, and in one trace."""

from contextlib import nullcontext, suppress

import pytest

from tallymq import ConfigurationError, Decline, SagaExists, Step
from tests.support.sdk.adapter_clients import Running, client, only
from tests.support.sdk.adapters import ADD, SUBTRACT, done, entered, raise_if
from tests.support.sdk.sagas import HOUR_S, step
from tests.support.traces import recorded
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.sample(8)
@pytest.mark.parametrize("mode", ["half", "outbox"])
async def test_a_transfer_is_credited_or_refunded(kit, memory_broker, mode):
    tally = kit.client(
        memory_broker.url, group="bank", checker=kit.where, inbox=kit.where, mode=mode, compression="zstd"
    )
    steps = [Step("fees", group="bank", compensate="fees.undo"), Step("credits", group="bank")]
    transfer = tally.saga("transfer", steps, concurrency=1, inbox=kit.sessions or kit.where)

    async def handle(message, db):
        await done(kit.run(db, ADD + {"fees": "1", "fees.undo": "-1", "credits": "10"}[message.topic]))
        raise_if(Decline("已销户") if message.topic == "credits" and message.json()["is_closed"] else None)
        return "收据"

    async def end(saga, db):
        assert saga.json()["padding"] == "%?\0" * 1_000
        await done(kit.run(db, ADD + ("100" if (saga.reason, saga.results) == ("已销户", ["收据"]) else "10000")))

    for topic in ("fees", "fees.undo", "credits"):
        tally.consumer(topic, group="bank", concurrency=1, inbox=kit.sessions)(kit.as_handler(handle))
    transfer.on_done(kit.as_handler(end))
    transfer.on_failed(kit.as_handler(end))

    async def start(is_closed):
        body = {"is_closed": is_closed, "padding": "%?\0" * 1_000}
        async with (
            entered(kit.sessions.begin()) if kit.sessions else kit.open() as db,
            entered(nullcontext(db) if kit.sessions else tally.transaction(db)) as tx,
        ):
            await done(kit.run(db, SUBTRACT))
            await done(transfer.start(tx, body, id=int(is_closed)))

    async with Running(tally, kit):
        await start(False)
        await start(True)
        with pytest.raises(SagaExists):
            await start(True)
        await memory_broker.until_idle(WAIT_S)
        memory_broker.advance(HOUR_S)
        await memory_broker.until_idle(WAIT_S)
    assert kit.bank.ask("SELECT state FROM tallymq_saga ORDER BY state") == [("done",), ("failed",)]
    assert kit.bank.balance() == 1_000 + (-100 + 1 + 10 + 10_000) + (-100 + 1 - 1 + 100)


def test_one_trace_covers_a_saga_and_leaves_out_its_timers(world):
    with recorded() as traces:
        world.errors = {"b": Decline()}
        world.declare(step("a"), step("b"))
        world.serve("a", "a.undo", "b")
        with traces.span("request"):
            world.start()
        spans = traces.finished()
        world.settle(HOUR_S)
        assert traces.finished() == spans
    assert len({span.context.trace_id for span in spans}) == 1
    assert {"request", "process a", "process b", "process a.undo", "process shop.order.replies"} <= {
        span.name for span in spans
    }
    assert all(span.status.is_ok for span in spans)


@only("aiosqlite", "sqlalchemy-asyncsession-aiosqlite")
@pytest.mark.parametrize("undoes", [True, False])
async def test_after_an_async_start_has_failed_only_a_savepoint_lets_the_transaction_commit(kit, memory_broker, undoes):
    tally = client(kit, memory_broker)
    transfer = tally.saga("transfer", [Step("credits", group="bank")])
    async with Running(tally, kit), (kit.sessions or kit.open)() as db:
        with nullcontext() if undoes else pytest.raises(ConfigurationError, match="failed with SagaExists"):
            async with db.begin() if kit.sessions else tally.transaction(db) as tx:
                await transfer.start(db, 1, id=17)
                savepoint = db.begin_nested if kit.sessions else tx.savepoint
                with suppress(SagaExists):
                    async with savepoint() if undoes else nullcontext():
                        await kit.run(db, SUBTRACT)
                        await transfer.start(db, 1, id=17)
    assert len(kit.bank.ask("SELECT state FROM tallymq_saga")) == undoes
    assert kit.bank.balance() == 1_000

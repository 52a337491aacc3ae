"""aiosqlite: checks on separate connections and the inbox, under faults injected by the in-memory broker."""

from pathlib import Path

import aiosqlite
import pytest

from tallymq import AsyncTally, Message, Retry
from tallymq.memory import Broker, SimulatedCrash
from tests.support.sdk.banks import ask, balance

WAIT_S = 60.0


async def transfer(tally: AsyncTally, path: Path) -> None:
    async with aiosqlite.connect(path) as connection, tally.transaction(connection) as tx:
        await connection.execute("UPDATE account SET balance = balance - 100")
        tx.publish("transfers", 100)


@pytest.mark.parametrize(
    ("step", "left", "state"), [("prepared", 1_000, "rolled back"), ("database_commit", 900, "committed")]
)
async def test_a_check_is_answered_on_a_connection_of_its_own(
    memory_broker: Broker, path: Path, step: str, left: int, state: str
) -> None:
    async with AsyncTally(memory_broker.url, group="bank-a", checker=lambda: aiosqlite.connect(path)) as tally:
        memory_broker.crash_after(step)
        with pytest.raises(SimulatedCrash):
            await transfer(tally, path)
        memory_broker.advance(6.1)
        await memory_broker.until_idle(WAIT_S)
    assert balance(path) == left
    assert [(each.state, each.decided_by) for each in memory_broker.transactions()] == [(state, "check")]


async def test_markers_are_gone_once_the_commit_is_confirmed(memory_broker: Broker, path: Path) -> None:
    async with AsyncTally(memory_broker.url, group="bank-a", checker=lambda: aiosqlite.connect(path)) as tally:
        await transfer(tally, path)
        assert ask(path, "SELECT state FROM tallymq_txn") == [(1,)]
        await memory_broker.until_idle(WAIT_S)
    assert ask(path, "SELECT count(*) FROM tallymq_txn") == [(0,)]


async def test_an_effect_happens_once_however_often_it_is_delivered(memory_broker: Broker, path: Path) -> None:
    memory_broker.stop_clock()
    attempts: list[int] = []
    async with AsyncTally(memory_broker.url, inbox=lambda: aiosqlite.connect(path)) as tally:

        @tally.consumer("transfers", group="bank-b", retry=Retry(5, "1s"))
        async def credit(message: Message, db: aiosqlite.Connection) -> None:
            attempts.append(message.attempt)
            await db.execute("UPDATE account SET balance = balance + ?", [message.json()])
            if message.attempt == 1:
                raise ConnectionError("the effect goes with the error")

        await tally.start()
        receipt = await tally.publish("transfers", 100)
        await memory_broker.until_idle(WAIT_S)
        assert (attempts, balance(path)) == ([1], 1_000)
        memory_broker.deliver_twice()
        memory_broker.advance(2)
        await memory_broker.until_idle(WAIT_S)
    assert (attempts, balance(path)) == ([1, 2], 1_100)
    assert ask(path, "SELECT consumer_group, message_id FROM tallymq_inbox") == [("bank-b", receipt.id)]

"""A retry overtakes the backlog, and is passed over in its stored place only if it was certainly finished."""

import pytest

from tallymq.service.features.remoting import model
from tallymq.service.features.remoting.front.codes import Code
from tests.service.features.remoting.raw import batch_of, stored_in


async def retries(client, offset, progress, count=10):
    reply = await client.pull(offset, commitOffset=progress, maxMsgNums=count)
    return [each for each in stored_in(reply.body) if each.retries]


@pytest.fixture
async def backlog(client, monkeypatch):
    """100 messages, of which 20 were pulled. The retry of the first is due."""
    monkeypatch.setattr(model, "DELAY_LEVELS_S", (0,))
    await client.ok(Code.SEND_BATCH, batch_of(*[b"%d" % number for number in range(100)]), b="orders")
    await client.beat()
    await client.send_back((await client.read(maxMsgNums=10))[0])
    await client.pull(100, 20_000, group="others", where="")
    assert await retries(client, 10, 5) == []


@pytest.fixture
async def early(client, backlog):
    """The retry, which came with the offsets 20 to 29."""
    (found,) = await retries(client, 20, 15)
    return found


async def test_a_retry_comes_early_under_a_finished_offset_and_only_once(client, early):
    assert (early.body, early.offset, early.position, early.properties["RETRY_TOPIC"]) == (b"0", 14, 100, "orders")
    assert await retries(client, 30, 15, 100) == []


async def test_a_second_failure_is_counted_and_comes_once_the_first_retry_is_finished(client, early):
    await client.send_back(early)
    await client.pull(101, 20_000, group="others", where="")
    assert await retries(client, 30, 20) == []
    assert [each.retries for each in await retries(client, 40, 21)] == [2]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("doubt", ["a lost reply", "another connection", "a queue taken anew"])
async def test_a_retry_that_may_be_unfinished_is_delivered_in_its_place(client, connect, early, doubt):
    offset = 20 if doubt == "a lost reply" else 30
    if doubt == "another connection":
        await (client := await connect()).beat()
    if doubt == "a queue taken anew":
        await client.offset()
    assert [each.offset for each in await retries(client, offset, offset, 100)] == [100]


async def test_a_finished_retry_is_not_repeated_after_a_rebalance(client, connect, early):
    await retries(client, 30, 21)
    await (other := await connect()).beat()
    assert await retries(other, 21, 21, 100) == []


@pytest.mark.parametrize("settings", [{"remoting_retries_overtake": "false"}])
async def test_without_overtaking_a_retry_has_its_own_offset(client, backlog):
    assert await retries(client, 20, 15) == []
    assert [each.offset for each in await retries(client, 30, 25, 100)] == [100]

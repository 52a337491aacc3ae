"""Concurrent calls share a batch, and each keeps its own result, error, deadline and cancellation."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.lifecycle import deadline, time_left_s
from tallymq.service.core.simple import coalescing
from tallymq.service.core.simple.coalescing import BATCH_CALLS_MAX, Coalescer
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.tokens import Tokens
from tests.service.core.simple.calls import bodies_by_id, receive, receive_all
from tests.support.waiting import until


@pytest.fixture
def runs():
    """The batches that have started. Each ends when the test completes its `end`."""
    return []


@pytest.fixture
def submit(runs, monkeypatch):
    monkeypatch.setattr(coalescing, "LINGER_S", 3_600)

    async def run(_key, items):
        runs.append(SimpleNamespace(items=items, left_s=time_left_s(), end=asyncio.Future()))
        return await runs[-1].end

    coalescer = Coalescer(run)

    async def start(item, key="k", deadline_s=None):
        with deadline(deadline_s):
            call = asyncio.ensure_future(coalescer.submit(key, item))
        await asyncio.sleep(0)
        return call

    yield start
    assert not coalescer._in_flight


async def test_calls_wait_for_the_one_in_flight_and_leave_together_with_the_latest_deadline(submit, runs):
    first, other = await submit("a"), await submit("x", "other key")
    hasty, gone, patient = [await submit(item, deadline_s=s) for item, s in (("b", 1), ("c", None), ("d", 1_000))]
    gone.cancel()
    await asyncio.wait({gone})
    runs[0].end.set_exception(Refused(Error.OVERLOADED))
    await until(lambda: len(runs) == 3)
    assert [run.items for run in runs] == [["a"], ["x"], ["b", "d"]]
    assert 1 < runs[2].left_s <= 1_000
    for run in runs[1:]:
        run.end.set_result("stored")
    assert await asyncio.gather(other, hasty, patient) == [("stored", 0), ("stored", 0), ("stored", 1)]
    assert first.exception().name == "OVERLOADED"


async def test_a_caller_without_a_deadline_does_not_shorten_that_of_another(submit, runs):
    calls = [await submit(item, deadline_s=s) for item, s in (("a", None), ("b", None), ("c", 1_000))]
    runs[0].end.set_result("stored")
    await until(lambda: len(runs) == 2)
    runs[1].end.set_result("stored")
    await asyncio.gather(*calls)
    assert runs[1].left_s > 100


async def test_a_batch_leaves_when_it_is_full_or_old_and_ends_with_its_last_caller(submit, runs, monkeypatch):
    calls = [await submit(number) for number in range(1 + BATCH_CALLS_MAX)]
    monkeypatch.setattr(coalescing, "LINGER_S", 0.01)
    late = await submit("late")
    await until(lambda: len(runs) == 3)
    assert [len(run.items) for run in runs] == [1, BATCH_CALLS_MAX, 1]
    runs[1].end.set_exception(Refused(Error.OVERLOADED))
    assert {error.name for error in await asyncio.gather(*calls[1:], return_exceptions=True)} == {"OVERLOADED"}
    for call in (calls[0], late):
        call.cancel()
    await until(lambda: runs[0].end.cancelled() and runs[2].end.cancelled())


async def test_calls_that_share_a_frame_or_a_decision_keep_their_own_ids_and_outcomes(node, stub):
    simple, anyone = node.node.parts.core.simple, Principal()
    messages = [Message("orders", str(number).encode(), key="k") for number in range(20)]
    sent = await asyncio.gather(*(simple.send(anyone, [each]) for each in messages))
    assert len({each.message_ids[0][:24] for each in sent}) < 20
    assert bodies_by_id(await receive_all(stub, 20)) == {
        each.message_ids[0]: message.body for each, message in zip(sent, messages, strict=True)
    }
    prepared = await asyncio.gather(*(simple.prepare(anyone, "shop", [each]) for each in messages))
    assert len({each.id[:24] for each in prepared}) < 20
    await simple.rollback(anyone, prepared[5].transaction_id)
    tokens = Tokens(node.node.parts.core.cluster_name)
    group, handle = tokens.transaction(prepared[19].transaction_id)
    ids = [*(each.transaction_id for each in prepared[:19]), tokens.transaction_id(group, replace(handle, record=99))]
    results = await asyncio.gather(*(simple.commit(anyone, each) for each in ids), return_exceptions=True)
    assert {at: error.name for at, error in enumerate(results) if error} == {
        5: "ALREADY_ROLLED_BACK",
        19: "WRONG_HANDLE",
    }
    assert bodies_by_id(await receive(stub)) == {prepared[at].id: messages[at].body for at in range(19) if at != 5}


async def test_single_acknowledgements_share_a_command_and_a_bad_receipt_fails_alone(node, stub, monkeypatch):
    core, anyone = node.node.parts.core, Principal()
    await core.simple.send(anyone, [Message("orders", b"", key="k")] * 10)
    receipts = [each.receipt for each in await receive_all(stub, 10)]
    await core.simple.release(anyone, [receipts[3]])
    tokens = Tokens(core.cluster_name)
    group, leased = tokens.lease(receipts[0], "receipt")
    receipts += [tokens.receipt(group, leased.topic, leased.queue, 0, leased.first_offset), receipts[5]]
    acknowledge, sizes = core.forwarding.acknowledge, []

    def counted(principal, group, ranges):
        sizes.append(len(ranges))
        return acknowledge(principal, group, ranges)

    monkeypatch.setattr(core.forwarding, "acknowledge", counted)
    results = await asyncio.gather(*(core.simple.ack(anyone, [each]) for each in receipts), return_exceptions=True)
    assert {at: error.name for at, error in enumerate(results) if error} == {3: "LEASE_LOST", 10: "MISSING_FIELD"}
    assert sizes == [1, 10]
    assert [each.offset for each in await receive_all(stub, 1)] == [leased.first_offset + 3]

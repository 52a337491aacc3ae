"""Background decisions of a busy client travel with its next frame. An idle client sends them at once."""

import asyncio
import contextlib
import sqlite3
import threading
from pathlib import Path

import pytest

from tallymq import AsyncTally, Tally
from tallymq._base.records import outgoing
from tallymq._produce import linger
from tallymq._produce.batcher import BatchAccumulator, Frame, Item
from tallymq._produce.engine import Engine
from tallymq._transport.channel import OpenStream
from tallymq.proto import messaging_pb2
from tests.support.nodes import Cluster
from tests.support.sdk.cross_shard import runtime_of
from tests.support.waiting import until

WAIT_S = 60


class Shard:
    """A linger in front of an accumulator whose frames are recorded."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.sent: list[Frame] = []
        self.has_queued_messages = False
        self.decisions = BatchAccumulator(0, "decide", self.loop, self.sent.append)
        self.linger = linger.DecisionLinger(self.loop, self.decisions, lambda: self.has_queued_messages)

    def decide(self) -> Item:
        item = Item(self.loop.create_future(), 1e9)
        self.linger.add(item)
        return item

    def become_busy(self) -> None:
        self.decide()
        self.linger.before_frame()
        self.decisions.finished(self.sent.pop())


async def test_a_decision_goes_at_once_if_the_previous_one_was_answered_before_the_next_frame() -> None:
    shard = Shard()
    for _ in range(3):
        item = shard.decide()
        await asyncio.sleep(0)
        assert shard.sent[-1].items == [item]
        shard.decisions.finished(shard.sent[-1])
        shard.linger.before_frame()


async def test_decisions_of_a_busy_client_leave_with_the_next_frame() -> None:
    shard = Shard()
    shard.become_busy()
    items = [shard.decide(), shard.decide()]
    assert not shard.decisions
    shard.linger.before_frame()
    assert [frame.items for frame in shard.sent] == [items]


@pytest.mark.parametrize("has_queued_messages", [False, True])
async def test_a_decision_leaves_alone_if_no_frame_follows_and_the_next_does_not_wait(
    has_queued_messages: bool,
) -> None:
    shard = Shard()
    shard.has_queued_messages = has_queued_messages
    shard.become_busy()
    item = shard.decide()
    await until(lambda: shard.sent, "the decision to be sent", WAIT_S)
    assert shard.sent[0].items == [item]
    shard.decide()
    assert len(shard.decisions) == 1


async def commit_back_to_back(engine: Engine, topic: str, count: int) -> None:
    for number in range(count):
        handle = await engine.prepare(outgoing(topic, number, key="same"), engine.loop.time() + WAIT_S)
        engine.decide_soon([handle], commit=True)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("node_accepts", [True, False])
async def test_decisions_share_requests_only_if_the_node_accepts_that_and_close_sends_the_last(
    cluster: Cluster, topic: str, path: Path, monkeypatch: pytest.MonkeyPatch, node_accepts: bool
) -> None:
    monkeypatch.setattr(linger, "LINGER_S", 1e6)
    write, read, requests = OpenStream.write, OpenStream.read, []

    async def record(stream: OpenStream, message: object) -> None:
        if isinstance(message, bytes):
            requests.append(messaging_pb2.ProduceRequest.FromString(message))
        await write(stream, message)

    async def read_as_from_that_node(stream: OpenStream) -> object:
        reply = await read(stream)
        if isinstance(reply, messaging_pb2.ProduceReply) and not node_accepts:
            reply.accepts_piggyback = False
        return reply

    monkeypatch.setattr(OpenStream, "write", record)
    monkeypatch.setattr(OpenStream, "read", read_as_from_that_node)
    async with AsyncTally(cluster.url, group="bank-a", checker=lambda: sqlite3.connect(path, timeout=30)) as tally:
        await tally.start()
        await commit_back_to_back(tally._runtime.engine, topic, 5)
    assert any(request.HasField("piggyback") for request in requests) == node_accepts
    assert sum(len(each.decide.decisions) + len(each.piggyback.decisions) for each in requests) >= 5
    async with AsyncTally(cluster.url) as tally, asyncio.timeout(WAIT_S):
        received = set()
        async for message in tally.receive(topic, group="bank-b", limit=5):
            received.add(message.json())
            await message.ack()
    assert received == set(range(5))


def test_a_block_ends_without_waiting_for_the_engine_once_the_database_committed(
    cluster: Cluster, topic: str, path: Path
) -> None:
    block_ended = threading.Event()
    with Tally(cluster.url, group="bank-a", checker=lambda: sqlite3.connect(path, timeout=30)) as tally:
        tally.start()
        runtime, seen = runtime_of(tally), []
        committed = runtime.committed

        def after_the_block(handles: list) -> None:
            seen.append(block_ended.wait(WAIT_S))
            committed(handles)

        runtime.committed = after_the_block
        with contextlib.closing(sqlite3.connect(path, timeout=30)) as connection, tally.transaction(connection) as tx:
            tx.publish(topic, "sent")
        block_ended.set()
        for message in tally.receive(topic, group="bank-b", limit=1):
            seen.append(message.body)
            message.ack()
    assert seen == [True, b"sent"]

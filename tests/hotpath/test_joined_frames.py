"""Joined frames on three nodes, from the Produce stream to the log."""

import asyncio

import pytest

from benchmarks.frames import FrameMaker
from tallymq.proto import admin_pb2, frames_pb2, messaging_pb2
from tallymq.raftlog.errors import Overloaded
from tallymq.raftlog.node.shard import ShardHandle
from tallymq.txn.model.commands import Decide, Decision, Prepare
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import running, wall_ms
from tests.hotpath.work import TOPIC, Stream, create_topic

CLIENTS = 5


class Client(Stream):
    """A client that sends one request at a time, and reads its answers."""

    def __init__(self, node):
        super().__init__(node, {})
        self.maker = FrameMaker(TOPIC, 0, 1, [b"body"], "bank", wall_ms, key=b"account")
        self._replies = asyncio.Queue()

    async def write(self, encoded):
        self._replies.put_nowait(messaging_pb2.ProduceReply.FromString(encoded))

    async def prepare(self, to_commit=None):
        """Prepare a message, with the commit of an earlier one as a piggyback. Return the merged replies."""
        request = frames_pb2.ProduceRequest.FromString(self.maker.prepare(1))
        if to_commit is not None:
            commit = frames_pb2.ProduceRequest.FromString(self.maker.commit_all(2, to_commit))
            request.piggyback.CopyFrom(commit.decide)
            request.piggyback_correlation = 2
        self._requests.put_nowait(request.SerializeToString())
        answers = messaging_pb2.ProduceReply()
        while not answers.HasField("prepare") or answers.HasField("piggyback") != (to_commit is not None):
            reply = await self._replies.get()
            assert not reply.HasField("refusal"), reply
            answers.MergeFrom(reply)
        return answers


@pytest.fixture
def on_leader(tmp_path):
    """Runs a test's coroutine with the leader of a keyed topic's only queue, and that queue's shard."""

    async def run(work):
        with running(tmp_path) as nodes:
            settings = admin_pb2.TopicSettings(order=admin_pb2.TOPIC_ORDER_KEY)
            request = admin_pb2.CreateTopicRequest(name=TOPIC, queue_count=1, settings=settings)
            (number,) = (await create_topic(nodes, request)).queue_shards
            leader = next(node for node in nodes if node.host.shards[number].is_leader)
            async with asyncio.timeout(10):
                return await work(leader, leader.host.shards[number])

    with asyncio.Runner(loop_factory=VirtualLoop) as loop:
        yield lambda work: loop.run(run(work))


def test_frames_with_piggybacks_are_joined_and_each_gets_its_own_answers(on_leader, monkeypatch):
    joined = []
    propose_joined = ShardHandle.propose_joined

    def noting(shard, whole, parts):
        joined.append((type(whole), len(parts)))
        return propose_joined(shard, whole, parts)

    monkeypatch.setattr(ShardHandle, "propose_joined", noting)

    async def work(leader, _shard):
        clients = [Client(leader) for _ in range(CLIENTS)]
        firsts = await asyncio.gather(*(client.prepare() for client in clients))
        seconds = await asyncio.gather(*map(Client.prepare, clients, [each.prepare for each in firsts], strict=True))
        for client in clients:
            await client.end()
        return seconds

    answers = on_leader(work)
    # The first stream of each iteration does not wait for the others.
    assert joined == [(Prepare, CLIENTS - 1), (Decide, CLIENTS - 1), (Prepare, CLIENTS - 1)]
    assert [list(each.piggyback.results) for each in answers] == [[messaging_pb2.DecisionResult()]] * CLIENTS
    halves = [each.prepare.batches[0] for each in answers]
    assert [(half.index, half.batch) for half in halves] == [(halves[0].index, number) for number in range(CLIENTS)]


def test_a_shard_refuses_joined_commands_that_do_not_fit_one_entry(on_leader):
    async def work(_leader, shard):
        # The cost of deciding an index that is not applied is that of the largest transaction.
        part = Decide("bank", "", "call", (Decision(shard.applied_index + 9, 0, 1, 1, 1, 0),))
        with pytest.raises(Overloaded, match="do not fit one entry"):
            shard.propose_joined(Decide("bank", "", "call", part.decisions * 2), [(part, ())] * 2)

    on_leader(work)

"""An acknowledgement that may linger shares the shard's next entry. Time is virtual."""

import asyncio

import pytest

from tallymq.proto import messaging_pb2
from tallymq.raftlog.errors import NotLeader, ShardStopped
from tallymq.raftlog.node.shard import PIGGYBACK_S_MAX
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.fronts.native.leases import answer_lease_request
from tallymq.txn.model.commands import Barrier
from tallymq.txn.queries import lookup
from tests.hotpath.nodes import HotNode
from tests.hotpath.work import TOPIC, Stream
from tests.support.raftlog.linger import QUIET_S, on_nodes, somebody_waits

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.parametrize(
    ("may_linger", "pause_s", "entries"),
    [(True, PIGGYBACK_S_MAX / 2, 1), (True, 2 * PIGGYBACK_S_MAX, 2), (False, PIGGYBACK_S_MAX / 2, 2)],
)
def test_an_acknowledgement_waits_briefly_for_the_next_entry(may_linger: bool, pause_s: float, entries: int) -> None:
    async def look(leader: HotNode, _nodes: list[HotNode], stream: Stream, queue: int) -> None:
        deliveries, shard = await somebody_waits(leader, queue)
        await stream.frame(10, queue, "publish")
        for number in (11, 12):
            await asyncio.sleep(QUIET_S)
            before, last = shard.last_index, deliveries.pop()
            request = messaging_pb2.AcknowledgeRequest(consumer_group="bank-b", may_linger=may_linger)
            request.ranges.add(topic=TOPIC, queue=queue, lease=last.lease, first_offset=last.first_offset, count=1)
            reply = asyncio.create_task(answer_lease_request(leader.parts.broker, request, Principal("")))
            await asyncio.sleep(pause_s)
            assert reply.done() == (entries == 2), "the reply follows the commit"
            await stream.frame(number, queue, "publish")
            await reply
            assert shard.last_index - before == entries
            assert lookup.group_queue(shard.view, "bank-b", TOPIC, queue).floor_offset == last.first_offset + 1

    on_nodes("publish", look)


@pytest.mark.parametrize("error", [NotLeader, ShardStopped])
def test_a_waiting_command_fails_definitely_when_its_leader_goes(error: type[Exception]) -> None:
    async def look(leader: HotNode, _nodes: list[HotNode], _stream: Stream, _queue: int) -> None:
        shard = leader.host.shards[1]
        waiting = shard.piggyback(Barrier())
        if error is NotLeader:
            assert await shard.transfer() is None
        else:
            shard.abandon("stopping")
        with pytest.raises(error):
            await waiting
        assert shard.waiting_bytes == 0

    on_nodes("publish", look, shard=1)

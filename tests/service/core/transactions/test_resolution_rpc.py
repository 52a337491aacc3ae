"""Resolve and inquire RPCs: a reply is accepted only from the node that was asked, and only for that request."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest
from msgspec.structs import replace

from tallymq.proto import relay_pb2
from tallymq.proto.broker_logic.validation import PRINCIPAL_BYTES_MAX
from tallymq.raftlog.errors import Overloaded
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.transactions.resolution_codec import ResolutionRequest, request_message
from tallymq.service.observability.metrics import Metrics
from tallymq.service.peers import resolution_rpc as rpc_module
from tallymq.service.peers.resolution_rpc import ASKED_MAX, PARTS_MAX, ResolutionRpc
from tallymq.txn.model.commands import Inquire, Question, Resolution, Resolve
from tallymq.txn.model.types import Coordinator, Participant
from tests.support.instant_host import InstantHost
from tests.support.waiting import until

NAMED = Coordinator(0, 7, 2, 60_000)
RESOLVE = Resolve((Resolution(5, 0, NAMED, "bank-a", "", commit=True),))
INQUIRE = Inquire((Question(Participant(1, 5, 0), NAMED, "bank-a", ""),))
DECIDED, ROLLED_BACK = relay_pb2.PART_OUTCOME_DECIDED, relay_pb2.PART_OUTCOME_ROLLED_BACK
COMMITTED = relay_pb2.PART_OUTCOME_COMMITTED
AWAY = 1
"""A shard that node-2 leads."""


class Asker:
    """A node that sends resolution RPCs to node-2. `process` returns it as it is after a restart."""

    def __init__(self) -> None:
        self.host = InstantHost()
        self.host.lead(AWAY, "node-2")
        self.heard = self.host.services_told.setdefault("node-2", [])

    def process(self) -> ResolutionRpc:
        cluster = Cluster(node="node-1", name="test", host=self.host, nodes=(), now_ms=lambda: 1)
        # Only the random source differs between processes, and none of its state is stored.
        return ResolutionRpc(cluster, Random(), Metrics())

    @asynccontextmanager
    async def asks(
        self, rpc: ResolutionRpc, command: ResolutionRequest
    ) -> AsyncIterator[tuple[relay_pb2.ResolutionRequest, asyncio.Task]]:
        """Start an RPC, and yield the request that node-2 received and the task that waits for its reply."""
        waiting = asyncio.create_task(rpc.run(AWAY, command))
        await asyncio.sleep(0)
        yield relay_pb2.Relay.FromString(self.heard[-1]).resolution_request, waiting
        waiting.cancel()


def report(of: relay_pb2.ResolutionRequest, outcome: int, **other: int) -> relay_pb2.ResolutionReply:
    return relay_pb2.ResolutionReply(**{"request_id": of.request_id, "shard": of.shard} | other, outcomes=[outcome])


async def is_taken(rpc: ResolutionRpc, node: str, said: relay_pb2.ResolutionReply, waiting: asyncio.Task) -> bool:
    rpc.on_reply(node, said)
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    return waiting.done()


async def test_a_reply_to_an_earlier_process_is_ignored() -> None:
    asker = Asker()
    async with asker.asks(asker.process(), RESOLVE) as (before, _):
        pass
    restarted = asker.process()
    async with asker.asks(restarted, RESOLVE) as (now, waiting):
        assert not await is_taken(restarted, "node-2", report(before, DECIDED), waiting)
        assert await is_taken(restarted, "node-2", report(now, DECIDED), waiting)
        assert waiting.result() == [DECIDED]
    # The request IDs are large and distinct.
    assert len({relay_pb2.Relay.FromString(said).resolution_request.request_id >> 16 for said in asker.heard}) == 2


@pytest.mark.parametrize(
    ("command", "outcome", "other"), [(RESOLVE, DECIDED, COMMITTED), (INQUIRE, ROLLED_BACK, DECIDED)]
)
async def test_a_reply_is_accepted_only_for_its_node_shard_and_kind(
    command: ResolutionRequest, outcome: int, other: int
) -> None:
    asker = Asker()
    rpc = asker.process()
    async with asker.asks(rpc, command) as (told, waiting):
        assert not await is_taken(rpc, "node-3", report(told, outcome), waiting)
        assert not await is_taken(rpc, "node-2", report(told, outcome, shard=2), waiting)
        assert await is_taken(rpc, "node-2", report(told, outcome), waiting)
        assert waiting.result() == [outcome]
    # Outcome codes of the other RPC kind, and undefined ones, count as not done.
    for number in (other, 0, 1, 2, 3, 99):
        async with asker.asks(rpc, command) as (told, waiting):
            assert await is_taken(rpc, "node-2", report(told, number), waiting)
            assert waiting.result() is None, number


async def test_an_rpc_to_a_disconnected_node_fails_at_once() -> None:
    asker = Asker()
    rpc = asker.process()
    async with asker.asks(rpc, RESOLVE) as (_, waiting):
        rpc.peer_disconnected("node-3")
        await asyncio.sleep(0)
        assert not waiting.done()
        rpc.peer_disconnected("node-2")
        assert await asyncio.wait_for(waiting, 1) is None


async def test_rpcs_in_flight_to_a_node_match_its_batch_size() -> None:
    asker = Asker()
    rpc = asker.process()
    waiting = [asyncio.create_task(rpc.run(AWAY, RESOLVE)) for _ in range(70)]
    await asyncio.sleep(0)
    assert len(asker.heard) == ASKED_MAX == 64
    rpc.peer_disconnected("node-2")
    del asker.host.services_told["node-2"]
    assert await asyncio.gather(*waiting) == [None] * 70


async def test_a_queued_rpc_is_not_sent_to_a_former_leader() -> None:
    asker = Asker()
    rpc = asker.process()
    waiting = [asyncio.create_task(rpc.run(AWAY, RESOLVE)) for _ in range(ASKED_MAX + 1)]
    await asyncio.sleep(0)
    asker.host.lead(AWAY, "node-3")
    told = relay_pb2.Relay.FromString(asker.heard[0]).resolution_request
    assert await is_taken(rpc, "node-2", report(told, DECIDED), waiting[0])
    assert await waiting[-1] is None
    assert len(asker.heard) == ASKED_MAX
    rpc.peer_disconnected("node-2")
    await asyncio.gather(*waiting)


async def test_a_rejected_rpc_is_answered_at_once_and_does_not_delay_others() -> None:
    asker = Asker()
    rpc = asker.process()
    asker.host.shards[0].fail_next = [Overloaded()]
    for shard in (0, AWAY):
        question = replace(INQUIRE.questions[0], coordinator=replace(NAMED, shard=shard))
        rpc.on_request("node-2", request_message(7, shard, Inquire((question,))))
        await until(lambda: asker.heard, "an answer")
        assert relay_pb2.Relay.FromString(asker.heard.pop()).resolution_reply == relay_pb2.ResolutionReply(
            request_id=7, shard=shard
        )
    async with asker.asks(rpc, INQUIRE) as (told, waiting):
        assert await is_taken(rpc, "node-2", relay_pb2.ResolutionReply(request_id=told.request_id, shard=AWAY), waiting)
        assert waiting.result() is None


@pytest.mark.parametrize(
    ("changed", "outcomes"),
    [
        ({"principal": "p" * PRINCIPAL_BYTES_MAX}, [ROLLED_BACK] * 2),
        ({"principal": "é" + "p" * (PRINCIPAL_BYTES_MAX - 1)}, []),
        ({"coordinator": replace(NAMED, shard=2)}, []),
    ],
    ids=["the longest principal", "a principal that no client has", "a coordinator of another shard"],
)
async def test_an_invalid_rpc_is_not_answered_and_stores_nothing(
    changed: dict[str, object], outcomes: list[int]
) -> None:
    asker = Asker()
    sound = INQUIRE.questions[0]
    asker.process().on_request("node-2", request_message(7, 0, Inquire((sound, replace(sound, **changed)))))
    await until(lambda: asker.heard, "an answer")
    assert list(relay_pb2.Relay.FromString(asker.heard.pop()).resolution_reply.outcomes) == outcomes
    assert bool(asker.host.shards[0].commands) is bool(outcomes)


def test_outcome_codes_are_unique() -> None:
    numbers = [value.number for value in relay_pb2.PartOutcome.DESCRIPTOR.values]
    assert sorted(numbers) == sorted({*numbers}) == [0, 4, 5, 6, 7, 8]


async def test_the_parts_of_an_rpc_are_counted_before_any_is_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    looked_at: list[int] = []
    monkeypatch.setattr(rpc_module, "request_of", lambda said: looked_at.append(1) or INQUIRE)
    rpc = Asker().process()
    too_many = relay_pb2.Questions(questions=[relay_pb2.Inquiry()] * (PARTS_MAX + 1))
    rpc.on_request("node-2", relay_pb2.ResolutionRequest(request_id=1, shard=0, inquire=too_many))
    rpc.on_request("node-2", relay_pb2.ResolutionRequest(request_id=1, shard=0))
    assert looked_at == []
    rpc.on_request(
        "node-2", relay_pb2.ResolutionRequest(request_id=1, shard=0, inquire=relay_pb2.Questions(questions=[{}]))
    )
    assert looked_at == [1]
    rpc.close()

"""A request moves as soon as its shard has another leader, and only then. The timers that would move it are off."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest

from tallymq import AsyncTally
from tallymq._transport import access, dial, keepalive, leaders, nodes
from tallymq._transport.access import ClusterAccess, LeaderOf
from tallymq._transport.channel import MESSAGING, Channels
from tallymq._transport.nodes import PerNode
from tallymq.proto import messaging_pb2 as pb
from tests.support.sdk.channels import protocol_of
from tests.support.sdk.fake_nodes import NEVER_S, Knowing, Member, serving
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.sample(1, rest="long")


@dataclass
class Pair:
    """A client of two nodes. It reaches the leader, `old`, through `link`."""

    old: Member
    new: Member
    link: TcpProxy
    tally: AsyncTally
    cluster: ClusterAccess

    def elect(self) -> None:
        """The former leader goes on naming itself."""
        self.new.leader, self.new.term = "new", 2
        self.new.serves.set()

    def request(self, kind: str) -> asyncio.Future:
        if kind == "frame":
            return asyncio.ensure_future(self.tally.publish("t", b""))
        if kind == "any":
            # In this order, so that the call begins at `old`.
            self.cluster.routes.node_addresses = lambda: list(self.old.addresses.values())
        at = LeaderOf(0, "t", lambda _: None) if kind == "call" else None
        call = self.cluster.call(MESSAGING + "Acknowledge", pb.AcknowledgeRequest(), pb.LeaseReply, NEVER_S, at=at)
        return asyncio.ensure_future(call)


@pytest.fixture(autouse=True)
def _only_the_loop_is_quick(monkeypatch):
    for name in ("TICK_S", "STUCK_S", "STUCK_ASK_S"):
        monkeypatch.setattr(leaders, name, 0.01)
    monkeypatch.setattr("tallymq._produce.dispatch.STUCK_S", 0.01)
    monkeypatch.setattr(keepalive, "PROBE_AFTER_S", 0.0)
    for module in (leaders, nodes):
        monkeypatch.setattr(module, "backoff_s", lambda *_: NEVER_S)
    monkeypatch.setattr(leaders, "FRESH_S", NEVER_S)
    monkeypatch.setattr(access, "LEADER_ANSWER_S", NEVER_S)
    monkeypatch.setattr("tallymq._transport.routing.requests.ASK_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(dial, "CONNECT_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(keepalive, "PING_AFTER_S", NEVER_S)


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    addresses: dict[str, str] = {}
    old, new = Member(addresses), Member(addresses)
    async with AsyncExitStack() as stack:
        link = stack.enter_context(TcpProxy(await stack.enter_async_context(serving(old))))
        addresses |= {"old": link.address, "new": await stack.enter_async_context(serving(new))}
        tally = await stack.enter_async_context(AsyncTally(f"tally://{link.address}", timeout_s=DEADLINE_S))
        cluster = (await tally._opened()).cluster
        await cluster.routes.queue_shards("t", cluster.loop.time() + DEADLINE_S)
        yield Pair(old, new, link, tally, cluster)


@pytest.mark.parametrize("kind", ["frame", "call"])
@pytest.mark.parametrize("fault", ["cut from peers", "frozen", "killed"])
async def test_a_request_moves_to_the_new_leader(pair, kind, fault):
    request = pair.request(kind)
    await until(lambda: pair.old.requests)
    if fault == "frozen":
        pair.link.mute()
    elif fault == "killed":
        pair.link.__exit__()
    await until(lambda: pair.new.asked > 2)
    pair.elect()
    await asyncio.wait_for(request, DEADLINE_S)
    assert pair.new.requests == pair.old.requests


@pytest.mark.parametrize("kind", ["frame", "call"])
async def test_a_slow_leader_keeps_its_request_and_its_connection(pair, kind):
    request = pair.request(kind)
    await until(lambda: pair.new.asked > 10)
    pair.old.serves.set()
    await asyncio.wait_for(request, DEADLINE_S)
    assert (len(pair.old.requests), pair.new.requests, pair.link.accepted) == (1, [], 1)


@pytest.mark.parametrize(("kind", "pause_s"), [("call", NEVER_S), ("any", 0.0)], ids=["slow leader", "long poll"])
async def test_a_live_node_does_not_make_clients_ask_at_every_tick(pair, monkeypatch, kind, pause_s):
    monkeypatch.setattr(leaders, "STUCK_ASK_S", pause_s)
    ticks, asked_time = [], pair.cluster.routes.asked_time
    monkeypatch.setattr(pair.cluster.channels, "probe", ticks.append)
    request = pair.request(kind)
    await until(lambda: len(ticks) > 10)
    assert pair.cluster.routes.asked_time == asked_time
    request.cancel()


async def test_a_call_to_any_node_leaves_a_frozen_one(pair, monkeypatch):
    monkeypatch.setattr(leaders, "backoff_s", lambda *_: 0)
    request = pair.request("any")
    await until(lambda: pair.old.requests)
    pair.link.mute()
    pair.elect()
    await asyncio.wait_for(request, DEADLINE_S)


async def test_a_silent_node_does_not_delay_a_route_request(pair):
    pair.link.mute()
    pair.elect()
    await asyncio.wait_for(pair.cluster.routes.refresh(), DEADLINE_S)
    assert pair.cluster.routes.leaders == {0: pair.new.addresses["new"]}


async def test_a_stream_reconnects_when_its_node_is_elected(pair):
    attempts = []

    async def serve(address, _opened):
        attempts.append(address)
        raise nodes.Unreachable("The node is down.")

    per_node = PerNode(pair.cluster.leaders, serve, "Session")
    per_node.start()
    await until(lambda: len(attempts) == 2)
    pair.link.mute()
    pair.elect()
    await until(lambda: attempts[2:] == [pair.new.addresses["new"]])
    await per_node.close()


async def test_an_idle_client_of_a_single_node_learns_of_new_ones(monkeypatch):
    monkeypatch.setattr(leaders, "SINGLE_FRESH_S", 0.01)
    node = Member({"old": "127.0.0.1:9"})
    async with serving(node) as address, AsyncTally(f"tally://{address}") as tally:
        table = (await tally._opened()).cluster.routes
        await table.refresh()
        node.addresses["new"] = "127.0.0.1:8"
        await until(lambda: "new" in table.addresses)


async def test_probes_are_not_limited_like_pings():
    channels = Channels(None)
    async with serving(Knowing({})) as address:
        assert not await channels.of(address).why_unreachable(DEADLINE_S)
        protocol = protocol_of(channels.of(address))
        for _ in range(10):
            channels.probe([address])
            await until(lambda: not channels.ignored_probes(address))
        assert channels.of(address)._channel.current is protocol
        channels.close()

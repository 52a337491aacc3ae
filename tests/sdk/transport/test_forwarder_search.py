"""A client leaves a forwarder that lacks a leader, but only for a server that has it."""

import asyncio
from contextlib import AsyncExitStack, closing

import grpc
import pytest

from tallymq import AsyncTally
from tallymq._transport import servers, watch
from tallymq._transport.channel import FORWARDING, MESSAGING, Channels
from tallymq._transport.dial import Resolver
from tallymq._transport.routes import Routes
from tallymq._transport.routing import search
from tallymq.exceptions import TallyError
from tallymq.proto import FORWARD_KEY, FORWARD_TO_NODE, admin_pb2, admin_pb2_grpc, messaging_pb2_grpc
from tallymq.proto import messaging_pb2 as pb
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.grpc.status import abort
from tests.support.ports import free_port
from tests.support.sdk.fake_nodes import PATIENCE_S, Member
from tests.support.tcp_proxy import TcpProxy, serve_name
from tests.support.waiting import until

NAME = "gateways.example"
LEADERS = ("node-0", "node-1")
NODES = (*LEADERS, "follower")
LAYOUTS = ["list", "name", "balancer"]


class Gateway(Member, admin_pb2_grpc.AdminServicer):
    """A fake gateway. `lacks` has the nodes to which it has no link. The topic "t" is on the shard of node-0."""

    def __init__(self, hidden):
        super().__init__({})
        self._hidden = hidden
        """The address that the nodes advertise, at which nothing listens."""
        self.serves.set()
        self.lacks = set()
        self.leaders = LEADERS
        self.heartbeat_ms = 3_600_000
        self.node = ""
        self.peers = set()
        """The connections on which it was asked for a route."""
        self.watches = 0
        self._changed = asyncio.Event()

    def lose(self, *nodes):
        self.lacks = set(nodes)
        self._changed.set()
        self._changed = asyncio.Event()

    async def _route(self, context):
        if self.lacks == set(NODES):
            await abort(context, Refused(Error.NOT_LEADER, "this server reaches too few nodes"))
        return pb.RouteReply(
            cluster="ours",
            forwards=True,
            heartbeat_ms=self.heartbeat_ms,
            node=self.node,
            nodes=[pb.RouteNode(node=n, client_address=self._hidden, disconnected=n in self.lacks) for n in NODES],
            shards=[pb.RouteShard(shard=shard, leader=leader, term=1) for shard, leader in enumerate(self.leaders)],
            topics=[pb.RouteTopic(topic="t", queue_shards=[0])],
        )

    async def Route(self, request, context):
        self.asked += 1
        self.peers.add(context.peer())
        return await self._route(context)

    async def WatchRoutes(self, request, context):
        self.watches += 1
        while True:
            changed = self._changed
            yield await self._route(context)
            await changed.wait()

    async def GetNode(self, request, context):
        name = dict(context.invocation_metadata())[FORWARD_KEY].removeprefix(FORWARD_TO_NODE)
        if name in self.lacks:
            await abort(context, Refused(Error.NOT_LEADER, f"no link to {name}"))
        return admin_pb2.GetNodeReply(node={"node": name})

    async def Acknowledge(self, request, context):
        if "node-0" in self.lacks:
            await asyncio.Event().wait()
        return await super().Acknowledge(request, context)


class Site:
    """Three gateways. A client begins at the first, and counts its rounds and moves."""

    def __init__(self, gateways, seeds):
        self.gateways = gateways
        self.first = gateways[0]
        self.seeds = seeds
        self.url = "tally://" + ",".join(seeds)
        self.rounds = 0
        self.moves = 0

    @property
    def connections(self):
        return sum(len(gateway.peers) for gateway in self.gateways)


@pytest.fixture
async def site(request, monkeypatch):
    monkeypatch.setattr(search, "PAUSE_S_MIN", 0.005)
    monkeypatch.setattr(search, "PAUSE_S_MAX", 0.005)
    monkeypatch.setattr("tallymq._transport.routing.path.random.choice", lambda seeds: seeds[0])
    port = free_port()
    hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
    addresses = [f"{host}:{port}" for host in hosts]
    serve_name(monkeypatch, NAME, lambda _: hosts)
    hidden = f"127.0.0.1:{free_port()}"
    gateways = [Gateway(hidden) for _ in hosts]
    async with AsyncExitStack() as stack:
        for gateway, address in zip(gateways, addresses, strict=True):
            server = grpc.aio.server()
            messaging_pb2_grpc.add_MessagingServicer_to_server(gateway, server)
            admin_pb2_grpc.add_AdminServicer_to_server(gateway, server)
            server.add_insecure_port(address)
            await server.start()
            stack.push_async_callback(server.stop, None)
        balancer = stack.enter_context(TcpProxy(*addresses))
        seeds = {"list": addresses, "name": [f"{NAME}:{port}"], "balancer": [balancer.address]}[request.param]
        made = Site(gateways, tuple(seeds))
        look_around = search.ForwarderSearch._look_around
        move = Routes._move

        async def count_round(self, tries):
            made.rounds += 1
            return await look_around(self, tries)

        def count_move(self, server, reply):
            made.moves += 1
            move(self, server, reply)

        monkeypatch.setattr(search.ForwarderSearch, "_look_around", count_round)
        monkeypatch.setattr(Routes, "_move", count_move)
        yield made


@pytest.fixture
async def routes(site):
    """The routes of an idle client, which has no call that could fail."""
    with closing(Channels(None)) as channels:
        made = Routes(site.seeds, channels, "always", watches=True)
        await made.refresh()
        await until(lambda: site.first.watches)
        yield made
        await made.close()


@pytest.mark.parametrize("site", LAYOUTS, indirect=True)
@pytest.mark.parametrize("lost", [["node-0"], NODES], ids=["a leader", "all nodes"])
async def test_an_idle_client_finds_the_only_gateway_that_is_not_cut_off(site, routes, lost):
    first, second, healthy = site.gateways
    second.lose(*lost)
    first.lose(*lost)
    await until(lambda: healthy.watches)
    # A refresh after the refused watch may reach the healthy gateway before the search moves there.
    assert site.moves == 1 or (site.moves == 0 and lost == NODES)


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
async def test_a_refusal_from_before_a_move_does_not_close_the_connection(site):
    with closing(Channels(None)) as channels:
        requests = Routes(site.seeds, channels, "always")._requests

        async def refuse_after_a_move(context):
            requests.succeeded()
            await abort(context, Refused(Error.NOT_LEADER, "this server reaches too few nodes"))

        site.first._route = refuse_after_a_move
        for _ in range(2):
            with pytest.raises(TallyError):
                await requests.first_answer([site.seeds[0] + FORWARDING], [])
    assert site.connections == 1


@pytest.mark.parametrize("site", ["name"], indirect=True)
async def test_a_slow_answer_of_the_gateway_does_not_delay_the_search(site, routes, monkeypatch):
    monkeypatch.setattr(watch, "BUSY_SPREAD_S", 1e9)
    routes.watch.note_answer(watch.BUSY_ANSWER_S)
    site.first.lose("node-0")
    await until(lambda: site.moves)


@pytest.mark.long
@pytest.mark.parametrize("site", LAYOUTS, indirect=True)
@pytest.mark.parametrize("lost", [["node-0"], LEADERS, NODES], ids=["a leader", "all leaders", "all nodes"])
async def test_a_client_that_starts_at_a_gateway_that_is_cut_off_sends_through_another(site, lost):
    site.first.lose(*lost)
    async with AsyncTally(site.url, timeout_s=PATIENCE_S) as tally:
        await tally.publish("t", b"")
    assert site.first.requests == []


@pytest.mark.parametrize("site", LAYOUTS, indirect=True)
@pytest.mark.parametrize("leader", ["node-0", ""], ids=["no link", "no leader"])
async def test_a_client_stays_if_every_gateway_lacks_the_same_leader(site, routes, leader):
    for gateway in site.gateways:
        gateway.leaders = (leader, "node-1")
        gateway.lose("node-0")
    routes.note_missed_leader(site.seeds[0] + FORWARDING)
    await until(lambda: site.rounds > 3)
    assert site.moves == 0
    # After the first round, each round connects once to each address.
    assert site.connections <= search.TRIES + len(site.seeds) * site.rounds
    await until(lambda: sum(len(each.live) for each in routes._channels._connections) == 1)


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
async def test_the_pauses_grow_while_no_gateway_is_better(site, routes, monkeypatch):
    rounds = []
    monkeypatch.setattr(search, "backoff_s", lambda count, *_: rounds.append(count) or 0)
    for gateway in site.gateways:
        gateway.lose("node-0")
    await until(lambda: len(rounds) >= 3)
    assert rounds[:3] == [0, 1, 2]


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
async def test_gateways_that_have_lost_all_nodes_cause_no_pause_at_first(site, routes, monkeypatch):
    pauses = []
    monkeypatch.setattr(search, "backoff_s", lambda *_: pauses.append(3_600) or 3_600)
    for gateway in site.gateways:
        gateway.lose(*NODES)
    await until(lambda: pauses)
    assert site.rounds == search.UNANSWERED_ROUNDS + 1


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
async def test_a_further_fault_ends_a_long_pause(site, routes, monkeypatch):
    pauses = []
    monkeypatch.setattr(search, "backoff_s", lambda *_: pauses.append(3_600) or 3_600)
    for gateway in site.gateways:
        gateway.lose("node-0")
    await until(lambda: pauses)
    site.first.lose(*LEADERS)
    await until(lambda: site.moves)


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
async def test_a_lost_node_that_leads_nothing_starts_no_search(site, routes):
    site.first.lose("follower")
    await until(lambda: routes.watch.latest.nodes[-1].disconnected)
    assert routes._search._task is None


@pytest.mark.long
@pytest.mark.parametrize("site", ["list", "balancer"], indirect=True)
async def test_if_each_gateway_lacks_another_leader_only_waiting_work_moves_a_client(site):
    async with AsyncTally(site.url, forwarding="always", timeout_s=PATIENCE_S) as tally:
        await tally.publish("t", b"")
        for gateway in site.gateways:
            gateway.lose("node-0" if gateway is site.first else "node-1")
        await until(lambda: site.rounds > 3)
        assert site.moves == 0
        await tally.publish("t", b"")


@pytest.mark.parametrize("site", ["name"], indirect=True)
async def test_a_consumer_that_misses_a_shard_gives_up_another_for_it(site, routes):
    for gateway in site.gateways:
        gateway.lose("node-0" if gateway is site.first else "node-1")
    routes.note_missed_leader(site.seeds[0] + FORWARDING)
    await until(lambda: site.moves)


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
@pytest.mark.parametrize("has_recovered", [False, True])
async def test_a_forwarder_that_pushes_no_routes_is_asked_again_before_it_is_left(site, has_recovered, monkeypatch):
    monkeypatch.setattr(search, "HEAD_START_S", PATIENCE_S)
    for gateway in site.gateways:
        gateway.heartbeat_ms = 0
        gateway.node = "forwarder"
    site.first.leaders = ("", "")
    with closing(Channels(None)) as channels:
        routes = Routes(site.seeds, channels, "always", watches=True)
        await routes.refresh()
        if has_recovered:
            site.first.leaders = LEADERS
        await until(routes._search._task.done)
        await routes.close()
    assert site.moves == (0 if has_recovered else 1)


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
async def test_a_client_keeps_a_connection_on_which_only_the_stream_of_routes_lacks_a_leader(site, routes):
    """A proxy that balances each stream has given that stream to a gateway that is cut off."""
    pushed = pb.RouteReply.FromString(routes.watch.latest.SerializeToString())
    pushed.nodes[0].disconnected = True
    routes._search.note_route(pushed)
    await until(routes._search._task.done)
    assert site.moves == 0


@pytest.mark.parametrize("site", ["name", "balancer"], indirect=True)
async def test_the_command_line_leaves_a_gateway_that_has_lost_the_cluster(site, monkeypatch):
    monkeypatch.setattr(servers, "LEAVE_AFTER_S", 0.0)
    site.first.lose(*NODES)
    with closing(Channels(None)) as channels:
        call = servers.Servers(channels, site.seeds).call
        reply = await call(MESSAGING + "Route", pb.RouteRequest(), pb.RouteReply, PATIENCE_S)
    assert reply.cluster == "ours"


@pytest.mark.parametrize("site", ["balancer"], indirect=True)
async def test_the_command_line_keeps_its_connection_during_a_short_election(site, monkeypatch):
    monkeypatch.setattr(servers, "LEAVE_AFTER_S", 3_600.0)
    monkeypatch.setattr(servers, "ELECTION_PAUSE_S", 0.0)
    site.first.lose(*NODES)
    with closing(Channels(None)) as channels:
        call = servers.Servers(channels, site.seeds).call
        calling = asyncio.create_task(call(MESSAGING + "Route", pb.RouteRequest(), pb.RouteReply, PATIENCE_S))
        await until(lambda: site.first.asked > 3)
        site.first.lose()
        await calling
    assert site.connections == 1


@pytest.mark.parametrize("ipv4", [["127.0.0.1"], ["127.0.0.1", "127.0.0.2"]])
async def test_at_most_one_silent_ipv6_address_comes_before_an_ipv4_address(ipv4, monkeypatch):
    serve_name(monkeypatch, NAME, lambda _: ["::2", "::3", "::4", *ipv4])
    resolver = Resolver(NAME, 9)
    resolver.pass_over(ipv4[0])
    assert (await resolver.resolve())[:2] == ["::2", ipv4[-1]]

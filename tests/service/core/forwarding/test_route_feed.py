"""What a server does for many clients: it pushes routes, and lets their upkeep wait for its other work."""

import asyncio
from contextlib import ExitStack

import grpc
import pytest

from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.broker_logic.model import NodeAddress
from tallymq.service.core.access import revocation
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding import route_feed
from tallymq.service.core.shares import turns
from tallymq.service.fronts.grpc.calls import Calls
from tallymq.service.server import node as node_module
from tallymq.service.version import VERSION
from tests.support.service.running import SECONDS, batch, bodies, error_info
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _quick_samples(monkeypatch):
    monkeypatch.setattr(route_feed, "SAMPLE_S", 0.05)
    monkeypatch.setattr(route_feed, "HEARTBEAT_MS_MIN", 3_600_000)


async def watching(running):
    stream = running.messaging.WatchRoutes(pb.WatchRoutesRequest(), timeout=SECONDS)
    assert {shard.leader for shard in (await stream.read()).shards} == {running.node.settings.node}
    return stream


async def reason_of_end(stream):
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await stream.read()
    return error_info(raised.value).reason


@pytest.mark.long
async def test_every_watcher_gets_a_change_and_learns_how_many_they_are(instant):
    streams = [await watching(instant) for _ in range(route_feed.WRITES_AT_ONCE + 1)]
    cluster = instant.node.parts.cluster
    cluster.set_nodes([*cluster.nodes, NodeAddress("added", "127.0.0.1:9", "")])
    for stream in streams:
        pushed = await stream.read()
        assert [node.disconnected for node in pushed.nodes] == [False, True]
        assert pushed.spread_ms == len(streams) * route_feed.SPREAD_MS_EACH


async def test_an_unchanged_route_is_repeated_as_a_heartbeat(instant, monkeypatch):
    monkeypatch.setattr(route_feed, "HEARTBEAT_MS_MIN", 100)
    assert (await (await watching(instant)).read()).heartbeat_ms == 100


async def test_a_route_names_the_release_of_its_server(instant):
    stream = instant.messaging.WatchRoutes(pb.WatchRoutesRequest(), timeout=SECONDS)
    assert (await stream.read()).release == VERSION


async def test_a_removed_node_sends_its_watchers_away(instant):
    stream = await watching(instant)
    instant.host.is_removed = True
    assert await reason_of_end(stream) == Error.NOT_LEADER


async def test_a_drain_ends_the_stream(instant):
    stream = await watching(instant)
    await instant.node.drain(SECONDS)
    assert await reason_of_end(stream) == Error.SHUTTING_DOWN


async def test_only_a_crowded_node_transfers_its_leaderships_before_it_drains(instant, monkeypatch):
    monkeypatch.setattr(node_module, "CROWDED_CALLS", 2)
    streams, transfers = [], []

    async def transfer():
        transfers.append(len(streams))

    instant.host.transfer_leaderships = transfer
    for _ in range(2):
        streams.append(await watching(instant))
        await instant.node.step_down_if_crowded()
    assert transfers == [2]


async def test_a_publish_passes_the_calls_that_wait_for_their_turn(instant, monkeypatch):
    await instant.create_topic(queue_count=1)
    pools = instant.node.parts.core.pools
    with monkeypatch.context() as limit:
        limit.setattr(turns, "CALLS_PER_TURN", 0)
        session = instant.messaging.Session(timeout=SECONDS)
        await session.write(pb.SessionRequest(hello={"producer_group": "bank", "instance": 1}))
        waiting = [*map(asyncio.ensure_future, (session.read(), instant.messaging.Route(pb.RouteRequest())))]
        await until(lambda: pools.by_name["Messaging.Route"].used and pools.by_name["Messaging.Session"].used)
        await instant.messaging.Publish(pb.PublishRequest(batches=[batch("transfers", bodies("a"))]), timeout=SECONDS)
        assert not any(call.done() for call in waiting)
    # Another tenant has a queue of its own, and its call begins a turn.
    await pools.deferred_turns.take("other")
    await asyncio.wait_for(asyncio.gather(*waiting), SECONDS)


async def test_the_streams_of_a_caller_share_one_recheck(monkeypatch):
    monkeypatch.setattr(revocation, "RECHECK_S", 0)
    checked = []

    async def check(caller):
        checked.append(caller)
        raise Refused(Error.UNAUTHENTICATED)

    rechecks = revocation.SharedRechecks(check)
    with ExitStack() as stack:
        with rechecks.watch("ann"):
            denials = [stack.enter_context(rechecks.watch(caller)) for caller in ("ann", "ann", "bob")]
        assert {each.name for each in await asyncio.gather(*denials)} == {Error.UNAUTHENTICATED}
        assert checked == ["ann", "bob"]
        assert not stack.enter_context(rechecks.watch("ann")).done()


async def test_one_denial_ends_the_streams_of_a_caller_on_all_hosts(instant, monkeypatch):
    monkeypatch.setattr(revocation, "RECHECK_S", 0)
    hosts = ["127.0.0.2", "127.0.0.3"]
    checked = []
    revoked = asyncio.Event()

    async def identify(_calls, _context):
        return Principal(source=hosts.pop())

    async def check(caller):
        checked.append(caller)
        await revoked.wait()
        raise Refused(Error.UNAUTHENTICATED)

    monkeypatch.setattr(Calls, "_identify", identify)
    instant.node.parts.core.route_access = revocation.SharedRechecks(check)
    streams = [await watching(instant), await watching(instant)]
    revoked.set()
    assert [await reason_of_end(stream) for stream in streams] == [Error.UNAUTHENTICATED] * 2
    assert len(checked) == 1

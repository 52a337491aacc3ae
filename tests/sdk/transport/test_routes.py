"""The client discovers shard leaders from any node that knows them."""

import asyncio
import gc
import random
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path

import pytest

from tallymq import AsyncTally, TallyError, Unavailable
from tallymq._produce import connection
from tallymq._produce.batcher import BatchAccumulator, Frame, Item
from tallymq._produce.dispatch import Dispatcher
from tallymq._produce.ownership import Ownership
from tallymq._transport.channel import ADMIN, MESSAGING, Channels, NodeChannel
from tallymq._transport.leaders import Leaders
from tallymq._transport.routes import UNKNOWN_TOPIC_LOOKUPS, Routes
from tallymq._transport.routing import tables
from tallymq.memory import Broker
from tallymq.proto import admin_pb2, messaging_pb2
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.sdk.banks import Bank
from tests.support.sdk.fake_nodes import Knowing, serving
from tests.support.service.running import Running, running
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture
async def others(tmp_path: Path) -> AsyncIterator[Running]:
    """A node of another cluster."""
    async with running(tmp_path, instant=True, cluster="theirs") as node:
        yield node


@pytest.mark.parametrize("seed", range(8))
async def test_a_node_that_knows_no_leader_does_not_hide_those_that_do(seed: int) -> None:
    """The node is partitioned from its peers, answers first, and still knows the leaders of other shards."""
    random.seed(seed)
    ignorant, knowing = Knowing({0: "", 1: "node-2"}), Knowing({0: "node-2", 1: "node-2"})
    async with serving(ignorant) as first, serving(knowing) as second:
        channels = Channels(None)
        routes = Routes((first,), channels)
        await routes.refresh()
        assert routes.leaders == {1: "127.0.0.1:9"}
        assert routes.leaderless[0].asks == 1
        routes = Routes((first, second), channels)
        routes._path.last_good = first
        routes.leaders.update({1: "127.0.0.1:9"})
        routes.learn_leader(0, "")
        for _ in (first, second):
            await routes.refresh()
        assert routes.leaders[0] == "127.0.0.1:9"
        assert not routes.leaderless
        channels.close()
    assert knowing.asked


async def test_a_failed_refresh_keeps_no_object_of_its_caller_alive() -> None:
    async def fail(_held: Ownership) -> None:
        with pytest.raises(Unavailable):
            await routes.refresh()

    with closing(Channels(None)) as channels:
        routes, ownership = Routes((f"127.0.0.1:{free_port()}",), channels), Ownership()
        await fail(ownership)
        alive = weakref.ref(ownership)
        del ownership
        gc.collect()
        assert alive() is None


async def test_another_clusters_node_at_a_known_address_is_not_trusted(
    others: Running,
) -> None:
    """Addresses are reused as machines come and go, so messages could reach the wrong cluster."""
    address = str(others.node.address)
    channels = Channels(None)
    async with serving(Knowing({0: "node-2"}, "ours", address)) as seed:
        await Routes((seed,), channels).refresh()
        # Applications often list all nodes.
        routes = Routes((seed, address), channels)
        routes._path.last_good = address
        routes.leaders.update({0: address})
        await routes.refresh()
        assert routes.node_addresses() == {address}
    # The foreign node is not trusted even while the client's own nodes are down.
    for asked in (routes, routes.cleared()):
        with pytest.raises(Unavailable, match="this node is in 'theirs', the call is for 'ours'"):
            await asked.refresh()
        assert asked.node_addresses() == {address}
    channels.close()


async def test_another_clusters_node_of_an_earlier_build_is_not_trusted() -> None:
    channels = Channels(None)
    async with serving(Knowing({0: "node-2"}, "ours")) as address, serving(Knowing({}, "theirs")) as reused:
        await Routes((address,), channels).refresh()
        with pytest.raises(Unavailable, match="belongs to cluster 'theirs', not to 'ours'"):
            await Routes((reused,), channels).refresh()
    assert channels.cluster == "ours"
    channels.close()


class Asking(Knowing):
    """A foreign node of an earlier version, which sends a check to each session."""

    def __init__(self) -> None:
        super().__init__({}, "theirs")
        self.answers: asyncio.Queue[bytes | None] = asyncio.Queue()

    async def Session(
        self, requests: AsyncIterator[messaging_pb2.SessionRequest], context: object
    ) -> AsyncIterator[messaging_pb2.SessionReply]:
        answer = None
        try:
            await anext(requests)
            yield messaging_pb2.SessionReply(welcome=messaging_pb2.SessionWelcome(cluster=self.cluster))
            yield messaging_pb2.SessionReply(check=messaging_pb2.Check(check=1, topic="t", in_doubt_bits=b"\1"))
            answer = (await anext(requests)).answer.roll_back_bits
        finally:
            self.answers.put_nowait(answer)


async def test_another_clusters_older_node_gets_no_check_answers(bank: Bank) -> None:
    """The foreign cluster may have a group of the same name, whose committed transactions would be rolled back."""
    others = Asking()
    async with (
        serving(others) as reused,
        serving(Knowing({0: "node-2"}, "ours", reused)) as address,
        AsyncTally(f"tally://{address}", group="bank", checker=f"sqlite:///{bank('lilei')}") as tally,
    ):
        await tally._opened()
        assert await asyncio.wait_for(others.answers.get(), 60) is None


async def test_a_client_without_a_cluster_name_learns_it_before_other_calls(
    cluster: Cluster, topic: str, others: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At startup a relay asks for the outcome of shipped rows, and deletes those that the cluster does not know."""
    # The first node to answer determines the cluster, so the right one must not time out on a busy machine.
    monkeypatch.setattr("tallymq._transport.routing.requests.ASK_TIMEOUT_S", 60.0)
    monkeypatch.setattr("tallymq._transport.routing.requests.HEAD_START_S", 60.0)
    address = str(others.node.address)
    async with AsyncTally(f"tally://{address},{cluster.addresses}") as tally:
        engine = (await tally._opened()).engine
        # Make the client's own node answer first.
        engine.routes._requests._note_asked(address)
        reply = await engine.cluster.call(
            ADMIN + "GetTopic", admin_pb2.GetTopicRequest(name=topic), admin_pb2.GetTopicReply, 60
        )
    assert reply.topic.name == topic


async def test_a_node_of_another_cluster_takes_no_call_of_ours(others: Running) -> None:
    """It may have topics and groups of the same names, which the client would read and roll back."""
    address = str(others.node.address)
    channels = Channels(None)
    await Routes((address,), channels).refresh()
    # Simulate a proxy that kept the connection while the node behind it was replaced.
    channels.cluster = "ours"
    for method in ("Produce", "Session", "Subscribe", "Acknowledge"):
        with pytest.raises(TallyError) as refused:
            await say_nothing(channels.of(address), method)
        assert refused.value.name == "OTHER_CLUSTER"
    channels.close()


async def say_nothing(node: NodeChannel, method: str) -> None:
    """Make a call, and wait for the node's reply."""
    if method == "Acknowledge":
        await node.unary(MESSAGING + method, messaging_pb2.AcknowledgeRequest(), messaging_pb2.LeaseReply, 60)
        return
    async with node.stream(MESSAGING + method, messaging_pb2.SessionReply) as stream:
        await asyncio.wait_for(stream.read(), 60)


async def test_a_message_finds_its_leader_though_the_address_known_is_another_clusters(
    cluster: Cluster, topic: str, others: Running
) -> None:
    """The client has such a stale route if it has not used the shard for a month."""
    await others.create_topic(topic)
    before = others.state()
    async with AsyncTally(cluster.url, timeout_s=60) as tally:
        await tally.publish(topic, b"")
        routes = (await tally._opened()).engine.routes
        routes.leaders.update(dict.fromkeys(routes.leaders, str(others.node.address)))
        await tally.publish(topic, b"")
    assert others.state() == before


async def test_an_answer_from_another_cluster_gives_advice_and_the_original_error(
    others: Running, caplog: pytest.LogCaptureFixture
) -> None:
    """The client cannot tell whether its cluster was recreated under another name or one of its nodes is just down."""
    address, silent = str(others.node.address), f"127.0.0.1:{free_port()}"
    says = (f"{silent} cannot be reached", "this node is in 'theirs', the call is for 'ours'", "name it (`cluster=`")
    async with AsyncTally(f"tally://{address},{silent}", cluster="ours", timeout_s=60) as tally:
        engine = (await tally._opened()).engine
        for _ in range(2):
            with pytest.raises(Unavailable) as unasked:
                await engine.routes.refresh()
            assert all(each in unasked.value.message for each in says)
        # Cache the topic's route and its leader's address.
        engine.routes.topics["t"], engine.routes.leaders[0] = (0,), address
        sent = asyncio.create_task(tally.publish("t", b""))
        frames = engine._dispatcher._frames.values()
        await until(lambda: any(frame.problem and silent in frame.problem.message for frame in frames))
        await engine.close()
        with pytest.raises(Unavailable) as unsent:
            await sent
    assert all(each in unsent.value.message for each in says)
    # Logged once, although the node was asked repeatedly.
    assert [record.levelname for record in caplog.records if "'theirs'" in record.message] == ["WARNING"]


class Leaving(Knowing):
    """A node that runs a callback and then ends a produce stream without a reply."""

    def __init__(self, meanwhile: Callable[[], None]) -> None:
        super().__init__({})
        self.meanwhile = meanwhile

    async def Produce(
        self, requests: AsyncIterator[messaging_pb2.ProduceRequest], context: object
    ) -> AsyncIterator[messaging_pb2.ProduceReply]:
        await anext(requests)
        self.meanwhile()
        return
        yield


async def test_a_lost_stream_clears_only_the_routes_that_its_node_still_leads() -> None:
    """Otherwise the next message would wait for a dead machine, or for a route reply that may be stale."""
    loop = asyncio.get_running_loop()
    channels = Channels(None)
    found = asyncio.Event()
    async with (
        serving(Leaving(found.set)) as heir,
        # The client learns of the new leader as it would from another frame's rejection.
        serving(Leaving(lambda: routes.learn_leader(0, heir))) as address,
    ):
        routes = Routes((address,), channels)
        dispatcher = Dispatcher(Leaders(routes, channels, polls=False), lambda *_placed_anew: None)
        routes.leaders.update({0: address, 1: address})
        frame = Frame(BatchAccumulator(0, "decide", loop, dispatcher.send), [Item(loop.create_future(), deadline=1e9)])
        frame.correlation, frame.data = 1, messaging_pb2.ProduceRequest(correlation=1).SerializeToString()
        dispatcher.send(frame)
        await asyncio.wait_for(found.wait(), 60)
        assert 1 not in routes.leaders
        await dispatcher.close()
        await routes.close()
    channels.close()


async def test_a_message_after_a_long_pause_needs_no_route_lookup(
    cluster: Cluster, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A route query may go to a dead machine first."""
    monkeypatch.setattr(connection, "IDLE_S", 0.01)
    # A slow frame on a busy machine also triggers a route query, which is not what this test is about.
    monkeypatch.setattr("tallymq._produce.dispatch.STUCK_S", 60.0)
    monkeypatch.setattr("tallymq._transport.leaders.SINGLE_FRESH_S", 600.0)
    async with AsyncTally(cluster.url, timeout_s=60) as tally:
        await tally.publish(topic, b"")
        engine = (await tally._opened()).engine
        await until(lambda: all(link._task.done() for link in engine._dispatcher._links.values()))
        asked = engine.routes._requests._count
        await tally.publish(topic, b"")
        assert engine.routes._requests._count == asked


async def test_a_found_topic_evicted_from_the_cache_is_not_reported_as_unknown(
    memory_broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    memory_broker.create_topic("a", 1)
    asked: list[Routes] = []
    ask = Routes.refresh

    async def ask_and_forget(self: Routes) -> None:
        await ask(self)
        asked.append(self)
        if len(asked) <= UNKNOWN_TOPIC_LOOKUPS:
            # Simulate another caller that waited for the same reply and ran first.
            self.forget_topic("a")

    async with AsyncTally(memory_broker.url) as tally:
        routes = (await tally._opened()).engine.routes
        monkeypatch.setattr(Routes, "refresh", ask_and_forget)
        assert len(await routes.queue_shards("a", asyncio.get_running_loop().time() + 60)) == 1
    assert len(asked) == UNKNOWN_TOPIC_LOOKUPS + 1


async def test_a_topic_without_waiters_is_not_looked_up_again() -> None:
    """The topic may not exist, and a metadata follower delays the whole query while it waits for such a topic."""
    node = Knowing({0: "node-2"})
    async with serving(node) as address:
        channels = Channels(None)
        routes = Routes((address,), channels)
        with pytest.raises(TallyError):
            # The deadline passes before the third reply that the topic does not exist.
            await routes.queue_shards("a", asyncio.get_running_loop().time())
        # The query in flight, and the next one.
        for _ in range(2):
            await routes.refresh()
        assert node.topics == []
        await routes.close()
        channels.close()


async def test_a_recreated_topic_is_found_with_more_topics_than_fit_one_route_request(
    cluster: Cluster, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise its messages would go to its old shards for as long as the program runs."""
    monkeypatch.setattr(tables, "TOPICS_MAX", 1)
    cluster.create_topic(f"{topic}-first")
    async with AsyncTally(cluster.url, timeout_s=60) as tally:
        for name in (f"{topic}-first", topic):
            await tally.publish(name, b"")
        routes = (await tally._opened()).engine.routes
        places = routes.topics[topic]
        # Simulate a stale route.
        routes.topics[topic] = places[:1] * len(places)
        await asyncio.gather(*(tally.publish(topic, b"", key=str(number)) for number in range(100)))
        await until(lambda: routes.topics.get(topic) == places)


@pytest.mark.parametrize("by_itself", [True, False])
async def test_a_client_forgets_deleted_topics(monkeypatch: pytest.MonkeyPatch, by_itself: bool) -> None:
    monkeypatch.setattr(tables, "TOPICS_MAX", 3)
    url = Broker(make_topics=False).url
    async with AsyncTally(url) as tally, AsyncTally(url) as other:
        for name in ("stays", "also-stays", *(f"goes-{number}" for number in range(40))):
            await tally.admin.create_topic(name)
            await tally.publish(name, b"")
            if name.startswith("goes"):
                assert await (tally if by_itself else other).admin.delete_topic(name)
        engine = (await tally._opened()).engine
        assert max(len(engine.routes.topics), len(engine.routes.first_counts), len(engine._keyless.turns)) < 20

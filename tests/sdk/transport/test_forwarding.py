"""The client works through one address: it falls back to forwarding by itself, and only when it has to."""

import asyncio
import secrets
import socket
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tallymq import AsyncTally, ConfigurationError, Decision, DeliveryPath, Refused, Tally, Unavailable
from tallymq._transport import dial, fallback, keepalive
from tallymq._transport.channel import FORWARDING
from tallymq._transport.routing.search import ForwarderSearch
from tests.support.hidden import Hidden, hidden_cluster
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.fake_nodes import Advertising, Knowing, serving
from tests.support.service.running import running
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until, wait_for

pytestmark = pytest.mark.long
PATIENCE_S = 120.0
KEYS = [str(number) for number in range(16)]
"""Enough to reach every queue."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hidden]:
    with hidden_cluster(tmp_path_factory.mktemp("hidden")) as made:
        yield made


@pytest.fixture
def hidden(shared: Hidden) -> Hidden:
    """The cluster, with the nodes restarted that an earlier test killed."""
    for node in shared.cluster.nodes:
        if not node.is_running:
            node.start()
    for node in shared.cluster.nodes:
        node.wait_ready()
    shared.cluster.wait_leaders()
    return shared


@pytest.fixture
def topic(hidden: Hidden) -> str:
    return hidden.cluster.create_topic(f"t-{secrets.token_hex(4)}").name


def fallbacks(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text for text in caplog.messages if text.startswith("Forwarding through")]


class Collector:
    """Consumes a topic, and keeps each body by its place."""

    def __init__(self, tally: Tally | AsyncTally, topic: str, lease_s: float = 600) -> None:
        self.places: dict[tuple[int, int], str] = {}
        tally.consumer(topic, group="g", lease_s=lease_s)(self.handle)

    def handle(self, message) -> None:
        self.places[message.queue, message.offset] = message.text()

    def has(self, bodies) -> bool:
        return set(self.places.copy().values()) >= set(bodies)

    def expect(self, bodies) -> None:
        wait_for("all messages", lambda: self.has(bodies), PATIENCE_S)
        assert sorted(self.places.values()) == sorted(bodies)


@pytest.mark.parametrize("advertised", ["refusing", "silent", "another cluster", "a namesake", "the balancer"])
@pytest.mark.sample(2)
async def test_one_address_is_enough(
    hidden: Hidden,
    topic: str,
    advertised: str,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # The fallback must not wait for a connection attempt to time out.
    monkeypatch.setattr(dial, "CONNECT_TIMEOUT_S", 600.0)
    async with running(tmp_path, instant=True, cluster="tests" if advertised == "a namesake" else "theirs") as other:
        await other.create_topic(topic, 4)
        target = hidden.follower().client_address if advertised == "the balancer" else str(other.node.address)
        with hidden.advertising(advertised, target):
            async with AsyncTally(hidden.url, timeout_s=PATIENCE_S) as tally:
                collector = Collector(tally, topic)
                await asyncio.gather(tally.start(), *(tally.publish(topic, key, key=key) for key in KEYS))
                await until(lambda: collector.has(KEYS))
    assert (len(collector.places), len(fallbacks(caplog))) == (len(KEYS), 1)


def test_transactions_checks_and_the_outbox_are_forwarded(hidden: Hidden, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    options = {"group": topic, "checker": f"sqlite:///{path}", "timeout_s": PATIENCE_S}
    with (
        Tally(hidden.url, **options) as tally,
        Tally("tally://127.0.0.1:1", **options, fallback="outbox", fallback_after_s=0.05) as cut_off,
        closing(sqlite3.connect(path, timeout=60)) as connection,
    ):
        with tally.transaction(connection) as across_shards:
            for key in KEYS:
                across_shards.publish(topic, key, key=key)
        with cut_off.transaction(connection) as deferred:
            deferred.publish(topic, "from the outbox")
        assert deferred.delivery_path is DeliveryPath.OUTBOX
    with Tally(hidden.url, group=topic) as abandoning:
        for key in KEYS:
            abandoning.prepare(topic, f"checked {key}", key=key)
    with Tally(hidden.url, **options, fallback="outbox") as tally:
        tally.check(topic)(lambda _half: Decision.COMMIT)
        collector = Collector(tally, topic)
        tally.start()
        collector.expect([*KEYS, "from the outbox", *(f"checked {key}" for key in KEYS)])
    assert ask(path, "SELECT * FROM tallymq_outbox") == []


def test_direct_connections_are_used_again_once_they_work(
    hidden: Hidden, topic: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Messages flow during the switches. A delivery that was lost in one would wait ten minutes for its lease."""
    monkeypatch.setattr(fallback, "RECHECK_S_MAX", 0.2)
    sent: list[str] = []
    with Tally(hidden.url, timeout_s=PATIENCE_S) as tally:
        collector = Collector(tally, topic)
        tally.start()
        (consumer,) = tally._host._runtime._started.values()

        def publish_until_streams_go_to(addresses: set[str]) -> None:
            def look() -> bool:
                sent.append(str(len(sent)))
                tally.publish(topic, sent[-1], key=sent[-1])
                return set(consumer._buffer.subscription._per_node._tasks.copy()) == addresses

            wait_for("the switch", look, pause_s=0.001)
            collector.expect(sent)

        publish_until_streams_go_to({hidden.proxy.address + FORWARDING})
        with hidden.advertising("own"):
            publish_until_streams_go_to({f"127.0.0.1:{port}" for port in hidden.ports.values()})
        publish_until_streams_go_to({hidden.proxy.address + FORWARDING})
    assert len(fallbacks(caplog)) == 2


def test_forwarding_can_be_forced_and_forbidden(
    hidden: Hidden, topic: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TALLYMQ_FORWARDING", "never")
    with Tally(hidden.url, forwarding="always") as tally:
        assert {tally.publish(topic, "", key=key).queue for key in KEYS} == {0, 1, 2, 3}
    with Tally(hidden.url, timeout_s=0.5) as tally, pytest.raises(Unavailable):
        tally.publish(topic, "")
    assert fallbacks(caplog) == []


def test_administration_falls_back_also_as_the_first_call(hidden: Hidden) -> None:
    with Tally(f"tally://{hidden.follower().client_address}", cluster="tests") as tally:
        assert tally.admin.create_topic("administered", queues=2).queue_count == 2


def test_one_hidden_leader_is_enough_to_fall_back(hidden: Hidden, topic: str, caplog: pytest.LogCaptureFixture) -> None:
    """The URL has the advertised address of a follower, so the client first waits for the silent leader."""
    follower = hidden.follower()
    with ExitStack() as stack:
        for name, port in hidden.ports.items():
            if name != follower.name:
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
        entry = stack.enter_context(TcpProxy(follower.client_address, port=hidden.ports[follower.name]))
        tally = stack.enter_context(Tally(f"tally://{entry.address}", timeout_s=PATIENCE_S))
        collector = Collector(tally, topic)
        tally.start()
        for key in KEYS:
            tally.publish(topic, key, key=key)
        collector.expect(KEYS)
    assert len(fallbacks(caplog)) == 1


def test_connected_clients_fall_back_when_a_leader_becomes_hidden(
    hidden: Hidden, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The consumer is idle at that moment. Keepalive, which would close the connections in the end, is off."""
    monkeypatch.setattr(keepalive, "PING_AFTER_S", 600.0)
    topic = hidden.cluster.create_topic("becomes-hidden", 1)
    url = hidden.url
    with hidden.advertising("own") as links, Tally(url, timeout_s=PATIENCE_S) as producer, Tally(url) as consumer:
        collector = Collector(consumer, topic.name, lease_s=3)
        consumer.start()
        producer.publish(topic.name, "before")
        collector.expect(["before"])
        # All of them, because the leader may change at any time.
        for link in links.values():
            link.forget()
            link.mute()
        producer.publish(topic.name, "after")
        collector.expect(["before", "after"])
    assert len(fallbacks(caplog)) == 2


class Forwarding(Knowing):
    """A fake node that claims to forward."""

    async def Route(self, request, context):
        reply = await super().Route(request, context)
        reply.forwards = True
        return reply


def test_a_wrong_mode_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigurationError, match=r'forwarding is "auto".*not True'):
        Tally(forwarding=True)
    monkeypatch.setenv("TALLYMQ_FORWARDING", "yes")
    with pytest.raises(ConfigurationError, match="TALLYMQ_FORWARDING"):
        Tally()


@pytest.mark.parametrize(("release", "node"), [("", ""), ("0.9.0", "node-1")])
async def test_a_server_that_is_too_old_is_refused_by_name(release: str, node: str) -> None:
    class TooOld(Advertising):
        async def Route(self, request, context):
            reply = await super().Route(request, context)
            reply.release = release
            reply.node = node
            return reply

    async with serving(TooOld("a:1", "b:1")) as at, AsyncTally(f"tally://{at}", timeout_s=600) as tally:
        with pytest.raises(Refused, match=f"{at} is too old") as refused:
            await asyncio.wait_for(tally.publish("t", b""), 60)
    assert refused.value.name == "UPGRADE_UNFINISHED"
    assert "Upgrade all nodes and gateways first" in refused.value.hint


def publish_while(tally: Tally, topic: str, fault) -> list[str]:
    """Publish from several threads before, during and after a fault. Return the bodies."""
    sent: list[str] = []
    stop = threading.Event()

    def publish(key: str) -> None:
        while not stop.is_set():
            body = secrets.token_hex(8)
            tally.publish(topic, body, key=key)
            sent.append(body)

    with ThreadPoolExecutor(len(KEYS)) as threads:
        callers = [threads.submit(publish, key) for key in KEYS]
        try:
            wait_for("the load", lambda: len(sent) > 100, PATIENCE_S)
            fault()
        finally:
            stop.set()
        for caller in callers:
            caller.result()
    for key in KEYS:
        tally.publish(topic, key, key=key)
    return [*sent, *KEYS]


@pytest.mark.parametrize("victim_forwards", [True, False])
@pytest.mark.sample(1)
def test_a_leader_killed_under_load_loses_and_duplicates_nothing(
    hidden: Hidden, topic: str, victim_forwards: bool
) -> None:
    leader = hidden.cluster.node(hidden.cluster.wait_leaders()[0])
    order = sorted(hidden.cluster.nodes, key=lambda node: (node is leader) != victim_forwards)
    with (
        TcpProxy(*(node.client_address for node in order)) as proxy,
        Tally(f"tally://{proxy.address}", timeout_s=PATIENCE_S) as tally,
    ):
        collector = Collector(tally, topic, lease_s=3)
        tally.start()
        collector.expect(publish_while(tally, topic, leader.kill))


@pytest.mark.soak
def test_another_address_of_the_url_takes_over_the_forwarding(hidden: Hidden, topic: str) -> None:
    with Tally(hidden.cluster.url, timeout_s=PATIENCE_S) as tally:
        collector = Collector(tally, topic, lease_s=3)
        tally.start()
        (used,) = tally._host._runtime.engine.routes.node_addresses()
        forwarder = next(node for node in hidden.cluster.nodes if used.startswith(node.client_address))
        collector.expect(publish_while(tally, topic, forwarder.kill))


@pytest.mark.parametrize("fault", ["kill", "stop", "freeze"])
@pytest.mark.sample(1)
def test_a_dead_leader_causes_no_fallback(
    hidden: Hidden, topic: str, fault: str, caplog: pytest.LogCaptureFixture
) -> None:
    leader = hidden.cluster.node(hidden.cluster.wait_leaders()[0])
    with hidden.advertising("own"), Tally(hidden.url, timeout_s=PATIENCE_S) as tally:
        collector = Collector(tally, topic, lease_s=3)
        tally.start()
        try:
            sent = publish_while(tally, topic, getattr(leader, fault))
        finally:
            if leader.is_running:
                leader.kill()
        collector.expect(sent)
    assert fallbacks(caplog) == []


async def test_a_consumer_reports_a_forwarder_that_is_cut_off_from_a_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with running(tmp_path, instant=True) as node:
        await node.create_topic("orders")
        address = str(node.node.address)
        misses: list[bool] = []
        monkeypatch.setattr(ForwarderSearch, "note_missed", lambda _: misses.append(True))
        directory = node.node.parts.core.forwarding.directory
        monkeypatch.setattr(directory, "cut_off_shards", lambda _: [] if misses else [1])
        with TcpProxy(address) as one, TcpProxy(address) as other:
            url = f"tally://{one.address},{other.address}"
            async with AsyncTally(url, service="shop", forwarding="always") as tally:
                received = asyncio.Event()

                @tally.consumer("orders")
                async def handle(message) -> None:
                    received.set()

                await tally.publish("orders", b"a")
                await tally.start()
                await asyncio.wait_for(received.wait(), PATIENCE_S)
    assert len(misses) == 1
    assert any("cut off from the leader of shard 1" in text for text in caplog.messages)

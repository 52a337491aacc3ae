"""The client behind proxies and port mappings, with unreliable name servers, and across a fork."""

import asyncio
import logging
import os
import socket
import stat
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tallymq import AsyncTally, Message, Unavailable
from tallymq._transport import access, dial
from tallymq._transport import keepalive as _keepalive
from tallymq._transport import nodes as _nodes
from tallymq._transport.channel import MESSAGING, Channels, NodeChannel
from tallymq._transport.dial import Resolver, connect_first, split_address
from tallymq._transport.errors import BROKEN
from tallymq._transport.keepalive import Keepalive
from tallymq._transport.routes import Routes
from tallymq.proto import messaging_pb2
from tests.support.ports import free_port
from tests.support.sdk.banks import Bank
from tests.support.sdk.channels import protocol_of
from tests.support.sdk.fake_nodes import Advertising, Knowing, serving
from tests.support.sdk.processes import in_forked_child
from tests.support.service.running import running
from tests.support.tcp_proxy import TcpProxy, serve_name
from tests.support.waiting import until

pytestmark = pytest.mark.long

NAME = "nodes.example"


@pytest.fixture
async def channels() -> AsyncIterator[Channels]:
    channels = Channels(None)
    yield channels
    channels.close()
    await channels.wait_closed()


@pytest.fixture
def name_server_is_back() -> Iterator[threading.Event]:
    event = threading.Event()
    yield event
    event.set()


async def route(channel: NodeChannel, timeout_s: float = 60) -> messaging_pb2.RouteReply:
    return await channel.unary(MESSAGING + "Route", messaging_pb2.RouteRequest(), messaging_pb2.RouteReply, timeout_s)


async def test_a_client_recovers_when_its_port_mapping_forgets_the_connection(
    tmp_path: Path, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node advertises an address at which nothing listens, so everything must go through the proxy."""
    monkeypatch.setattr(_keepalive, "PING_AFTER_S", 0.2)
    monkeypatch.setattr(_keepalive, "PING_TIMEOUT_S", 0.5)
    got: list[str] = []
    async with running(tmp_path, instant=True, advertise=f"127.0.0.1:{free_port()}") as node:
        await node.create_topic("t", 1)
        with TcpProxy(str(node.node.address)) as proxy:
            url, checker = f"tally://{proxy.address}", f"sqlite:///{bank('lilei')}"
            async with AsyncTally(url, timeout_s=60) as producer, AsyncTally(url, group="g", checker=checker) as idle:

                @idle.consumer("t", group="g")
                async def handle(message: Message) -> None:
                    got.append(message.text())

                await idle.start()
                await producer.publish("t", "before")
                await until(lambda: got)
                proxy.forget()
                assert (await producer.publish("t", "after")).offset == 1
                await until(lambda: "after" in got)
                await asyncio.wait_for(idle._runtime._sessions.wait_until_open(), 60)


@pytest.mark.parametrize("is_probed", [False, True], ids=["pinged", "probed"])
async def test_a_forgotten_connection_is_closed_once_a_new_one_is_answered(channels, monkeypatch, is_probed) -> None:
    monkeypatch.setattr(_keepalive, "PING_AFTER_S", 600.0 if is_probed else 0.1)
    monkeypatch.setattr(_keepalive, "PING_TIMEOUT_S", 600.0)
    monkeypatch.setattr(_keepalive, "PING_TIMEOUT_STEPS", 6_000)
    async with serving(Knowing({})) as address:
        with TcpProxy(address) as proxy:
            channel = channels.of(proxy.address)
            await route(channel)
            proxy.forget()
            await until(lambda: channels.probe([proxy.address] if is_probed else []) or not channel.is_connected)
            await route(channel)
            assert proxy.accepted >= 3


async def test_pings_stay_within_the_default_policy_of_grpc_servers(channels: Channels) -> None:
    async with serving(Knowing({})) as address:
        channel = channels.of(address)
        await route(channel)
        protocol = protocol_of(channel)
        http2 = protocol.connection._connection
        for _ in range(12):
            protocol._keepalive._awaits_answer = True
            protocol._ping()
            await until(
                lambda: not protocol._keepalive._awaits_answer and not http2.open_outbound_streams, timeout_s=20
            )
        await route(channel)
        assert protocol_of(channel) is protocol


async def test_a_blocked_loop_does_not_expire_a_ping(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_keepalive, "PING_AFTER_S", 0.0)
    monkeypatch.setattr(_keepalive, "PING_TIMEOUT_S", 0.02)
    pinged, expired = asyncio.Event(), asyncio.Event()
    keepalive = Keepalive(pinged.set, expired.set)
    await pinged.wait()
    threading.Event().wait(5 * _keepalive.PING_TIMEOUT_S)
    for _ in range(3):
        await asyncio.sleep(0)
    assert not expired.is_set()
    await asyncio.wait_for(expired.wait(), 60)
    keepalive.stop()


class Parting(Knowing):
    """Sends one reply after the client has half-closed its stream."""

    async def Subscribe(self, requests, context):
        async for _ in requests:
            pass
        yield messaging_pb2.SubscribeReply()


async def test_a_half_closed_stream_is_read_to_its_end(channels: Channels) -> None:
    async with (
        serving(Parting({})) as address,
        channels.of(address).stream(MESSAGING + "Subscribe", messaging_pb2.SubscribeReply) as stream,
    ):
        await stream.end()
        assert [await stream.read(), await stream.read()] == [messaging_pb2.SubscribeReply(), None]


async def test_half_closing_fails_when_a_full_connection_is_lost(channels: Channels) -> None:
    async with serving(Parting({})) as address:
        channel = channels.of(address)
        async with channel.stream(MESSAGING + "Subscribe", messaging_pb2.SubscribeReply) as stream:
            protocol_of(channel).pause_writing()
            ending = asyncio.create_task(stream.end())
            await asyncio.sleep(0)
            protocol_of(channel).abort()
            await asyncio.wait([ending], timeout=20)
            assert isinstance(ending.exception(), BROKEN)


@pytest.mark.parametrize("advertised", ["127.0.0.1:9", "0.0.0.0:9", "[::]:9"])
async def test_a_single_node_is_used_at_the_address_that_answered(channels: Channels, advertised: str) -> None:
    async with serving(Advertising(advertised)) as address:
        routes = Routes((address,), channels)
        await routes.refresh()
    routes.learn_leader(1, advertised)
    assert (routes.node_addresses(), routes.leaders) == ({address}, {0: address, 1: address})


async def test_a_wildcard_host_among_several_nodes_is_replaced_with_one_warning(
    channels: Channels, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(Advertising("127.0.0.2:8", "0.0.0.0:9")) as address:
        routes = Routes((address,), channels)
        for _ in range(2):
            await routes.refresh()
    assert routes.node_addresses() == {"127.0.0.2:8", "127.0.0.1:9"}
    assert caplog.text.count("`advertise`") == 1


@pytest.mark.parametrize("accepts", [False, True], ids=["refuses", "is silent"])
async def test_an_unreachable_advertised_address_names_the_setting(
    accepts: bool, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nodes, "WARN_AFTER_S", 0.0)
    with socket.socket() as inner:
        inner.bind(("127.0.0.1", 0))
        if accepts:
            inner.listen()
        hidden = f"127.0.0.1:{inner.getsockname()[1]}"
        async with (
            serving(Advertising(hidden, hidden)) as address,
            AsyncTally(f"tally://{address}", timeout_s=0.5) as tally,
        ):
            engine = (await tally._opened()).engine
            await engine.routes.queue_shards("t", engine.loop.time() + 60)
            monkeypatch.setattr(dial, "CONNECT_TIMEOUT_S", 1.0)
            with pytest.raises(Unavailable, match=f"{hidden} cannot be reached.*`advertise`"):
                await tally.publish("t", b"")
            tally.consumer("t", group="g")(lambda message: None)
            await tally.start()
            await until(lambda: any(each.levelno == logging.WARNING for each in caplog.records))
    assert "`advertise`" in caplog.text


async def test_an_unreachable_address_of_the_url_does_not_name_the_setting() -> None:
    address = f"127.0.0.1:{free_port()}"
    with pytest.raises(Unavailable, match="cannot be reached") as failed:
        await route(Channels(None, seeds=(address,)).of(address))
    assert "advertise" not in str(failed.value)


async def test_an_address_that_accepts_but_stays_silent_is_passed_over(
    channels: Channels, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dial, "CONNECT_TIMEOUT_S", 600.0)
    serve_name(monkeypatch, NAME, lambda _: ["127.0.0.2", "127.0.0.1"])
    async with serving(Knowing({}, "ours")) as address:
        port = split_address(address)[1]
        with socket.create_server(("127.0.0.2", port)):
            channel = channels.of(f"{NAME}:{port}")
            assert (await route(channel)).cluster == "ours"
            await until(lambda: len(channel._channel.live) == 1)


async def test_a_call_to_any_node_tries_another_after_a_silent_one_has_used_up_its_time(monkeypatch):
    async with serving(Knowing({}, "ours")) as address, AsyncTally(f"tally://{address}") as tally:
        cluster = access.ClusterAccess(tally.settings)
        cluster.channels.cluster = "ours"
        with socket.create_server(("127.0.0.1", 0)) as silent:
            monkeypatch.setattr(cluster.routes, "node_addresses", lambda: [f"127.0.0.1:{silent.getsockname()[1]}"])
            # Only after the first attempt, so that a busy machine cannot fail the second.
            monkeypatch.setattr(
                cluster.routes, "refresh_soon", lambda *_: monkeypatch.setattr(access, "ANSWER_S_MIN", 60)
            )
            reply = await cluster.call(MESSAGING + "Route", messaging_pb2.RouteRequest(), messaging_pb2.RouteReply, 0.3)
        await cluster.close()
    assert reply.cluster == "ours"


async def test_of_two_connections_that_succeed_together_one_is_discarded() -> None:
    both_started = asyncio.Barrier(2)
    discarded: list[str] = []

    async def connect(ip: str) -> str:
        await both_started.wait()
        return ip

    kept = await connect_first(["a", "b"], connect, discarded.append)
    assert sorted([kept, *discarded]) == ["a", "b"]


async def test_a_slow_lookup_is_shared_by_calls_that_time_out(
    channels: Channels, name_server_is_back: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    lookups: list[int] = []
    serve_name(monkeypatch, NAME, lambda family: (lookups.append(family), name_server_is_back.wait(), ["127.0.0.1"])[2])
    async with serving(Knowing({}, "ours")) as address:
        channel = channels.of(f"{NAME}:{split_address(address)[1]}")
        for _ in range(5):
            with pytest.raises(Unavailable, match="name server has not answered"):
                await route(channel, 0.02)
        name_server_is_back.set()
        assert (await route(channel)).cluster == "ours"
    assert len(lookups) == len(set(lookups))


@pytest.mark.parametrize("hangs", [False, True], ids=["fails", "hangs"])
async def test_resolution_survives_a_broken_family_and_then_a_broken_name_server(
    hangs: bool, name_server_is_back: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dial, "SLOW_LOOKUP_S", 0.01)
    working = {socket.AF_INET}

    def answer(family: int) -> list[str]:
        if family in working:
            return ["127.0.0.1"]
        name_server_is_back.wait(None if hangs else 0)
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    serve_name(monkeypatch, NAME, answer)
    resolver = Resolver(NAME, 9)
    assert await resolver.resolve() == ["127.0.0.1"]
    working.clear()
    assert await resolver.resolve() == ["127.0.0.1"]


async def test_a_name_is_followed_when_it_moves_and_forgotten_when_it_is_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dial, "SLOW_LOOKUP_S", 60.0)
    answers = [["127.0.0.1"], ["::1", "::2", "127.0.0.2"]]

    def answer(_family: int) -> list[str]:
        if not answers:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return answers.pop(0)

    serve_name(monkeypatch, NAME, answer)
    resolver = Resolver(NAME, 9)
    assert [await resolver.resolve() for _ in range(2)] == [["127.0.0.1"], ["::1", "127.0.0.2", "::2"]]
    with pytest.raises(OSError, match="Name or service not known"):
        await resolver.resolve()


HANGING_LOOKUP = """
import asyncio, socket, threading
from concurrent.futures import ThreadPoolExecutor
from tallymq import AsyncTally, Unavailable

socket.getaddrinfo = lambda *_, **__: threading.Event().wait()

async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    async with AsyncTally("tally://nodes.example", timeout_s=0.2) as tally:
        try:
            await tally.publish("t", b"")
        except Unavailable as error:
            await asyncio.to_thread(print, error)

asyncio.run(main())
"""


def test_a_hanging_lookup_blocks_neither_the_executor_nor_exit() -> None:
    ran = subprocess.run([sys.executable, "-c", HANGING_LOOKUP], capture_output=True, text=True, timeout=60, check=True)
    assert ("name server has not answered" in ran.stdout, ran.stderr) == (True, "")


@pytest.mark.needs_fork
async def test_a_forked_child_drops_the_socket_and_no_other_file(tmp_path: Path, channels: Channels) -> None:
    async with running(tmp_path, instant=True) as node:
        channel = channels.of(str(node.node.address))
        await route(channel)
        descriptor = protocol_of(channel).socket.descriptor

        def drop_the_socket() -> None:
            channels.abandon()
            assert not stat.S_ISSOCK(os.fstat(descriptor).st_mode)

        def keep_a_file_that_has_its_number() -> None:
            os.dup2(os.open(tmp_path / "ledger", os.O_CREAT | os.O_WRONLY), descriptor)
            channels.abandon()
            assert stat.S_ISREG(os.fstat(descriptor).st_mode)

        assert [in_forked_child(drop_the_socket), in_forked_child(keep_a_file_that_has_its_number)] == [0, 0]
        await route(channel)
        protocol_of(channel).abort()
        await until(lambda: not channel._channel.live)
        assert in_forked_child(keep_a_file_that_has_its_number) == 0

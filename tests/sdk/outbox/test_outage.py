"""While the service cannot store messages, the application waits for it once, not in every transaction."""

import asyncio
import socket
import sqlite3
import threading
from collections.abc import Generator, Iterator
from contextlib import closing, nullcontext

import aiosqlite
import pytest

from tallymq import AsyncTally, DeliveryPath, Tally, Unavailable
from tallymq._base.records import outgoing
from tallymq._db import steps
from tallymq._db.drivers.aiosqlite import AiosqliteAdapter
from tallymq._outbox import rows as outbox
from tallymq._outbox import schedule
from tallymq._outbox.fallback import Deferred
from tallymq._outbox.shipper import Shipper
from tallymq.memory import Broker
from tallymq.proto import messaging_pb2
from tests.support.ports import free_port
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.fake_nodes import Knowing, serving
from tests.support.sdk.outbox import give_the_relay_lock_to_another, put, runtime_of, timed_spend
from tests.support.waiting import until, wait_for

WAIT_S = 60.0
LED, NOT_LED = {0: "node-2"}, {0: ""}


class Survivor(Knowing):
    """The last of three nodes. It answers, and at first does not know that the leader is gone."""

    def __init__(self, leader_port: int) -> None:
        super().__init__(LED)
        self._leader_port = leader_port

    async def Route(self, request: messaging_pb2.RouteRequest, context: object) -> messaging_pb2.RouteReply:
        reply = await super().Route(request, context)
        reply.nodes[0].client_address = f"127.0.0.1:{self._leader_port}"
        reply.topics.add(topic="t", queue_shards=[0])
        return reply


class TwoShards(Knowing):
    """A node that knows one topic on each of two shards."""

    async def Route(self, request: messaging_pb2.RouteRequest, context: object) -> messaging_pb2.RouteReply:
        reply = await super().Route(request, context)
        reply.topics.add(topic="led", queue_shards=[0])
        reply.topics.add(topic="not-led", queue_shards=[1])
        return reply


@pytest.fixture(params=["gone", "silent"])
def leader_port(request: pytest.FixtureRequest) -> Iterator[int]:
    """The former leader's port: either closed, or accepting connections and never answering."""
    if request.param == "gone":
        yield free_port()
        return
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening.getsockname()[1]


@pytest.fixture
def looks(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    """Records each time that a relay probes whether the service is back."""
    look, done = Shipper._learn_leaders, []

    async def look_and_note(self: Shipper) -> frozenset[str]:
        try:
            return await look(self)
        finally:
            done.append(None)

    monkeypatch.setattr(Shipper, "_learn_leaders", look_and_note)
    return done


@pytest.mark.long
async def test_a_node_without_a_quorum_counts_as_an_outage(bank: Bank, leader_port: int, looks: list[None]) -> None:
    path = bank("lilei")
    give_the_relay_lock_to_another(path)
    survivor = Survivor(leader_port)
    options = {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox"}
    async with (
        serving(survivor) as address,
        AsyncTally(f"tally://{address}", **options, fallback_after_s=0.5) as tally,
    ):
        engine = runtime_of(tally).engine
        await engine.routes.refresh()
        survivor.leaders = NOT_LED
        assert await timed_spend(tally, path) is DeliveryPath.OUTBOX
        tried = engine.frames_sent
        assert tried > 0
        seen = len(looks)
        await until(lambda: len(looks) > seen + 1, "two looks")
        assert await timed_spend(tally, path) is DeliveryPath.OUTBOX
        assert engine.frames_sent == tried
        survivor.leaders = LED
        found = runtime_of(tally)._outbox
        assert found is not None
        await until(lambda: found.is_fully_available, "the service back")


async def test_a_leaderless_shard_blocks_only_its_own_topics(bank: Bank, looks: list[None]) -> None:
    path = bank("lilei")
    give_the_relay_lock_to_another(path)
    node = TwoShards({0: "node-2", 1: ""})
    options = {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox"}
    async with serving(node) as address, AsyncTally(f"tally://{address}", **options) as tally:
        routes, found = runtime_of(tally).engine.routes, runtime_of(tally)._outbox
        assert found is not None
        for topic in ("led", "not-led"):
            await routes.queue_shards(topic, asyncio.get_running_loop().time() + WAIT_S)
        leaders = dict(routes.leaders)
        found.mark_unavailable(Unavailable("It was away."))
        with pytest.raises(Deferred):
            await found.check([outgoing("led", b"")], WAIT_S)
        seen = len(looks)
        await until(lambda: len(looks) > seen + 1, "two looks")
        await found.check([outgoing("led", b"")], WAIT_S)
        with pytest.raises(Deferred):
            await found.check([outgoing("not-led", b"")], WAIT_S)
        assert routes.leaders == leaders
        node.leaders = {0: "node-2", 1: "node-2"}
        await until(lambda: found.is_fully_available, "all of the service back")


def test_a_hanging_outbox_query_is_not_waited_for(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    path = bank("lilei")
    answers = threading.Event()

    def is_waiting(*_hashes: object) -> Generator[steps.Statement, steps.Rows, bool]:
        answers.wait(WAIT_S)
        yield from ()
        return False

    monkeypatch.setattr(outbox, "is_waiting", is_waiting)
    options = {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox"}
    with (
        Broker() as place,
        Tally(place.url, **options, fallback_after_s=0.5) as tally,
        closing(sqlite3.connect(path, isolation_level=None)) as connection,
    ):
        try:
            with tally.transaction(connection) as tx:
                tx.publish("t", b"", key="k")
            assert tx.delivery_path is DeliveryPath.OUTBOX
        finally:
            answers.set()


def test_a_closing_client_releases_the_relay_lock(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    path = bank("lilei")
    put(path, "bank", ("t", 1, ""))

    async def ship_for_ever(*_: object) -> bool:
        return await asyncio.get_running_loop().create_future()

    monkeypatch.setattr(Shipper, "_ship", ship_for_ever)
    options = {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox"}
    until_ms = "SELECT until_ms FROM tallymq_relay WHERE producer_group = 'bank'"
    with Broker() as place, Tally(place.url, **options) as tally:
        tally.start()
        wait_for("the turn taken", lambda: [row for row in ask(path, until_ms) if row != (0,)])
        tally.close()
        assert ask(path, until_ms) == [(0,)]


@pytest.mark.parametrize("waits", [False, True])
async def test_polling_backs_off_while_the_outbox_is_empty(bank: Bank, waits: bool) -> None:
    """Each poll takes a database connection, for every client and for its whole life.

    Polling does not slow down while another client holds the lease on waiting rows, because that client may be dead.
    """
    path = bank("lilei")
    give_the_relay_lock_to_another(path)
    if waits:
        put(path, "bank", ("t", b"", ""))
    options = {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox"}
    with Broker() as place:
        async with AsyncTally(place.url, **options) as tally:
            relay = runtime_of(tally)._shipper
            assert relay is not None
            assert relay._task is not None
            relay._task.cancel()
            await asyncio.wait([relay._task])
            relay._schedule._idle_s, pauses = 0.0, []
            for _ in range(7):
                assert not await relay.step()
                pauses.append(relay._schedule._idle_s)
    # Without an extra pause, the relay waits PAUSE_S.
    assert pauses == ([0] * 7 if waits else [1, 2, 4, 8, 16, 30, 30])


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("answered", [True, False])
async def test_a_clients_own_rows_are_shipped_despite_the_polling_backoff(
    bank: Bank, monkeypatch: pytest.MonkeyPatch, answered: bool
) -> None:
    """This also holds if the reply to COMMIT is lost."""
    for name in ("PAUSE_S", "IDLE_S_MAX"):
        monkeypatch.setattr(schedule, name, 100 * WAIT_S)

    commit = AiosqliteAdapter.commit

    async def commit_unanswered(self: AiosqliteAdapter, connection: aiosqlite.Connection) -> None:
        await commit(self, connection)
        raise ConnectionResetError

    def is_waiting(*_hashes: object) -> Generator[steps.Statement, steps.Rows, bool]:
        yield from ()
        return True

    path = bank("lilei")
    options = {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox"}
    with Broker() as place:
        place.create_topic("t", 1)
        async with AsyncTally(place.url, **options) as tally:
            relay = runtime_of(tally)._shipper
            assert relay is not None
            await until(lambda: relay._schedule._idle_s, "a look")
            monkeypatch.setattr(outbox, "is_waiting", is_waiting)
            if not answered:
                monkeypatch.setattr(AiosqliteAdapter, "commit", commit_unanswered)
            with nullcontext() if answered else pytest.raises(ConnectionResetError):
                async with aiosqlite.connect(path) as connection, tally.transaction(connection) as tx:
                    tx.publish("t", b"", key="k")
            assert tx.delivery_path is DeliveryPath.OUTBOX
            await until(lambda: place.messages("t"), "the message")

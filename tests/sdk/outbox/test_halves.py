"""How a relay ships half messages to an older cluster, also when it dies or is superseded."""

import asyncio
import contextlib
import itertools
import sqlite3
import threading
from collections.abc import Callable
from typing import Any

import pytest

from tallymq import AsyncTally, DeliveryPath
from tallymq._base.records import Outgoing, outgoing
from tallymq._outbox import leases
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.engine import Engine
from tallymq._transactions.cross_shard import CrossShardPreparer
from tallymq.exceptions import refusal_error
from tests.support.faulty_broker import FaultyBroker, Frame
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.outbox import FOR_EVER_S, ROWS, Seen, client, numbers_of, put, spend
from tests.support.sdk.transactions import transactions
from tests.support.waiting import until, wait_for

pytestmark = [pytest.mark.usefixtures("by_halves"), pytest.mark.sample(1, rest="long")]


@pytest.mark.long
def test_what_is_shipped_at_once_is_one_transaction_of_each_shard(cluster: Cluster, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    put(path, "bank", *((topic, [f"key-{n % 7}", n], f"key-{n % 7}") for n in range(300)))
    with client(cluster, path) as tally, Seen(cluster, topic) as seen:
        tally.start()
        assert numbers_of(seen.wait(300)) == {f"key-{n}": [*range(n, 300, 7)] for n in range(7)}
    shards = {each.handle.shard for each in transactions(cluster, topic)}
    assert len(transactions(cluster, topic)) == len(shards)


def test_a_key_whose_halves_were_stored_out_of_order_is_shipped_again(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens only to independent halves, which the client uses while some node runs an older version."""
    path = bank("lilei")
    put(path, "bank", *((topic, ["a", n], "a") for n in range(6)))
    prepare = Engine.prepare
    overtaken = threading.Event()
    others = asyncio.Event()
    stored: list[HalfHandle] = []

    async def prepare_first_last(self: Engine, outgoing: Outgoing, deadline: float) -> HalfHandle:
        if not overtaken.is_set():
            overtaken.set()
            await others.wait()
        stored.append(await prepare(self, outgoing, deadline))
        if len(stored) == 5:
            others.set()
        return stored[-1]

    async def unsupported(*_: object) -> None: ...

    monkeypatch.setattr(CrossShardPreparer, "prepare", unsupported)
    monkeypatch.setattr(Engine, "prepare", prepare_first_last)
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        assert seen.wait(6) == [["a", n] for n in range(6)]
        assert len(stored) > 6


@pytest.mark.parametrize("order", [None, "key"])
@pytest.mark.parametrize("step", ["_confirm", "_delete"])
def test_a_relay_that_dies_midway_is_succeeded_without_duplicates_or_reordering(
    cluster: Cluster, topic: str, bank: Bank, dies: Callable[[str], threading.Event], monkeypatch: pytest.MonkeyPatch,
    step: str, order: str | None,
) -> None:  # fmt: skip
    path = bank("lilei")
    if order:
        topic = f"{topic}-{order}"
        cluster.create_topic(topic, order=order)
    put(path, "bank", *((topic, ["a", n], "a") for n in range(5)))
    # The second relay waits for the dead one's lease to expire.
    monkeypatch.setattr(leases, "LEASE_MS", 2_000)
    with Seen(cluster, topic) as seen:
        with client(cluster, path) as first:
            reached = dies(step)
            first.start()
            assert reached.wait(FOR_EVER_S)
        assert ask(path, "SELECT COUNT(*) FROM tallymq_outbox WHERE txn_id > ''") == [(5,)]
        monkeypatch.undo()
        with client(cluster, path) as second:
            second.start()
            wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
            assert spend(second, path, topic, ["a", 5], "a") is DeliveryPath.SERVICE
            assert seen.wait(6) == [["a", n] for n in range(6)]


def test_a_superseded_relay_ships_nothing(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bank("lilei")
    put(path, "bank", (topic, ["once"], "a"))
    claim, claims = leases.claim, itertools.count()
    overtaken = threading.Event()

    def claim_and_lose(*of_whom: Any) -> Any:
        lease = yield from claim(*of_whom)
        if lease is not None and lease.rows and next(claims) == 1:
            # The first claim only tells the relay which route to look up.
            overtaken.set()
            with contextlib.closing(sqlite3.connect(path, timeout=FOR_EVER_S, isolation_level=None)) as other:
                other.execute("UPDATE tallymq_relay SET owner = 'other', token = token + 1, until_ms = 0")
        return lease

    monkeypatch.setattr(leases, "claim", claim_and_lose)
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        assert overtaken.is_set()
        spend(tally, path, topic, ["next"], "a")
        assert seen.wait(2) == [["once"], ["next"]]


def test_a_false_already_decided_reply_loses_nothing(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The marker stays, and a check finds it."""
    path = bank("lilei")
    put(path, "bank", *((topic, n, "") for n in range(5)))

    async def forgotten(*_: object) -> None:
        raise refusal_error("HANDLE_EXPIRED")

    monkeypatch.setattr(Engine, "decide", forgotten)
    with client(cluster, path) as tally, Seen(cluster, topic) as seen:
        tally.start()
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        assert sorted(seen.wait(5)) == list(range(5))


async def test_an_unanswered_coordinator_is_left_to_the_check() -> None:
    """The shipper prepares without a claim, and gets no handle with which to close the transaction."""
    with FaultyBroker() as broker:
        broker.on_frame = Frame.deliver_and_drop_reply
        async with AsyncTally(broker.url, group="bank", shutdown_timeout_s=0.1) as tally:
            engine = tally._runtime.engine
            messages = [outgoing("orders", number) for number in range(2)]
            preparing = asyncio.create_task(CrossShardPreparer(engine).prepare(messages, engine.loop.time() + 60))
            await until(broker.in_doubt)
            assert any(map(engine.is_open, broker.in_doubt()))
            preparing.cancel()
            await asyncio.wait([preparing])
            assert not any(map(engine.is_open, broker.in_doubt()))

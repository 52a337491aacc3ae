"""A topic that rejects messages or was deleted does not block messages to other topics."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiosqlite
import grpc
import pytest

from tallymq import AsyncTally, OutcomeUnknown, Tally, TallyError, Unavailable, UnknownTopic
from tallymq._base.records import outgoing, queue_of_key
from tallymq._produce import batcher, dispatch
from tallymq._produce import engine as _engine
from tallymq._produce.dispatch import TOPIC_ERRORS
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.faulty_broker import FaultyBroker
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, balance
from tests.support.sdk.cross_shard import WAIT_S, WITHDRAW, runtime_of
from tests.support.sdk.fake_nodes import PATIENCE_S, Refusing
from tests.support.sdk.transactions import received
from tests.support.waiting import until, wait_for
from tests.workloads.publishing import browse_all

SOON_S = PATIENCE_S / 3
"""Well below the timeout of the rejected caller."""


@pytest.mark.parametrize("name", sorted(TOPIC_ERRORS))
async def test_a_message_of_another_topic_leaves_the_frame_that_is_refused(broker: FaultyBroker, name: str) -> None:
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        for topic in ("a", "b"):
            await tally.publish(topic, "first")
        refusing = Refusing(broker, name)
        refused, other = (asyncio.create_task(tally.publish(topic, "second")) for topic in ("a", "b"))
        await asyncio.wait_for(other, SOON_S)
        assert refusing.seen[0] == {"a", "b"}
        assert not refused.done()
        # The route stays cached, so that other callers do not take the topic for unknown.
        assert "a" in (await tally._opened()).engine.routes.topics
        refusing.names.clear()
        await asyncio.wait_for(refused, SOON_S)
    for topic in ("a", "b"):
        assert [message.text() for message in broker.messages(topic)] == ["first", "second"]


async def test_what_is_published_after_a_message_that_is_refused_does_not_overtake_it(broker: FaultyBroker) -> None:
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        await tally.publish("a", "0", key="one")
        refusing = Refusing(broker, "TOPIC_NOT_READY")
        refusing.held = held = []
        tasks = [asyncio.create_task(tally.publish("a", "1", key="one"))]
        await until(lambda: held)
        tasks += [asyncio.create_task(tally.publish("a", str(number), key="one")) for number in range(2, 5)]
        await asyncio.sleep(0)
        refusing.held = None
        held[0]()
        # The resent frame shows that the rejection has arrived.
        await until(lambda: len(refusing.seen) > 1)
        tasks += [asyncio.create_task(tally.publish("a", str(number), key="one")) for number in range(5, 8)]
        await asyncio.wait_for(tally.publish("b", "first"), SOON_S)
        refusing.names.clear()
        await asyncio.wait_for(asyncio.gather(*tasks), SOON_S)
    assert [message.text() for message in broker.messages("a")] == [*"01234567"]


async def test_a_frame_that_may_be_stored_is_sent_as_it_is_and_holds_up_its_own_topics_alone(
    broker: FaultyBroker,
) -> None:
    broker.create_topic("c", 1)
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        for topic in ("a", "b", "c"):
            await tally.publish(topic, "first")
        refusing = Refusing(broker, "METADATA_BEHIND")
        refusing.names.append("OUTCOME_UNKNOWN")
        tasks = [asyncio.create_task(tally.publish(topic, "second")) for topic in ("a", "b")]
        await until(lambda: len(refusing.seen) > 2)
        assert refusing.seen[:3] == [{"a", "b"}] * 3
        tasks.append(asyncio.create_task(tally.publish("b", "third")))
        await asyncio.wait_for(tally.publish("c", "second"), SOON_S)
        assert not any(task.done() for task in tasks)
        refusing.names.clear()
        await asyncio.wait_for(asyncio.gather(*tasks), SOON_S)
    texts = {topic: [message.text() for message in broker.messages(topic)] for topic in ("a", "b", "c")}
    assert texts == {"a": ["first", "second"], "b": ["first", "second", "third"], "c": ["first", "second"]}


@pytest.mark.parametrize(("before", "told"), [("METADATA_BEHIND", UnknownTopic), ("OUTCOME_UNKNOWN", OutcomeUnknown)])
async def test_all_callers_waiting_for_a_deleted_topic_get_an_error(
    broker: FaultyBroker, before: str, told: type[TallyError]
) -> None:
    async with AsyncTally(broker.url, timeout_s=PATIENCE_S) as tally:
        await tally.publish("a", "first")
        refusing = Refusing(broker, "METADATA_BEHIND")
        refusing.names.append(before)
        refusing.held = held = []
        refused = asyncio.create_task(tally.publish("a", "second"))
        await until(lambda: held)
        behind = asyncio.create_task(tally.publish("a", "third"))
        await asyncio.sleep(0)
        broker.delete_topic("a")
        refusing.held = None
        held[0]()
        with pytest.raises(told):
            await asyncio.wait_for(refused, SOON_S)
        with pytest.raises(UnknownTopic):
            await asyncio.wait_for(behind, SOON_S)


async def test_a_topic_rejection_is_reported_in_time_even_without_a_route(broker: FaultyBroker) -> None:
    async def fail_routes(method: str) -> None:
        if method == "Route":
            raise Unavailable("Nobody knows.")

    async with AsyncTally(broker.url) as tally:
        await tally.publish("a", "first")
        refusing = Refusing(broker, "METADATA_BEHIND")
        refusing.held = held = []
        broker.on_call = fail_routes
        patient = asyncio.create_task(tally.publish("a", "second", timeout_s=PATIENCE_S))
        hasty = asyncio.create_task(tally.publish("a", "third", timeout_s=0.5))
        await until(lambda: held)
        (await tally._opened()).engine.routes.forget_topic("a")
        held[0]()
        # The frame is still retried for the other caller, with both messages.
        with pytest.raises(OutcomeUnknown):
            await asyncio.wait_for(hasty, SOON_S)
        broker.on_call = None
        assert not patient.done()
        refusing.names.clear()
        await asyncio.wait_for(patient, SOON_S)
    assert [message.text() for message in broker.messages("a")] == ["first", "second", "third"]


def test_a_transaction_that_waits_for_its_topics_holds_up_no_other_and_is_stored_once(
    broker: FaultyBroker, path: Path
) -> None:
    with Tally(broker.url, group="bank", checker=f"sqlite:///{path}", timeout_s=PATIENCE_S) as tally:
        tally.start()
        refusing = Refusing(broker, "TOPIC_NOT_READY")
        engine = runtime_of(tally).engine

        async def both() -> None:
            runtime = runtime_of(tally)
            messages = [outgoing(topic, b"") for topic in ("a", "b")]
            preparing = asyncio.create_task(runtime._cross_shard.prepare(messages, engine.loop.time() + PATIENCE_S))
            await until(lambda: {"a", "b"} in refusing.seen or {"a"} in refusing.seen)
            alone = await asyncio.wait_for(engine.prepare(outgoing("b", b""), engine.loop.time() + PATIENCE_S), SOON_S)
            assert not preparing.done()
            refusing.names.clear()
            handle = await asyncio.wait_for(preparing, SOON_S)
            assert handle is not None
            runtime.committed([alone, handle])

        asyncio.run_coroutine_threadsafe(both(), engine.loop).result(PATIENCE_S)
        broker.wait_until_idle(WAIT_S)
    assert [len(broker.messages(topic)) for topic in ("a", "b")] == [1, 2]


QUEUES = 4


@pytest.mark.parametrize("known", ["on one shard", "more queues"])
@pytest.mark.long
async def test_messages_to_a_recreated_topic_are_stored_and_its_route_is_updated(
    cluster: Cluster, topic: str, path: Path, known: str
) -> None:
    options: dict[str, Any] = {"group": "bank", "checker": f"sqlite:///{path}", "timeout_s": PATIENCE_S}
    # One key per queue. With four times as many queues, none of the keys maps to these queues.
    keys = [key_of_queue(3 * QUEUES + queue, 4 * QUEUES) for queue in range(QUEUES)]
    async with AsyncTally(cluster.url, **options) as tally, aiosqlite.connect(path) as connection:
        await tally.publish(topic, "first")
        routes = (await tally._opened()).engine.routes
        places = routes.topics[topic]
        assert len(set(places)) == QUEUES
        # Simulate a stale route.
        before = places[:1] * QUEUES if known == "on one shard" else places * 4
        routes.topics[topic] = before
        published = (tally.publish(topic, "second", key=key) for key in keys)
        receipts = await asyncio.wait_for(asyncio.gather(*published), SOON_S)
        assert [receipt.queue for receipt in receipts] == [*range(QUEUES)]
        await until(lambda: routes.topics.get(topic) == places)
        routes.topics[topic] = before
        async with tally.transaction(connection) as tx:
            for key in keys:
                tx.publish(topic, "third", key=key)
        assert routes.topics[topic] == places
    got = await asyncio.to_thread(received, cluster, topic, 1 + 2 * QUEUES)
    assert sorted(message.text() for message in got) == ["first", *["second"] * QUEUES, *["third"] * QUEUES]


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes. A metadata follower, which cannot know that a topic is gone for good, leads one of the shards."""

    def do_two_lead() -> bool:
        leaders = cluster.wait_leaders()
        if leaders[1] == leaders[0]:
            other = next(node.name for node in cluster.nodes if node.name != leaders[0])
            request = admin_pb2.TransferShardRequest(shard=1, node=other)
            with cluster.node(leaders[1]).channel() as channel, contextlib.suppress(grpc.RpcError):
                admin_pb2_grpc.AdminStub(channel).TransferShard(request, timeout=SOON_S)
        return leaders[1] != leaders[0]

    with Cluster.create(tmp_path / "cluster") as cluster:
        cluster.start()
        wait_for("a shard that another node leads than the metadata", do_two_lead)
        yield cluster


@pytest.mark.long
async def test_messages_rejected_before_their_topic_moved_do_not_bounce_between_leaders(
    three: Cluster, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One leader redirects to the other, while route queries keep naming the first."""
    monkeypatch.setattr(dispatch, "IMMEDIATE_REDIRECTS", 0)
    places = tuple(three.create_topic("a", QUEUES).queue_shards)
    leaders = three.wait_leaders()
    wrong = next(each for each in places if leaders[each] != leaders[places[0]])
    path = bank("lilei")
    options: dict[str, Any] = {"group": "bank", "checker": f"sqlite:///{path}", "timeout_s": PATIENCE_S}
    async with AsyncTally(three.url, **options) as tally, aiosqlite.connect(path) as connection:
        await tally.publish("a", "0", key=key_of_queue(0))
        routes = (await tally._opened()).engine.routes
        # Simulate a stale route.
        routes.topics["a"] = (wrong,) * QUEUES
        tasks = [asyncio.create_task(tally.publish("a", "1", key=key_of_queue(0)))]
        await asyncio.sleep(0)
        tasks += [asyncio.create_task(tally.publish("a", str(number), key=key_of_queue(0))) for number in (2, 3)]
        await asyncio.wait_for(asyncio.gather(*tasks), SOON_S)
        routes.topics["a"] = (wrong,) * QUEUES

        async def transfer() -> None:
            async with tally.transaction(connection) as tx:
                tx.publish("a", "4", key=key_of_queue(0))
                tx.publish("a", "5", key=key_of_queue(0))

        await asyncio.wait_for(transfer(), SOON_S)
        leader = three.node(leaders[places[0]]).client_address
        # The block returns without waiting for the commit to be confirmed.
        await asyncio.to_thread(wait_for, "all messages", lambda: len(browse_all(leader, "a", 0)) >= 6)
        stored = await asyncio.to_thread(browse_all, leader, "a", 0)
    assert stored == [b"%d" % number for number in range(6)]


@pytest.mark.long
async def test_what_waits_behind_messages_whose_topic_moved_goes_in_frames_of_the_usual_size(
    three: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service rejects larger frames."""
    monkeypatch.setattr(dispatch, "IMMEDIATE_REDIRECTS", 0)
    monkeypatch.setattr(batcher, "RECORDS_MAX", 4)
    sizes, encode = [], _engine.encode_messages

    def noting(frame: batcher.Frame, *others: Any) -> None:
        sizes.append(len(frame.items))
        encode(frame, *others)

    monkeypatch.setattr(_engine, "encode_messages", noting)
    places, others = (tuple(three.create_topic(topic, QUEUES).queue_shards) for topic in ("a", "b"))
    leaders = three.wait_leaders()
    wrong = next(each for each in places if leaders[each] != leaders[places[0]])
    keys = {"a": key_of_queue(0), "b": key_of_queue(others.index(places[0]))}
    async with AsyncTally(three.url, timeout_s=PATIENCE_S) as tally:
        for topic, key in keys.items():
            await tally.publish(topic, "first", key=key)
        (await tally._opened()).engine.routes.topics.update(dict.fromkeys(keys, (wrong,) * QUEUES))
        sent = [tally.publish("ab"[number % 2], str(number), key=keys["ab"[number % 2]]) for number in range(40)]
        await asyncio.wait_for(asyncio.gather(*sent), SOON_S)
    assert max(sizes) <= 4


def delete(cluster: Cluster, topic: str) -> None:
    """Delete a topic, and wait until it is gone."""

    def is_gone() -> bool:
        leader = cluster.node(cluster.wait_leaders()[0])
        with grpc.insecure_channel(leader.client_address) as channel:
            try:
                admin_pb2_grpc.AdminStub(channel).DeleteTopic(admin_pb2.DeleteTopicRequest(name=topic), timeout=30)
            except grpc.RpcError as error:
                return error.code() == grpc.StatusCode.NOT_FOUND
        return False

    wait_for("the end of the topic", is_gone)


@pytest.mark.soak
async def test_a_program_goes_on_with_one_topic_while_another_that_it_publishes_to_is_deleted(
    three: Cluster, bank: Bank
) -> None:
    shards = {topic: list(three.create_topic(topic, QUEUES).queue_shards) for topic in ("old", "transfers")}
    path = bank("lilei")
    leaders = three.wait_leaders()
    # A shard whose leader is only a follower of the metadata.
    shard = next(each for each in shards["transfers"] if each in shards["old"] and leaders[each] != leaders[0])
    keys = {topic: key_of_queue(places.index(shard)) for topic, places in shards.items()}
    options: dict[str, Any] = {"group": "bank", "checker": f"sqlite:///{path}", "timeout_s": PATIENCE_S}
    async with (
        AsyncTally(three.url, **options) as tally,
        AsyncTally(three.url, **options) as other,
        aiosqlite.connect(path) as connection,
    ):
        for client in (tally, other):
            for topic, key in keys.items():
                await client.publish(topic, "before", key=key)
        await asyncio.to_thread(delete, three, "old")
        # Neither client knows of the deletion yet, and both messages share a frame.
        tasks = {topic: asyncio.create_task(tally.publish(topic, "after", key=key)) for topic, key in keys.items()}
        assert (await asyncio.wait_for(tasks["transfers"], SOON_S)).offset == 2
        with pytest.raises(UnknownTopic):
            await asyncio.wait_for(tasks["old"], SOON_S)

        async def transfer(*topics: str) -> None:
            async with other.transaction(connection) as tx:
                await connection.execute(WITHDRAW)
                for topic in topics:
                    tx.publish(topic, "transaction", key=keys[topic])

        with pytest.raises(UnknownTopic):
            await asyncio.wait_for(transfer("transfers", "old"), SOON_S)
        await asyncio.wait_for(transfer("transfers"), SOON_S)
        leader = three.node(leaders[shard]).client_address
        queue = shards["transfers"].index(shard)
        await asyncio.to_thread(wait_for, "all messages", lambda: len(browse_all(leader, "transfers", queue)) >= 4)
        stored = await asyncio.to_thread(browse_all, leader, "transfers", queue)
    assert (stored, balance(path)) == ([b"before", b"before", b"after", b"transaction"], 900)


def key_of_queue(queue: int, count: int = QUEUES) -> str:
    """A key whose messages go to this queue."""
    return next(str(number) for number in range(1_000) if queue_of_key(str(number).encode(), count) == queue)

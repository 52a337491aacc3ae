"""Backpressure: the node stops reading from a client that reads no replies, so its write buffer stays bounded."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.model import ConsumerOptions
from tallymq.proto.broker_logic.validation import LEASE_BYTES_MAX
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.unsent import Unsent
from tallymq.service.core.quotas.connections import Connection
from tallymq.service.core.shares.byte_window import ByteWindow
from tallymq.service.core.shares.pool import Shares
from tallymq.service.core.transactions.sessions import OpenCheck
from tallymq.service.fronts.native.produce import ProduceStream
from tallymq.service.fronts.native.subscription import REQUESTS_MAX, SubscribeStream
from tests.support.checks import CHECK, session_of
from tests.support.service.running import Running, batch, bodies
from tests.support.service.streams import Deaf, turns
from tests.support.waiting import until

M = messaging_pb2


async def test_a_producer_that_reads_no_replies_gets_backpressure(instant: Running) -> None:
    await instant.create_topic(queue_count=1)
    frames = [
        M.ProduceRequest(correlation=number, publish=M.PublishRequest(batches=[batch("transfers", bodies("a"))]))
        for number in range(50)
    ]
    client: Any = Deaf([frame.SerializeToString() for frame in frames])
    connection = Connection(instant.node.parts.core.connections, Principal())
    stream = ProduceStream(
        instant.node.parts.broker, Principal(), connection, ByteWindow(Shares(1 << 30), "", 1 << 20), frames_max=4
    )
    serving = asyncio.create_task(stream.run(client, asyncio.Future()))
    await turns()
    assert client.read_count <= 5
    client.listens.set()
    await serving
    assert (client.read_count, client.written) == (50, 50)


async def test_a_consumer_that_reads_no_replies_gets_backpressure(instant: Running) -> None:
    too_much = M.SubscribeRequest(correlation=1, credit=M.Credit(records=1 << 30)).SerializeToString()
    empty = M.SubscribeRequest(correlation=1).SerializeToString()
    done = M.SubscribeRequest(correlation=1, acknowledge=M.AcknowledgeRequest()).SerializeToString()
    await instant.create_topic(queue_count=1)
    start = M.SubscribeRequest(start=M.SubscribeStart(consumer_group="g", topic="transfers", consumer=1))
    for request in (too_much, empty, done):
        client: Any = Deaf([start.SerializeToString(), *[request] * 3 * REQUESTS_MAX])
        serving = asyncio.create_task(SubscribeStream(instant.node.parts.broker, client, Principal()).run())
        await until(lambda: instant.node.parts.data.consumers.count() == 1)
        await turns()
        assert client.read_count <= REQUESTS_MAX + 3
        client.listens.set()
        await serving
        assert (client.read_count, client.written) == (1 + 3 * REQUESTS_MAX, 3 * REQUESTS_MAX)


async def test_a_session_that_reads_nothing_gets_no_more_checks() -> None:
    session = session_of()
    client: Any = Deaf([])
    writing = asyncio.create_task(session.send_checks(client.write))
    for number in (1, 2):
        assert session.has_capacity
        session.ask(OpenCheck(0, number, 0, 7, 1, 1), CHECK)
    # Simulate a timeout: the checks no longer count as open, but still wait to be sent.
    session.close()
    assert not session.has_capacity
    client.listens.set()
    await until(lambda: session.has_capacity)
    writing.cancel()


class Hung(Deaf):
    """A consumer's connection that stays open whatever the consumer does."""

    async def read(self) -> Any:
        if self.read_count < len(self._requests):
            return await super().read()
        return await asyncio.get_running_loop().create_future()


@pytest.mark.long
async def test_stalled_consumers_share_a_memory_limit_and_are_disconnected(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    size, count, most = 100_000, 40, 1 << 20
    await instant.create_topic()
    for _ in range(count):
        made = batch("transfers", bodies("m" * size))
        await instant.messaging.Publish(M.PublishRequest(batches=[made]))
    consumers = instant.node.parts.data.consumers
    unsent = consumers._unsent = Unsent(most)

    def subscribe(number: int) -> tuple[Any, asyncio.Task[None]]:
        start = M.SubscribeStart(consumer_group=f"group-{number}", topic="transfers", consumer=1)
        credit = M.Credit(records=1_000, record_bytes=1 << 30)
        client: Any = Hung(
            [M.SubscribeRequest(start=start).SerializeToString(), M.SubscribeRequest(credit=credit).SerializeToString()]
        )
        return client, asyncio.create_task(SubscribeStream(instant.node.parts.broker, client, Principal()).run())

    hung = [subscribe(number) for number in range(20)]
    await until(lambda: unsent.is_full and consumers.count() == len(hung))
    await turns()
    assert unsent._bytes <= most + LEASE_BYTES_MAX + 2 * len(hung) * size
    reader, reading = subscribe(len(hung))
    reader.listens.set()
    await until(lambda: reader.written == count)
    monkeypatch.setattr("tallymq.service.core.consume.subscription.STALLED_S", 0.0)
    consumers._end_stalled()
    ended = await asyncio.gather(*(serving for _, serving in hung), return_exceptions=True)
    assert [str(error.name) for error in ended] == ["OVERLOADED"] * len(hung)
    assert unsent._bytes == 0
    reading.cancel()


async def test_a_consumer_waiting_for_buffer_space_resumes_whichever_stream_freed_it() -> None:
    unsent, woken = Unsent(10), []

    def member() -> Member:
        return Member(ConsumerOptions("g", "t", 1, records_max=9), unsent, lambda _: None)

    one, other = member(), member()
    dispatcher: Any = SimpleNamespace(wake=lambda: woken.append(1))
    one.dispatchers.append(dispatcher)
    for each, size in ((one, 5), (other, 5)):
        each.credit_records, each.credit_bytes = 9, 100
        each._hold(size)
    assert not one.has_capacity
    other.taken(5)
    assert woken == []
    one.taken(1)
    assert woken == [1]
    assert one.has_capacity
    one.taken(1)
    assert woken == [1], "it was told"
    one.close()
    other.close()
    assert unsent._bytes == 0

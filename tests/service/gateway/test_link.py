"""A link carries messages of any size in order, within its limits, and ends when the other end falls silent."""

import asyncio

import pytest

from tallymq.raftlog.settings import FRAME_BYTES_MAX
from tallymq.raftlog.transport.framing import HEADER, KIND_HELLO, KIND_SNAPSHOT
from tallymq.raftlog.transport.tls import accepting_context, common_name, dialling_context
from tallymq.service.core.tasks import Tasks
from tallymq.service.gateway import link
from tallymq.service.gateway.admission import NodeHello
from tallymq.service.gateway.link import Link, LinkClosed
from tests.support.waiting import until


def alone(*chunks):
    """A link that reads these chunks, and then nothing."""
    incoming = asyncio.Queue()
    for chunk in chunks:
        incoming.put_nowait(chunk)
    return Link(incoming.get, asyncio.Queue().put)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("is_tls", [False, True])
async def test_messages_arrive_in_order_and_are_unreadable_on_the_way_with_tls(is_tls, authority):
    there, back, wire = asyncio.Queue(), asyncio.Queue(), []

    async def write(chunk):
        wire.append(chunk)
        await there.put(chunk)

    gateway, node = Link(back.get, write), Link(there.get, back.put)
    accepting = (
        asyncio.ensure_future(node.start_tls(accepting_context(authority.issue("n")), server_side=True))
        if is_tls
        else None
    )
    if is_tls:
        assert common_name(await gateway.start_tls(dialling_context(authority.issue("g")), server_side=False)) == "n"
    await gateway.send_hello(NodeHello("g", "bank"))
    assert accepting is None or common_name(await accepting) == "g"
    assert await node.receive_hello(NodeHello) == NodeHello("g", "bank")

    messages, received = [b"secret", b"", b"x" * (9 << 20), *[b"y" * 70_000] * 20, b"last"], []
    assert all(map(gateway.send, messages))
    with Tasks() as tasks:
        tasks.start(gateway.run(received.append))
        tasks.start(node.run(received.append))
        await until(lambda: len(received) == len(messages))
    assert received == messages
    assert max(map(len, wire)) <= link.WRITE_BYTES
    assert any(b"secret" in chunk for chunk in wire) is not is_tls


async def test_an_oversized_message_and_a_full_queue_are_declined():
    stuck = alone()
    assert not stuck.send(bytes(FRAME_BYTES_MAX + 1))
    assert [stuck.send(bytes(link.QUEUE_BYTES_MAX // 3)) for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize(
    ("chunk", "reason"),
    [
        (b"GET / HTTP/1.1\r\n", "unknown frame kind"),
        (HEADER.pack(1 << 20, KIND_HELLO, 0), "at most 65536"),
        (HEADER.pack(0, KIND_SNAPSHOT, 0), "not a hello"),
        (HEADER.pack(1, KIND_HELLO, 0) + b"\x80", "malformed"),
        (HEADER.pack(60_003, KIND_HELLO, 0) + b"\x81\xa1x" + b"\x91" * 60_000, "malformed"),
        (link.END, "closed it"),
    ],
    ids=["text", "oversized", "other kind", "empty", "deeply nested", "closed"],
)
async def test_anything_but_a_valid_hello_ends_the_link(chunk, reason):
    with pytest.raises(LinkClosed, match=reason):
        await alone(chunk).receive_hello(NodeHello)


async def test_a_snapshot_frame_ends_the_link():
    with pytest.raises(LinkClosed, match="a frame of kind"):
        await alone(HEADER.pack(0, KIND_SNAPSHOT, 0)).run(pytest.fail)


async def test_silence_ends_the_link(monkeypatch):
    monkeypatch.setattr(link, "PING_S", 0.01)
    with pytest.raises(LinkClosed, match="nothing was received"):
        await alone().run(pytest.fail)

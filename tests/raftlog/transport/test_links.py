"""Two nodes connect over loopback. A peer gets no data unless its certificate and hello show that it is a member."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tallymq.proto.hello_pb2 import Hello
from tallymq.raftlog.settings import FRAME_BYTES_MAX, Member, SettingsRefused, TlsFiles
from tallymq.raftlog.transport.connection import PeerConnection
from tallymq.raftlog.transport.dialer import Dialer
from tallymq.raftlog.transport.failure_log import FailureLog
from tallymq.raftlog.transport.framing import HEADER, KIND_HELLO, KIND_MESSAGE, KIND_REJECTION
from tallymq.raftlog.transport.handshake import (
    HELLO_BYTES_MAX,
    Greeting,
    HelloRefused,
    OtherDirectory,
    encode_rejection,
)
from tallymq.raftlog.transport.links import UNGREETED_MAX, EmptyRoster
from tallymq.raftlog.transport.tls import accepting_context
from tests.raftlog.node.linked import Node, a_hello, client_context, members, running, settings_of, told
from tests.support.certificates import Authority
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")


@asynccontextmanager
async def a_pair(authority: Authority, **more: object) -> AsyncIterator[tuple[Node, Node]]:
    both = members("n1", "n2")
    one = Node(settings_of("n1", both, authority.issue("n1"), **more))
    two = Node(settings_of("n2", both, authority.issue("n2"), **more))
    async with running(one, two):
        await until(lambda: one.links.connected and two.links.connected)
        yield one, two


async def test_two_nodes_exchange_messages_over_mutual_tls(authority: Authority) -> None:
    async with a_pair(authority) as (one, two):
        assert one.links.send("n2", 3, [b"head", bytes(300_000), b"tail"], urgent=False)
        assert two.links.send("n1", 65_535, [b"answer"], urgent=True)
        await until(lambda: two.ear.frames and one.ear.frames)
        assert two.ear.frames == [("n1", 3, b"head" + bytes(300_000) + b"tail")]
        assert one.ear.frames == [("n2", 65_535, b"answer")]
        assert one.ear.connections == ["+n2"]
        assert two.ear.connections == ["+n1"]


async def test_nodes_find_each_other_again_after_one_was_down(authority: Authority) -> None:
    both = members("n1", "n2")
    one = Node(settings_of("n1", both, authority.issue("n1")))
    two = Node(settings_of("n2", both, authority.issue("n2")))
    async with running(one):
        async with running(two):
            await until(lambda: one.links.connected)
        await until(lambda: not one.links.connected)
        assert not one.links.send("n2", 0, [b"x"], urgent=False)
        again = Node(settings_of("n2", both, authority.issue("n2")))
        async with running(again):
            await until(lambda: one.links.connected)
            assert one.links.send("n2", 0, [b"x"], urgent=False)
            await until(lambda: again.ear.frames)
        assert one.ear.connections[:3] == ["+n2", "-n2", "+n2"]


async def test_plaintext_links_must_be_enabled_explicitly() -> None:
    both = members("n1", "n2")
    one, two = Node(settings_of("n1", both, None)), Node(settings_of("n2", both, None))
    async with running(one, two):
        await until(lambda: one.links.connected and two.links.connected)
        assert one.links.send("n2", 0, [b"plain"], urgent=False)
        await until(lambda: two.ear.frames)
        assert two.ear.frames == [("n1", 0, b"plain")]


@asynccontextmanager
async def a_victim(authority: Authority) -> AsyncIterator[Node]:
    """Run n2, connected to n0 and waiting for n1. Afterwards, assert that it still works."""
    trio = members("n0", "n1", "n2")
    friend = Node(settings_of("n0", trio, authority.issue("n0")))
    victim = Node(settings_of("n2", trio, authority.issue("n2")))
    async with running(friend, victim):
        await until(lambda: victim.links.connected == {"n0"})
        yield victim
        assert victim.links.connected == {"n0"}
        assert victim.ear.connections == ["+n0"]
        assert victim.ear.frames == []
        assert friend.links.send("n2", 1, [b"still here"], urgent=False)
        await until(lambda: victim.ear.frames)
        assert victim.ear.frames == [("n0", 1, b"still here")]


WRONG_HELLOS = {
    "wrong_cluster": a_hello(cluster="others"),
    "wrong_shard_count": a_hello(shard_count=5),
    "wrong_version": a_hello(format_version=2),
    "too_old": a_hello(machine_version=18),
    "not_a_member": a_hello(node="n9"),
    "itself": a_hello(node="n2"),
    "for_another": a_hello(to_node="n0"),
    "another_name_than_the_certificate": a_hello(node="n0"),
    "no_hello_first": HEADER.pack(4, KIND_MESSAGE, 0) + b"data",
    "unknown_kind": HEADER.pack(4, 200, 0) + b"data",
    "garbage_hello": HEADER.pack(4, KIND_HELLO, 0) + b"\xff\xff\xff\xff",
    "oversize_hello": HEADER.pack(HELLO_BYTES_MAX + 1, KIND_HELLO, 0),
}


@pytest.mark.parametrize("name", WRONG_HELLOS)
async def test_a_wrong_hello_closes_the_connection_without_an_answer(authority: Authority, name: str) -> None:
    async with a_victim(authority) as victim:
        context = client_context(authority.issue("n1"), authority.path)
        assert await told(victim.settings.listen_port, context, WRONG_HELLOS[name]) == b""
        await until(lambda: victim.links.refused_count >= 1)


async def test_a_valid_hello_is_answered(authority: Authority) -> None:
    trio = members("n0", "n1", "n2")
    node = Node(settings_of("n2", trio, authority.issue("n2")))
    async with running(node):
        context = client_context(authority.issue("n1"), authority.path)
        reader, writer = await asyncio.open_connection("127.0.0.1", node.settings.listen_port, ssl=context)
        writer.write(a_hello())
        length, kind, _ = HEADER.unpack(await reader.readexactly(HEADER.size))
        assert kind == KIND_HELLO
        assert Hello.FromString(await reader.readexactly(length)).node == "n2"
        # A second hello, an unknown kind or an oversized frame closes even an accepted connection.
        writer.write(HEADER.pack(FRAME_BYTES_MAX + 1, KIND_MESSAGE, 0))
        assert await reader.read() == b""
        writer.close()
        await until(lambda: not node.links.connected)
        assert node.ear.frames == []


@pytest.mark.parametrize("who", ["no_certificate", "another_authority", "expired", "plain_text"])
async def test_nothing_is_sent_to_a_peer_without_a_valid_certificate(
    authority: Authority, stranger: Authority, who: str
) -> None:
    files = {
        "no_certificate": None,
        "another_authority": stranger.issue("n1"),
        "expired": authority.issue("n1", "n1-expired", days=-1),
        "plain_text": None,
    }[who]
    async with a_victim(authority) as victim:
        context = None if who == "plain_text" else client_context(files, authority.path)
        answer = await told(victim.settings.listen_port, context, a_hello())
        # OpenSSL may answer plaintext with a 7-byte alert. A hello would be longer.
        assert len(answer) <= 7
        assert b"tests" not in answer
        # The TLS handshake fails, so the links' own checks are never reached.
        assert victim.links.refused_count == 0


async def test_a_node_that_answers_under_another_name_is_not_used(authority: Authority) -> None:
    both = members("n1", "n2")
    one = Node(settings_of("n1", both, authority.issue("n1")))
    # It has a valid certificate of the cluster, but for another member, and sends the expected hello.
    there = replace(both[1], node="n3")
    false = Node(settings_of("n3", (both[0], there), authority.issue("n3")), node="n2")
    async with running(one, false):
        await until(lambda: one.links.refused_count >= 2)
        assert not one.links.connected


@pytest.mark.parametrize(("name", "is_heard"), [("n2", True), ("orders", False)])
async def test_only_the_dialled_node_can_reject_this_one(authority: Authority, name: str, is_heard: bool) -> None:
    """Such a hello stops a bootstrap member, and a client's certificate may come from the same CA."""
    both, told_by = members("n1", "n2"), []

    class Listening(EmptyRoster):
        def on_rejected(self, peer: str, reason: int) -> None:
            told_by.append(peer)

    async def reject(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(HEADER.size)
        word = encode_rejection(OtherDirectory())
        writer.write(HEADER.pack(len(word), KIND_REJECTION, 0) + word)
        await reader.read()
        writer.close()

    one = Node(settings_of("n1", both, authority.issue("n1")))
    one.links.roster = Listening()
    tls = accepting_context(authority.issue(name))
    async with await asyncio.start_server(reject, "127.0.0.1", both[1].port, ssl=tls), running(one):
        await until(lambda: one.links.refused_count >= 2)
    assert bool(told_by) is is_heard


async def test_redialling_backs_off_for_a_peer_that_keeps_disconnecting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A newer peer may send an unknown message. Each reconnect would notify every shard and write a log line."""
    pauses_s: list[float] = []

    async def hang_up(_self: Dialer, _peer: str, _place: Member) -> float:
        return 0.01

    async def sleep(pause_s: float) -> None:
        pauses_s.append(pause_s)
        if len(pauses_s) == 8:
            raise asyncio.CancelledError

    monkeypatch.setattr(Dialer, "_dial", hang_up)
    monkeypatch.setattr("random.uniform", lambda _low, high: high)
    monkeypatch.setattr("asyncio.sleep", sleep)
    dialler = Dialer(pytest.fail, None, 0, FailureLog(lambda: 0))
    dialler.dial({"n2": members("n2")})
    await dialler.wait_closed()
    assert pauses_s == [0.05, 0.1, 0.2, 0.4, 0.8, 1.6, 2, 2]


async def test_a_server_of_another_authority_learns_nothing(authority: Authority, stranger: Authority) -> None:
    both = members("n1", "n2")
    one = Node(settings_of("n1", both, authority.issue("n1")))
    false = Node(settings_of("n2", both, replace(stranger.issue("n2"), ca=authority.path)))
    async with running(one, false):
        await until(lambda: false.links.refused_count >= 1 or one.links._dialer.failed >= 2)
        context = client_context(authority.issue("n1"), authority.path)
        assert await told(false.settings.listen_port, context, a_hello()) == b""
        assert not one.links.connected
        assert not false.links.connected


async def test_silence_is_noticed_and_a_new_connection_takes_the_place_of_the_old(authority: Authority) -> None:
    trio = members("n0", "n1", "n2")
    quick = {"peer_ping_ms": 50, "peer_idle_ms_max": 400}
    node = Node(settings_of("n2", trio, authority.issue("n2"), **quick))
    async with running(node):
        context = client_context(authority.issue("n1"), authority.path)
        ends = []
        for _ in range(2):
            reader, writer = await asyncio.open_connection("127.0.0.1", node.settings.listen_port, ssl=context)
            writer.write(a_hello())
            await reader.readexactly(HEADER.size)
            ends.append((reader, writer))
        await until(lambda: node.ear.connections[:3] == ["+n1", "-n1", "+n1"], str(node.ear.connections))
        # n1 sends nothing more, so the second connection ends too, although neither side closed it.
        await until(lambda: not node.links.connected)
        assert node.ear.connections == ["+n1", "-n1", "+n1", "-n1"]
        for _, writer in ends:
            writer.close()


async def test_a_quiet_connection_is_kept_alive_by_pings(authority: Authority) -> None:
    async with a_pair(authority, peer_ping_ms=50, peer_idle_ms_max=3_000) as (one, two):
        connection = one.links._connections["n2"]
        heard = connection.received_at
        await until(lambda: connection.received_at > heard + 0.2)
        assert one.links.connected == {"n2"}
        assert two.links.connected == {"n1"}


async def test_connections_without_a_hello_are_closed_and_bounded_in_number(authority: Authority) -> None:
    both = members("n1", "n2")
    node = Node(settings_of("n2", both, None, peer_hello_ms_max=60_000))
    async with running(node):
        opened = [
            await asyncio.open_connection("127.0.0.1", node.settings.listen_port) for _ in range(UNGREETED_MAX + 8)
        ]
        await until(lambda: node.links.refused_count >= 8)
        assert node.links.refused_count == 8
        # The oldest connections are closed, so that a member can still connect.
        for reader, _ in opened[:8]:
            assert await reader.read() == b""
        reader, writer = await asyncio.open_connection("127.0.0.1", node.settings.listen_port)
        writer.write(a_hello())
        await reader.readexactly(HEADER.size)
        assert node.links.connected == {"n1"}
        assert node.links.refused_count == 9
        writer.close()
        for _, writer in opened:
            writer.close()
        await until(lambda: node.links.refused_count == UNGREETED_MAX + 8)
    impatient = Node(settings_of("n2", both, None, peer_hello_ms_max=50))
    async with running(impatient):
        assert await told(impatient.settings.listen_port, None, b"") == b""


async def test_the_send_queue_for_a_stuck_peer_is_bounded(authority: Authority) -> None:
    trio = members("n0", "n1", "n2")
    node = Node(settings_of("n2", trio, None, peer_queue_bytes_max=FRAME_BYTES_MAX))
    async with running(node):
        reader, writer = await asyncio.open_connection("127.0.0.1", node.settings.listen_port)
        writer.write(a_hello())
        await until(lambda: node.links.connected)
        # The peer reads nothing from here on.
        sent = 0
        while node.links.send("n1", 0, [bytes(100_000)], urgent=False):
            sent += 100_000
            await asyncio.sleep(0)
            assert sent < 4 * FRAME_BYTES_MAX
        assert node.links.send("n1", 0, [b"a heartbeat"], urgent=True)
        writer.close()
        assert reader is not None


async def test_a_duplicate_of_a_connected_node_cannot_change_its_bootstrap_members() -> None:
    noted: list[bytes] = []

    class Noting(EmptyRoster):
        def note_bootstrap_members(self, greeting: Greeting) -> None:
            noted.append(greeting.bootstrap_digest)

    both = members("n1", "n2")
    one = Node(settings_of("n1", both, None), run=b"1")
    two = Node(settings_of("n2", both, None), run=b"2", bootstrap_digest=b"ours")
    one.links.roster = Noting()
    async with running(one, two):
        await until(lambda: one.links.connected)
        other = Greeting("n2", start=1, run=b"3", bootstrap_digest=b"others")
        with pytest.raises(HelloRefused, match="another process"):
            one.links.admit(PeerConnection(one.links, "n2", 1), other)
    assert noted == [b"ours"]


async def test_data_that_arrives_with_the_hello_may_exceed_the_hello_limit() -> None:
    """The peer sends at once, while this node's event loop may be busy."""
    both = members("n1", "n2")
    one, payload = Node(settings_of("n1", both, None)), bytes(HELLO_BYTES_MAX + 1)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.write(a_hello(node="n2", to_node="n1") + HEADER.pack(len(payload), KIND_MESSAGE, 3) + payload)
        await reader.read()
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", both[1].port), running(one):
        await until(lambda: one.ear.connections)
        assert one.ear.frames == [("n2", 3, payload)]
        assert one.links.connected == {"n2"}


async def test_a_write_error_on_one_connection_does_not_affect_the_others() -> None:
    trio = members("n0", "n1", "n2")
    n0, n1, n2 = [Node(settings_of(member.node, trio, None)) for member in trio]
    async with running(n0, n1, n2):
        await until(lambda: n2.links.connected == {"n0", "n1"})
        first, second = n2.links._connections.items()
        transport = first[1]._transport
        assert transport is not None
        # Every later write raises.
        transport.write_eof()
        for peer, _ in (first, second):
            assert n2.links.send(peer, 0, [b"x"], urgent=False)
        n2.links.flush()
        assert n2.links.connected == {second[0]}
        other = {"n0": n0, "n1": n1}[second[0]]
        await until(lambda: other.ear.frames)


async def test_unusable_files_are_a_clear_error(tmp_path: Path, authority: Authority) -> None:
    files = authority.issue("n1")
    both = members("n1", "n2")
    unusable: list[Callable[[], TlsFiles]] = [
        lambda: replace(files, key=tmp_path / "missing.pem"),
        lambda: replace(files, key=authority.issue("n2").key),
        lambda: replace(files, ca=files.key),
    ]
    for make in unusable:
        with pytest.raises(SettingsRefused, match="cannot use certificate"):
            Node(settings_of("n1", both, make()))

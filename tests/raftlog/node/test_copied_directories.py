"""A process on a copy of a node's data directory is detected, is ignored by peers, and changes nothing."""

import json
import logging
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from tallymq.proto.hello_pb2 import HandshakeRejection
from tallymq.raftlog.errors import DirectoryFormatUnknown, DirectoryRefused
from tallymq.raftlog.membership import AddLearner, Configuration, Place, address
from tallymq.raftlog.node.host import Host
from tallymq.raftlog.node.members import HostMembers, PeerLinks
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.raft.messages import TimeoutNow
from tallymq.raftlog.storage.starts import EARLIER_RUNS_MAX, STARTS_FILE, count_start
from tallymq.raftlog.transport.connection import PeerConnection
from tallymq.raftlog.transport.duplicates import DuplicateDetector
from tallymq.raftlog.transport.handshake import DuplicateDirectory, Greeting, HelloRefused, OtherDirectory
from tests.raftlog.node.growing import NAMES, SHARDS, Growing, Load, growing
from tests.raftlog.node.traffic import settings_for
from tests.support.ports import free_port
from tests.support.waiting import until

pytestmark = pytest.mark.long


def refusals(cluster: Growing, *names: str) -> int:
    return sum(cluster.hosts[name]._links.refused_count for name in names)


def listen_for(cluster: Growing, *names: str) -> list[bytes]:
    """Record the run IDs of all connections that these nodes accept from now on."""
    heard: list[bytes] = []
    for name in names:
        links = cluster.hosts[name]._links

        def opened(connection: PeerConnection, take: Callable[[PeerConnection], None] = links.opened) -> None:
            heard.append(connection.greeting.run)
            take(connection)

        links.opened = opened  # type: ignore[method-assign]
    return heard


async def was_rejected(cluster: Growing, folder: Path, name: str, *by: str, is_attributed: bool = False) -> None:
    """Start a node on a copied directory, and assert that the nodes `by` reject and ignore it.

    `is_attributed` means that it is told that it has a wrong directory or an old copy, so that it stops.
    """
    original = cluster.hosts.pop(name, None)
    for shard in SHARDS:
        await cluster.led(shard)
    before = refusals(cluster, *by)
    heard = listen_for(cluster, *by)
    # It has the smallest name, so it dials the others from whatever address it has.
    copy = await cluster.start_one(name, folder, listen_port=free_port())
    del cluster.hosts[name]
    ended = cluster.listeners[name].reasons
    await until(lambda: ended or refusals(cluster, *by) >= before + 2 * len(by), "the copy to be refused by all")
    assert bool(ended) == is_attributed
    assert all("the command that this prints and an empty data directory" in reason for reason in ended)
    assert not copy.connected_peers()
    assert not any(shard.is_leader for shard in copy.shards.values())
    await copy.stop()
    assert copy._opened.start.run not in heard
    if original is not None:
        cluster.hosts[name] = original


@pytest.mark.parametrize("is_of_this_start", [False, True])
async def test_a_second_process_on_a_copied_directory_is_rejected_while_the_node_runs(
    tmp_path: Path, is_of_this_start: bool
) -> None:
    async with growing(tmp_path) as cluster:
        load = Load(cluster)
        await load.more()
        await cluster.stop("n1")
        shutil.copytree(tmp_path / "n1", tmp_path / "copy" / "n1")
        await cluster.start("n1")
        await until(lambda: cluster.hosts["n1"].connected_peers() == {"n2", "n3"})
        if is_of_this_start:
            # As in a volume snapshot. To the peers, the copy looks like the node's next start.
            shutil.copy(tmp_path / "n1" / STARTS_FILE, tmp_path / "copy" / "n1")
        await was_rejected(cluster, tmp_path / "copy", "n1", "n2", "n3", is_attributed=not is_of_this_start)
        assert cluster.hosts["n1"].connected_peers() == {"n2", "n3"}
        await load.more()
        await load.end()


@pytest.mark.parametrize("starts_alone", [0, 1, 5])
async def test_a_stale_directory_is_rejected_even_while_the_node_is_down(tmp_path: Path, starts_alone: int) -> None:
    """Every start counts, even one that meets no peer, so from its second start the copy has the higher number."""
    async with growing(tmp_path) as cluster:
        await cluster.stop("n1")
        shutil.copytree(tmp_path / "n1", tmp_path / "copy" / "n1")
        await cluster.start("n1")
        await until(lambda: cluster.hosts["n1"].connected_peers() == {"n2", "n3"})
        await cluster.abort("n1")
        await until(lambda: not any("n1" in host.connected_peers() for host in cluster.hosts.values()))
        for _ in range(starts_alone):
            count_start(tmp_path / "copy" / "n1")
        await was_rejected(cluster, tmp_path / "copy", "n1", "n2", "n3", is_attributed=True)
        # This holds whatever the peers remember by then.
        with pytest.raises(DirectoryRefused, match=r"two copies that n1 has run with: node n[23] has seen the other"):
            await cluster.start_one("n1", tmp_path / "copy")
        await cluster.start("n1")
        await until(lambda: cluster.hosts["n1"].connected_peers() == {"n2", "n3"})
        await cluster.agree()


async def test_a_dialled_duplicate_is_notified_and_exits_if_it_cannot_record_that(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        await cluster.stop("n3")
        shutil.copytree(tmp_path / "n3", tmp_path / "copy" / "n3")
        await cluster.start("n3")
        await until(lambda: all("n3" in cluster.hosts[name].connected_peers() for name in ("n1", "n2")))
        await cluster.abort("n3")
        heard = listen_for(cluster, "n1", "n2")
        copy = await cluster.start_one("n3", tmp_path / "copy")
        (tmp_path / "copy" / "n3" / f"{STARTS_FILE}.draft").mkdir()
        await until(lambda: cluster.listeners["n3"].reasons, "the copy to end")
        assert "is one of two copies that n3 has run with" in cluster.listeners["n3"].reasons[0]
        assert copy._opened.start.run not in heard


async def test_only_members_may_report_a_duplicate_directory(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        before = (tmp_path / "n1" / STARTS_FILE).read_bytes()
        cluster.hosts["n1"]._links.on_rejected("n9", HandshakeRejection.REASON_DUPLICATE_DIRECTORY)
        assert not cluster.listeners["n1"].reasons
        assert (tmp_path / "n1" / STARTS_FILE).read_bytes() == before


async def test_a_directory_copied_before_the_node_was_readded_is_rejected(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        await cluster.stop("n1")
        (tmp_path / "n1").rename(tmp_path / "old")
        (tmp_path / "copy").mkdir()
        (tmp_path / "old").rename(tmp_path / "copy" / "n1")
        await cluster.reach(("n2", "n3"))
        await cluster.join("n1")
        await cluster.reach(NAMES)
        await cluster.agree_on_members(NAMES)
        before = {shard: await cluster.publish(shard, shard) for shard in SHARDS}
        # Peers that have restarted recognize it from their logs.
        await cluster.stop("n1")
        for name in ("n2", "n3"):
            await cluster.stop(name)
        await cluster.start("n2", "n3")
        await was_rejected(cluster, tmp_path / "copy", "n1", "n2", "n3", is_attributed=True)
        await cluster.start("n1")
        for shard in SHARDS:
            assert await cluster.publish(shard, 100 + shard) == before[shard] + 1
        await cluster.agree()


async def with_the_old_directory_of_n1(cluster: Growing, folder: Path) -> Host:
    """Remove n1, and keep it running on its old directory, which does not know of the removal."""
    await cluster.stop("n1")
    await cluster.reach(("n2", "n3"))
    # It never requests votes, so it gets no removal notice.
    old = await cluster.start_one("n1", folder, election_ms_min=500_000, election_ms_max=600_000)
    cluster.tell()
    await until(lambda: all("n1" in cluster.hosts[name].connected_peers() for name in ("n2", "n3")))
    assert [handle.configuration.names for handle in old.shards.values()] == [set(NAMES)] * 4
    return old


async def add_again(cluster: Growing) -> None:
    for shard in SHARDS:
        place = cluster.places["n1"]
        change = AddLearner("n1", place.host, place.port, directory=b"a new directory.")
        assert await (await cluster.led(shard)).change_members(change) is None


async def test_a_readded_node_is_disconnected_if_it_uses_its_old_directory(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "tallymq.raftlog.transport.links")
    async with growing(tmp_path) as cluster:
        old = await with_the_old_directory_of_n1(cluster, tmp_path)
        lasts = [shard.last_index for shard in old.shards.values()]
        await add_again(cluster)
        await until(lambda: not old.connected_peers(), "the old directory to be cut off")
        assert f"ended: {OtherDirectory()}" in caplog.text
        assert [handle._consensus.member for handle in old.shards.values()] == ["n1"] * 4
        assert [shard.last_index for shard in old.shards.values()] == lasts


async def test_messages_for_the_new_member_never_reach_the_old_one(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        old = await with_the_old_directory_of_n1(cluster, tmp_path)
        for name in ("n2", "n3"):
            # Simulate the moment before the links learn of it.
            cluster.hosts[name]._membership.has_wrong_directory = lambda greeting: False  # type: ignore[method-assign]
        lasts = [shard.last_index for shard in old.shards.values()]
        await add_again(cluster)
        for shard in SHARDS:
            assert await cluster.publish(shard, shard) >= 0
        assert len(old.connected_peers()) == 2
        # Connections are ordered, so once these messages arrive, all earlier ones have.
        for name, term in (("n2", 1 << 20), ("n3", 1 << 21)):
            cluster.hosts[name].send(0, "n1", TimeoutNow(term))
            await until(lambda wanted=term: old.shards[0].term >= wanted, "the last message to come")
        assert [handle._consensus.member for handle in old.shards.values()] == ["n1"] * 4
        assert [shard.last_index for shard in old.shards.values()] == lasts


async def test_a_node_that_is_added_again_with_its_own_directory_goes_on(tmp_path: Path) -> None:
    async with growing(tmp_path) as cluster:
        load = Load(cluster)
        await load.more()
        # Simulate a removal that is cancelled halfway.
        await cluster.reach(("n2", "n3"))
        cluster.tell()
        await cluster.reach(NAMES)
        await cluster.agree_on_members(NAMES)
        directory = cluster.hosts["n1"]._opened.start.directory
        for shard in SHARDS:
            place = cluster.hosts["n1"].shards[shard].configuration.place_on("n1")
            assert place is not None
            assert (place.member[:3], place.directory) == ("n1+", directory)
        await load.more()
        await load.end()
        await cluster.stop("n1")
        await cluster.start("n1")
        await cluster.agree()


@pytest.mark.parametrize("memory", [0, 0x1F])
async def test_messages_for_a_member_never_reach_a_duplicate_with_its_name(tmp_path: Path, memory: int) -> None:
    place = Place("n1+5", "n1", "localhost", 1, memory, directory=b"own")
    other = Place("n2", "n2", "localhost", 2, directory=b"own")
    connected = {"n1": greeting(b"copy", 1, b"r"), "n2": Greeting("n2", b"own")}
    links = SimpleNamespace(greeting=connected.get, set_peers=lambda _: None)
    members = HostMembers(settings_for(tmp_path), cast("PeerLinks", links), changed=lambda _: None)
    configuration = Configuration((place, other))
    shard = SimpleNamespace(
        configuration=configuration, configuration_index=0, applied_index=0, is_removed=False, member="n2"
    )
    members.start(cast("dict[int, Consensus]", {0: shard}))
    members.stop()
    assert not members.may_send_to(0, address("n1+5", memory))
    assert members.may_send_to(0, "n2")


def greeting(directory: bytes, start: int, run: bytes, *earlier_runs: bytes) -> Greeting:
    return Greeting("n1", directory, start, run, earlier_runs=earlier_runs)


def test_the_newest_start_of_a_directory_wins() -> None:
    copies = DuplicateDetector()
    fifth = greeting(b"d", 5, b"r")
    copies.accepted(fifth)
    copies.check(fifth, fifth)
    copies.check(greeting(b"d", 6, b"s"), None)
    copies.check(greeting(b"e", 1, b"s"), None)
    copies.check(Greeting("n1"), fifth)
    copies.check(Greeting("n2", b"d", 1, b"s"), None)
    for old in (greeting(b"d", 4, b"s"), greeting(b"d", 5, b"s")):
        with pytest.raises(HelloRefused, match="copied"):
            copies.check(old, None)
    for other in (greeting(b"d", 6, b"s"), greeting(b"e", 1, b"s")):
        with pytest.raises(HelloRefused, match="another process"):
            copies.check(other, fifth)
    copies.keep(frozenset({"n2"}))
    copies.check(greeting(b"d", 4, b"s"), None)


def test_a_later_start_wins_only_if_it_descends_from_the_known_one() -> None:
    copies = DuplicateDetector()
    copies.accepted(greeting(b"d", 5, b"5", b"4", b"3"))
    copies.check(greeting(b"d", 7, b"7", b"6", b"5", b"4"), None)
    # Its list of earlier runs does not go back that far.
    copies.check(greeting(b"d", 7, b"7", b"6"), None)
    for copy in (greeting(b"d", 7, b"z", b"y", b"x", b"4"), greeting(b"d", 5, b"x", b"4"), greeting(b"d", 4, b"x")):
        with pytest.raises(DuplicateDirectory):
            copies.check(copy, None)


def test_a_running_node_is_not_stopped_by_a_report_of_its_copied_directory() -> None:
    """The peers would admit the copy once the node had stopped."""
    copies = DuplicateDetector()
    copies.accepted(greeting(b"d", 6, b"copy", b"node"))
    with pytest.raises(HelloRefused) as refusal:
        copies.check(greeting(b"d", 5, b"node"), None)
    assert type(refusal.value) is HelloRefused


def test_the_start_history_continues_from_an_earlier_version(tmp_path: Path) -> None:
    """An earlier version rewrites the file with only these two keys, and reads no others."""
    (tmp_path / STARTS_FILE).write_text(json.dumps({"directory": "ab" * 16, "starts": 7}))
    first, *_, last = starts = [count_start(tmp_path) for _ in range(EARLIER_RUNS_MAX + 2)]
    assert (first.directory, first.number, first.earlier_runs) == (b"\xab" * 16, 8, ())
    assert last.earlier_runs == tuple(start.run for start in reversed(starts[1:-1]))
    written = (tmp_path / STARTS_FILE).read_bytes()
    assert json.loads(written[:4096]).items() >= {"directory": "ab" * 16, "starts": last.number}.items()


@pytest.mark.parametrize(
    "wrong",
    [{"runs": 5}, {"runs": ["00"]}, {"runs": ["00" * 16] * (EARLIER_RUNS_MAX + 1)}, {"other_copy_met_by": None}],
)
def test_an_invalid_start_history_or_note_is_rejected(tmp_path: Path, wrong: dict[str, object]) -> None:
    (tmp_path / STARTS_FILE).write_text(json.dumps({"directory": "ab" * 16, "starts": 7} | wrong))
    with pytest.raises(DirectoryFormatUnknown, match="cannot be read"):
        count_start(tmp_path)


def test_starts_are_counted_and_a_count_that_cannot_be_read_is_refused(tmp_path: Path) -> None:
    one, two = count_start(tmp_path), count_start(tmp_path)
    assert (one.number, two.number, one.directory) == (1, 2, two.directory)
    assert one.run != two.run
    for text in ("", "{}", "[]", '{"directory": "00", "starts": 1}', '{"directory": 5, "starts": 1}', "\0" * 99):
        (tmp_path / STARTS_FILE).write_text(text)
        with pytest.raises(DirectoryFormatUnknown, match="cannot be read"):
            count_start(tmp_path)
        assert (tmp_path / STARTS_FILE).read_text() == text
    for number in (0, -1, True, 1.5, 1 << 63):
        (tmp_path / STARTS_FILE).write_text(json.dumps({"directory": one.directory.hex(), "starts": number}))
        with pytest.raises(DirectoryFormatUnknown, match="cannot be read"):
            count_start(tmp_path)

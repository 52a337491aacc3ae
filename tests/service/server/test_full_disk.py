"""On a full disk, a node reports the cause and rejects writes, and stored data stays intact."""

import itertools
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2, admin_pb2_grpc, messaging_pb2, messaging_pb2_grpc
from tests.support.filesystem import LoopFileSystem
from tests.support.nodes import Cluster, Node
from tests.support.ports import free_port
from tests.support.service.running import batch, bodies, error_info
from tests.support.waiting import wait_for
from tests.workloads.publishing import browse_all

pytestmark = pytest.mark.needs_root

TOPIC = "transfers"
CALL_S = 30.0
# The number of disk checks and flushes while the disk is full, at one per second.
REFUSALS = 40
FREE_BYTES = 300 << 20
RETENTION_MS = 20_000


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[LoopFileSystem]:
    with LoopFileSystem(tmp_path / "disk") as made:
        yield made


@pytest.fixture
def cluster(tmp_path: Path, disk: LoopFileSystem) -> Iterator[Cluster]:
    """A node on the test disk that flushes its store as often as it can."""
    with Cluster.create(tmp_path / "cluster", 1, settings={"flush_interval_ms": 100, "segment_bytes": 1 << 20}) as made:
        node = made.nodes[0]
        configuration = node.folder / "node.toml"
        text = configuration.read_text(encoding="utf-8").replace(str(node.data), str(disk.folder / "data"))
        configuration.write_text(text, encoding="utf-8")
        yield made


def publish(node: Node, text: str) -> str:
    """Publish one message. Return the error name, or "" if it was stored."""
    request = messaging_pb2.PublishRequest(batches=[batch(TOPIC, bodies(text), 0, 1)])
    with grpc.insecure_channel(node.client_address) as channel:
        try:
            messaging_pb2_grpc.MessagingStub(channel).Publish(request, timeout=CALL_S)
        except grpc.RpcError as error:
            info = error_info(error)
        else:
            return ""
    assert info.metadata["definite"] == "true"
    return info.reason


@pytest.mark.soak
def test_a_full_disk_at_start_is_a_clear_error_and_a_failure(disk: LoopFileSystem) -> None:
    disk.fill()
    command = [sys.executable, "-m", "tallymq.service", "--data", str(disk.folder / "data")]
    command += ["--listen", "127.0.0.1:0", "--listen-metrics", f"127.0.0.1:{free_port()}"]
    for options in ([], ["--set", "free_bytes_min=0"]):
        ended = subprocess.run(
            [*command, *options], cwd=disk.folder.parent, capture_output=True, text=True, timeout=120, check=False
        )
        said = [line for line in ended.stderr.splitlines() if line.startswith("tallymqd: ")]
        assert ended.returncode == 1, ended.stderr
        assert len(said) == 1, ended.stderr
        assert "free" in said[0] or "room" in said[0] or "No space" in said[0]
        assert str(disk.folder) in said[0]
        assert "Traceback" not in ended.stderr
        assert ended.stdout == ""


@pytest.mark.parametrize("free_bytes_min", [512 << 20, 0])
@pytest.mark.sample(1)
def test_a_full_disk_rejects_writes_by_name_serves_reads_and_recovers_with_space(
    cluster: Cluster, disk: LoopFileSystem, free_bytes_min: int
) -> None:
    node = cluster.nodes[0]
    configuration = node.folder / "node.toml"
    configuration.write_text(f"free_bytes_min = {free_bytes_min}\n{configuration.read_text()}", encoding="utf-8")
    cluster.start()
    cluster.create_topic(TOPIC, 1)
    stored = []

    def is_refused() -> bool:
        text = f"message {len(stored)}"
        reason = publish(node, text)
        if not reason:
            stored.append(text.encode())
        assert reason in ("", "DISK_FULL", "OVERLOADED")
        return reason == "DISK_FULL"

    assert not is_refused()
    disk.fill()
    wait_for("a refusal", is_refused)
    for _ in range(REFUSALS):
        assert publish(node, "refused") == "DISK_FULL"
        assert browse_all(node.client_address, TOPIC, 0) == stored
    assert node.is_running
    disk.free()
    wait_for("a message to be taken", lambda: not is_refused())
    node.kill()
    cluster.start()
    assert browse_all(node.client_address, TOPIC, 0) == stored
    assert node.stop() == 0


@pytest.fixture
def other_disk(tmp_path: Path) -> Iterator[LoopFileSystem]:
    with LoopFileSystem(tmp_path / "other", "ext4") as made:
        yield made


def move(node: Node, disk: LoopFileSystem) -> None:
    """Put a node's data on the disk."""
    file = node.folder / "node.toml"
    text = file.read_text(encoding="utf-8").replace(str(node.data), str(disk.folder / node.name))
    file.write_text(text, encoding="utf-8")


def hand_to(cluster: Cluster, shard: int, node: Node) -> str:
    """Ask a shard's leader to transfer leadership. Return the error name, or "" on success."""
    leader = cluster.node(cluster.wait_leaders()[shard])
    with grpc.insecure_channel(leader.client_address) as channel:
        try:
            request = admin_pb2.TransferShardRequest(shard=shard, node=node.name)
            admin_pb2_grpc.AdminStub(channel).TransferShard(request, timeout=CALL_S)
        except grpc.RpcError as error:
            return str(error_info(error).reason)
    return ""


@pytest.mark.soak
def test_a_leader_with_a_full_disk_transfers_to_a_node_with_space(
    tmp_path: Path, disk: LoopFileSystem, other_disk: LoopFileSystem
) -> None:
    """node-1 leads all shards and has its own disk. The other nodes share the second disk."""
    settings = {"free_bytes_min": 64 << 20, "flush_interval_ms": 200, "segment_bytes": 1 << 20}
    with Cluster.create(tmp_path / "cluster", 3, settings) as cluster:
        victim, *others = cluster.nodes
        move(victim, disk)
        for node in others:
            move(node, other_disk)
        cluster.start()
        queue_shard = cluster.create_topic(TOPIC, 1).queue_shards[0]
        for shard in cluster.wait_leaders():
            wait_for(f"{victim.name} to lead shard {shard}", lambda shard=shard: hand_to(cluster, shard, victim) == "")
        stored: list[bytes] = []
        reasons: list[str] = []

        def is_stored() -> bool:
            text = f"message {len(stored)}"
            reason = publish(cluster.node(cluster.wait_leaders()[queue_shard]), text)
            assert reason in ("", "DISK_FULL", "NOT_LEADER")
            reasons.append(reason)
            stored.extend([text.encode()] if not reason else [])
            return not reason

        def is_served() -> bool:
            leader = cluster.node(cluster.wait_leaders()[queue_shard])
            try:
                return browse_all(leader.client_address, TOPIC, 0) == stored
            except grpc.RpcError as error:
                # Leadership may have moved meanwhile. No other error is acceptable for a read.
                if error_info(error).reason != "NOT_LEADER":
                    raise
                return False

        # A new leader accepts messages only a moment after the transfer.
        wait_for("a message to be taken", is_stored)
        disk.fill()
        wait_for("the others to lead", lambda: victim.name not in cluster.wait_leaders().values())
        wait_for("a message to be taken", is_stored)
        reasons.clear()
        for _ in range(REFUSALS):
            wait_for("writes to go on", is_stored)
            assert victim.name not in cluster.wait_leaders().values()
        assert "DISK_FULL" not in reasons
        assert hand_to(cluster, queue_shard, victim) == "DISK_FULL"
        other_disk.fill()
        refused = itertools.accumulate(iter(is_stored, None), lambda count, taken: 0 if taken else count + 1, initial=0)
        wait_for(
            "nothing to be taken any more, and all to be served", lambda: next(refused) >= REFUSALS and is_served()
        )
        disk.free()
        wait_for("a message to be taken where there is room again", is_stored)
        assert cluster.wait_leaders()[queue_shard] == victim.name
        other_disk.free()
        for node in cluster.nodes:
            assert node.is_running, node.tail()


def browse(node: Node) -> None:
    """Browse the stored messages, and raise if the read is rejected."""
    with grpc.insecure_channel(node.client_address) as channel:
        request = admin_pb2.BrowseRequest(topic=TOPIC, queue=0, offset=0, records_max=10)
        admin_pb2_grpc.AdminStub(channel).Browse(request, timeout=CALL_S)


def room(disk: LoopFileSystem) -> int:
    status = os.statvfs(disk.folder)
    return status.f_bavail * status.f_frsize


def fill_before_expiry(node: Node, disk: LoopFileSystem) -> int:
    """Publish until the disk is full, and return the number of messages.

    The retention grows with the time taken. Otherwise a slow machine would expire messages as fast as it stores them.
    """
    began_s = time.monotonic()
    stored = 0
    while not (reason := publish(node, "x" * (1 << 20))):
        stored += 1
        assert stored < 1_000, "the disk does not fill"
        # No command may help the node once the disk is nearly full.
        if stored % 16 == 0 and room(disk) > FREE_BYTES // 3:
            taken_ms = int((time.monotonic() - began_s) * 1_000)
            request = admin_pb2.UpdateTopicRequest(name=TOPIC, retention_ms=RETENTION_MS + 2 * taken_ms)
            with node.channel() as channel:
                admin_pb2_grpc.AdminStub(channel).UpdateTopic(request, timeout=CALL_S)
    assert reason == "DISK_FULL"
    return stored


@pytest.mark.soak
@pytest.mark.parametrize("free_bytes_min", [64 << 20, 0])
def test_a_full_disk_empties_by_retention_and_writes_resume_by_themselves(
    cluster: Cluster, disk: LoopFileSystem, free_bytes_min: int
) -> None:
    """The node recovers by itself: messages expire and are trimmed, and their segments are deleted."""
    with (disk.folder / "hog").open("wb") as hog:
        os.posix_fallocate(hog.fileno(), 0, room(disk) - FREE_BYTES)
    node = cluster.nodes[0]
    configuration = node.folder / "node.toml"
    text = f"free_bytes_min = {free_bytes_min}\nballast_bytes = {16 << 20}\nretention_interval_ms = 200\n"
    configuration.write_text(text + configuration.read_text(), encoding="utf-8")
    cluster.start()
    topic = admin_pb2.TopicSettings(retention_ms=RETENTION_MS)
    with grpc.insecure_channel(node.client_address) as channel:
        request = admin_pb2.CreateTopicRequest(name=TOPIC, queue_count=1, settings=topic)
        admin_pb2_grpc.AdminStub(channel).CreateTopic(request, timeout=CALL_S)
    for is_killed in (False, True):
        stored = fill_before_expiry(node, disk)
        assert stored > 20
        assert room(disk) < FREE_BYTES // 3
        if is_killed:
            node.kill()
            cluster.start()
        browse(node)
        wait_for("room", lambda: publish(node, "one more") == "", timeout_s=240)
        wait_for("most of the room", lambda: room(disk) > FREE_BYTES * 2 // 3, timeout_s=240)
    assert node.is_running
    node.kill()
    cluster.start()
    assert publish(node, "after all") == ""
    assert node.stop() == 0

"""The server on macOS and Windows, both simulated on Linux."""

import errno
import fcntl
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2, admin_pb2_grpc, messaging_pb2, messaging_pb2_grpc
from tallymq.raftlog.storage import system_calls
from tallymq.raftlog.storage.disk import RealDisk
from tallymq.service import entry
from tests.support.ports import free_port
from tests.support.service.program import ENVIRONMENT
from tests.support.service.running import SECONDS, batch, bodies


@contextmanager
def on_macos(folder):
    address = f"127.0.0.1:{free_port()}"
    command = [
        sys.executable,
        "-P",
        str(Path(__file__).parents[1] / "macos_program.py"),
        "--data",
        str(folder / "data"),
    ]
    command += ["--listen", address, "--listen-metrics", "127.0.0.1:0"]
    command += ["--set", "free_bytes_min=0", "--set", "segment_bytes=1048576", "--set", "ballast_bytes=1048576"]
    environment = ENVIRONMENT | {"SYNCED": str(folder / "synced")}
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as process:
        try:
            assert process.stdout.readline()
            with grpc.insecure_channel(address) as channel:
                yield process, channel
        finally:
            process.kill()


@pytest.mark.long
def test_on_macos_everything_is_synced_with_fullfsync_and_survives_a_kill(tmp_path):
    with on_macos(tmp_path) as (_, channel):
        create = admin_pb2.CreateTopicRequest(name="t", queue_count=1)
        admin_pb2_grpc.AdminStub(channel).CreateTopic(create, timeout=SECONDS)
        publish = messaging_pb2.PublishRequest(batches=[batch("t", bodies("kept"), 0, 1)])
        messaging_pb2_grpc.MessagingStub(channel).Publish(publish, timeout=SECONDS, wait_for_ready=True)
    with on_macos(tmp_path) as (process, channel):
        fetch = messaging_pb2.FetchRequest(consumer_group="g", topic="t", consumer=1, records_max=1, wait_ms=10_000)
        assert b"kept" in messaging_pb2_grpc.MessagingStub(channel).Fetch(fetch, timeout=SECONDS).SerializeToString()
        process.terminate()
        assert process.wait(SECONDS) == 0
    synced = {os.path.relpath(line, tmp_path / "data") for line in (tmp_path / "synced").read_text().splitlines()}
    assert {".", "log", "state", "node.json.draft", "starts.json.draft"} <= synced
    assert any(name.startswith("log/") for name in synced)


def fail_fcntl(monkeypatch, code):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(system_calls, "F_FULLFSYNC", 51)
    monkeypatch.setattr(fcntl, "fcntl", fail)


def test_fsync_replaces_fullfsync_only_where_that_is_unsupported(monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fsync", synced.append)
    fail_fcntl(monkeypatch, errno.ENOTSUP)
    system_calls.synchronize(7)
    fail_fcntl(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        system_calls.synchronize(8)
    assert synced == [7]


@pytest.mark.needs_linux
def test_without_a_call_that_reserves_space_zeros_are_written(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "posix_fallocate")
    monkeypatch.setattr(system_calls, "O_DIRECT", 0)
    fail_fcntl(monkeypatch, errno.ENOTSUP)
    disk, length = RealDisk(tmp_path), (1 << 20) + 100
    file = disk.create("segment")
    file.write(0, [b"kept"])
    file.allocate(length)
    file.allocate(10)
    fail_fcntl(monkeypatch, errno.ENOSPC)
    with pytest.raises(OSError, match="No space"):
        file.allocate(2 * length)
    file.close()
    file = disk.open_past_cache("segment")
    assert file.read(0, 2 * length) == b"kept".ljust(length, b"\0")
    file.close()
    assert (tmp_path / "segment").stat().st_blocks * 512 >= length


def test_on_windows_it_says_that_it_does_not_run_there(monkeypatch, capsys):
    monkeypatch.setattr("platform.system", lambda: "Windows")
    assert entry.main() == 1
    assert "does not run on Windows" in capsys.readouterr().err

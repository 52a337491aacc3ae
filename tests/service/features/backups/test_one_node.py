"""Backups of one real node, and restores that fail, are killed or succeed."""

import os
import random
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import count
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallymq import Tally
from tallymq._shared.backup.errors import BackupError
from tallymq._shared.backup.repository import Repository
from tallymq._shared.backup.storage import open_storage
from tallymq.raftlog.errors import DirectoryRefused
from tallymq.raftlog.storage.epoch_file import check_may_start
from tests.service.features.backups.runbook import SMALL, commands, restore, tallymqd
from tests.support.machine import machine
from tests.support.nodes import Cluster
from tests.support.ports import free_port_before
from tests.support.s3 import s3_server

pytestmark = pytest.mark.long
BODY_BYTES = 500_000
KILLED_AT_SYNC = """
import importlib, itertools, os, signal, sys

_, module, step, *arguments = sys.argv
steps = itertools.count(1)
os.fsync = os.fdatasync = lambda _: next(steps) == int(step) and os.kill(os.getpid(), signal.SIGKILL)
sys.exit(importlib.import_module(module).main(arguments))
"""
KILLED_AFTER_ONE_NODE = """
import os, signal, sys
from tallymq.service.__main__ import main
from tallymq.service.server import restore_program

restore_program.close = lambda _: os.kill(os.getpid(), signal.SIGKILL)
main(sys.argv[1:])
"""


def is_killed(module, step, *words):
    """Run a program that kills itself at its nth sync. Return False if it finishes before that."""
    command = [sys.executable, "-P", "-c", KILLED_AT_SYNC, module, str(step), *map(str, words)]
    done = subprocess.run(command, capture_output=True, timeout=300, check=False)
    assert done.returncode in (0, -signal.SIGKILL), done.stderr
    return done.returncode != 0


def publish(cluster, topic, seeds):
    with Tally(cluster.url, timeout_s=60) as tally:
        tally.admin.create_topic(topic, queues=1)
        for seed in seeds:
            tally.publish(topic, random.Random(seed).randbytes(BODY_BYTES))


def assert_holds(cluster, topic, seeds):
    with Tally(cluster.url, timeout_s=60) as tally:
        assert tally.admin.describe_topic(topic).messages == len(seeds)
        found = list(tally.receive(topic, group="readers", limit=len(seeds), idle_timeout_s=60))
        assert {each.body for each in found} == {random.Random(seed).randbytes(BODY_BYTES) for seed in seeds}


@contextmanager
def restored(folder, url):
    with Cluster.create(folder, 1, SMALL) as cluster:
        restore(cluster, url)
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("source"), 1, SMALL) as cluster:
        cluster.start()
        publish(cluster, "files", range(24))
        yield cluster


@pytest.fixture
def url(tmp_path):
    return tmp_path / "my backups"


@pytest.fixture
def cli(bare_cli, source):
    def run(*words, at=source, code=0):
        done = bare_cli("--server", at.addresses, "--timeout", "60s", *map(str, words), "-o", "json")
        assert done.code == code, done.err
        return done.error if code else done.data

    return run


def largest_chunk(url):
    return max(url.glob("chunks/*"), key=lambda path: path.stat().st_size)


@pytest.mark.soak
def test_a_later_backup_reads_only_new_bodies_and_outlives_the_earlier_ones(cli, url, tmp_path):
    first, *_, listed = [cli(*words) for words in commands("Take a backup", url)]
    assert [each["id"] for each in listed] == [first["id"]]
    assert cli("audit", "list", "--action", "confirm_backup")
    shutil.copytree(url, tmp_path / "first")
    # Two clusters continue the same history, with different messages at the same indexes.
    for start in (100, 200):
        with restored(tmp_path / str(start), tmp_path / "first") as cluster:
            publish(cluster, "files", range(start, start + 4))
            assert cli("backup", "create", url, at=cluster)["read_bytes"] // BODY_BYTES == 4
    assert cli("backup", "prune", url, "--keep", "1", "--yes")["freed_bytes"] // BODY_BYTES == 4
    with restored(tmp_path / "last", url) as cluster:
        assert_holds(cluster, "files", [*range(24), *range(200, 204)])


def test_a_damaged_backup_never_gives_a_node_and_the_next_backup_mends_it(cli, url, tmp_path):
    cli("backup", "create", url)
    (node,) = Cluster.create(tmp_path, 1, SMALL).nodes
    config, chunk = ("--config", node.folder / "node.toml"), largest_chunk(url)
    size = chunk.stat().st_size
    chunk.unlink()
    assert f"{chunk.name} is missing" in tallymqd("restore", url, *config).stderr
    assert not node.data.exists()
    cli("backup", "create", url)
    cli("backup", "verify", url, "--all")
    chunk.write_bytes(os.urandom(size))
    assert "does not match its checksum" in tallymqd("restore", url, *config).stderr
    assert "`tallymqd restore` has not finished" in tallymqd(*config).stderr
    cli("backup", "create", url, "--full")
    assert tallymqd("restore", url, *config).returncode == 0
    assert "already holds a node's data" in tallymqd("restore", url, *config).stderr


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("options", "changes", "text"),
    [
        ("--set shards=5", {}, "set `shards = 4`"),
        ("--epoch 5", {}, "--epoch needs --backup"),
        ("--backup {} --epoch 5", {}, "does not belong to backup"),
        ("", {"state_format": 99}, "has the state format"),
        ("", {"bodies": []}, "the body of entry"),
    ],
)
def test_a_restore_that_cannot_work_says_why(cli, url, tmp_path, options, changes, text):
    repository = Repository(open_storage(str(url)))
    manifest = repository.read_manifest(cli("backup", "create", url)["id"])
    repository.write_manifest(replace(manifest, shards=[replace(shard, **changes) for shard in manifest.shards]))
    (node,) = Cluster.create(tmp_path, 1, SMALL).nodes
    done = tallymqd("restore", url, "--config", node.folder / "node.toml", *options.format(manifest.id).split())
    assert (done.returncode > 0, text in done.stderr) == (True, True), done.stderr


def test_an_epoch_is_rejected_with_another_backup(cli, url, tmp_path):
    earlier, _ = [cli("backup", "create", url)["id"] for _ in range(2)]
    first, second, _ = Cluster.create(tmp_path, 3, SMALL).nodes
    epoch = tallymqd("restore", url, "--config", first.folder / "node.toml").stdout.split()[-1]
    done = tallymqd("restore", url, "--config", second.folder / "node.toml", "--backup", earlier, "--epoch", epoch)
    assert (done.returncode, "does not belong to backup" in done.stderr, second.data.exists()) == (2, True, False)


def test_an_epoch_is_rejected_for_a_node_that_had_it_and_for_another_cluster(cli, url, tmp_path):
    cli("backup", "create", url)
    first, second, _ = Cluster.create(tmp_path, 3, SMALL).nodes
    options = tallymqd("restore", url, "--config", first.folder / "node.toml").stdout.split()[-4:]
    shutil.rmtree(first.data)
    for settings in (("--config", first.folder / "node.toml"), ("--node", "other", "--data", first.data)):
        done = tallymqd("restore", url, *settings, *options)
        assert (done.returncode, "already used to restore" in done.stderr, first.data.exists()) == (2, True, False)
    shutil.rmtree(url / "epochs")
    (url / "epochs").touch()
    done = tallymqd("restore", url, "--config", second.folder / "node.toml", *options)
    assert (done.returncode, "cannot record the epoch" in done.stderr) == (0, True)


@pytest.mark.soak
def test_a_restore_of_several_processes_that_is_killed_between_two_can_be_run_again(cli, url, tmp_path):
    cli("backup", "create", url)
    port = free_port_before(1, 2, 3, 100, 101, 103, 200, 201, 203)
    ports = {key: f"127.0.0.1:{port + at}" for at, key in enumerate(("listen", "listen_peers", "listen_metrics"))}
    options = [f"--data={tmp_path / 'data'}", *(f"--set={key}={value}" for key, value in (SMALL | ports).items())]
    words = "restore", url, "--processes=3", *options
    killed = subprocess.run([sys.executable, "-P", "-c", KILLED_AFTER_ONE_NODE, *words], timeout=300, check=False)
    assert killed.returncode == -signal.SIGKILL
    assert f"has not finished in {tmp_path / 'data'}:" in tallymqd("--processes=3", *options).stderr
    done = tallymqd(*words)
    assert done.returncode == 0, done.stderr
    assert "already holds a node's data" in tallymqd(*words).stderr
    with machine(tmp_path, port, 3, *options):
        assert_holds(SimpleNamespace(url=f"tally://127.0.0.1:{port}"), "files", range(24))


@pytest.mark.soak
def test_added_shards_are_restored_and_more_can_be_added(cli, url, tmp_path):
    with Cluster.create(tmp_path / "old", 1, SMALL | {"shards": 1}) as cluster:
        cluster.start()
        cli("backup", "create", url, at=cluster)
        cli("shard", "add", "3", "--yes", at=cluster)
        publish(cluster, "files", range(2))
        assert cli("topic", "show", "files", at=cluster)["queues"][0]["shard"] > 0
        assert cli("backup", "create", url, at=cluster)["shards"] == 4
    with restored(tmp_path / "new", url) as cluster:
        assert_holds(cluster, "files", range(2))
        cli("shard", "add", "1", "--yes", at=cluster)
        assert cli("backup", "create", url, at=cluster)["shards"] == 5


def test_a_prune_cannot_delete_the_chunks_of_a_running_backup(cli, url, monkeypatch):
    write_manifest = Repository.write_manifest

    def prune_first(repository, manifest):
        with pytest.raises(BackupError, match="create` holds"):
            repository.prune([])
        write_manifest(repository, manifest)

    monkeypatch.setattr(Repository, "write_manifest", prune_first)
    cli("backup", "create", url)
    cli("backup", "verify", url)


def test_the_backups_of_two_clusters_are_not_mixed(cli, url):
    repository = Repository(open_storage(str(url)))
    repository.write_manifest(replace(repository.read_manifest(cli("backup", "create", url)["id"]), cluster="other"))
    assert cli("backup", "create", url, code=4)["name"] == "BACKUP_OF_OTHER_CLUSTER"


@pytest.mark.parametrize("stride", [12, pytest.param(1, marks=pytest.mark.soak)])
@pytest.mark.soak
def test_a_backup_or_restore_that_is_killed_at_any_sync_can_be_run_again(cli, source, url, tmp_path, stride):
    for step in count(stride, stride):
        shutil.rmtree(url, ignore_errors=True)
        if not is_killed("tallymq.cli", step, "--server", source.addresses, "backup", "create", url):
            break
        cli("backup", "create", url)
        cli("backup", "verify", url, "--all")
    assert step > stride
    with Cluster.create(tmp_path, 1, SMALL) as cluster:
        (node,) = cluster.nodes
        for step in count(stride, stride):
            is_killed("tallymq.service.__main__", step, "restore", url, "--config", node.folder / "node.toml")
            with suppress(DirectoryRefused):
                check_may_start(node.data, node.name)
                if (node.data / "log").exists():
                    break
        assert step > stride
        cluster.start()
        assert_holds(cluster, "files", range(24))


@pytest.mark.needs_rclone
@pytest.mark.soak
def test_s3_holds_backups_as_documented(cli, tmp_path, monkeypatch):
    url = "s3://acme/tallymq"
    with s3_server(tmp_path / "s3", "acme", monkeypatch):
        assert cli("backup", "list", url) == []
        first = cli("backup", "create", url + "/")
        second, verified, pruned = [cli(*words) for words in commands("Use S3")]
        assert (second["read_bytes"] < BODY_BYTES, len(verified), pruned["deleted"]) == (True, 2, [first["id"]])
        with restored(tmp_path, url) as cluster:
            assert_holds(cluster, "files", range(24))
        assert "bucket" in cli("backup", "create", "s3://absent", code=5)["message"]
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        assert cli("backup", "list", url, code=5)["name"] == "BACKUP_STORAGE_FAILED"


def test_positions_dead_letters_delays_doubts_and_users_are_restored(cli, source, url, tmp_path):
    lists = ("dead-letter list workers jobs", "message list jobs --delayed", "user list")
    cli("user", "create", "ann")
    with Tally(source.url, group="shop", timeout_s=60) as tally:
        tally.admin.create_topic("jobs", queues=1)
        for body in ("done", "dead"):
            tally.publish("jobs", body)
        with tally.receive("jobs", group="workers", limit=2) as messages:
            for message in messages:
                message.ack() if message.body == b"done" else message.reject()
        tally.publish("jobs", "waiting")
        tally.publish("jobs", "delayed", delay=timedelta(days=1))
        half = tally.prepare("jobs", "in doubt")
        expected = [cli(*line.split()) for line in lists]
        cli("backup", "create", url)
        half.rollback()
    assert all(expected)
    with restored(tmp_path, url) as cluster, Tally(cluster.url, timeout_s=60) as tally:
        assert [cli(*line.split(), at=cluster) for line in lists] == expected
        cli("transaction", "commit", half.id, "--reason", "paid", "--yes", at=cluster)
        found = list(tally.receive("jobs", group="workers", limit=2, idle_timeout_s=60))
        assert [message.body for message in found] == [b"waiting", b"in doubt"]

"""An idle node probes its disk."""

import asyncio
import errno
import os

import pytest

from tallymq.raftlog.node import disk_watch
from tallymq.raftlog.node.disk_watch import DiskWatch
from tallymq.raftlog.node.worker import Worker
from tests.support.waiting import until


@pytest.mark.parametrize(("number", "is_fatal"), [(errno.EIO, True), (errno.ENOSPC, False)])
@pytest.mark.needs_linux
async def test_a_failed_probe_is_no_sync_and_only_a_broken_disk_stops_the_node(tmp_path, monkeypatch, number, is_fatal):
    failures, attempts = [], []

    def fail(_descriptor):
        attempts.append(watch.status.syncs)
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(disk_watch, "SAMPLE_S", 0.001)
    syncer = Worker("sync", asyncio.get_running_loop())
    watch = DiskWatch(tmp_path, syncer, (), failures.append)
    task = asyncio.create_task(watch.run())
    await until(lambda: watch.status.syncs)
    monkeypatch.setattr(os, "fdatasync", fail)
    await until(lambda: len(attempts) >= 2)
    task.cancel()
    await syncer.call(lambda: None)
    syncer.stop()
    assert attempts[0] == attempts[1]
    assert bool(failures) == is_fatal
    assert not [*tmp_path.iterdir()]

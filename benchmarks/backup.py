"""The speed and peak memory of backup and restore at two data sizes, and the publish rate during a backup.

`python -m benchmarks.backup [MEGABYTES] [--nodes 1] [--batch 100]`. The targets are 100 MB/s, memory that does not grow
with the data, and 70% of the publish rate. Times include the start of each program.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from tallymq.proto import FORWARD_KEY, messaging_pb2_grpc
from tallymq.proto import messaging_pb2 as pb
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

TOPIC, QUEUES, CALLS = "backlog", 4, 16
BODY_BYTES = 1_000
LOAD_BATCH = 10
SAMPLE_S = 0.02


def publish(cluster: Cluster, batch: int, goes_on: Callable[[int], bool]) -> float:
    """Publish frames as fast as possible while `goes_on(frame number)`. Return messages per second."""
    records = pb.RecordBatch(records=[pb.Record(body=os.urandom(BODY_BYTES)) for _ in range(batch)])
    lengths = [record.ByteSize() for record in records.records]
    headers = [pb.BatchHeader(topic=TOPIC, queue=n, queue_count=QUEUES, record_lengths=lengths) for n in range(QUEUES)]
    requests = [pb.PublishRequest(batches=[pb.Batch(header=header, records=records)]) for header in headers]
    numbers, began_s = count(), time.monotonic()
    with cluster.nodes[0].channel() as channel, ThreadPoolExecutor(CALLS) as pool:
        stub = messaging_pb2_grpc.MessagingStub(channel)

        def send(_: int) -> None:
            while goes_on(number := next(numbers)):
                stub.Publish(requests[number % QUEUES], timeout=60, metadata=((FORWARD_KEY, "leader"),))

        list(pool.map(send, range(CALLS)))
    return (next(numbers) - CALLS) * batch / (time.monotonic() - began_s)


def create_command(cluster: Cluster, folder: Path) -> list[str]:
    return [sys.executable, "-m", "tallymq.cli", "--server", cluster.addresses, "backup", "create", str(folder)]


def measured(command: list[str], cluster: Cluster) -> tuple[bytes, float, int, int]:
    """Run a program. Return its output, its seconds, and in MiB its peak memory and the largest node's."""
    began_s, peak, node_peak = time.monotonic(), 0, 0
    with psutil.Popen(command, stdout=subprocess.PIPE) as program:
        while program.poll() is None:
            with suppress(psutil.Error):
                peak = max(peak, program.memory_info().rss)
            node_peak = max(node_peak, *(node.rss_bytes() for node in cluster.nodes))
            time.sleep(SAMPLE_S)
        if program.returncode:
            raise SystemExit(f"{' '.join(command)} failed")
        return program.stdout.read(), time.monotonic() - began_s, peak >> 20, node_peak >> 20


def back_up_and_restore(cluster: Cluster, folder: Path) -> None:
    create = [*create_command(cluster, folder / "backups"), "--max-rate", "off", "-o", "json"]
    output, took_s, peak, node_peak = measured(create, cluster)
    size = json.loads(output)["size_bytes"] / 1e6
    print(f"backup of {size:,.0f} MB: {size / took_s:,.0f} MB/s, peak memory {peak} MiB, of a node {node_peak} MiB")
    output, took_s, _, _ = measured(create, cluster)
    print(f"  incremental: {took_s:.1f} s, read {json.loads(output)['read_bytes'] / 1e6:,.1f} MB")
    restore = [sys.executable, "-m", "tallymq.service", "restore", f"{folder}/backups", "--data", f"{folder}/data"]
    _, took_s, peak, _ = measured(restore, cluster)
    print(f"  restore: {size / took_s:,.0f} MB/s, peak memory {peak} MiB")
    shutil.rmtree(folder)


def publish_during_backup(cluster: Cluster, folder: Path, seconds: float) -> None:
    def rate(is_wanted: Callable[[], bool] = lambda: True) -> float:
        end_s = time.monotonic() + seconds
        return publish(cluster, LOAD_BATCH, lambda _: time.monotonic() < end_s and is_wanted())

    before = rate()
    with subprocess.Popen(create_command(cluster, folder), stdout=subprocess.DEVNULL) as backup:
        wait_for("the backup to begin", folder.exists)
        began_s = time.monotonic()
        during = rate(lambda: backup.poll() is None)
        backup.kill()
    speed = sum(path.stat().st_size for path in folder.glob("chunks/*")) / 1e6 / (time.monotonic() - began_s)
    after = rate()
    print(f"messages/s before, during and after a backup: {before:,.0f}, {during:,.0f}, {after:,.0f}")
    print(f"  publishing keeps {2 * during / (before + after):.0%}, while the backup runs at {speed:,.0f} MB/s")


def main() -> None:
    """Start a cluster, fill it in two steps and print the figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.backup")
    parser.add_argument("megabytes", type=int, nargs="?", default=1_000)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--batch", type=int, default=100, help="messages per frame of the stored data")
    parser.add_argument("--seconds", type=float, default=5, help="length of each measurement of the publish rate")
    options = parser.parse_args()
    frames = options.megabytes * 1e6 / BODY_BYTES / options.batch
    with TemporaryDirectory() as folder, Cluster.create(Path(folder), options.nodes) as cluster:
        cluster.start()
        cluster.create_topic(TOPIC, QUEUES)
        for share in (0.25, 0.75):
            publish(cluster, options.batch, lambda number, share=share: number < frames * share)
            back_up_and_restore(cluster, Path(folder, "idle"))
        publish_during_backup(cluster, Path(folder, "busy"), options.seconds)


if __name__ == "__main__":
    main()

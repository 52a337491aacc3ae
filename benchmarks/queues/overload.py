"""Offer three times the sustainable load, mostly bulk: `python -m benchmarks.queues.overload [--seconds 30]`.

A closed loop first finds the sustainable rate. An open loop then offers a fifth of it to a critical topic and the rest
to a bulk topic, whose producers ignore retry times. A critical message counts only if it is acknowledged within a
second of being due. Finally all nodes are killed and restarted, and the acknowledged messages are looked up.
"""

import argparse
import asyncio
import itertools
import multiprocessing
import random
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import grpc

from tallymq import Tally
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tallymq.proto import messaging_pb2 as pb
from tests.support.nodes import Cluster

QUEUES = 4
RECORDS = 500
"""Per frame. Frames are encoded in advance, so that the generator leaves the cores to the nodes."""
STAMP = b"#" * 16
BULK_STREAMS = 16
"""Per queue."""
WINDOW = 2
"""Frames in flight per stream in the closed loop."""
FACTOR, CRITICAL_SHARE = 3.0, 0.2
DUE_S = 1.0
"""A frame that cannot be written within this time is dropped, and one that is answered later is late."""
READ_BACK_MAX = 400


@dataclass
class Load:
    """The frames of one topic, and what became of them."""

    topic: str
    outcomes: Counter[str] = field(default_factory=Counter)
    latencies_s: list[float] = field(default_factory=list)
    stored: list[tuple[int, int, int]] = field(default_factory=list)
    """The queue, first offset and stamp of each acknowledged frame."""
    last_stamp: int = 0

    def template(self, queue: int, body_bytes: int) -> bytes:
        records = [pb.Record(body=(b"" if nth else STAMP).ljust(body_bytes, b".")) for nth in range(RECORDS)]
        lengths = [record.ByteSize() for record in records]
        header = pb.BatchHeader(topic=self.topic, queue=queue, queue_count=QUEUES, record_lengths=lengths)
        batch = pb.Batch(header=header, records=pb.RecordBatch(records=records))
        return pb.ProduceRequest(publish=pb.PublishRequest(batches=[batch])).SerializeToString()

    async def stream(self, address: str, template: bytes, frames_per_s: float, seconds: float) -> None:
        """Send frames on one connection at a fixed rate or, if that is 0, as fast as they are answered."""
        due: dict[int, float] = {}
        window = asyncio.Semaphore(WINDOW)
        async with grpc.aio.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
            call = channel.stream_stream("/tallymq.v1.Messaging/Produce", None, pb.ProduceReply.FromString)()

            async def read() -> None:
                async for reply in call:
                    self.answered(reply, time.monotonic() - due.pop(reply.correlation))
                    window.release()

            reader, due_s = asyncio.create_task(read()), time.monotonic()
            end_s = due_s + seconds
            while True:
                if frames_per_s:
                    due_s += random.uniform(0.5, 1.5) / frames_per_s
                    await asyncio.sleep(due_s - time.monotonic())
                else:
                    await window.acquire()
                    due_s = time.monotonic()
                if due_s >= end_s:
                    break
                if time.monotonic() - due_s > DUE_S:
                    self.outcomes["unsent"] += 1
                    continue
                stamp = self.last_stamp = self.last_stamp + 1
                due[stamp] = due_s
                correlation = pb.ProduceRequest(correlation=stamp).SerializeToString()
                await call.write(template.replace(STAMP, b"%016d" % stamp, 1) + correlation)
            await call.done_writing()
            await reader

    def answered(self, reply: pb.ProduceReply, latency_s: float) -> None:
        if reply.HasField("refusal"):
            self.outcomes[reply.refusal.name] += 1
            return
        self.outcomes["in time" if latency_s <= DUE_S else "late"] += 1
        self.latencies_s.append(latency_s)
        self.stored.append((reply.publish.batches[0].queue, reply.publish.batches[0].first_offset, reply.correlation))

    async def offer(self, leaders: list[str], streams: int, rate: float, seconds: float, body_bytes: int) -> None:
        """Offer `rate` messages per second, or a closed loop if it is 0, on so many streams per queue."""
        frames_per_s = rate / RECORDS / QUEUES / streams
        await asyncio.gather(
            *(
                self.stream(address, self.template(queue, body_bytes), frames_per_s, seconds)
                for queue, address in enumerate(leaders)
                for _ in range(streams)
            )
        )

    def line(self, seconds: float) -> str:
        total, ordered = self.outcomes.total(), sorted(self.latencies_s) or [0.0]
        shares = ", ".join(f"{name} {count / total:.1%}" for name, count in self.outcomes.most_common())
        median_ms, p99_ms = (1_000 * ordered[int(len(ordered) * share)] for share in (0.5, 0.99))
        offered = total * RECORDS / seconds
        return f"{self.topic}: offered {offered:,.0f}/s; {shares}; median {median_ms:,.0f} ms, p99 {p99_ms:,.0f} ms"

    def lost(self, cluster: Cluster) -> int:
        """Count the frames whose offsets are missing or were given twice, or, in a sample, hold other messages."""
        lost = 0
        for queue, address in enumerate(leaders_of(cluster, self.topic)):
            frames = sorted((offset, stamp) for number, offset, stamp in self.stored if number == queue)
            lost += sum(before + RECORDS > after for (before, _), (after, _) in itertools.pairwise(frames))
            with grpc.insecure_channel(address) as channel:
                browse = admin_pb2_grpc.AdminStub(channel).Browse
                # The last frame is always read, which shows that all lower offsets exist.
                for offset, stamp in frames[:: -1 - len(frames) * QUEUES // READ_BACK_MAX]:
                    request = admin_pb2.BrowseRequest(
                        topic=self.topic, queue=queue, offset=offset, records_max=1, wait_ms=30_000
                    )
                    lost += b"%016d" % stamp not in browse(request, timeout=60).SerializeToString()
        return lost


def leaders_of(cluster: Cluster, topic: str) -> list[str]:
    """Return the address of each queue's leader."""
    leaders, shards = cluster.wait_leaders(), cluster.create_topic(topic, QUEUES).queue_shards
    return [cluster.node(leaders[shard]).client_address for shard in shards]


def offered(load: Load, leaders: list[str], streams: int, rate: float, seconds: float, body_bytes: int) -> Load:
    """Run `Load.offer` to its end, and return the load."""
    asyncio.run(load.offer(leaders, streams, rate, seconds, body_bytes))
    return load


async def overload(cluster: Cluster, seconds: float, body_bytes: int, streams: int) -> list[Load]:
    """Run both loops and print their figures."""
    closed, critical, bulk = Load("closed"), Load("critical"), Load("bulk")
    leaders = {load.topic: leaders_of(cluster, load.topic) for load in (closed, critical, bulk)}
    # The critical producer has its own process, or it would queue behind the bulk producers in this one.
    pool, loop = ProcessPoolExecutor(1, multiprocessing.get_context("spawn")), asyncio.get_running_loop()
    await loop.run_in_executor(pool, offered, critical, [], 1, 0, 0, 0)
    began_s = time.monotonic()
    await closed.offer(leaders["closed"], BULK_STREAMS, 0, seconds / 3, body_bytes)
    sustainable = len(closed.stored) * RECORDS / (time.monotonic() - began_s)
    print(f"sustainable: {sustainable:,.0f} messages/s of {body_bytes} bytes", flush=True)
    loads = asyncio.gather(
        loop.run_in_executor(
            pool, offered, critical, leaders["critical"], streams, CRITICAL_SHARE * sustainable, seconds, body_bytes
        ),
        bulk.offer(leaders["bulk"], BULK_STREAMS, (FACTOR - CRITICAL_SHARE) * sustainable, seconds, body_bytes),
    )
    memory = []
    while not loads.done():
        memory.append(max(node.rss_bytes() for node in cluster.nodes) >> 20)
        await asyncio.wait([loads], timeout=seconds / 10)
    critical, _ = await loads
    pool.shutdown()
    print(critical.line(seconds), bulk.line(seconds), sep="\n")
    print(f"critical kept {critical.outcomes['in time'] / critical.outcomes.total():.1%} of its rate")
    print(f"largest node over time, MiB: {' '.join(map(str, memory))}", flush=True)
    return [closed, critical, bulk]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of the overload (30)")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3, help="size of the cluster (3)")
    parser.add_argument("--body-bytes", type=int, default=100, help="size of a message (100)")
    parser.add_argument("--critical-streams", type=int, default=1, help="per queue; bulk has 16 (1)")
    parser.add_argument("--no-classes", action="store_true", help="leave both topics normal, for comparison")
    given = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster.create(Path(folder), given.nodes, {"balance_interval_ms": 0}) as cluster,
    ):
        cluster.start()
        with Tally(cluster.url) as tally:
            for name in () if given.no_classes else ("critical", "bulk"):
                tally.admin.create_topic(name, queues=QUEUES, topic_class=name)
        loads = asyncio.run(overload(cluster, given.seconds, given.body_bytes, given.critical_streams))
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        lost = sum(load.lost(cluster) for load in loads)
        print(f"lost after killing all nodes: {lost} of {sum(len(load.stored) for load in loads):,} frames")
    raise SystemExit(bool(lost))


if __name__ == "__main__":
    main()

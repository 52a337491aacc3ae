"""The measured workloads: clients of one topic that send frames over streams without gRPC."""

import asyncio
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType
from typing import Any, cast

import grpc

from benchmarks.frames import FrameMaker
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.config.loading import load
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.fronts.grpc.intake import Context
from tallymq.service.fronts.native.messaging import Messaging
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import DOER, HotNode, running, wall_ms

TOPIC = "hot"
QUEUES = 4
LEAD_S = 20.0
"""Virtual seconds. An election takes at most two."""

Calls = defaultdict[str, Counter[str]]
"""Call counts by node (from `DOER`) and by function."""
Around = Callable[[], AbstractContextManager[None]]


@dataclass(frozen=True)
class Work:
    """A workload. `kind` is transactions or publish. `frames` frames are measured, after as many for warm-up.

    The callers share a stream to each leader, unless they are separate `clients`.
    """

    name: str
    kind: str
    records: int
    body_bytes: int
    in_flight: int
    frames: int
    clients: int = 1


SETTINGS = load(None, {}, {})
WORKS = (
    Work("transactions, frames of 1,024 x 256 B, 6 in flight", "transactions", 1024, 256, 6, 48),
    Work("transactions, frames of 256 x 1 KiB, 8 in flight", "transactions", 256, 1024, 8, 48),
    Work("transactions, 1 KiB, one in flight", "transactions", 1, 1024, 1, 48),
    Work("transactions, 1 KiB, 256 in flight, a frame each", "transactions", 1, 1024, 256, 2048),
    Work("publish, frames of 256 x 1 KiB, 8 in flight", "publish", 256, 1024, 8, 48),
    Work("publish, 1 KiB, 128 clients", "publish", 1, 1024, 128, 512, clients=128),
    Work("transactions, 1 KiB, 128 clients", "transactions", 1, 1024, 128, 512, clients=128),
)


@dataclass
class Cost:
    """The cost of one frame (prepare and commit, for transactions) summed over all three nodes."""

    calls: float
    cpu_us: float
    by_function: Counter[str] = field(default_factory=Counter)


class Stream:
    """A produce stream as the service sees it, and the client at its other end."""

    def __init__(self, node: HotNode, makers: dict[int, FrameMaker]) -> None:
        self.node = node
        self.makers = makers
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._waiting: dict[int, tuple[FrameMaker, asyncio.Future[None]]] = {}
        assert node.parts is not None
        served = Messaging(node.parts.broker, node.parts.core, SETTINGS).produce(cast("Context", self), Principal())
        self._task = asyncio.create_task(served, context=node.links.context)
        self._task.add_done_callback(self._ended)

    async def frame(self, correlation: int, queue: int, kind: str) -> None:
        """Return when a frame is stored, or its transactions are committed."""
        maker, done = self.makers[queue], asyncio.get_running_loop().create_future()
        self._waiting[correlation] = maker, done
        self._requests.put_nowait(maker.prepare(correlation) if kind == "transactions" else maker.publish(correlation))
        await done

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Fail the waiters of a failed stream. Timers keep the virtual loop running, so they would wait forever."""
        if not task.cancelled() and (failure := task.exception()) is not None:
            for _, done in self._waiting.values():
                done.set_exception(failure)

    def peer(self) -> str:
        return "ipv4:127.0.0.1:1"

    async def read(self) -> bytes:
        return await self._requests.get()

    async def write(self, encoded: bytes) -> None:
        reply = messaging_pb2.ProduceReply.FromString(encoded)
        if reply.HasField("refusal"):
            raise AssertionError(f"refused: {reply.refusal}")
        maker, done = self._waiting[reply.correlation]
        if reply.HasField("prepare"):
            self._requests.put_nowait(maker.commit_all(reply.correlation, reply.prepare))
        else:
            del self._waiting[reply.correlation]
            done.set_result(None)

    async def end(self) -> None:
        self._requests.put_nowait(cast("bytes", grpc.aio.EOF))  # type: ignore[attr-defined]
        await self._task


def run(work: Work, *, count: bool, around: Around = nullcontext) -> Cost:
    """Return the cost per frame. With `count` false, measure only CPU time, without the overhead of counting.

    Only the measured frames run inside `around()`.
    """
    with tempfile.TemporaryDirectory(prefix="tallymq-hot-") as folder, asyncio.Runner(loop_factory=VirtualLoop) as loop:
        return loop.run(_run(work, Path(folder), count, around))


async def _run(work: Work, folder: Path, count: bool, around: Around) -> Cost:
    with running(folder) as nodes:
        streams = await prepared(nodes, work)
        clients = [streams, *[_connect(work, [stream.node for stream in streams]) for _ in range(work.clients - 1)]]
        await _frames(work, clients, 0)
        by_node: Calls = defaultdict(Counter)
        with around(), counted(by_node) if count else nullcontext():
            began = time.process_time()
            await _frames(work, clients, work.frames)
            spent = time.process_time() - began
        for stream in {stream for streams in clients for stream in streams}:
            await stream.end()
    calls = sum(by_node.values(), Counter[str]())
    return Cost(calls.total() / work.frames, spent / work.frames * 1e6, calls)


async def create_topic(nodes: list[HotNode], request: admin_pb2.CreateTopicRequest) -> admin_pb2.Topic:
    """Wait until every shard has a leader, then create a topic."""
    until = asyncio.get_running_loop().time() + LEAD_S
    while not all(any(node.host.shards[shard].is_leader for node in nodes) for shard in nodes[0].host.shards):
        assert asyncio.get_running_loop().time() < until, "no leaders"
        await asyncio.sleep(0.1)
    metadata = next(node for node in nodes if node.host.shards[0].is_leader)
    assert metadata.parts is not None
    made = await Admin(metadata.parts.core, metadata.parts.broker.call).create_topic(request, Principal())
    return cast("admin_pb2.CreateTopicReply", made).topic


async def prepared(nodes: list[HotNode], work: Work) -> list[Stream]:
    """Create the topic and return a stream to each queue's leader."""
    topic = await create_topic(nodes, admin_pb2.CreateTopicRequest(name=TOPIC, queue_count=QUEUES, spread=True))
    leaders = [next(node for node in nodes if node.host.shards[shard].is_leader) for shard in topic.queue_shards]
    return _connect(work, leaders)


def _connect(work: Work, leaders: list[HotNode]) -> list[Stream]:
    """Return a new client's stream for each queue."""
    bodies = [bytes([number % 251]) * work.body_bytes for number in range(work.records)]
    streams: dict[HotNode, Stream] = {}
    for queue, leader in enumerate(leaders):
        if leader not in streams:
            streams[leader] = Stream(leader, {})
        streams[leader].makers[queue] = FrameMaker(TOPIC, queue, QUEUES, bodies, "hot-producers", wall_ms)
    return [streams[leader] for leader in leaders]


async def _frames(work: Work, clients: list[list[Stream]], first: int) -> None:
    """Send all frames through `in_flight` callers, each with one frame at a time."""
    numbers = iter(range(first, first + work.frames))

    async def caller(streams: list[Stream]) -> None:
        for number in numbers:
            queue = number % QUEUES
            await streams[queue].frame(number + 1, queue, work.kind)

    await asyncio.gather(*(caller(clients[number % len(clients)]) for number in range(work.in_flight)))


@contextmanager
def counted(calls: Calls) -> Iterator[None]:
    """Count calls to TallyMQ's functions and their calls into C. Calls within a nested `counted` are excluded."""
    ours: dict[Any, str] = {}

    def name(frame: FrameType) -> str:
        known = ours.get(frame.f_code)
        if known is None:
            _, found, path = frame.f_code.co_filename.rpartition("/tallymq/")
            known = ours[frame.f_code] = f"{path} {frame.f_code.co_qualname}" if found else ""
        return known

    def note(frame: FrameType, event: str, _argument: object) -> None:
        if event in ("call", "c_call") and (found := name(frame)):
            calls[DOER.get()][found] += 1

    profile: Callable[[FrameType, str, Any], object] = note
    around = sys.getprofile()
    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(around)

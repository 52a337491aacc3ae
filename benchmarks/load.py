"""A load generator process: `python -m benchmarks.load KIND ADDRESS TOPIC [options]`.

It prints "begin" and "end" around the measurement window, and then one line of JSON.
"""

import argparse
import asyncio
import json
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import grpc

from benchmarks import consuming
from benchmarks.frames import FrameMaker
from benchmarks.latency import Window
from benchmarks.loops import run_generator
from benchmarks.routes import find_leaders, open_channel
from tallymq.cli.bench.load.pace import One, closed_loop, open_loop
from tallymq.proto import messaging_pb2

GROUP = "bench-producers"
# In open-loop mode, keep no more frames in flight than the service accepts on one stream.
IN_FLIGHT_MAX = 250


@dataclass
class Options:
    """The load. `rate` 0 means a closed loop of `in_flight` frames. A `count` of records overrides the duration."""

    kind: str
    address: str
    topic: str
    records: int
    body_bytes: int
    in_flight: int
    seconds: float
    warm_up_s: float
    rate: float
    count: int = 0


class RefusedError(Exception):
    """The service rejected a frame, which invalidates the measurement."""


@dataclass
class Pending:
    """A frame in flight."""

    maker: FrameMaker
    since: float
    done: asyncio.Future[None]


class Produce:
    """A produce stream to one leader.

    A frame is complete when it is published, or prepared and committed. For the kind `halves` it is complete when it is
    prepared, and is never decided.
    """

    def __init__(self, address: str, kind: str) -> None:
        self._kind = kind
        self._channel = open_channel(address)
        self._call = self._channel.stream_stream("/tallymq.v1.Messaging/Produce")()
        self._outgoing: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._pending: dict[int, Pending] = {}
        self._last = 0
        self._writing = asyncio.create_task(self._write())
        self._reading = asyncio.create_task(self._read())

    async def send(self, maker: FrameMaker, since: float) -> None:
        """Send a frame and wait until it is complete."""
        self._last += 1
        pending = Pending(maker, since, asyncio.get_running_loop().create_future())
        self._pending[self._last] = pending
        self._outgoing.put_nowait(maker.publish(self._last) if self._kind == "publish" else maker.prepare(self._last))
        await pending.done

    async def close(self) -> None:
        """Ends the stream."""
        self._outgoing.put_nowait(None)
        await self._writing
        await self._reading
        await self._channel.close()

    async def _write(self) -> None:
        while (frame := await self._outgoing.get()) is not None:
            await self._call.write(frame)
        await self._call.done_writing()

    async def _read(self) -> None:
        try:
            while (encoded := await self._call.read()) is not grpc.aio.EOF:
                self._answered(messaging_pb2.ProduceReply.FromString(encoded))
            self._fail(RefusedError("the node ended the stream"))
        except (grpc.aio.AioRpcError, RefusedError) as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        for pending in self._pending.values():
            if not pending.done.done():
                pending.done.set_exception(error)

    def _answered(self, reply: messaging_pb2.ProduceReply) -> None:
        if reply.HasField("refusal"):
            raise RefusedError(f"{reply.refusal.code} {reply.refusal.name}: {reply.refusal.message}")
        if reply.HasField("prepare") and self._kind == "transactions":
            maker = self._pending[reply.correlation].maker
            self._outgoing.put_nowait(maker.commit_all(reply.correlation, reply.prepare))
            return
        refused = [result.refusal.name for result in reply.decide.results if result.HasField("refusal")]
        if refused:
            raise RefusedError(refused[0])
        self._pending.pop(reply.correlation).done.set_result(None)


def announce(word: str) -> float:
    """Print a marker for the process that samples the nodes, and return the current time."""
    print(word, flush=True)
    return time.perf_counter()


async def produce(options: Options) -> dict[str, Any]:
    """Publishes, or prepares and commits, or prepares, for the stated time."""
    leaders = await find_leaders(options.address, options.topic)
    streams = {address: Produce(address, options.kind) for address in dict.fromkeys(leaders)}
    bodies = [os.urandom(options.body_bytes) for _ in range(options.records)]
    makers = [FrameMaker(options.topic, queue, len(leaders), bodies, GROUP) for queue in range(len(leaders))]
    window = Window()
    measuring = False
    frame_bytes = options.records * options.body_bytes
    sent = 0

    async def one(since: float) -> None:
        nonlocal sent
        queue, sent = sent % len(leaders), sent + 1
        await streams[leaders[queue]].send(makers[queue], since)
        if measuring:
            window.note(options.records, frame_bytes, time.perf_counter() - since)

    end = time.perf_counter() + options.warm_up_s

    def wanted() -> bool:
        return sent * options.records < options.count if options.count else time.perf_counter() < end

    if not options.count:
        await drive(options, one, wanted)
    measuring = True
    cpu, begin = time.process_time(), announce("begin")
    end = begin + options.seconds
    unsent = await drive(options, one, wanted)
    for due, count in unsent:
        window.latencies.note(time.perf_counter() - due, count)
    seconds, cpu = announce("end") - begin, time.process_time() - cpu
    for stream in streams.values():
        await stream.close()
    return {**window.summary(seconds, cpu), "unsent": sum(count for _, count in unsent)}


async def drive(options: Options, one: One, wanted: Callable[[], bool]) -> list[tuple[float, int]]:
    """Drive a closed loop, or an open loop if there is a rate. Return the due times of frames that were never sent.

    In a closed loop, each caller sends a frame when its previous one completes. In an open loop, frames start on a
    schedule and latency counts from the scheduled time.
    """
    if options.rate > 0:
        return await open_loop(options.rate, IN_FLIGHT_MAX, one, wanted)
    await closed_loop(options.in_flight, one, wanted)
    return []


def parse() -> Options:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.load")
    parser.add_argument("kind", choices=["transactions", "publish", "halves", "consume", "end-to-end"])
    parser.add_argument("address")
    parser.add_argument("topic")
    parser.add_argument("--records", type=int, default=1, help="records per frame; for consume, in total")
    parser.add_argument("--body-bytes", type=int, default=1024)
    parser.add_argument("--in-flight", type=int, default=1, help="frames in flight")
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--warm-up-s", type=float, default=2.0)
    parser.add_argument("--rate", type=float, default=0.0, help="frames per second; 0: closed loop")
    parser.add_argument("--count", type=int, default=0, help="stop after this many records instead, with no warm-up")
    return Options(**vars(parser.parse_args()))


async def run(options: Options) -> dict[str, Any]:
    """Runs the load of this kind."""
    if options.kind == "consume":
        return await consuming.consume(options.address, options.topic, options.records, options.body_bytes, announce)
    if options.kind == "end-to-end":
        shape = (options.rate, options.warm_up_s, options.seconds)
        return await consuming.end_to_end(options.address, options.topic, *shape, announce)
    return await produce(options)


def main() -> None:
    """Run the load and print its results."""
    options = parse()
    print(json.dumps(run_generator(run(options), by_clock=options.rate > 0)), flush=True)


if __name__ == "__main__":
    main()

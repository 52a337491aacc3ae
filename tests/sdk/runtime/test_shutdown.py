"""Client shutdown: handlers get a bounded grace period, and unfinished messages are redelivered."""

import asyncio
import contextlib
import logging
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tallymq import AsyncTally, ClosedError, Message, OutcomeUnknown, Tally, TallyError, Unavailable
from tallymq._base.flows import run
from tallymq._base.records import outgoing
from tallymq._base.threads import DaemonThreads
from tallymq._produce.batcher import Frame, Item
from tallymq._produce.engine import Engine
from tallymq._runtime.flows import publish
from tallymq._runtime.runtime import Runtime
from tallymq._transport import routes
from tests.support.nodes import Cluster
from tests.support.sdk.consuming import GIVEN_UP, LONG_LEASE_S, all_acknowledged, attempts_seen
from tests.support.waiting import until, wait_for

pytestmark = pytest.mark.long

SIGNALLED = Path(__file__).parents[1] / "signalled_program.py"
SIGNALS = pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
CLIENTS = pytest.mark.parametrize("client", ["Tally", "AsyncTally"])


@contextmanager
def signalled(
    client: str, cluster: Cluster, topic: str, folder: Path, shutdown_timeout_s: float
) -> Iterator[subprocess.Popen[str]]:
    """Start the program, and wait until its handler is running."""
    with Tally(cluster.url) as tally:
        tally.publish(topic, b"")
    command = [sys.executable, "-P", str(SIGNALLED), client, cluster.url, topic, str(folder), str(shutdown_timeout_s)]
    ran = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    try:
        wait_for("the handler", (folder / "started").exists)
        yield ran
    finally:
        ran.kill()
        ran.communicate()


@CLIENTS
@SIGNALS
def test_a_signal_lets_the_handler_finish(
    cluster: Cluster, topic: str, tmp_path: Path, number: int, client: str
) -> None:
    with signalled(client, cluster, topic, tmp_path, shutdown_timeout_s=60) as ran:
        ran.send_signal(number)
        wait_for("closing", (tmp_path / "closing").exists)
        (tmp_path / "finish").touch()
        assert ran.wait(60) == 0
    assert (tmp_path / "finished").exists()
    assert all_acknowledged(cluster, "signalled", topic)


@CLIENTS
@SIGNALS
def test_a_signal_ends_a_program_whose_handler_never_does(
    cluster: Cluster, topic: str, tmp_path: Path, number: int, client: str
) -> None:
    with signalled(client, cluster, topic, tmp_path, shutdown_timeout_s=0.5) as ran:
        ran.send_signal(number)
        _out, said = ran.communicate(timeout=60)
        assert ran.returncode == 0
    assert (tmp_path / "returned").exists()
    assert not (tmp_path / "finished").exists()
    assert GIVEN_UP in said
    assert "Traceback" not in said
    assert attempts_seen(cluster, topic, "signalled", 1) == [1]


def test_closing_lets_handlers_finish_and_says_so(cluster: Cluster, topic: str) -> None:
    started, finish, done = threading.Event(), threading.Event(), []
    tally = Tally(cluster.url)

    @tally.consumer(topic, group="closing", concurrency=1)
    def handle(message: Message) -> None:
        started.set()
        finish.wait(60)
        done.append(message.id)

    receipt = tally.publish(topic, b"")
    tally.start()
    assert started.wait(60)
    closing = threading.Thread(target=tally.close)
    closing.start()
    finish.set()
    closing.join(60)
    assert done == [receipt.id]
    assert all_acknowledged(cluster, "closing", topic)


async def test_an_async_handler_may_publish_while_its_client_closes(cluster: Cluster, topic: str) -> None:
    started, finish, sent = asyncio.Event(), asyncio.Event(), []
    async with AsyncTally(cluster.url) as tally:

        @tally.consumer(topic, group="closing-async", concurrency=1)
        async def handle(message: Message) -> None:
            if message.body == b"first":
                started.set()
                await finish.wait()
                sent.append(await tally.publish(topic, b"of the handler"))

        await tally.publish(topic, b"first")
        await tally.start()
        await started.wait()
        closing = asyncio.create_task(tally.close())
        await until(lambda: tally._closed)
        finish.set()
        await closing
        with pytest.raises(ClosedError):
            await tally.publish(topic, b"too late")
    assert len(sent) == 1


async def test_run_returns_when_what_another_task_closes_is_closed(
    cluster: Cluster, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, finish, seen = asyncio.Event(), asyncio.Event(), []
    close, closers = Runtime.close, []

    async def close_and_note(runtime: Runtime) -> None:
        closers.append(asyncio.current_task())
        await close(runtime)

    monkeypatch.setattr(Runtime, "close", close_and_note)
    tally = AsyncTally(cluster.url)

    @tally.consumer(topic, group="closed-by-another", concurrency=1)
    async def handle(_message: Message) -> None:
        started.set()
        await finish.wait()
        seen.append(running.done())

    await tally.publish(topic, b"")
    running = asyncio.create_task(tally.run())
    await started.wait()
    closing = asyncio.create_task(tally.close())
    await until(lambda: len(closers) == 2, "both closing")
    finish.set()
    await asyncio.gather(running, closing)
    assert seen == [False]


def test_closing_gives_up_a_handler_that_outlasts_its_time(
    cluster: Cluster, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    started, finish, finished = threading.Event(), threading.Event(), threading.Event()
    tally = Tally(cluster.url, shutdown_timeout_s=0.5)

    @tally.consumer(topic, group="outlasting", concurrency=1, lease_s=1)
    def handle(message: Message) -> None:
        started.set()
        finish.wait(300)
        finished.set()

    tally.publish(topic, b"")
    tally.start()
    assert started.wait(60)
    with caplog.at_level(logging.WARNING, "tallymq"):
        closing = threading.Thread(target=tally.close, daemon=True)
        closing.start()
        closing.join(60)
    assert not closing.is_alive()
    assert not finished.is_set()
    (line,) = [record for record in caplog.records if GIVEN_UP in record.message]
    assert all(fact in line.message for fact in (topic, "outlasting", "shutdown_timeout_s"))
    assert attempts_seen(cluster, topic, "outlasting", 1) == [1]
    finish.set()
    assert finished.wait(60)


async def test_an_async_handler_that_outlasts_its_time_is_cancelled_and_its_message_released(
    cluster: Cluster, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    started, cancelled = asyncio.Event(), asyncio.Event()
    tally = AsyncTally(cluster.url, shutdown_timeout_s=0.5)

    @tally.consumer(topic, group="cancelled", concurrency=1, lease_s=LONG_LEASE_S)
    async def handle(message: Message) -> None:
        started.set()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            cancelled.set()

    await tally.publish(topic, b"")
    await tally.start()
    async with asyncio.timeout(60):
        await started.wait()
        await tally.close()
    assert cancelled.is_set()
    assert GIVEN_UP in caplog.text
    assert await asyncio.to_thread(attempts_seen, cluster, topic, "cancelled", 1) == [1]


async def test_an_async_handler_that_refuses_to_be_cancelled_is_not_waited_for(cluster: Cluster, topic: str) -> None:
    started, finish, finished = asyncio.Event(), asyncio.Event(), asyncio.Event()
    tally = AsyncTally(cluster.url, shutdown_timeout_s=0.5)

    @tally.consumer(topic, group="stubborn", concurrency=1)
    async def handle(message: Message) -> None:
        started.set()
        while not finish.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await finish.wait()
        finished.set()

    await tally.publish(topic, b"")
    await tally.start()
    async with asyncio.timeout(60):
        await started.wait()
        await tally.close()
        assert not finished.is_set()
        finish.set()
        await finished.wait()


async def test_a_message_still_in_an_async_handler_is_not_released(cluster: Cluster, topic: str) -> None:
    started, finish = asyncio.Event(), asyncio.Event()
    tally = AsyncTally(cluster.url, shutdown_timeout_s=0.5)

    @tally.consumer(topic, group="goes-on", concurrency=1, prefetch=2, lease_s=LONG_LEASE_S)
    async def handle(message: Message) -> None:
        started.set()
        with contextlib.suppress(asyncio.CancelledError):
            await finish.wait()
        await finish.wait()

    await tally.publish(topic, b"gone on with", key="one queue")
    await tally.publish(topic, b"waiting", key="one queue")
    await tally.start()
    async with asyncio.timeout(60):
        await started.wait()
        assert tally._runtime is not None
        (consumer,) = tally._runtime._started.values()
        await until(lambda: len(consumer._buffer.held) == 2)
        await tally.close()
    bodies: list[bytes] = []
    async with AsyncTally(cluster.url) as other:

        @other.consumer(topic, group="goes-on", concurrency=1)
        async def take(message: Message) -> None:
            bodies.append(message.body)

        await other.start()
        await until(lambda: b"waiting" in bodies)
        await other.publish(topic, b"after", key="one queue")
        await until(lambda: b"after" in bodies)
    finish.set()
    assert bodies == [b"waiting", b"after"]


def test_what_waited_behind_a_handler_is_released_when_the_client_closes(cluster: Cluster, topic: str) -> None:
    started, finish, handled = threading.Event(), threading.Event(), []
    tally = Tally(cluster.url)

    @tally.consumer(topic, group="waiting", concurrency=1, prefetch=5, lease_s=LONG_LEASE_S)
    def handle(message: Message) -> None:
        started.set()
        finish.wait(60)
        handled.append(message.id)

    for number in range(5):
        tally.publish(topic, number, key="one queue")
    tally.start()
    assert started.wait(60)
    runtime = tally._host._runtime
    assert runtime is not None
    (consumer,) = runtime._started.values()
    wait_for("all five held", lambda: len(consumer._buffer.held) == 5)
    closing = threading.Thread(target=tally.close)
    closing.start()
    assert tally._end.wait(60)
    wait_for("closing", lambda: consumer._closing)
    finish.set()
    closing.join(60)
    assert len(handled) == 1
    assert attempts_seen(cluster, topic, "waiting", 4) == [1, 1, 1, 1]


async def test_a_client_closed_during_its_first_use_does_not_open_after_all(
    cluster: Cluster, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    opening, go_on, opened = asyncio.Event(), asyncio.Event(), []
    open_runtime = Runtime.open

    async def wait_and_open(runtime: Runtime) -> None:
        opened.append(runtime)
        opening.set()
        await go_on.wait()
        await open_runtime(runtime)

    monkeypatch.setattr(Runtime, "open", wait_and_open)
    tally = AsyncTally(cluster.url)
    publishing = [asyncio.create_task(tally.publish(topic, b"too late")) for _ in range(2)]
    await opening.wait()
    await tally.close()
    go_on.set()
    for each in publishing:
        with pytest.raises(ClosedError):
            await each
    (runtime,) = opened
    assert runtime.engine.closed


@pytest.mark.parametrize("listens", [True, False])
async def test_a_caller_waiting_for_a_route_is_told_that_the_client_closed(
    monkeypatch: pytest.MonkeyPatch, listens: bool
) -> None:
    """It must not look like a cancellation: none was requested, and a task group would silently ignore it."""
    waits = asyncio.Event()
    server = await asyncio.start_server(lambda *_streams: waits.set(), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    if not listens:
        server.close()
        # Called for the pause between two route queries.
        monkeypatch.setattr(routes, "backoff_s", lambda _retry, min_s, _max_s: waits.set() or min_s)
    tally = AsyncTally(f"tally://127.0.0.1:{port}", timeout_s=60)
    publishing = asyncio.create_task(tally.publish("t", b""))
    async with asyncio.timeout(30):
        await waits.wait()
        await tally.close()
        with pytest.raises(ClosedError):
            await publishing
    server.close()


@contextlib.asynccontextmanager
async def unanswered(cluster: Cluster, topic: str) -> AsyncIterator[tuple[AsyncTally, asyncio.Task[object]]]:
    """Yield a client, and a publish whose frame was sent to a frozen node."""
    async with AsyncTally(cluster.url, timeout_s=600, shutdown_timeout_s=0) as tally:
        await tally.publish(topic, b"")
        (accumulator,) = (await tally._opened()).engine._accumulators.values()
        cluster.nodes[0].freeze()
        try:
            publishing = asyncio.ensure_future(tally.publish(topic, b""))
            await until(lambda: any(frame.sent for frame in accumulator.in_flight))
            yield tally, publishing
        finally:
            cluster.nodes[0].thaw()
        await asyncio.gather(publishing, return_exceptions=True)


async def test_a_call_in_flight_is_told_that_the_client_closed(cluster: Cluster) -> None:
    cluster.create_topic("in-flight-at-close", 1)
    async with unanswered(cluster, "in-flight-at-close") as (tally, publishing):
        await tally.close()
        with pytest.raises(OutcomeUnknown, match="closed before the answer came") as raised:
            await publishing
    assert not raised.value.definite


async def test_a_call_left_in_the_mailbox_fails_at_close(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """A handler's thread may post a call after the last sweep. The thread would then hold its transaction forever."""
    monkeypatch.setattr("tallymq._produce.engine.SWEEP_S", 3_600)
    cluster.create_topic(topic := "posted-at-close", 1)
    async with unanswered(cluster, topic) as (tally, _):
        runtime, message, thread = await tally._opened(), outgoing(topic, b""), DaemonThreads(1, "handler")
        posted = thread.submit(run, publish(message, 600), lambda call: call.from_thread(runtime))
        thread.shutdown(wait=False)
        await until(lambda: runtime.cluster.mailbox._callbacks)
        await tally.close()
        assert not runtime.engine.would_queue("publish", message)
        with pytest.raises(ClosedError) as raised:
            await asyncio.wait_for(asyncio.wrap_future(posted), 30)
    assert raised.value.definite


async def placed_anew(tally: AsyncTally) -> tuple[Engine, Item]:
    """Return a rejected message whose route is being refreshed, with no node to answer."""
    engine = (await tally._opened()).engine
    item = Item(engine.loop.create_future(), engine.loop.time() + 60)
    item.outgoing = outgoing("t", b"")
    engine._reroute(Frame(engine._accumulator(0, "publish"), [item]), "QUEUE_COUNT_CHANGED", TallyError("Refused."))
    assert not engine.idle
    return engine, item


async def test_a_message_being_rerouted_at_close_fails_and_is_not_sent() -> None:
    tally = AsyncTally("tally://127.0.0.1:9")
    engine, item = await placed_anew(tally)
    close = engine._dispatcher.close

    async def find_it_and_close() -> None:
        engine.routes.topics["t"] = (0,)
        await until(lambda: not engine._tasks)
        await close()

    engine._dispatcher.close = find_it_and_close
    await engine.close()
    assert engine.frames_sent == 0
    with pytest.raises(ClosedError):
        await asyncio.wait_for(item.future, 30)
    await tally.close()


async def test_a_message_being_rerouted_is_answered_if_the_route_lookup_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fail(*_question: object) -> None:
        raise ValueError("An address without a port.")

    monkeypatch.setattr(routes.Routes, "queue_shards", fail)
    async with AsyncTally("tally://127.0.0.1:9") as tally:
        _, item = await placed_anew(tally)
        with pytest.raises(Unavailable, match="without a port"):
            await asyncio.wait_for(item.future, 30)

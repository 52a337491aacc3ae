"""The produce stream to one node. Replies arrive in any order; if the stream breaks, every unanswered frame fails.

The link replaces a stream by itself, at once and keeping the order of its frames, if the client has a newer credential
or a proxy limits the stream's size. nginx applies its limit to the sum of a stream's requests.

The link begins on gRPC, and replaces that stream by one on the light transport if the node offers it.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable
from contextlib import closing

from tallymq._base.tasks import stop_tasks
from tallymq._produce.batcher import Frame
from tallymq._produce.move import Move
from tallymq._transport.channel import MESSAGING, LightStream, NodeChannel, OpenStream
from tallymq._transport.errors import BROKEN, CredentialReplaced, StreamCut, Unreachable
from tallymq.exceptions import TallyError, Unavailable
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.refusals import Error

log = logging.getLogger("tallymq")

IDLE_S = 300.0
"""A stream that is idle for this long is closed. The next frame opens a new one."""
PIGGYBACK_BYTES_MAX = 512 * 1024
"""The size limit of a frame of messages together with the decisions that it carries."""
CUT_BYTES_MIN = 64 * 1024
"""A stream that is reset after fewer bytes than this did not hit a proxy's size limit, but failed otherwise."""
LIMIT_S = 60.0
"""How long streams are kept short after a proxy has cut a stream. Then the faster long streams are tried again."""


class ProduceLink:
    """Sends frames to one node, and calls `answered`, `ended` and `failed` on the loop.

    When a stream fails and is not replaced, `ended` is called, and then `failed` for each unanswered frame.
    `spread_s` returns the time over which clients spread work that can wait.
    """

    def __init__(
        self,
        channel: NodeChannel,
        answered: Callable[[messaging_pb2.ProduceReply], None],
        ended: Callable[[str], None],
        failed: Callable[[Frame, TallyError], None],
        spread_s: Callable[[], float],
    ) -> None:
        self._channel = channel
        self._answered = answered
        self._ended = ended
        self._failed = failed
        self._outgoing: deque[Frame] = deque()
        self._unanswered: dict[int, Frame] = {}
        self._wake = asyncio.Event()
        self._move = Move(channel, spread_s, lambda: bool(self._unanswered), self._wake.set)
        self._accepts_piggyback = False
        self._stream_requests = self._stream_bytes = 0
        self._stream_bytes_max, self._limit_time = math.inf, 0.0
        self._writing = 0
        """The correlation of the frame that is partly written, and so cannot have been stored by this attempt."""
        self._task: asyncio.Task[None] | None = None

    @property
    def address(self) -> str:
        """The node's client address."""
        return self._channel.address

    def send(self, frame: Frame) -> None:
        """Queue a frame. The accumulators' windows bound the queue."""
        frame.address = self.address
        self._outgoing.append(frame)
        self._wake.set()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())

    def forget(self, frame: Frame) -> None:
        """Stop tracking a frame that was rerouted or abandoned."""
        self._unanswered.pop(frame.correlation, None)
        self._wake.set()

    async def close(self) -> None:
        """End the stream."""
        if self._task is not None:
            await stop_tasks([self._task])

    async def _run(self) -> None:
        problem: TallyError = Unavailable(f"{self.address} ended the stream.")
        was_idle = False
        try:
            while not was_idle and await self._serve_stream():
                was_idle = not (self._outgoing or self._move.is_ready)
        except TallyError as error:
            problem = error
        except Unreachable as error:
            problem = Unavailable(str(error))
        except BROKEN as error:
            problem = Unavailable(f"{self.address} cannot be reached: {str(error) or type(error).__name__}.")
        except asyncio.CancelledError:
            problem = Unavailable("The client was closed.")
            raise
        finally:
            self._move.cancel()
            if not was_idle:
                self._ended(self.address)
            self._fail_unanswered(problem)

    async def _serve_stream(self) -> bool:
        """Run one stream. Return whether another may follow at once. Raises TallyError, or one of BROKEN."""
        self._accepts_piggyback = False
        self._stream_requests = self._stream_bytes = self._writing = 0
        if asyncio.get_running_loop().time() >= self._limit_time:
            self._stream_bytes_max = math.inf
        try:
            if light := self._move.take():
                return await self._exchange_light(light)
            async with self._channel.stream(MESSAGING + "Produce", messaging_pb2.ProduceReply) as stream:
                return await self._exchange(stream)
        except CredentialReplaced:
            pass
        except StreamCut:
            if self._stream_requests < 2 or self._stream_bytes < CUT_BYTES_MIN:
                raise
            self._shorten_streams()
        except TallyError as error:
            if error.name != Error.BATCH_TOO_LARGE or not self._stream_requests:
                raise
            if self._stream_requests > 1:
                self._shorten_streams()
            else:
                self._fail_oversized(error)
        self._move.cancel()
        self._requeue_unanswered()
        return True

    async def _exchange_light(self, stream: LightStream) -> bool:
        with closing(stream):
            try:
                return await self._exchange(stream)
            except CredentialReplaced:
                raise
            except (TallyError, *BROKEN) as error:
                self._move.failed(error)
                raise
            finally:
                # The socket's buffer has taken the whole frame, and may have sent it.
                self._writing = 0

    def _shorten_streams(self) -> None:
        """Halve the size limit of streams. A frame that is too large by itself ends up alone on a stream, and fails."""
        log.info("A stream to %s was cut after %d bytes; using shorter streams", self.address, self._stream_bytes)
        self._stream_bytes_max = self._stream_bytes // 2
        self._limit_time = asyncio.get_running_loop().time() + LIMIT_S

    def _fail_oversized(self, error: TallyError) -> None:
        """Fail the stream's only frame, unless it was withdrawn. It did not reach the node whole."""
        if self._unanswered and (frame := self._unanswered.popitem()[1]).address == self.address:
            frame.sent = False
            self._failed(frame, error)

    def _requeue_unanswered(self) -> None:
        frames = [frame for frame in self._unanswered.values() if self._is_wanted(frame)]
        self._unanswered.clear()
        for frame in frames:
            frame.maybe_stored |= frame.correlation != self._writing
            frame.sent = False
        self._outgoing.extendleft(reversed(frames))

    async def _exchange(self, stream: OpenStream[messaging_pb2.ProduceReply]) -> bool:
        """Run the reader and the writer. Return whether the writer ended the stream, as idle, full or replaced."""
        tasks: list[asyncio.Task[None]] = []
        writer = asyncio.create_task(self._write(stream))
        reader = asyncio.create_task(self._read(stream, tasks))
        tasks += writer, reader
        try:
            await asyncio.wait({writer, reader}, return_when=asyncio.FIRST_COMPLETED)
            for task in (reader, writer):
                if task.done():
                    task.result()
            return not reader.done()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _write(self, stream: OpenStream[messaging_pb2.ProduceReply]) -> None:
        # No frame is kept in a local variable here: it would keep the ownerships of its callers alive for as long as
        # this task waits.
        while True:
            while self._outgoing and self._has_room():
                if request := self._take_request():
                    self._stream_requests += 1
                    self._stream_bytes += len(request)
                    await stream.write(request)
                    self._writing = 0
            if (self._outgoing or self._move.is_ready) and not self._unanswered:
                return
            self._wake.clear()
            try:
                async with asyncio.timeout(IDLE_S):
                    await self._wake.wait()
            except TimeoutError:
                if not self._unanswered and not self._outgoing:
                    return

    def _has_room(self) -> bool:
        """Return whether the stream can take the next frame. An unused stream takes any frame."""
        if self._move.pauses_frames:
            return False
        return not self._stream_bytes or self._stream_bytes + len(self._outgoing[0].data) <= self._stream_bytes_max

    def _take_request(self) -> bytes:
        """Return the next request to write, or b"" for a withdrawn frame.

        A frame of decisions is merged into the frame of messages that follows it, if the node supports that.
        """
        frame = self._outgoing.popleft()
        if not self._is_wanted(frame):
            return b""
        self._mark_sent(frame)
        if frame.kind != "decide" or not self._accepts_piggyback or not self._outgoing:
            return frame.data
        carrier = self._outgoing[0]
        size = len(frame.data) + len(carrier.data)
        fits = size <= PIGGYBACK_BYTES_MAX and self._stream_bytes + size <= self._stream_bytes_max
        if carrier.kind == "decide" or not fits or not self._is_wanted(carrier):
            return frame.data
        self._mark_sent(self._outgoing.popleft())
        decisions = frames_pb2.ProduceRequest.FromString(frame.data).decide
        piggyback = frames_pb2.ProduceRequest(piggyback=decisions, piggyback_correlation=frame.correlation)
        # Concatenating two encoded messages merges their fields.
        return carrier.data + piggyback.SerializeToString()

    def _is_wanted(self, frame: Frame) -> bool:
        return frame.address == self.address and bool(frame.data)

    def _mark_sent(self, frame: Frame) -> None:
        frame.sent, self._writing = True, frame.correlation
        frame.sent_time = asyncio.get_running_loop().time()
        self._unanswered[frame.correlation] = frame

    async def _read(self, stream: OpenStream[messaging_pb2.ProduceReply], tasks: list[asyncio.Task[None]]) -> None:
        """Take the replies. A task that must end with the stream is added to `tasks`."""
        while (reply := await stream.read()) is not None:
            if reply.accepts_piggyback and not self._accepts_piggyback:
                self._accepts_piggyback = True
                if reply.HasField("light"):
                    tasks.append(asyncio.create_task(self._move.prepare(reply.light)))
            if reply.HasField("piggyback"):
                self._on_reply(
                    messaging_pb2.ProduceReply(correlation=reply.piggyback_correlation, decide=reply.piggyback)
                )
            if reply.HasField("refusal"):
                await stream.check_replaced(reply.refusal.name)
            if reply.correlation:
                self._on_reply(reply)

    def _on_reply(self, reply: messaging_pb2.ProduceReply) -> None:
        is_awaited = self._unanswered.pop(reply.correlation, None) is not None
        if self._outgoing or self._move.pauses_frames:
            # A stream that is full or moves is replaced once its last frame is answered.
            self._wake.set()
        # A former leader's late rejection says nothing about the attempt that is in flight elsewhere.
        if is_awaited or not reply.HasField("refusal"):
            self._answered(reply)

    def _fail_unanswered(self, problem: TallyError) -> None:
        frames = [*self._unanswered.values(), *self._outgoing]
        self._unanswered.clear()
        self._outgoing.clear()
        for frame in frames:
            if frame.address == self.address:
                self._failed(frame, problem)

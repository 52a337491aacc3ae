"""The Telemetry stream: it answers a client's settings, and carries the transaction checks of a producer's topics."""

import asyncio

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.broker_logic.reserved_groups import reserved_group
from tallymq.proto.broker_logic.validation import check_items
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.simple.model import TransactionCheck
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.sessions import unless_stalled
from tallymq.service.fronts.grpc.calls import Writer, read_first, serialize
from tallymq.service.fronts.grpc.fields import decode
from tallymq.service.fronts.grpc.intake import END
from tallymq.service.fronts.rocketmq.calls import Call
from tallymq.service.fronts.rocketmq.messages import CHECK_MARK, encoded
from tallymq.service.fronts.rocketmq.settings import answer
from tallymq.service.fronts.rocketmq.status import OK

TOPICS_MAX = 256
"""Topics in one client's settings, and those whose checks it gets."""
COMMAND_BYTES_MAX = 256 << 10
IDENTITY_S = 1.0
"""How long a new stream waits for a node that can authorize its caller."""
REOPEN_S = 1.0
"""The pause before a check session that has failed is opened again."""
NODE_REPEATS_S = (0.25, 1.0, 4.0)
"""Pauses after which a Node.js client gets its first settings again. If they arrive while it still fetches routes, it
waits for more, without a timeout."""


class Telemetry:
    """The open streams of one listener. Those of all listeners share `sessions_max` check sessions."""

    def __init__(self, core: Core, sessions_max: int) -> None:
        self.core = core
        self.sessions = core.pools.get("rocketmq_check_sessions", sessions_max, "check sessions")
        self._streams: dict[tuple[str, str], _Stream] = {}

    async def serve(self, call: Call, writer: Writer) -> None:
        """Handle Telemetry. It also keeps the connection admitted between the client's other calls."""
        await self._require_identity(call)
        key = call.principal.name, call.client_id
        stream = self._streams[key] = _Stream(self, call, writer)
        try:
            with call.connection(self.core):
                await stream.run()
        finally:
            if self._streams.get(key) is stream:
                del self._streams[key]
                self.core.simple.renewals.disconnected(call.principal, call.client_id)

    async def _require_identity(self, call: Call) -> None:
        """Keep callers that may do nothing from using up the streams. A cluster that cannot tell now admits them."""
        try:
            with deadline(IDENTITY_S):
                await self.core.forwarding.route(call.principal)
        except Refused as error:
            if not error.row.retryable:
                raise

    def prepared(self, call: Call, topic: str) -> None:
        """Send a producer the checks of a topic that it uses, even if its settings do not list it."""
        if stream := self._streams.get((call.principal.name, call.client_id)):
            stream.send_checks_of(topic)


class _Stream:
    def __init__(self, owner: Telemetry, call: Call, writer: Writer) -> None:
        self._owner = owner
        self._core = owner.core
        self._call = call
        self._writer = writer
        self._outbox = asyncio.Queue[tuple[pb.TelemetryCommand, asyncio.Event]]()
        """Holds at most one command for each task, which waits for its event."""
        self._topics: set[str] = set()
        self._failed = asyncio.get_running_loop().create_future()
        self._tasks = Tasks(self._fail)
        self._is_open = True
        self._has_answered = False

    async def run(self) -> None:
        """Return when the client ends the stream. Raises Refused or Rejected when the server ends it."""
        reading, writing = self._tasks.start(self._read()), self._tasks.start(self._write())
        try:
            if await self._tasks.until_first(self._core.draining, reading, writing, self._failed):
                raise Refused(Error.SHUTTING_DOWN)
            if self._failed.done():
                raise self._failed.result()
        finally:
            self._is_open = False
            self._tasks.cancel()
            # The stream may end only after the write in progress.
            await asyncio.wait({writing})

    def send_checks_of(self, topic: str) -> None:
        """Open a check session for a topic, unless there is one or the limits are reached."""
        is_wanted = self._is_open and topic not in self._topics and len(self._topics) < TOPICS_MAX
        if is_wanted and self._owner.sessions.take(self._call.principal.name):
            self._topics.add(topic)
            self._tasks.start(self._check(topic)).add_done_callback(lambda _: self._closed(topic))

    def _closed(self, topic: str) -> None:
        self._topics.remove(topic)
        self._owner.sessions.give_back(self._call.principal.name)

    def _fail(self, error: BaseException) -> None:
        if not self._failed.done():
            self._failed.set_result(error)

    async def _read(self) -> None:
        context = self._call.context
        command = await read_first(context, pb.TelemetryCommand, COMMAND_BYTES_MAX)
        while True:
            if command.HasField("settings"):
                await self._settle(command.settings)
            if (raw := await context.read()) is END:
                return
            command = decode(pb.TelemetryCommand, raw, bytes_max=COMMAND_BYTES_MAX)

    async def _settle(self, given: pb.Settings) -> None:
        check_items(len(given.publishing.topics) + len(given.subscription.subscriptions), 0, TOPICS_MAX, "topics")
        # A producer uses this stream for nothing else, and its sends report an illegal name.
        topics = [self._call.names.topic(each) for each in given.publishing.topics if each.name[:1] != "%"]
        command = pb.TelemetryCommand(status=OK, settings=await answer(self._core, self._call, given))
        await self._send(command)
        for topic in topics:
            self.send_checks_of(topic)
        if given.user_agent.language == pb.NODE_JS and not self._has_answered:
            self._tasks.start(self._repeat(command))
        self._has_answered = True

    async def _repeat(self, command: pb.TelemetryCommand) -> None:
        for pause_s in NODE_REPEATS_S:
            await asyncio.sleep(pause_s)
            await self._send(command)

    async def _check(self, topic: str) -> None:
        """Pass on a topic's checks. Return if the client may not have them; its next settings try again."""
        while True:
            try:
                # The task may have inherited the deadline of a send.
                with deadline(None):
                    async with self._core.simple.reserved_checks(
                        self._call.principal, reserved_group(topic), self._call.client_id
                    ) as checks:
                        while True:
                            (check,) = await checks.take()
                            await self._send(_recovery(check))
            except Refused as error:
                if not error.row.retryable:
                    return
            await asyncio.sleep(REOPEN_S)

    async def _send(self, command: pb.TelemetryCommand) -> None:
        written = asyncio.Event()
        self._outbox.put_nowait((command, written))
        await written.wait()

    async def _write(self) -> None:
        while True:
            command, written = await self._outbox.get()
            await unless_stalled(self._writer.write(serialize(command)))
            written.set()


def _recovery(check: TransactionCheck) -> pb.TelemetryCommand:
    message = encoded(check.messages[0], check.prepare_time_ms)
    command = pb.RecoverOrphanedTransactionCommand(message=message, transaction_id=check.transaction_id + CHECK_MARK)
    return pb.TelemetryCommand(status=OK, recover_orphaned_transaction_command=command)

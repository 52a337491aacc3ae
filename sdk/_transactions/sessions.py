"""Keeps session streams open to the nodes. Checks arrive on them, so the client needs no listening port."""

import asyncio
import contextlib
from collections.abc import Callable

from tallymq._base.records import bits_of
from tallymq._base.tasks import end_tasks
from tallymq._produce.engine import Engine
from tallymq._transactions.checks import Checks
from tallymq._transport.attempts import copy_of
from tallymq._transport.channel import MESSAGING, OpenStream
from tallymq._transport.errors import BROKEN
from tallymq._transport.nodes import PerNode
from tallymq.exceptions import TallyError
from tallymq.proto import messaging_pb2

Stream = OpenStream[messaging_pb2.SessionReply]

SESSIONS_MAX = 3
"""The nodes pass checks on to each other, so any one session would do. Three outlast the loss of two nodes.
If a partition cuts off all three from a shard's leader, that leader asks another producer, or waits."""
ANSWERS_AT_ONCE = 4
CHECKS_MAX = 32
"""The most unanswered checks that one node may send. This is the backpressure on the broker's backlog."""
WAITING_MAX = 256
"""The most queued checks per session. Further ones are answered UNKNOWN at once, and the broker repeats them."""
LATE_S = 25.0
"""A check that was queued for this long is answered UNKNOWN, since the broker may repeat it after 30 s."""


class Sessions:
    """The check sessions of one client. Runs on the engine's loop."""

    def __init__(self, engine: Engine, checks: Checks) -> None:
        self._engine = engine
        self._checks = checks
        self._database_slots = asyncio.Semaphore(ANSWERS_AT_ONCE)
        # A separate limit, so that a hung database does not block check functions, nor the reverse.
        self._function_slots = asyncio.Semaphore(ANSWERS_AT_ONCE)
        self._opened: set[str] = set()
        self._changed = asyncio.Event()
        self._per_node = PerNode(
            engine.cluster.leaders, self._serve, "Session", on_rejected=self._rejected, served_max=SESSIONS_MAX
        )
        self._rejection: TallyError | None = None
        engine.on_new_instance = self._per_node.restart

    def start(self) -> None:
        """Open the sessions."""
        self._per_node.start()

    async def close(self) -> None:
        """Close the sessions."""
        await self._per_node.close()

    @property
    def is_open(self) -> bool:
        """Whether some node has a session with this client."""
        return bool(self._opened)

    async def wait_until_open(self) -> None:
        """Wait until at least one node has accepted a session. Raises TallyError if the credential is rejected."""
        self._rejection = None
        while not self._opened:
            if self._rejection is not None:
                raise copy_of(self._rejection)
            self._changed.clear()
            await self._changed.wait()

    def _rejected(self, error: TallyError) -> None:
        self._rejection = error
        self._changed.set()

    async def _serve(self, address: str, opened: Callable[[], None]) -> None:
        waiting: set[asyncio.Task[None]] = set()
        async with self._engine.cluster.channels.of(address).stream(
            MESSAGING + "Session", messaging_pb2.SessionReply
        ) as stream:
            try:
                hello = self._hello()
                await stream.write(messaging_pb2.SessionRequest(hello=hello))
                while (reply := await stream.read()) is not None:
                    if reply.HasField("welcome"):
                        self._engine.cluster.channels.pin_cluster(reply.welcome.cluster)
                        opened()
                        self._opened.add(address)
                        self._changed.set()
                    elif reply.HasField("check"):
                        if self._checks.wants_records and not hello.wants_records:
                            # A check function was registered after this session began. It needs the messages, so open a
                            # new session.
                            return
                        await self._take(stream, reply.check, waiting)
            finally:
                self._opened.discard(address)
                await end_tasks(waiting)

    def _hello(self) -> messaging_pb2.SessionHello:
        return messaging_pb2.SessionHello(
            producer_group=self._engine.settings.group,
            instance=self._engine.instance,
            wants_records=self._checks.wants_records,
            client=self._engine.settings.client,
            checks_max=CHECKS_MAX,
        )

    async def _take(self, stream: Stream, check: messaging_pb2.Check, waiting: set[asyncio.Task[None]]) -> None:
        if len(waiting) >= WAITING_MAX:
            await self._send_answer(stream, check.check, 0, 0)
            return
        task = asyncio.create_task(self._answer(stream, check))
        waiting.add(task)
        task.add_done_callback(waiting.discard)

    async def _answer(self, stream: Stream, check: messaging_pb2.Check) -> None:
        asked = self._engine.loop.time()
        async with self._function_slots if self._checks.is_for_function(check) else self._database_slots:
            # A check that has waited this long will be repeated, and may already be queued again. Skip it in favour of
            # newer checks.
            is_late = self._engine.loop.time() - asked > LATE_S
            commit, roll_back = (0, 0) if is_late else await self._checks.answer(check)
        # The reader notices a broken stream, and the broker repeats the check.
        with contextlib.suppress(*BROKEN):
            await self._send_answer(stream, check.check, commit, roll_back)
            self._checks.confirm(check, commit)

    @staticmethod
    async def _send_answer(stream: Stream, check: int, commit: int, roll_back: int) -> None:
        answer = messaging_pb2.CheckAnswer(check=check, commit_bits=bits_of(commit), roll_back_bits=bits_of(roll_back))
        await stream.write(messaging_pb2.SessionRequest(answer=answer))

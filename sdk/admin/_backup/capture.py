"""Has the leaders of all shards capture their states at one instant."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from tallymq._base.tasks import run_all
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.admin._nodes import Nodes
from tallymq.exceptions import TallyError, refusal_error
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.refusals import Error

PAGE_TIMEOUT_S_MIN = 60.0
"""A busy node reads slowly on purpose."""
END_TIMEOUT_S = 2.0
RETRY_PAUSES_S = (0.2, 1.0, 4.0)
"""Time for a broken connection to come back, or for a damaged body to be repaired."""


class NodeSession:
    """A backup's calls to one node. They raise TallyError."""

    def __init__(self, nodes: Nodes, node: Answer) -> None:
        self._nodes = nodes
        self._node = node
        self._session = secrets.randbits(63) + 1
        self._is_ended = False
        self.captured = pb.BeginBackupReply()

    async def connect(self, timeout_s: float) -> None:
        """Make a call without effect, so that neither connecting nor a denial happens while other nodes are paused."""
        await self._nodes.ask(self._node, pb.EndBackupRequest(session=self._session), pb.EndBackupReply, timeout_s)

    async def begin(self, pause_ms: int) -> None:
        """Pause and capture the shards that the node leads."""
        request = pb.BeginBackupRequest(session=self._session, pause_ms=pause_ms)
        self.captured = await self._nodes.ask(self._node, request, pb.BeginBackupReply, self._nodes.timeout_s)

    async def confirm(self) -> None:
        """Resume them, and check that they have not changed."""
        request = pb.ConfirmBackupRequest(session=self._session)
        await self._nodes.ask(self._node, request, pb.ConfirmBackupReply, self._nodes.timeout_s)

    async def page(
        self, shard: int, part: pb.BackupPart, after: int = 0, until: int = 0, after_key: bytes = b""
    ) -> pb.GetBackupPageReply:
        """Return a page of a captured shard."""
        request = pb.GetBackupPageRequest(
            session=self._session, shard=shard, part=part, after_key=after_key, after_index=after, until_index=until
        )
        page = reply = await self._read(request)
        while reply.truncated:
            request.skip_bytes += len(reply.data)
            reply = await self._read(request)
            page.data += reply.data
        return page

    async def _read(self, request: pb.GetBackupPageRequest) -> pb.GetBackupPageReply:
        pauses_s, timeout_s = list(RETRY_PAUSES_S), max(self._nodes.timeout_s, PAGE_TIMEOUT_S_MIN)
        while True:
            try:
                return await self._nodes.ask(self._node, request, pb.GetBackupPageReply, timeout_s)
            except TallyError as error:
                may_pass = error.retryable or error.name == Error.BODY_DAMAGED
                if not pauses_s or not may_pass or error.name == Error.BACKUP_INTERRUPTED:
                    raise
            await asyncio.sleep(pauses_s.pop(0))

    async def end(self) -> None:
        """Release the capture. Idempotent. A node that cannot be reached releases it by itself."""
        if not self._is_ended:
            with suppress(TallyError):
                await self.connect(END_TIMEOUT_S)
            self._is_ended = True


@asynccontextmanager
async def capture(nodes: Nodes, cluster: Survey, pause_ms: int) -> AsyncIterator[list[NodeSession]]:
    """Yield sessions that together hold each shard once. Raises TallyError."""
    # Checked before the pause as well, so that a cluster in trouble is not paused in vain.
    _check_complete([number for number in cluster.shard_numbers if cluster.leader(number)], cluster.shard_count)
    sessions = [NodeSession(nodes, node) for node in cluster.responding]
    try:
        await run_all(session.connect(nodes.timeout_s) for session in sessions)
        await run_all(session.begin(pause_ms) for session in sessions)
        await run_all(session.confirm() for session in sessions)
        numbers = [each.shard for session in sessions for each in session.captured.shards]
        _check_complete(numbers, max(session.captured.shard_count for session in sessions))
        yield sessions
    finally:
        await run_all(session.end() for session in sessions)


def _check_complete(numbers: list[int], shard_count: int) -> None:
    if missing := set(range(max(shard_count, 1))).difference(numbers):
        raise refusal_error(Error.BACKUP_INTERRUPTED, f"Shard {min(missing)} has no leader that answers.")

"""Has the leaders of all shards capture their states at one instant."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

from tallymq._cluster.survey import Answer, Survey
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, refused_here
from tallymq.proto import admin_pb2 as admin
from tallymq.proto.refusals import Error

PAGE_TIMEOUT_MS_MIN = 60_000
"""A busy node reads slowly on purpose."""
END_TIMEOUT_MS = 2_000
RETRY_PAUSES_S = (0.2, 1.0, 4.0)
"""Time for a broken connection to come back, or for a damaged body to be repaired."""


class NodeSession:
    """A backup's calls to one node, from one thread at a time. They raise Failure."""

    def __init__(self, run: Run, node: Answer) -> None:
        self._connection = run.connection_at(node.address, run.timeout_ms, node.node)
        self._session = secrets.randbits(63) + 1
        self._is_ended = False
        self.captured = admin.BeginBackupReply()

    def connect(self) -> None:
        """Make a call without effect, so that neither connecting nor a denial happens while other nodes are paused."""
        self._connection.read(lambda stubs: stubs.admin.EndBackup, admin.EndBackupRequest(session=self._session))

    def begin(self, pause_ms: int) -> None:
        """Pause and capture the shards that the node leads."""
        request = admin.BeginBackupRequest(session=self._session, pause_ms=pause_ms)
        self.captured = self._connection.read(lambda stubs: stubs.admin.BeginBackup, request)

    def confirm(self) -> None:
        """Resume them, and check that they have not changed."""
        request = admin.ConfirmBackupRequest(session=self._session)
        self._connection.read(lambda stubs: stubs.admin.ConfirmBackup, request)
        self._connection.timeout_ms = max(self._connection.timeout_ms, PAGE_TIMEOUT_MS_MIN)

    def page(
        self, shard: int, part: admin.BackupPart, after: int = 0, until: int = 0, after_key: bytes = b""
    ) -> admin.GetBackupPageReply:
        """Return a page of a captured shard."""
        request = admin.GetBackupPageRequest(
            session=self._session, shard=shard, part=part, after_key=after_key, after_index=after, until_index=until
        )
        page = reply = self._read(request)
        while reply.truncated:
            request.skip_bytes += len(reply.data)
            reply = self._read(request)
            page.data += reply.data
        return page

    def _read(self, request: admin.GetBackupPageRequest) -> admin.GetBackupPageReply:
        pauses_s = list(RETRY_PAUSES_S)
        while True:
            try:
                return self._connection.read(lambda stubs: stubs.admin.GetBackupPage, request)
            except Failure as failure:
                may_pass = failure.exit is Exit.UNAVAILABLE or failure.name == Error.BODY_DAMAGED
                if not pauses_s or not may_pass or failure.name == Error.BACKUP_INTERRUPTED:
                    raise
            time.sleep(pauses_s.pop(0))

    def end(self) -> None:
        """Release the capture. Idempotent. A node that cannot be reached releases it by itself."""
        if not self._is_ended:
            self._is_ended, self._connection.timeout_ms = True, END_TIMEOUT_MS
            with suppress(Failure):
                self.connect()
            self._connection.close()


@contextmanager
def capture(run: Run, cluster: Survey, pause_ms: int) -> Iterator[list[NodeSession]]:
    """Yield sessions that together hold each shard once. Raises Failure."""
    # Checked before the pause as well, so that a cluster in trouble is not paused in vain.
    _check_complete([number for number in cluster.shard_numbers if cluster.leader(number)], cluster.shard_count)
    with ExitStack() as stack:
        sessions = [NodeSession(run, node) for node in cluster.responding]
        for session in sessions:
            stack.callback(session.end)
        with ThreadPoolExecutor(len(sessions)) as pool:
            list(pool.map(NodeSession.connect, sessions))
            list(pool.map(lambda session: session.begin(pause_ms), sessions))
            list(pool.map(NodeSession.confirm, sessions))
        numbers = [each.shard for session in sessions for each in session.captured.shards]
        _check_complete(numbers, max(session.captured.shard_count for session in sessions))
        yield sessions


def _check_complete(numbers: list[int], shard_count: int) -> None:
    if missing := set(range(max(shard_count, 1))).difference(numbers):
        raise refused_here(Error.BACKUP_INTERRUPTED, f"Shard {min(missing)} has no leader that answers.", writes=False)

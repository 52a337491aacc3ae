"""Follows an operation to its end. The cluster carries it out; this program only polls.

Each poll asks all known nodes, so it continues when one of them dies.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from tallymq._cluster.progress import UNENDED, Speed, line_of, picture_of
from tallymq._cluster.survey import Survey
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.survey import survey
from tallymq.proto import admin_pb2 as admin

ROUND_S = 1.0
"""Polling interval."""
PATIENCE_S = 60.0
"""Stop following when no node has answered for this long. The operation continues."""


class Follower:
    """Polls one operation until it ends. `pause(seconds)` waits between polls."""

    def __init__(self, run: Run, pause: Callable[[float], object] | None = None) -> None:
        self._run = run
        self._pause = pause or threading.Event().wait
        self._servers = run.servers
        self._speed = Speed(time.monotonic())
        self._silent_since_s: float | None = None

    def learn(self, cluster_view: Survey) -> None:
        """Remember all nodes' addresses: any of them may be the last that answers."""
        if any(answer.forwarded_because for answer in cluster_view.answers):
            # They are not reachable from here, and every poll would wait for them.
            return
        known = [status.client_address for status in cluster_view.addresses.values() if status.client_address]
        self._servers = tuple(dict.fromkeys((*self._servers, *sorted(known))))

    def wait(self, number: int) -> admin.Operation:
        """Return the operation once it has ended. Raises Failure if it is unknown or no node answers."""
        while True:
            operation = self._poll(number)
            if operation is not None and operation.stage not in UNENDED:
                return operation
            self._pause(ROUND_S)

    def _poll(self, number: int) -> admin.Operation | None:
        request = admin.GetOperationRequest(operation=number)
        connection = self._run.connection_to(self._servers, self._run.timeout_ms)
        try:
            operation = connection.read(lambda stubs: stubs.admin.GetOperation, request).operation
            cluster_view = survey(self._run, self._servers)
        except Failure as failure:
            if failure.exit is not Exit.UNAVAILABLE:
                raise
            self._note_silence(failure, number)
            return None
        finally:
            connection.close()
        self._silent_since_s = None
        self.learn(cluster_view)
        if operation.stage in UNENDED:
            picture = picture_of(operation, cluster_view)
            self._say(line_of(operation, picture, self._speed.left_s(picture.share, time.monotonic())))
        return operation

    def _note_silence(self, failure: Failure, number: int) -> None:
        now_s = time.monotonic()
        if self._silent_since_s is None:
            self._silent_since_s = now_s
        if now_s - self._silent_since_s >= PATIENCE_S:
            failure.hint = come_back(number)
            raise failure
        self._say("No node reports its progress; retrying.")

    def _say(self, line: str) -> None:
        if line != self._speed.last_line:
            self._run.printer.say(line)
            self._speed.last_line = line


def come_back(number: int) -> str:
    """Return the hint on how to resume following an operation."""
    return f"Operation {number} continues in the background; `tallymq operation wait {number}` follows it again."


def follow(run: Run, number: int, cluster_view: Survey | None = None) -> admin.Operation:
    """Follow an operation to its end. Ctrl-C leaves it running and says how to come back."""
    follower = Follower(run)
    if cluster_view is not None:
        follower.learn(cluster_view)
    try:
        return follower.wait(number)
    except KeyboardInterrupt:
        run.printer.say(come_back(number))
        raise


def ended_well(operation: admin.Operation) -> None:
    """Raise Failure unless the operation completed."""
    if operation.stage == admin.OPERATION_STAGE_DONE:
        return
    reported = operation.text or "no reason was given"
    raise Failure(
        Exit.FAILURE,
        f"Operation {operation.operation} did not complete: {reported}.",
        hint="Look at it with `tallymq operation show`, and at the nodes with `tallymq cluster health`.",
        definite=None,
    )

"""A supervised node: `python -m tallymq.service.supervised`, with the arguments of `tallymqd`.

The node's standard input is a pipe from the supervisor. The node exits when the pipe closes, so it never outlives the
supervisor. At shutdown it drains, reports that on standard output, and waits for one byte on the pipe, which means that
all nodes have drained. Exiting earlier could leave the others without a quorum for their requests in flight.
"""

import asyncio
import os
import sys
import threading

from tallymq.service.__main__ import main
from tallymq.service.server.program import DRAINED, FAILURE, say

STANDARD_INPUT = 0


class SupervisorPipe:
    """The node's end of the pipe from its supervisor."""

    def __init__(self) -> None:
        self._released = threading.Event()
        # In a thread, so that the node also exits while its event loop is blocked or not yet running.
        threading.Thread(target=self._watch, name="supervisor", daemon=True).start()

    async def wait_for_others(self) -> None:
        """Return once all nodes of the supervisor have drained."""
        say(DRAINED)
        await asyncio.to_thread(self._released.wait)

    def _watch(self) -> None:
        while os.read(STANDARD_INPUT, 1):
            self._released.set()
        # As safe as a power cut: everything acknowledged is on disk.
        os._exit(FAILURE)


if __name__ == "__main__":
    sys.exit(main(supervisor=SupervisorPipe()))

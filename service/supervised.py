"""A node that a supervisor looks after: `python -m tallymq.service.supervised`, with the arguments of `tallymqd`.

The supervisor holds the other end of its standard input. It ends when that does, whatever became of the supervisor, so
that no node is left behind. One byte comes there, in the end: all nodes have drained. A node that is told to end waits
for it, and says on its standard output that it does: were it gone before, the others could not finish what is under way
with them, for want of a majority.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading

from tallymq.service.__main__ import main
from tallymq.service.server.program import DRAINED, FAILURE, say

STANDARD_INPUT = 0


class Leash:
    """This end of what ties a node to its supervisor."""

    def __init__(self) -> None:
        self._released = threading.Event()
        # In a thread, for the node must end also while its loop is held up, or not there yet.
        threading.Thread(target=self._watch, name="leash", daemon=True).start()

    async def wait_for_others(self) -> None:
        """Return once all nodes of the supervisor have drained."""
        say(DRAINED)
        await asyncio.to_thread(self._released.wait)

    def _watch(self) -> None:
        while os.read(STANDARD_INPUT, 1):
            self._released.set()
        # What is acknowledged is on the disk, as after a power cut.
        os._exit(FAILURE)


if __name__ == "__main__":
    sys.exit(main(leash=Leash()))

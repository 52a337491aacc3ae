"""Rolls half messages back for a client that has been closed.

A test's fixtures often close the application first, and then roll its transaction back and drop its database. No check
could decide those half messages afterwards.
"""

import asyncio
import logging
import threading
from collections.abc import Sequence

from tallymq._base.settings import Settings
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.engine import Engine
from tallymq._transport.access import ClusterAccess
from tallymq.exceptions import TallyError

log = logging.getLogger("tallymq")

TIMEOUT_S_MAX = 2.0
"""How long the program's rollback waits for a cluster that may have been stopped too."""


def roll_back_after_close(settings: Settings, handles: Sequence[HalfHandle]) -> None:
    """Send the rollbacks on a connection of their own, and wait for the result. A failure is logged."""
    # The caller's thread may be running an event loop.
    sender = threading.Thread(target=asyncio.run, args=(_send(settings, handles),), name="tallymq-rollback")
    sender.start()
    sender.join()


async def _send(settings: Settings, handles: Sequence[HalfHandle]) -> None:
    cluster = ClusterAccess(settings)
    engine = Engine(cluster)
    try:
        for handle in handles:
            await engine.decide(handle, False, min(settings.timeout_s, TIMEOUT_S_MAX))
    except TallyError as error:
        log.warning("The rollback of transaction %s could not be sent, and is left to the check: %s", handle.id, error)
    finally:
        await engine.close()
        await cluster.close()

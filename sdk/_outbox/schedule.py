"""When the outbox shipper runs its next round: the kinds of pause, and their lengths.

In outbox mode the shipper lingers: after a shipment it keeps the lease and polls quickly for a moment. A shipment then
costs one database commit and one publish, and the rows of other processes go out as promptly as the rows of its own
process.

A commit wakes only the shipper of its own process. NOTIFY would wake the others too, but PostgreSQL serializes the
commits that use NOTIFY. So the shipper lingers for 250 ms instead, and polls every 10 to 40 ms.
"""

import asyncio
import contextlib
import enum

from tallymq._outbox.pacing import Pacing
from tallymq.types import jitter

PAUSE_S = 1.0
"""The poll interval while rows wait that cannot be shipped yet."""
IDLE_S_MAX = 30.0
"""The longest poll interval of an idle fallback. Every such client polls forever, each time on a new connection."""
LINGER_S = 0.25
"""How long the shipper keeps its lease after a shipment, in outbox mode."""
LINGER_POLL_S, LINGER_POLL_S_MAX = 0.01, 0.04
"""The poll interval while the shipper lingers. It grows slowly for as long as no poll finds another process's rows."""


class Pause(enum.Enum):
    """The state of a shipper between two rounds. It is in the first one that applies.

    A wake-up ends only the last two. The others keep it for the next round, so none is lost.
    """

    BACKING_OFF = enum.auto()
    """A topic is unavailable, or the broker has failed a round of outbox mode. It lasts about PAUSE_S.

    Every commit may add rows that cannot be shipped, so wake-ups are ignored. Rows of other topics wait too.
    """
    STANDING_BY = enum.auto()
    """In outbox mode, another shipper has the lease. That one lingers, so it will find new rows. It lasts LINGER_S."""
    GATHERING = enum.auto()
    """A shipment of outbox mode has left no backlog, at a high load. Rows accumulate for as long as `pacing` says."""
    LINGERING = enum.auto()
    """The shipper has a tenure. It polls quickly, for the rows of other processes."""
    IDLE = enum.auto()
    """The shipper has no tenure. It polls about every PAUSE_S, and a fallback less often while its outbox is empty."""


class Schedule:
    """Keeps the lengths of one shipper's pauses, and waits them out. Runs on the engine's loop."""

    def __init__(self) -> None:
        self.wake_up = asyncio.Event()
        """Set if there may be work that no round has looked for. Only the start of a round clears it."""
        self._pacing = Pacing()
        self.gather_s = 0.0
        """The length of GATHERING. It is 0 unless the latest round has set it."""
        self.linger_until = 0.0
        """The loop time until which a tenure goes on without work."""
        self._poll_s = LINGER_POLL_S
        """The length of LINGERING."""
        self._idle_s = 0.0
        """The length of IDLE, with 0 for PAUSE_S. It doubles while there is nothing to do."""

    def begin_round(self) -> bool:
        """Return whether the round that begins follows a wake-up."""
        is_woken = self.wake_up.is_set()
        self.wake_up.clear()
        self.gather_s = 0.0
        return is_woken

    def note_poll(self, *, has_rows: bool) -> None:
        """Adapt LINGERING to the result of a tenure's round that no wake-up has caused."""
        self._poll_s = LINGER_POLL_S if has_rows else min(LINGER_POLL_S_MAX, 1.1 * self._poll_s)

    def note_acquisition(self, *, is_idle: bool) -> None:
        """Adapt IDLE to the result of an acquisition."""
        self._idle_s = min(IDLE_S_MAX, max(PAUSE_S, 2 * self._idle_s)) if is_idle else 0.0

    def note_shipment(self, now_s: float, rows: int, cpu_s: float) -> None:
        """Set the length of GATHERING after a shipment that has left no backlog. See `Pacing.pause_s`."""
        self.gather_s = self._pacing.pause_s(now_s, rows, cpu_s)

    async def wait(self, pause: Pause) -> None:
        """Wait until the next round is due."""
        if pause is Pause.BACKING_OFF:
            await asyncio.sleep(jitter(PAUSE_S))
        elif pause is Pause.STANDING_BY:
            await asyncio.sleep(LINGER_S)
        elif pause is Pause.GATHERING:
            await asyncio.sleep(self.gather_s)
        else:
            timeout_s = self._poll_s if pause is Pause.LINGERING else jitter(self._idle_s or PAUSE_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self.wake_up.wait()
                    self._idle_s = 0.0

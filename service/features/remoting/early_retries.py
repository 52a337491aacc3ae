"""Lets a push consumer's retries overtake its backlog. See docs/decisions/remoting.md.

A due retry is stored at the end of its queue. The leader adds it to an earlier pull, and passes over it when the reads
arrive there. The client sees it under an offset that it has finished, so its progress stands still until the retry is
finished too. All this is in memory: whenever something is in doubt or forgotten, the stored retry is delivered.

Losing this state costs duplicates, while replicating it would cost a second cursor.
"""

from dataclasses import dataclass

from tallymq.service.core.bounded import Bounded
from tallymq.service.features.remoting.model import Place, Pull
from tallymq.txn.model.outcomes import LeasedSpan

QUEUES_MAX = 65_536
AT_ONCE = 512
"""Clients stop pulling when their unfinished offsets span 2,000."""


@dataclass
class Reading:
    """An unbroken series of pulls, each from where the last one ended. So its client has received every reply."""

    reader: tuple[int, int]
    """The connection, and the leader's term."""
    finished: range
    """The offsets within which the group has finished every retry."""
    handed: range
    """The same with those that this client is working on."""
    handed_at: int
    """Once the client's progress is beyond this offset, it has finished all retries that it was given."""
    next_offset: int = -1

    def is_due(self, span: LeasedSpan) -> bool:
        """Return whether messages must be delivered in their place in the queue."""
        return not span.attempt or span.first_offset not in self.handed

    def room(self, wanted: Pull) -> int:
        """Return how many retries a pull can take. Each needs a finished offset that stands for no other."""
        unfinished = wanted.unfinished or 0
        return min(unfinished, AT_ONCE) if unfinished > self.handed_at else 0

    def hand(self, scanned: range, wanted: Pull, count: int) -> None:
        """Note that a pull returns the `count` retries within these offsets."""
        self.handed = range(self.handed.start, scanned.stop) if scanned.start == self.handed.stop else scanned
        if count:
            self.handed_at = wanted.offset


class EarlyRetries:
    """The readings of the queues that this node leads."""

    def __init__(self) -> None:
        self._readings = Bounded[Place, Reading](QUEUES_MAX)

    def begin(self, place: Place, wanted: Pull, term: int) -> Reading:
        """Return the reading that a pull belongs to. It goes on only if the caller sets `next_offset`."""
        reading, reader = self._readings.get(place), (wanted.connection, term)
        if reading is None or (reading.reader, reading.next_offset) != (reader, wanted.offset):
            finished = reading.finished if reading else range(0)
            reading = Reading(reader, finished, finished, wanted.offset)
        elif reading.room(wanted):
            reading.finished = reading.handed
        reading.next_offset = -1
        self._readings.put(place, reading)
        return reading

    def interrupt(self, place: Place) -> None:
        """End a reading, because a client takes the queue anew, and may have dropped what it had."""
        if (reading := self._readings.get(place)) is not None:
            reading.reader = (0, 0)

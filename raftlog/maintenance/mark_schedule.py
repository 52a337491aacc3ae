"""Decides when the mark phase runs, and for which segments.

A scan reads the whole state, so it is spread over several compaction passes, which go on freeing dead entries. Scans
cycle through the segments. Those with the largest entries go first, because they have the most to gain.
"""

from collections.abc import Generator, Iterator, Mapping
from itertools import islice

from tallymq.raftlog.maintenance.marking import Marker, Marks
from tallymq.raftlog.maintenance.segment_choice import Usage

ENTRIES_MAX = 65_536
"""Most entries that one scan marks, about 40 MB, unless a single segment has more."""
SLICES_MIN = 200
"""A pass spends as many slices on marking as on reading the locations, but at least this many."""
REST_FACTOR = 10
"""After a scan that frees nothing, this many passes go without marking for each extra pass that the scan took."""


class MarkSchedule:
    """The scan in progress, or the result of the last one."""

    def __init__(self) -> None:
        self.marks = Marks()
        self._scan: Generator[bool] | None = None
        self._unvisited: set[int] = set()
        self._rest_passes = 0

    def reset(self) -> None:
        """Drop the result and the scan in progress, so that the next marks are of the current state."""
        if self._scan is not None:
            self._scan.close()
        self._scan = None
        self.marks = Marks()
        self._unvisited.clear()

    def has_work(self, *, is_urgent: bool) -> bool:
        """Return whether the next pass should follow at once. A scan in progress holds a snapshot of the store."""
        return self._scan is not None or (is_urgent and bool(self._unvisited))

    def advance(
        self, candidates: Mapping[int, Usage], marker: Marker, slices: int, *, is_urgent: bool
    ) -> Iterator[bool]:
        """Do one pass's share of the marking, unless the last result is still in use."""
        if self.marks.live_bytes:
            return
        if self._scan is not None:
            self._rest_passes += REST_FACTOR
        elif self._rest_passes and not is_urgent:
            self._rest_passes -= 1
            return
        else:
            self._rest_passes = 0
            self._scan = self._mark(candidates, marker)
        yield from islice(self._scan, max(slices, SLICES_MIN))

    def note_chosen(self, segments: list[int]) -> None:
        """Keep the result for the next pass only if this pass has compacted some of its segments, but not all."""
        used = [self.marks.live_bytes.pop(number) for number in segments if number in self.marks.live_bytes]
        if used:
            self._rest_passes = 0
        if not used or not self.marks.live_bytes:
            self.marks = Marks()

    def _mark(self, candidates: Mapping[int, Usage], marker: Marker) -> Generator[bool]:
        self._unvisited = self._unvisited & candidates.keys() or set(candidates)
        segments: dict[int, Usage] = {}
        entries = 0
        for number in sorted(self._unvisited, key=lambda number: (-candidates[number].entry_bytes, number)):
            entries += candidates[number].entries
            if segments and entries > ENTRIES_MAX:
                break
            segments[number] = candidates[number]
        if segments:
            self.marks = yield from marker.run(segments)
            self._unvisited -= self.marks.live_bytes.keys()
        self._scan = None

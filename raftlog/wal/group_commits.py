"""An index of where group commits start, from which a checkpoint takes its recovery start point."""

from array import array

import msgspec

from tallymq.raftlog.wal.payloads import Position


class GroupCommitStart(msgspec.Struct, frozen=True):
    """The position of a group commit's first record, and the crc of the preceding record."""

    position: Position
    previous: int


class GroupCommitIndex:
    """The starts of consecutive group commits, from the oldest that a checkpoint may need. Uses 20 bytes each."""

    def __init__(self, first: int) -> None:
        self._first = first
        self._segments = array("Q")
        self._offsets = array("Q")
        self._previous = array("I")

    @property
    def next(self) -> int:
        """Number of the next group commit to be added."""
        return self._first + len(self._segments)

    def add(self, start: GroupCommitStart) -> None:
        """Add the next group commit."""
        self._segments.append(start.position.segment)
        self._offsets.append(start.position.offset)
        self._previous.append(start.previous)

    def start(self, group_commit: int) -> GroupCommitStart:
        """Return where a group commit starts. Raises IndexError if it was dropped or is not written yet."""
        at = group_commit - self._first
        if not 0 <= at < len(self._segments):
            raise IndexError(f"group commit {group_commit} is not in the index")
        return GroupCommitStart(Position(self._segments[at], self._offsets[at]), self._previous[at])

    def forget_before(self, group_commit: int) -> None:
        """Drop all earlier group commits."""
        count = min(max(group_commit - self._first, 0), len(self._segments))
        del self._segments[:count]
        del self._offsets[:count]
        del self._previous[:count]
        self._first += count

"""Chooses the segments that are worth compacting.

`share` is the largest live fraction at which copying is worthwhile, and `budget` the most bytes that may be copied.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from tallymq.raftlog.maintenance.entry_locations import IndexSpan

BUDGET_SHARE = 4
"""Only a single segment may take more than the budget divided by this. Copies would otherwise make a nearly full disk
reject writes, or a full one reject more commands."""


@dataclass(slots=True)
class Usage:
    """What a segment holds. `copied_bytes` were written there by compaction. Sizes include the records' headers."""

    size_bytes: int
    copied_bytes: int = 0
    live_bytes: int = 0
    entries: int = 0
    spans: dict[int, list[IndexSpan]] = field(default_factory=dict)
    """By shard, the indexes among which the live entries are. An old segment never gains an entry."""

    def add_span(self, shard: int, span: IndexSpan) -> None:
        """Record that a page has live entries of the segment. Pages must come in order."""
        spans = self.spans.setdefault(shard, [])
        if spans and spans[-1].until == span.after:
            span = IndexSpan(spans.pop().after, span.until)
        spans.append(span)

    @property
    def entry_bytes(self) -> float:
        """The mean size of the live entries."""
        return self.live_bytes / max(self.entries, 1)

    def is_worthwhile(self, share: float) -> bool:
        """Return whether the segment is worth compacting.

        Large copies can leave up to half of a segment unused, and copying them again would leave as much.
        """
        if not self.size_bytes:
            # The disk has lost the file. The attempt to copy its bodies requests their repair.
            return True
        is_compacted = self.live_bytes >= self.copied_bytes > self.size_bytes // 3
        return self.live_bytes <= share * self.size_bytes and not is_compacted


def spans_of(segments: Iterable[Usage], shard: int) -> list[IndexSpan]:
    """Return the indexes of a shard among which all live entries of these segments are."""
    return [span for usage in segments for span in usage.spans.get(shard, ())]


def emptiest(segments: Mapping[int, Usage], budget: int) -> list[int]:
    """Return as many segments as the budget allows, from the lowest live fraction up."""
    chosen: list[int] = []
    copied_bytes = 0
    for number, usage in sorted(segments.items(), key=lambda item: item[1].live_bytes / max(item[1].size_bytes, 1)):
        if copied_bytes + usage.live_bytes <= (budget // BUDGET_SHARE if chosen else budget):
            copied_bytes += usage.live_bytes
            chosen.append(number)
    return chosen


def oldest(segments: Mapping[int, Usage], share: float, budget: int) -> list[int]:
    """Return the longest prefix of the log that is worth compacting as a whole, for a log that may have no gaps."""
    last = size_bytes = live_bytes = 0
    for number, usage in segments.items():
        size_bytes += usage.size_bytes
        live_bytes += usage.live_bytes
        if live_bytes <= min(share * size_bytes, budget):
            last = number
    return [number for number in segments if number <= last]

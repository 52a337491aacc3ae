"""Times of operations in an HDR histogram: bounded memory, three significant digits, safe from coordinated omission."""

from collections.abc import Iterable, Sequence

from hdrh.histogram import HdrHistogram

LONGEST_US = 3_600_000_000
"""Longer latencies count as one hour."""
SIGNIFICANT_DIGITS = 3


class Latencies:
    """A latency histogram. It takes seconds and stores microseconds."""

    def __init__(self, pairs: Iterable[Sequence[int]] = ()) -> None:
        self._histogram = HdrHistogram(1, LONGEST_US, SIGNIFICANT_DIGITS)
        for time_us, count in pairs:
            self._note_us(time_us, count)

    def note(self, seconds: float, count: int = 1) -> None:
        """Record a latency one or more times."""
        self._note_us(round(seconds * 1e6), count)

    def _note_us(self, time_us: int, count: int) -> None:
        self._histogram.record_value(min(max(1, time_us), LONGEST_US), count)

    @property
    def count(self) -> int:
        """The number of operations."""
        return int(self._histogram.get_total_count())

    def pairs(self) -> list[list[int]]:
        """Return [microseconds, count] pairs in ascending order, for another process."""
        steps = self._histogram.get_recorded_iterator()
        return [[step.value_iterated_to, step.count_added_in_this_iter_step] for step in steps]

    def add(self, other: Latencies) -> None:
        """Add another histogram's counts."""
        self._histogram.add(other._histogram)

    def percentile_ms(self, percent: float) -> float:
        """Return a percentile in milliseconds, or 0 if the histogram is empty."""
        if not self.count:
            return 0.0
        time_us: int = self._histogram.get_value_at_percentile(percent)
        return round(time_us / 1e3, 3)

    @property
    def max_ms(self) -> float:
        """The highest latency."""
        return self.percentile_ms(100.0)

    def corrected(self) -> Latencies:
        """Return the latencies of a closed loop, corrected for coordinated omission.

        A waiting caller sends nothing, so a pause of the broker shows in only one of its operations. This adds the
        operations that it would have sent, one per median latency, each as late as it would have been.
        """
        # The second bounds the work where one operation took a million times as long as the others.
        usual_us = max(1, round(self.percentile_ms(50.0) * 1e3), round(self.max_ms))
        whole = Latencies()
        for time_us, count in self.pairs():
            # The library's own correction adds a last sample that is below the median.
            for late_us in range(time_us, usual_us - 1, -usual_us) if time_us > usual_us else (time_us,):
                whole._note_us(late_us, count)
        return whole

    def encoded(self) -> str:
        """Return the histogram in the form in which HDR histograms are exchanged (V2, compressed, base64)."""
        text = self._histogram.encode()
        return text.decode("ascii") if isinstance(text, bytes) else str(text)

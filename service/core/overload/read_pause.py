"""Slows the reading of a stream that ignores retry times, because even a rejected frame costs CPU time."""

from tallymq.proto.broker_logic.limits import Buckets

REJECTIONS_PER_S = 10


class ReadPause:
    """The rejections of one stream. A pause is short, because decisions may be next in the stream."""

    def __init__(self) -> None:
        self._buckets = Buckets()

    def rejected(self, now_s: float) -> None:
        """Count a rejection, unless the stream is paused already."""
        if not self.left_s(now_s):
            self._buckets.take(None, REJECTIONS_PER_S, 1.0, 1, now_s)

    def left_s(self, now_s: float) -> float:
        """Return how long to wait before the next read."""
        return max(0.0, -self._buckets.credit_s(None, REJECTIONS_PER_S, now_s))

"""Compares the nodes' clocks with each shard's time, and with the clock of this machine."""

from statistics import median_high, median_low

from tallymq._shared.cluster.survey import Survey
from tallymq.proto.bounds import CLOCK_SKEW_MS_MAX

OFF_MS_MAX = 10_000
"""The same threshold as the alert TallyMQShardTimeOff. A node reports its shards a moment after its clock."""


def _ahead_of_clocks_ms(ahead_ms: float, cluster_view: Survey) -> float:
    """Return how far a time is ahead of most nodes' clocks, given how far it is ahead of this machine's clock."""
    clocks_ms = [answer.clock_ahead_ms for answer in cluster_view.responding] or [0]
    # If the two medians differ, either may be the wrong one.
    return ahead_ms - min(max(ahead_ms, median_low(clocks_ms)), median_high(clocks_ms))


def clocks_off(cluster_view: Survey) -> int:
    """Return how far most nodes' clocks are ahead of this machine's; negative if behind, and 0 if they are close."""
    ahead_ms = -_ahead_of_clocks_ms(0, cluster_view)
    return round(ahead_ms / 1_000) * 1_000 if abs(ahead_ms) > CLOCK_SKEW_MS_MAX else 0


def shards_off(cluster_view: Survey) -> dict[int, int]:
    """Return how far each shard whose time is off is ahead of most clocks; negative if it is behind."""
    found = {}
    for number in cluster_view.shard_numbers:
        if (leader := cluster_view.leader(number)) is None or not leader[1].time_ms:
            continue
        answer, report = leader
        off_ms = _ahead_of_clocks_ms(report.time_ms - answer.report.time_ms + answer.clock_ahead_ms, cluster_view)
        if abs(off_ms) - answer.clock_error_ms > OFF_MS_MAX:
            found[number] = round(off_ms / 1_000) * 1_000
    return found

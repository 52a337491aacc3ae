"""Event loop lag is measured, along with whether the loop's own work caused it."""

import asyncio
import re

import pytest

from tallymq._shared.cluster.node_states import SLOW_LAG_MS
from tallymq.service.observability.loop_lag import PAUSE_FACTORS, PAUSE_S, RECENT_S, LoopLag, RecentLags
from tallymq.service.observability.metrics import Metrics
from tests.hotpath.loop import VirtualLoop
from tests.support.service.bootstrapped import until
from tests.support.service.running import running

DUE_AFTER_S = (sum(PAUSE_FACTORS[:2]) - 1.5) * PAUSE_S
"""When the next sample is due, from the start of the delay in `lags`."""


def lags(busy_s: float, starved_s: float) -> list[tuple[float, float]]:
    """Return the lags of three samples, with a delay of the given length in the middle."""
    found: list[tuple[float, float]] = []
    cpu_s = [5.0]

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)

        def stall() -> None:
            loop._virtual.now_s += busy_s + starved_s
            cpu_s[0] += busy_s

        lag = LoopLag(lambda late_s, own_s: found.append((round(late_s, 6), round(own_s, 6))), lambda: cpu_s[0])
        lag.start()
        loop.call_later(1.5 * PAUSE_S, stall)
        await asyncio.sleep(busy_s + starved_s + 3.2 * PAUSE_S)
        lag.stop()
        looks = len(found)
        await asyncio.sleep(3 * PAUSE_S)
        assert len(found) == looks, "stopped"

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(main())
    return found


def test_a_loop_with_nothing_to_do_is_never_late() -> None:
    assert set(lags(0.0, 0.0)) == {(0.0, 0.0)}


def test_a_long_computation_counts_as_the_loops_own_lag() -> None:
    (late,) = {found for found in lags(0.3, 0.0) if found[0] > 0}
    assert late == (round(0.3 - DUE_AFTER_S, 6), round(0.3 - DUE_AFTER_S, 6))


def test_an_external_stall_counts_as_lag_but_not_as_the_loops_own() -> None:
    (late,) = {found for found in lags(0.02, 0.6) if found[0] > 0}
    assert late == (round(0.62 - DUE_AFTER_S, 6), 0.02)


@pytest.mark.parametrize("period_s", [0.1, 0.125, 0.25, 0.3])
def test_a_cpu_limit_shows_in_the_median_whatever_its_period(period_s: float) -> None:
    async def main() -> float:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        recent = RecentLags(loop.time)
        lag = LoopLag(lambda late_s, _: recent.add(late_s))
        lag.start()
        for _ in range(200):
            await asyncio.sleep(0.1 * period_s)
            loop._virtual.now_s += 0.9 * period_s
        lag.stop()
        return recent.median_s

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert runner.run(main()) > SLOW_LAG_MS / 1_000


def test_the_median_ignores_one_stall_and_forgets_what_is_a_minute_old() -> None:
    now_s = [0.0]
    recent = RecentLags(lambda: now_s[0])
    for late_s in (0.001, 9.0, 0.002):
        recent.add(late_s)
    assert recent.median_s == 0.002
    now_s[0] += RECENT_S + 1
    assert recent.median_s == 0


def test_both_are_histograms_with_a_bucket_at_fifty_milliseconds() -> None:
    metrics = Metrics()
    metrics.note_lag(0.3, 0.02)
    page = metrics.page().decode()
    assert 'tallymq_loop_lag_seconds_bucket{le="0.05"} 0.0' in page
    assert 'tallymq_loop_lag_cpu_seconds_bucket{le="0.05"} 1.0' in page
    assert "tallymq_loop_lag_seconds_sum 0.3" in page


async def test_a_node_looks_at_its_loop_from_start_to_stop(tmp_path) -> None:
    async with running(tmp_path, instant=True) as node:
        metrics = node.node._metrics
        await until(lambda: looks(metrics) > 0)
    assert node.node._serving.lag._timer.cancelled()


def looks(metrics: Metrics) -> int:
    """Return the number of lag samples."""
    found = re.search(r"tallymq_loop_lag_seconds_count ([0-9.]+)", metrics.page().decode())
    assert found is not None
    return int(float(found[1]))

"""Event loop lag is measured, along with whether the loop's own work caused it."""

import asyncio
import re

from tallymq.service.observability.loop_lag import PAUSE_S, LoopLag
from tallymq.service.observability.metrics import Metrics
from tests.hotpath.loop import VirtualLoop
from tests.support.service.bootstrapped import until
from tests.support.service.running import running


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
    # The sample was due half a pause after the delay began.
    assert late == (round(0.3 - 0.5 * PAUSE_S, 6), round(0.3 - 0.5 * PAUSE_S, 6))


def test_an_external_stall_counts_as_lag_but_not_as_the_loops_own() -> None:
    (late,) = {found for found in lags(0.02, 0.6) if found[0] > 0}
    assert late == (round(0.62 - 0.5 * PAUSE_S, 6), 0.02)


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

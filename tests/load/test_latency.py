"""Latencies are kept to three significant digits in bounded memory, and corrected for coordinated omission."""

import json
from collections import Counter

import pytest
from hdrh.histogram import HdrHistogram

from tallymq.cli.bench.load.latency import LONGEST_US, Latencies
from tallymq.cli.bench.load.result import joined


def of(**counts: int) -> Latencies:
    """Return latencies with the given count for each value in microseconds."""
    return Latencies((int(name.removeprefix("us")), count) for name, count in counts.items())


@pytest.mark.parametrize("time_us", [1, 999, 1_234, 56_789, 1_234_567, 3_599_000_000])
def test_a_time_is_kept_to_three_digits(time_us: int) -> None:
    kept = Latencies()
    kept.note(time_us / 1e6)
    assert kept.percentile_ms(50.0) == pytest.approx(time_us / 1e3, rel=1e-3)


def test_percentiles_are_those_of_all_operations() -> None:
    kept = of(us1000=980, us5000=15, us100000=5)
    found = [kept.percentile_ms(percent) for percent in (50.0, 98.0, 99.0, 99.9)]
    assert found == pytest.approx([1.0, 1.0, 5.0, 100.0], rel=1e-3)
    assert (kept.count, kept.max_ms) == (1000, pytest.approx(100.0, rel=1e-3))


def test_an_empty_histogram_has_no_latency() -> None:
    assert (Latencies().percentile_ms(99.0), Latencies().max_ms, Latencies().pairs()) == (0.0, 0.0, [])


def test_a_pause_is_corrected_for_coordinated_omission() -> None:
    # One caller completes an operation per millisecond for a second, then sees a single one-second pause.
    seen = of(us1000=1000, us1000000=1)
    assert seen.percentile_ms(99.0) == pytest.approx(1.0, rel=1e-3)
    # The pause hid 999 more operations, the n-th of them n ms less late, so it accounts for half of all.
    safe = seen.corrected()
    assert safe.count == pytest.approx(2000, abs=5)
    assert safe.percentile_ms(99.0) == pytest.approx(980.0, rel=0.01)
    assert safe.percentile_ms(50.0) == pytest.approx(1.0, rel=0.01)
    assert seen.count == 1001, "what was seen stays as it was"


@pytest.mark.long
def test_the_correction_adds_no_latency_below_the_usual_interval() -> None:
    seen = of(us100=40, us120=30, us130=30)
    assert seen.corrected().pairs() == seen.pairs(), "no latency is twice the median"
    assert of(us100=90, us250=10).corrected().pairs() == of(us100=90, us150=10, us250=10).pairs()


def test_the_correction_adds_a_bounded_number_of_samples() -> None:
    assert Latencies([[1, 10], [LONGEST_US, 1]]).corrected().count < 2_000


def test_latencies_above_an_hour_count_as_one_hour() -> None:
    kept = Latencies()
    kept.note(86_400.0)
    kept.note(-1.0)
    assert kept.count == 2
    assert kept.max_ms == pytest.approx(3_600_000, rel=1e-3)


@pytest.mark.long
def test_histograms_serialize_and_merge_across_processes() -> None:
    one, other = of(us1500=7, us90000=2), of(us1500=1, us7=3)
    told = Latencies(json.loads(json.dumps(one.pairs())))
    assert told.pairs() == one.pairs()
    told.add(other)
    assert told.count == 13
    assert HdrHistogram.decode(told.encoded()).get_total_count() == 13


def test_processes_together_offer_the_sum_of_their_rates() -> None:
    summary = {"operations": 100, "body_bytes": 400_000, "seconds": 2.0, "client_cpu_s": 0.5}
    first = {**summary, "latencies_us": [[1000, 100]], "failures": {"UNAVAILABLE": 2}, "last_failure": "nobody"}
    second = {**summary, "seconds": 4.0, "latencies_us": [[3000, 100]], "unsent": 3}
    found = joined([first, second], closed=False)
    assert (found.operations, found.operations_per_s, found.mb_per_s) == (200, 75.0, 0.3)
    assert (found.client_cpu_s, found.unsent, found.last_failure) == (1.0, 3, "nobody")
    assert found.failures == Counter(UNAVAILABLE=2)
    assert found.seen.percentile_ms(75.0) == pytest.approx(3.0, rel=1e-3)
    assert found.safe is found.seen, "an open loop leaves nothing out"


def test_a_closed_loop_reports_raw_and_corrected_latencies() -> None:
    pause = {"operations": 1001, "body_bytes": 1, "seconds": 2.0, "client_cpu_s": 0.5}
    found = joined([{**pause, "latencies_us": [[1000, 1000], [1_000_000, 1]]}], closed=True)
    assert found.seen.percentile_ms(99.0) == pytest.approx(1.0, rel=1e-3)
    assert found.safe.percentile_ms(99.0) == pytest.approx(980.0, rel=0.01)

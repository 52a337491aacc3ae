"""The overview's charts add up the nodes' samples, and show where some are missing."""

import pytest

from tallymq.service.core.admin.cluster.monitoring import Sample
from tallymq.service.fronts.http.console import charts
from tallymq.service.fronts.http.console.activity import by_slot
from tallymq.service.fronts.http.console.pages.overview import window_of

NEWEST = 1_000


def samples(first, last=NEWEST, **values):
    return by_slot([Sample(slot * 10_000 + 3, 10_000, **values) for slot in range(first, last + 1)])


def test_rates_are_added_up_and_latencies_are_the_slowest_nodes():
    history = {"a": samples(990, stored=100, write_p99_us=4_000), "b": samples(990, stored=250, write_p99_us=9_000)}
    window = window_of(history, NEWEST)
    assert window.charts["messages"].summary == "stored up to 35, acknowledged up to 0, failed up to 0"
    assert window.charts["messages"].labels == ["40", "20", "0"]
    assert window.charts["messages"].lines[0].path.startswith("M667,12 700,12 ")
    assert window.charts["latency"].columns[-1].text == "Now: p99 9 ms"
    assert (window.gaps, window.lacking) == ([], [])


def test_the_disk_chart_shows_the_free_space_of_the_fullest_node_like_its_card():
    history = {"a": samples(990, free_bytes=5 << 30, log_bytes=1), "b": samples(990, free_bytes=2 << 30, log_bytes=2)}
    assert window_of(history, NEWEST).charts["disk"].columns[-1].text == f"Now: {charts.SIZE.text(2 << 30)}"


@pytest.mark.parametrize(("first", "minutes"), [(NEWEST + 1, 5), (970, 5), (969, 15), (909, 60), (600, 60)])
def test_the_span_is_the_shortest_that_shows_all_samples(first, minutes):
    assert window_of({"a": samples(first)}, NEWEST).minutes == minutes


def test_times_without_a_nodes_samples_are_shaded():
    window = window_of({"a": samples(900), "b": samples(900, 984) | samples(991)}, NEWEST, minutes=5)
    assert (window.gaps, window.lacking) == ([charts.Strip(483, 200)], ["b"])


def test_the_sample_of_a_stalled_node_covers_the_slots_that_it_missed():
    assert sorted(by_slot([Sample(time_ms=1_001_000, interval_ms=31_000)])) == [98, 99, 100]


@pytest.mark.parametrize(
    ("unit", "peak", "labels"),
    [
        (charts.COUNT, 0, ["2", "1", "0"]),
        (charts.COUNT, 999, ["1k", "500", "0"]),
        (charts.COUNT, 2_400_000, ["3M", "1.5M", "0"]),
        (charts.DURATION, 7.3, ["8 ms", "4 ms", "0"]),
        (charts.DURATION, 75_000, ["2 min", "1 min", "0"]),
        (charts.DURATION, 40 * 86_400_000, ["40 d", "20 d", "0"]),
        (charts.SIZE, 0, ["2 B", "1 B", "0"]),
        (charts.SIZE, 5 << 30, ["6 GiB", "3 GiB", "0"]),
    ],
)
def test_an_axis_has_round_labels(unit, peak, labels):
    assert charts.chart([charts.Series("", "info", [None, peak])], unit, ["", ""]).labels == labels

"""The rule of the endurance run, on made-up series."""

import random
from xml.etree import ElementTree as ET

import pytest

from tests.endurance import limits, plot, verdict

MIB = 1 << 20


def hour(name, value_at):
    return verdict.series_of({"seconds": at_s, name: value_at(at_s)} for at_s in range(0, 3_601, 10))


@pytest.mark.parametrize(
    ("name", "value_at", "fault"),
    [
        pytest.param("threads: nodes/a", lambda _: 12, "", id="flat"),
        pytest.param("disk: log/a", lambda at_s: MIB + at_s % 700 * 9_000, "", id="sawtooth"),
        pytest.param("keys: all/a", lambda at_s: random.Random(at_s).randrange(100), "", id="noise"),
        pytest.param("memory: nodes/a", lambda at_s: min(at_s, 1_200) * MIB, "", id="a cache that fills"),
        pytest.param("rows: inbox/a", lambda at_s: 9_000 if at_s > 3_300 else 50, "", id="a late spike"),
        pytest.param("memory: nodes/a", lambda at_s: 90 * MIB + at_s * 2_000, "still grows", id="slow leak"),
        pytest.param("descriptors: nodes/a", lambda at_s: 40 + at_s // 40, "still grows", id="one per tenant"),
        pytest.param("disk: log/a", lambda at_s: at_s % 70 * 9_000 + at_s * 2_000, "still grows", id="leaky sawtooth"),
        pytest.param("keys: mqtt/a", lambda at_s: at_s % 70 + at_s // 20, "still grows", id="one per visit, in noise"),
        pytest.param("threads: SDK/a", lambda at_s: 40 + at_s // 200, "still grows", id="one per ten visits"),
        pytest.param("keys: all/a", lambda at_s: at_s % 700 + 200 * (at_s > 2_400), "", id="a slower machine"),
        pytest.param("done: sagas/a", lambda at_s: at_s // 100, "", id="slow load"),
        pytest.param("done: sagas/a", lambda at_s: min(at_s, 3_000), "stalled", id="load that stops"),
        pytest.param("done: sagas/a", lambda _: 0, "stalled", id="load that never starts"),
    ],
)
def test_only_growth_and_stalls_fail(name, value_at, fault):
    series = hour(name, value_at)
    faults = verdict.faults(series)
    assert faults.get(name, "").startswith(fault)
    assert bool(faults) == bool(fault)
    red = ET.fromstring(plot.svg(series, faults)).findall(".//*[@class='failed']")
    assert len(red) == len(faults)


def test_a_series_that_ends_early_fails():
    series = hour("threads: nodes/a", lambda _: 1) | {"keys: all/a": [(at_s, 1) for at_s in range(2_000)]}
    assert verdict.faults(series) == {"keys: all/a": "has too few samples"}


def test_every_limit_that_the_run_shrinks_is_larger_in_the_product():
    for path, value in (limits.NODE | limits.CLIENT).items():
        assert getattr(*limits.locate(path)) > value, path

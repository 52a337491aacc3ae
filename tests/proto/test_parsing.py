"""The client, the command line, the settings, the relay and the sink read values alike."""

import click
import pytest

from tallymq import ConfigurationError, Retry
from tallymq._relay.encoding import time_of
from tallymq._sink.readings import Reader, ValueOptions
from tallymq._sink.session import Session
from tallymq._sink.times import time_text
from tallymq.cli import values
from tallymq.proto import parsing
from tallymq.proto.rates import GroupRate
from tallymq.service.config.loading import load
from tallymq.types import duration_ms

DURATIONS = {"500ms": 500, "1.5s": 1_500, "5 Min": 300_000, "1h30m": 5_400_000, " 1 hour 30 min ": 5_400_000}
TEN_O_CLOCK_MS = 1_799_143_200_000
SIZES = {"4096": 4_096, "4,096": 4_096, "512 bytes": 512, "64MiB": 2**26, "1gi": 2**30, "1.5 GB": 1_500_000_000}


@pytest.mark.parametrize(("text", "ms"), DURATIONS.items())
def test_a_duration_means_the_same_everywhere(text: str, ms: int) -> None:
    setting = load(None, {}, {"dead_letters_kept_ms": text}).dead_letters_kept_ms
    assert [duration_ms("delay", text), Retry(1, text).backoff_ms_min, values.duration(text), setting] == [ms] * 4


@pytest.mark.parametrize(("text", "size"), SIZES.items())
def test_a_size_means_the_same_everywhere(text: str, size: int) -> None:
    assert values.size(text) == values.byte_rate(f"{text}/s") == size
    assert load(None, {}, {"free_bytes_min": text}).free_bytes_min == size


@pytest.mark.parametrize(
    "clock", [" 10:00:00 UTC", "T10:00Z", "t10:00z", " 9:00 -01", " 11:00 GMT+0100", " 11:00 +0100 CET"]
)
def test_a_time_means_the_same_everywhere(clock: str) -> None:
    text = f"2027-01-05{clock}"
    reader = Reader(ValueOptions(reading="portable"), Session("postgresql", None))
    assert parsing.moment(text) == TEN_O_CLOCK_MS
    assert str(time_of(text)) == time_text(text, "instant", reader) == "2027-01-05 10:00:00+00:00"


def test_rare_forms_of_a_time_keep_their_meaning() -> None:
    typed = ("2027-01-05_9:00 -01", "2027-01-05 1200 UTC+02", "2027-01-05 10 utc", "2027-01-05-10:00")
    stored = ("2027-W01-2T10", "2027-01-05/10:00", "2027-01-05+10:00", "20270105T1000")
    assert {parsing.moment(each) for each in typed} == {TEN_O_CLOCK_MS}
    assert {str(time_of(each)) for each in stored} == {"2027-01-05 10:00:00+00:00"}


def test_the_smallest_and_the_largest_values() -> None:
    assert [parsing.duration(text) for text in ("0", "0s", "0.6ms", "36525d")] == [0, 0, 1, parsing.DURATION_MS_MAX]
    assert [parsing.size(text) for text in ("0", f"{2**63 - 1}B")] == [0, parsing.SIZE_BYTES_MAX]


@pytest.mark.parametrize("text", ["", "10", "m", "-1s", "1h30", "0.1ms", "2 months", "36526d", "1s" * 51])
def test_what_is_no_duration_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter, match=r"not a duration|100 years"):
        values.duration(text)
    with pytest.raises(ConfigurationError, match=r"not a duration|100 years"):
        duration_ms("delay", text)


@pytest.mark.parametrize(
    ("parse", "text", "readings"),
    [
        (parsing.duration, "6M", "minutes or months"),
        (parsing.duration, "1 M 15d", "minutes or months"),
        (parsing.moment, "6M ago", "minutes or months"),
        (parsing.group_rate, "20/M", "per minute or per month"),
        (parsing.duration, "1.500h", "1.5 or, .* 1500"),
        (parsing.moment, "1,5h ago", "1.5 or, .* 15"),
        (parsing.size, "1,500MB", "1.5 or, .* 1500"),
        (parsing.byte_rate, "1,5MB/s", "1.5 or, .* 15"),
        (parsing.rate, "1.000/s", "1 or, .* 1000"),
        (parsing.group_rate, "1,5/m", "1.5 or, .* 15"),
        (parsing.count, "1,5", "1.5 or, .* 15"),
    ],
)
def test_a_spelling_with_two_readings_is_refused_with_both(parse, text: str, readings: str) -> None:
    with pytest.raises(parsing.AmbiguousValue, match=f"could mean {readings}"):
        parse(text)


def test_similar_spellings_with_one_reading_are_read() -> None:
    minutes = ("90m", "90 MIN", "1H30M", "89M60S", "1.5h", "1.5000h")
    assert {parsing.duration(text) for text in minutes} == {5_400_000}
    assert parsing.duration("0.250s") == 250
    assert parsing.rate("1,500/s") == parsing.size("1,500") == parsing.size("1.5KB") == 1_500
    assert parsing.size("6MB") == 6_000_000
    assert parsing.moment("2027-01-05 10:00:00.500Z") == TEN_O_CLOCK_MS + 500


@pytest.mark.parametrize("text", ["", "MiB", "-1", "1G", "1.500GB", "0.1B", "1MB1KB", "1MB/s", "9" * 30, "9" * 5_000])
def test_what_is_no_size_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter, match=r"not a size|more than|thousands separator"):
        values.size(text)


@pytest.mark.parametrize(
    ("text", "per_second", "per_hour"),
    [("5,000", 5_000, 0), ("7/s", 7, 0), (" Off ", 0, 0), ("120/m", 2, 0), ("90 / Min", 2, 5_400), ("1/hour", 1, 1)],
)
def test_a_groups_rate_is_hourly_only_if_it_is_no_whole_number_per_second(text, per_second, per_hour) -> None:
    assert parsing.group_rate(text) == GroupRate(per_second, per_hour)


@pytest.mark.parametrize("text", ["", "0.5", "-1/m", "20/", "/m", "20/ms", "20/d", "1/5m", "1000000001", "99999999/m"])
def test_a_bad_rate_of_a_group_is_rejected(text: str) -> None:
    with pytest.raises(parsing.ParseError, match="whole number of messages"):
        parsing.group_rate(text)

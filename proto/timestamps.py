"""The parser of dates and times in text, for the client, the command line, the relay and the sink.

Each caller decides what a bare number counts, and which zone a time without one is in. This module uses only the
standard library.
"""

import functools
import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import NamedTuple
from zoneinfo import ZoneInfo

FLAGS = re.ASCII | re.IGNORECASE | re.VERBOSE
_MONTHS = "january february march april may june july august september october november december"
_MONTH_NUMBERS = {name: n for n, month in enumerate(_MONTHS.split(), 1) for name in (month, month[:3])} | {"sept": 9}
CLOCK = r"""(?P<hour>\d{1,3}) :(?P<minute>[0-5]?\d) (?: :(?P<second>[0-5]?\d|60) (?:[.,](?P<fraction>\d{1,18}))? )?
    (?:\ ?(?P<half>[AP]M))?"""
_COMPACT_CLOCK = r"(?P<hour>\d\d) (?P<minute>[0-5]\d) (?P<second>[0-5]\d) (?:\.(?P<fraction>\d{1,18}))? (?P<half>)"
_OFFSET = r"(?P<sign>[-+]) (?P<hours>[01]?\d) (?: :?(?P<minutes>[0-5]\d) (?: :(?P<seconds>[0-5]\d))? )?"
ZONE = rf"""(?:\ ?(?: (?P<utc>Z|UTC?|GMT) | (?:GMT)?{_OFFSET} ) (?: \[[\w/+-]+\] | \ [A-Z]{{3,5}} | \ \([\w ]+\) )?
    | \ (?P<region>[A-Z]+(?:/[\w+-]+){{1,2}}) )?"""
"""A zone's name after an offset, as Java, Go and JavaScript write it, adds nothing to the offset."""
_WEEKDAY = r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,?\ )?"
_YEAR = r"(?P<year>\d{4})"
_DAY = r"(?P<day>\d\d?)"
_AT = rf"(?: (?:T|,?\ +) {CLOCK} )? {ZONE}"
_FORMS = (
    rf"{_YEAR} [-/.] (?P<month>\d\d?) [-/.] {_DAY} {_AT}",
    rf"{_YEAR} (?P<month>\d\d) (?P<day>\d\d) (?: [T ] {_COMPACT_CLOCK} )? {ZONE}",
    rf"{_WEEKDAY} {_DAY} [- ] (?P<month>[a-z]+) [- ] {_YEAR} {_AT}",
    rf"{_WEEKDAY} (?P<month>[a-z]+) \ + {_DAY} ,?\  {_YEAR} {_AT}",
    rf"{_WEEKDAY} (?P<month>[a-z]+) \ + {_DAY} \  {CLOCK} {ZONE} \  {_YEAR}",
)
"""Only forms with a year of four digits, in which the day cannot be mistaken for the month."""
_HOUR_ONLY = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d", re.ASCII)
_ISO_DATE = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_LOOSE_ZONE = re.compile(r"\ ?(?: UTC | GMT | Z | (?:UTC|GMT)? ([-+][\d:]{2,5}) )\Z", FLAGS)


class UnknownForm(ValueError):
    """A text has none of the known forms. The message follows the value's name, and never quotes the value."""


class InvalidTime(ValueError):
    """A text has a known form, but names no time or two. The message is like that of `UnknownForm`."""


class Timestamp(NamedTuple):
    """A parsed date and time."""

    time: datetime
    """In whole seconds. It is naive if the value has no zone."""
    fraction: str
    """The digits after the point, of which there may be more than `datetime` keeps."""

    def text(self, zone: tzinfo | None = None) -> str:
        """Return the date and the time without an offset. A time that has a zone is converted to `zone`."""
        time = self.time.astimezone(zone) if zone and self.time.tzinfo else self.time
        return time.replace(tzinfo=None).isoformat(" ") + (self.fraction and f".{self.fraction}")


def parse(text: str) -> Timestamp:
    """Parse the forms that programs and databases commonly write.

    Raises UnknownForm, InvalidTime, and ValueError or OverflowError for a date that the calendar lacks.
    """
    if _HOUR_ONLY.fullmatch(text):
        text += ":00"
    found = next(filter(None, (each.fullmatch(text) for each in _patterns())), None)
    if found is None:
        raise UnknownForm("is not a date or a time in ISO 8601")
    month = _MONTH_NUMBERS.get(found["month"].lower()) or int(found["month"])
    seconds = clock_seconds(found) if found["hour"] else 0
    if seconds > 86_400:
        raise InvalidTime("has no valid time of day")
    time = datetime(int(found["year"]), month, int(found["day"])) + timedelta(seconds=seconds)  # noqa: DTZ001 - as sent
    zone = zone_of(found)
    return Timestamp(in_zone(time, zone) if zone else time, found["fraction"] or "")


def to_datetime(text: str) -> datetime:
    """Like `parse`, to the microsecond, but also read rare forms such as `2031-05-06 0708 UTC+02`.

    The sink leaves those to the database, which may give them another meaning. Raises ValueError and OverflowError.
    """
    try:
        found = parse(text)
    except ValueError:
        return datetime.fromisoformat(_as_iso(text))
    return found.time.replace(microsecond=int(found.fraction[:6].ljust(6, "0")))


def of_column(text: str) -> datetime:
    """Like `to_datetime`, for a column of text. A time without a zone is in UTC."""
    try:
        # A program may have joined the date and the time with any character, so 2031-05-06-07:08 has no offset.
        time = datetime.fromisoformat(text)
    except ValueError:
        time = to_datetime(text)
    return time if time.tzinfo else time.replace(tzinfo=UTC)


def zone_named(name: str) -> tzinfo | None:
    """Return the zone of an IANA name, or None if there is none."""
    try:
        return UTC if name.upper() == "UTC" else ZoneInfo(name)
    except KeyError, ValueError, OSError:
        return None


def clock_seconds(found: re.Match[str]) -> int:
    """Return the whole seconds of a match of CLOCK. Raises InvalidTime."""
    hour = int(found["hour"])
    if found["half"]:
        if hour > 12:
            raise InvalidTime("has no valid time of day")
        hour = hour % 12 + 12 * (found["half"].upper() == "PM")
    return (hour * 60 + int(found["minute"])) * 60 + int(found["second"] or 0)


def zone_of(found: re.Match[str]) -> tzinfo | None:
    """Return the zone of a match of ZONE, or None if the match is empty. Raises UnknownForm."""
    if found["region"]:
        if zone := zone_named(found["region"]):
            return zone
        raise UnknownForm("names an unknown time zone")
    if found["sign"]:
        offset = timedelta(**{unit: int(found[unit] or 0) for unit in ("hours", "minutes", "seconds")})
        return timezone(-offset if found["sign"] == "-" else offset)
    return UTC if found["utc"] else None


def in_zone(time: datetime, zone: tzinfo) -> datetime:
    """Give a naive time its zone. Raises InvalidTime."""
    if time.replace(tzinfo=zone).utcoffset() != time.replace(tzinfo=zone, fold=1).utcoffset():
        raise InvalidTime("has no offset, and its zone skips or repeats that time")
    return time.replace(tzinfo=zone)


def _as_iso(text: str) -> str:
    """Spell the zone and the hour after a date as `fromisoformat` needs them."""
    if not (date := _ISO_DATE.match(text)):
        return text
    rest = _LOOSE_ZONE.sub(lambda zone: zone[1] or "+00:00", text[date.end() :])
    if not rest or rest[0] in "+-":
        return f"{date[0]}T00:00{rest}"
    if rest[0] not in "Tt _":
        raise UnknownForm("has an unknown character after its date")
    return f"{date[0]}T" + re.sub(r"\A([0-9]):", r"0\1:", rest[1:])


@functools.cache
def _patterns() -> list[re.Pattern[str]]:
    """Compile the forms on first use. Every process imports this module, and few parse a time."""
    return [re.compile(each, FLAGS) for each in _FORMS]

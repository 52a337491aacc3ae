"""Converts dates, times and durations to text that a database reads in one way, whatever its settings are."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import NamedTuple
from zoneinfo import ZoneInfo

from tallymq.sink.column_types import MOMENTS, Unfit
from tallymq.sink.conversions import as_text

UNIT_DIGITS = {"s": 0, "ms": 3, "us": 6, "ns": 9}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_FLAGS = re.ASCII | re.IGNORECASE | re.VERBOSE
_MONTHS = "january february march april may june july august september october november december"
_MONTH_NUMBERS = {name: n for n, month in enumerate(_MONTHS.split(), 1) for name in (month, month[:3])} | {"sept": 9}
_CLOCK = r"""(?P<hour>\d{1,3}) :(?P<minute>[0-5]?\d) (?: :(?P<second>[0-5]?\d|60) (?:[.,](?P<fraction>\d{1,18}))? )?
    (?:\ ?(?P<half>[AP]M))?"""
_COMPACT_CLOCK = r"(?P<hour>\d\d) (?P<minute>[0-5]\d) (?P<second>[0-5]\d) (?:\.(?P<fraction>\d{1,18}))? (?P<half>)"
_OFFSET = r"(?P<sign>[-+]) (?P<hours>[01]?\d) (?: :?(?P<minutes>[0-5]\d) (?: :(?P<seconds>[0-5]\d))? )?"
_ZONE = rf"""(?:\ ?(?: (?P<utc>Z|UTC?|GMT) | (?:GMT)?{_OFFSET} ) (?: \[[\w/+-]+\] | \ [A-Z]{{3,5}} | \ \([\w ]+\) )?
    | \ (?P<region>[A-Z]+(?:/[\w+-]+){{1,2}}) )?"""
"""A zone's name after an offset, as Java, Go and JavaScript write it, adds nothing to the offset."""
_WEEKDAY = r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,?\ )?"
_YEAR, _DAY = r"(?P<year>\d{4})", r"(?P<day>\d\d?)"
_AT = rf"(?: (?:T|,?\ +) {_CLOCK} )? {_ZONE}"
_MOMENTS = [
    re.compile(each, _FLAGS)
    for each in (
        rf"{_YEAR} [-/.] (?P<month>\d\d?) [-/.] {_DAY} {_AT}",
        rf"{_YEAR} (?P<month>\d\d) (?P<day>\d\d) (?: [T ] {_COMPACT_CLOCK} )? {_ZONE}",
        rf"{_WEEKDAY} {_DAY} [- ] (?P<month>[a-z]+) [- ] {_YEAR} {_AT}",
        rf"{_WEEKDAY} (?P<month>[a-z]+) \ + {_DAY} ,?\  {_YEAR} {_AT}",
        rf"{_WEEKDAY} (?P<month>[a-z]+) \ + {_DAY} \  {_CLOCK} {_ZONE} \  {_YEAR}",
    )
]
"""Only forms with a year of four digits, in which the day cannot be mistaken for the month."""
_FAR = re.compile(
    r"[-+]?infinity | (?=\d{5}|.*BC$) \d{4,7}-\d\d-\d\d (?P<clock>[T ][\d:.]+ (?P<offset>[-+][\d:]+)?)? (?:\ BC)?",
    _FLAGS,
)
"""What PostgreSQL writes for a time outside the years 1 to 9999."""
_TIME = re.compile(
    rf"(?:\+0-0\ )? (?: (?P<days>[-+]?\d{{1,2}})\ (?P<word>days?\ )? )? (?P<clock_sign>[-+])? {_CLOCK} {_ZONE}", _FLAGS
)
"""A time of day, or a duration without months as MySQL or PostgreSQL writes it."""
_DURATION = re.compile(
    r"(-)?P(?=.*\d) (?:(-?\d{1,9})D)? (?:T (?:(-?\d{1,9})H)? (?:(-?\d{1,9})M)? (?:(-?\d{1,12}(?:\.\d{1,9})?)S)? )?",
    _FLAGS,
)
_HOUR_ONLY = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d", re.ASCII)
_COUNT = re.compile(r"-?\d{1,25}(?:\.\d{1,18})?", re.ASCII)
_COMPACT = re.compile(r"([1-9]\d{3}(?:0[1-9]|1[0-2])[0-3]\d)(\d{6})?", re.ASCII)


@dataclass(frozen=True, slots=True)
class TimeOptions:
    """How a sink reads and writes times."""

    zone: tzinfo | None = None
    """The zone of columns and values that have none. None is UTC, but leaves dates and SQLite's text as written."""
    unit: str | None = None
    """A key of UNIT_DIGITS. With any unit, a number for a date counts days."""
    session_zone: tzinfo = UTC
    """The fixed offset in which MySQL reads a TIMESTAMP during this batch."""


class _Moment(NamedTuple):
    time: datetime
    """In whole seconds. It is naive if the value has no zone."""
    fraction: str
    """The digits after the point, which the column rounds."""

    def text(self, zone: tzinfo | None = None) -> str:
        """Return the date and the time without an offset. A time that has a zone is converted to `zone`."""
        time = self.time.astimezone(zone) if zone and self.time.tzinfo else self.time
        return time.replace(tzinfo=None).isoformat(" ") + _point(self.fraction)


def zone_named(name: str) -> tzinfo | None:
    """Return the zone of an IANA name, or None if there is none."""
    try:
        return UTC if name.upper() == "UTC" else ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        return None


def time_text(value: object, kind: str, dialect: str, options: TimeOptions) -> str:
    """Return the text for a column whose kind is one of TIMES. Raises Unfit."""
    if isinstance(value, bool) or not isinstance(value, (str, int, Decimal)):
        raise Unfit("is not a date or a time")
    text = as_text(value).strip()
    try:
        if kind in MOMENTS:
            return _moment_text(text, kind, dialect, options)
        return _interval_text(text, options) if kind == "interval" else _clock_text(text, kind, options)
    except (ValueError, OverflowError):
        raise Unfit("is no date of the calendar from the year 1 to 9999") from None


def sqlite_time(value: object, kind: str, options: TimeOptions) -> str | None:
    """Return the text for an SQLite column if an option applies to the value. Raises Unfit.

    SQLite has no types for times and changes nothing, so any other value keeps its meaning as it is.
    """
    applies = options.unit if _COUNT.fullmatch(as_text(value)) else options.zone
    return time_text(value, kind, "sqlite", options) if applies else None


def _moment_text(text: str, kind: str, dialect: str, options: TimeOptions) -> str:
    zone = options.zone or UTC
    if dialect == "postgresql" and (far := _FAR.fullmatch(text)):
        if text[-1] in "yY" or kind == "date" or bool(far["offset"]) == (kind == "instant"):
            return text
        raise Unfit("is outside the years 1 to 9999, where the sink converts no zones")
    moment = _moment(text, kind, options)
    if kind == "date":
        # A number of days has no zone. Without the option, a sender's midnight stays on its day.
        return moment.text(options.zone)[:10]
    if kind == "timestamp":
        return moment.text(zone)
    if moment.time.tzinfo is None:
        moment = moment._replace(time=_in_zone(moment.time, zone))
    return moment.text(UTC) + "+00:00" if dialect == "postgresql" else moment.text(options.session_zone)


def _moment(text: str, kind: str, options: TimeOptions) -> _Moment:
    # 20270105 is too large for a number of days.
    if (compact := _COMPACT.fullmatch(text)) and (not options.unit or (kind == "date" and not compact[2])):
        text = "T".join(filter(None, compact.groups()))
    elif _COUNT.fullmatch(text):
        seconds, fraction = _split(_seconds(text, options))
        if kind != "date":
            return _Moment(_EPOCH + timedelta(seconds=seconds), fraction)
        if Decimal(text) != int(Decimal(text)):
            raise Unfit("is not a whole number of days")
        return _Moment(_EPOCH.replace(tzinfo=None) + timedelta(days=int(Decimal(text))), "")
    if _HOUR_ONLY.fullmatch(text):
        text += ":00"
    found = next(filter(None, (each.fullmatch(text) for each in _MOMENTS)), None)
    if found is None:
        raise Unfit("is not a date or a time in ISO 8601")
    month = _MONTH_NUMBERS.get(found["month"].lower()) or int(found["month"])
    seconds = _clock_seconds(found) if found["hour"] else 0
    if seconds > 86_400:
        raise Unfit("has no valid time of day")
    time = datetime(int(found["year"]), month, int(found["day"])) + timedelta(seconds=seconds)  # noqa: DTZ001 - as sent
    zone = _zone(found)
    return _Moment(_in_zone(time, zone) if zone else time, found["fraction"] or "")


def _clock_text(text: str, kind: str, options: TimeOptions) -> str:
    """Convert a time of day. MySQL's TIME is also a duration, and PostgreSQL refuses one beyond a day itself."""
    zone, offset = options.zone or UTC, None
    if _COUNT.fullmatch(text):
        seconds = _seconds(text, options)
    elif duration := _DURATION.fullmatch(text):
        days, hours, minutes, rest = (Decimal(each or 0) for each in duration.groups()[1:])
        seconds = (((days * 24 + hours) * 60 + minutes) * 60 + rest) * (-1 if duration[1] else 1)
    elif found := _TIME.fullmatch(f"{text} 0:00" if text.endswith(("day", "days")) else text):
        # In standard SQL, the sign of the days also applies to a clock that has none.
        sign = found["clock_sign"] or ("-" if text.startswith("-") and not found["word"] else "")
        rest = Decimal(f"{sign}{_clock_seconds(found)}{_point(found['fraction'])}")
        seconds, offset = int(found["days"] or 0) * 86_400 + rest, _zone(found)
    else:
        moment = _moment(text, kind, options)
        if ":" not in text:
            raise Unfit("has no time of day")
        if kind == "time":
            return moment.text(zone)[11:]
        time = moment.time if moment.time.tzinfo else _in_zone(moment.time, zone)
        return moment.text()[11:] + time.isoformat()[19:]
    if kind == "timetz":
        return _clock(seconds) + _EPOCH.replace(tzinfo=timezone(_fixed(offset or zone))).isoformat()[19:]
    if offset and (shift := int((_fixed(zone) - _fixed(offset)).total_seconds())):
        seconds = (seconds + shift + 2 * 86_400) % 86_400
    return _clock(seconds)


def _interval_text(text: str, options: TimeOptions) -> str:
    if options.unit and _COUNT.fullmatch(text):
        return _clock(_seconds(text, options))
    # In ISO 8601 and in standard SQL, a leading sign applies to all parts. PostgreSQL needs it on each.
    if text.startswith("-P"):
        return re.sub(r"[\d.]+", r"-\g<0>", text[1:]).replace("--", "")
    return re.sub(r"^(-\d+) (?=\d+:)", r"\1 -", text)


def _seconds(count: str, options: TimeOptions) -> Decimal:
    if options.unit is None:
        raise Unfit("is a number, and no --time-unit says what it counts")
    return Decimal(f"{count}e-{UNIT_DIGITS[options.unit]}")


def _split(seconds: Decimal) -> tuple[int, str]:
    """Return the whole seconds, rounded down, and the digits of the rest."""
    whole = int(seconds.to_integral_value("ROUND_FLOOR"))
    return whole, f"{seconds - whole:f}"[2:].rstrip("0")


def _point(fraction: str | None) -> str:
    return f".{fraction}" if fraction else ""


def _clock(seconds: Decimal) -> str:
    whole, fraction = _split(abs(seconds))
    return f"{'-' * (seconds < 0)}{whole // 3600:02}:{whole // 60 % 60:02}:{whole % 60:02}{_point(fraction)}"


def _clock_seconds(found: re.Match[str]) -> int:
    hour = int(found["hour"])
    if found["half"]:
        if hour > 12:
            raise Unfit("has no valid time of day")
        hour = hour % 12 + 12 * (found["half"].upper() == "PM")
    return (hour * 60 + int(found["minute"])) * 60 + int(found["second"] or 0)


def _zone(found: re.Match[str]) -> tzinfo | None:
    if found["region"]:
        if zone := zone_named(found["region"]):
            return zone
        raise Unfit("names an unknown time zone")
    if found["sign"]:
        offset = timedelta(**{unit: int(found[unit] or 0) for unit in ("hours", "minutes", "seconds")})
        return timezone(-offset if found["sign"] == "-" else offset)
    return UTC if found["utc"] else None


def _in_zone(time: datetime, zone: tzinfo) -> datetime:
    if time.replace(tzinfo=zone).utcoffset() != time.replace(tzinfo=zone, fold=1).utcoffset():
        raise Unfit("has no offset, and its zone skips or repeats that time")
    return time.replace(tzinfo=zone)


def _fixed(zone: tzinfo) -> timedelta:
    if (offset := zone.utcoffset(None)) is None:
        raise Unfit("has no date, so the offset of its time zone is unknown")
    return offset

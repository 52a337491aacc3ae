"""Converts dates, times and durations to text that the database session reads with the intended meaning."""

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from itertools import takewhile

from tallymq._sink.column_types import MOMENTS, Unfit, ZoneUse
from tallymq._sink.conversions import as_text
from tallymq._sink.readings import Reader
from tallymq.proto import timestamps
from tallymq.proto.timestamps import CLOCK, FLAGS, ZONE, Timestamp, clock_seconds, in_zone, zone_of

UNIT_DIGITS = {"s": 0, "ms": 3, "us": 6, "ns": 9}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_FAR = re.compile(
    r"[-+]?infinity | (?=\d{5}|.*BC$) \d{4,7}-\d\d-\d\d (?P<clock>[T ][\d:.]+ (?P<offset>[-+][\d:]+)?)? (?:\ BC)?",
    FLAGS,
)
"""What PostgreSQL writes for a time outside the years 1 to 9999."""
_TIME = re.compile(
    rf"(?:\+0-0\ )? (?: (?P<days>[-+]?\d{{1,2}})\ (?P<word>days?\ )? )? (?P<clock_sign>[-+])? {CLOCK} {ZONE}", FLAGS
)
"""A time of day, or a duration without months as MySQL or PostgreSQL writes it."""
_DURATION = re.compile(
    r"(-)?P(?=.*\d) (?:(-?\d{1,9})D)? (?:T (?:(-?\d{1,9})H)? (?:(-?\d{1,9})M)? (?:(-?\d{1,12}(?:\.\d{1,9})?)S)? )?",
    FLAGS,
)
_COUNT = re.compile(r"-?\d{1,25}(?:\.\d{1,18})?", re.ASCII)
_COMPACT = re.compile(r"([1-9]\d{3}(?:0[1-9]|1[0-2])[0-3]\d)(\d{6})?", re.ASCII)
_DIGITS_OF_MOMENT = re.compile(r"(?:19|20)\d\d(?:[01]\d[0-3]\d{7}\.\d+|\.?[0-3]\d\d)", re.ASCII)
"""A compact time with a fraction, or a year and its day."""
_CLOCK_AND_OFFSET = re.compile(r"\d+:[\d:.]+(?:[^-+\d]*[-+] *[\d:]+)?|(?:\+|\s-|GMT-|UTC-)[\d:]+", re.ASCII)
"""Their digits are no part of the date. Words such as PM may stand between the two, and the offset may come first."""
_DIGITS_OF_CLOCK = re.compile(r"(?:[01]\d|2[0-4])[0-5]\d(?P<seconds>[0-5]\d(?:\.\d+)?)?", re.ASCII)
_SHARED_ABBREVIATIONS = {"CST": ("America/", "US/", "Canada/", "CST"), "IST": ("Asia/Jerusalem", "Israel")}
"""The zones in which these mean what PostgreSQL takes them for, and not China's or India's time."""
_NO_UNIT = "is a number, and no --time-unit says what it counts"
_PLAUSIBLE_YEARS = range(1900, 2200)
_NEAR_EPOCH = timedelta(days=60)
"""Any time of this century lands so near to 1970 if its unit is taken a thousand times too small."""
_THIS_CENTURY_S = (946_684_800, 4_102_444_800)
"""The Unix times of the years 2000 and 2100."""


class _UnknownForm(Unfit):
    """The sink cannot parse a value, but the database may."""


def time_text(value: object, kind: str, reader: Reader, zone_use: ZoneUse | None = None) -> str:
    """Return the text for a column whose kind is one of TIMES. Raises Unfit, ClockChange and NeedsUtc."""
    if isinstance(value, bool) or not isinstance(value, (str, int, Decimal)):
        raise Unfit("is not a date or a time")
    text = as_text(value).strip()
    try:
        return _converted(text, kind, reader, zone_use)
    except _UnknownForm as error:
        if not _is_left_to_server(text, kind, reader):
            raise
        if not _has_one_reading(text, kind, reader):
            reader.require_database(str(error), "the server reads it by its own settings")
    session = reader.session
    if reader.follows_server_zone or session.dialect != "postgresql" or kind not in ("timestamp", "instant"):
        return text
    parsed = session.parsed(text, str(reader.options.zone or UTC))
    if kind == "instant" and not session.is_same_instant(text, parsed):
        # The text has no zone of its own.
        reader.require_known_zone()
    return _converted(parsed, kind, reader, zone_use)


def _converted(text: str, kind: str, reader: Reader, zone_use: ZoneUse | None) -> str:
    try:
        if kind in MOMENTS:
            return _moment_text(text, kind, reader, zone_use)
        return _interval_text(text, reader) if kind == "interval" else _clock_text(text, kind, reader)
    except timestamps.UnknownForm as error:
        raise _UnknownForm(str(error)) from None
    except timestamps.InvalidTime as error:
        raise Unfit(str(error)) from None
    except ValueError, OverflowError:
        advice = f". {_unit_advice(kind, reader)}" if reader.unit and _COUNT.fullmatch(text) else ""
        raise _UnknownForm(f"is no date of the calendar from the year 1 to 9999{advice}") from None


def _is_left_to_server(text: str, kind: str, reader: Reader) -> bool:
    """Return whether the server may make sense of a form that the sink does not know."""
    if reader.session.dialect == "sqlite":
        return False
    if not _COUNT.fullmatch(text):
        return True
    if reader.unit:
        return False
    # Six or twelve digits may begin with a short year. Of a Unix time, the server would make nonsense.
    return kind not in MOMENTS or bool(_DIGITS_OF_MOMENT.fullmatch(text)) or len(text) in (6, 12)


def _has_one_reading(text: str, kind: str, reader: Reader) -> bool:
    """Return whether the server reads such a form as its sender meant it, or else refuses it."""
    session = reader.session
    if session.dialect == "mysql" and kind == "instant":
        # The sink could not correct the zone in which the server reads it.
        return text.startswith("0000") or (session.is_utc and not reader.options.zone and _begins_with_year(text))
    if _COUNT.fullmatch(text):
        if kind in MOMENTS:
            return bool(_DIGITS_OF_MOMENT.fullmatch(text))
        # MySQL takes four digits for minutes and seconds.
        clock = _DIGITS_OF_CLOCK.fullmatch(text)
        return text == "0" or bool(clock and (clock["seconds"] or session.dialect == "postgresql"))
    if session.dialect == "mysql":
        return _begins_with_year(text) if kind in MOMENTS else bool(re.match(r"-?\d+[ :]\d", text))
    if kind in MOMENTS and _depends_on_date_style(text):
        return False
    words = [] if kind == "date" else re.findall("[A-Z]+", text.upper())
    return all(session.zone_name.startswith(zones) for name, zones in _SHARED_ABBREVIATIONS.items() if name in words)


def _begins_with_year(text: str) -> bool:
    """MySQL has no date style, and would take the 05 of 05/01/27 for the year."""
    return bool(re.match(r"\d{4}(?:\D|\d{4}(?:\d{6})?(?!\d))", text))


def _depends_on_date_style(text: str) -> bool:
    """Return whether a date lacks a full year, or has a day and a month that could be swapped, as 05.01.2027 has."""
    numbers = re.findall(r"\d+", _CLOCK_AND_OFFSET.sub(" ", text))
    before_year = [int(each) for each in takewhile(lambda each: len(each) <= 2, numbers)]
    if len(before_year) == len(numbers):
        # A word such as "epoch" has no numbers.
        return bool(numbers)
    return len(set(before_year)) > 1 and max(before_year) <= 12


def sqlite_time(value: object, kind: str, reader: Reader) -> str | None:
    """Return the text for an SQLite column if an option applies to the value. Raises Unfit.

    SQLite has no types for times and changes nothing, so any other value keeps its meaning as it is.
    """
    applies = reader.unit if _COUNT.fullmatch(as_text(value)) else reader.options.zone
    return time_text(value, kind, reader) if applies else None


def _moment_text(text: str, kind: str, reader: Reader, zone_use: ZoneUse | None) -> str:
    if reader.session.dialect == "postgresql" and (far := _FAR.fullmatch(text)):
        if text[-1] in "yY" or kind == "date" or bool(far["offset"]) == (kind == "instant"):
            return text
        raise _UnknownForm("is outside the years 1 to 9999, where the sink converts no zones")
    moment = _moment(text, kind, reader)
    if reader.unit and _COUNT.fullmatch(text):
        reader = reader.unambiguous()
    if zone_use and reader.session.zone_name == str(reader.options.zone):
        # The session converts as the sink would.
        zone_use = None
    return _text_for_use(moment, kind, reader, zone_use)


def _text_for_use(moment: Timestamp, kind: str, reader: Reader, zone_use: ZoneUse | None) -> str:
    dialect = reader.session.dialect
    if zone_use is ZoneUse.HIDDEN and not (moment.time.tzinfo or reader.options.zone or reader.session.is_utc):
        if not reader.is_in_server_zone():
            reader.session.check_utc()
        return moment.text()
    if zone_use in (ZoneUse.DROPPED, ZoneUse.CAST_AWAY, ZoneUse.COMPUTED):
        return _text_through_instant(moment, reader, zone_use)
    if zone_use is ZoneUse.ADDED and moment.time.tzinfo:
        is_foreign = moment.text() != moment.text(reader.session.zone_at(moment.time))
        if is_foreign and reader.follows_server_zone:
            return moment.text()
    if kind == "instant" or zone_use is ZoneUse.ADDED:
        return _instant_text(moment, reader, takes_offset=dialect == "postgresql" and kind == "instant")
    return _local_text(moment, kind, reader)


def _instant_text(moment: Timestamp, reader: Reader, *, takes_offset: bool) -> str:
    time = moment.time
    if time.tzinfo is None and not reader.is_in_server_zone():
        time = in_zone(time, reader.options.zone or UTC)
    if time.tzinfo and takes_offset:
        return Timestamp(time, moment.fraction).text(UTC) + "+00:00"
    return Timestamp(reader.session.local_time(time), moment.fraction).text()


def _local_text(moment: Timestamp, kind: str, reader: Reader) -> str:
    """Return the text for a date, a time of day or a timestamp, none of which has a zone."""
    session = reader.session
    part = {"date": slice(10), "time": slice(11, None)}.get(kind, slice(None))
    if moment.time.tzinfo and reader.follows_server_zone:
        if session.dialect == "postgresql":
            return moment.text()[part]
        if session.converts_offsets:
            return moment.text(session.zone_at(moment.time))[part]
    # Without --time-zone, a sender's midnight stays on its day.
    return moment.text(reader.options.zone or (None if kind == "date" else UTC))[part]


def _text_through_instant(moment: Timestamp, reader: Reader, zone_use: ZoneUse) -> str:
    """Return the text for an instant that the statement turns into a local time again, in the server's zone."""
    time = moment.time
    if time.tzinfo:
        if zone_use is ZoneUse.DROPPED:
            is_exact = not reader.session.is_utc and reader.follows_server_zone
        else:
            is_exact = zone_use is ZoneUse.COMPUTED or not reader.options.zone
        if is_exact:
            return moment.text(UTC) + "+00:00"
        time = time.astimezone(reader.options.zone or UTC).replace(tzinfo=None)
    reader.session.check_exists(time)
    return Timestamp(time, moment.fraction).text()


def _unit_advice(kind: str, reader: Reader) -> str:
    if kind == "date":
        return f"A number for a date counts days, with any unit, such as --time-unit {reader.key}=s"
    return f"The unit was {reader.unit}; for another, pass --time-unit {reader.key}=UNIT"


def _counted_moment(count: str, kind: str, reader: Reader) -> Timestamp:
    if kind == "date" and not reader.unit:
        raise _UnknownForm(f"{_NO_UNIT}. {_unit_advice(kind, reader)}")
    seconds, fraction = _split(_seconds(count, reader))
    if kind != "date":
        moment = Timestamp(_EPOCH + timedelta(seconds=seconds), fraction)
    elif Decimal(count) == int(Decimal(count)):
        moment = Timestamp(_EPOCH.replace(tzinfo=None) + timedelta(days=int(Decimal(count))), "")
    else:
        raise Unfit("is not a whole number of days")
    is_near_epoch = kind != "date" and Decimal(count) != 0 and abs(moment.time - _EPOCH) < _NEAR_EPOCH
    if is_near_epoch or moment.time.year not in _PLAUSIBLE_YEARS:
        when = "near 1970-01-01" if is_near_epoch else "before 1900 or after 2199"
        if kind != "date" and reader.key not in reader.options.units and _is_recent_in_some_unit(count):
            raise Unfit(
                f"would be a time {when} in {reader.unit}, and of this century in another unit. "
                f"Pass --time-unit {reader.key}=UNIT"
            )
        reader.warn_once(f"a number became an implausible time, {when}. {_unit_advice(kind, reader)}")
    return moment


def _is_recent_in_some_unit(count: str) -> bool:
    first_s, end_s = _THIS_CENTURY_S
    return any(first_s <= Decimal(count).scaleb(-digits) < end_s for digits in UNIT_DIGITS.values())


def _moment(text: str, kind: str, reader: Reader) -> Timestamp:
    # 20270105 is too large for a number of days.
    if (compact := _COMPACT.fullmatch(text)) and (not reader.unit or (kind == "date" and not compact[2])):
        text = "T".join(filter(None, compact.groups()))
    elif _COUNT.fullmatch(text):
        return _counted_moment(text, kind, reader)
    return timestamps.parse(text)


def _clock_text(text: str, kind: str, reader: Reader) -> str:
    """Convert a time of day. MySQL's TIME is also a duration, and PostgreSQL refuses one beyond a day itself."""
    zone = reader.options.zone or UTC
    offset = None
    if _COUNT.fullmatch(text):
        seconds = _seconds(text, reader)
    elif duration := _DURATION.fullmatch(text):
        days, hours, minutes, rest = (Decimal(each or 0) for each in duration.groups()[1:])
        seconds = (((days * 24 + hours) * 60 + minutes) * 60 + rest) * (-1 if duration[1] else 1)
    elif found := _TIME.fullmatch(f"{text} 0:00" if text.endswith(("day", "days")) else text):
        # In standard SQL, the sign of the days also applies to a clock that has none.
        sign = found["clock_sign"] or ("-" if text.startswith("-") and not found["word"] else "")
        rest = Decimal(f"{sign}{clock_seconds(found)}{_point(found['fraction'])}")
        seconds = int(found["days"] or 0) * 86_400 + rest
        offset = zone_of(found)
    else:
        return _clock_of_moment(text, kind, reader)
    if kind == "timetz":
        if not offset and reader.is_in_server_zone():
            return _clock(seconds)
        return _clock(seconds) + _EPOCH.replace(tzinfo=timezone(_fixed(offset or zone))).isoformat()[19:]
    if offset and (shift := int((_fixed(zone) - _fixed(offset)).total_seconds())):
        if reader.session.dialect == "postgresql" and reader.follows_server_zone:
            return _clock(seconds)
        seconds = (seconds + shift + 2 * 86_400) % 86_400
    return _clock(seconds)


def _clock_of_moment(text: str, kind: str, reader: Reader) -> str:
    moment = _moment(text, kind, reader)
    if not re.search(r":|\d[T ]\d{6}", text):
        raise Unfit("has no time of day")
    if kind == "time":
        return _local_text(moment, kind, reader)
    if not moment.time.tzinfo and reader.is_in_server_zone():
        return moment.text()
    time = moment.time if moment.time.tzinfo else in_zone(moment.time, reader.options.zone or UTC)
    return moment.text()[11:] + time.isoformat()[19:]


def _interval_text(text: str, reader: Reader) -> str:
    if reader.unit and _COUNT.fullmatch(text):
        return _clock(_seconds(text, reader))
    # In ISO 8601 and in standard SQL, a leading sign applies to all parts. PostgreSQL needs it on each.
    if text.startswith("-P"):
        return re.sub(r"[\d.]+", r"-\g<0>", text[1:]).replace("--", "")
    if not re.fullmatch(r"[@ ]*-(?:[^-+]|(?<=\d)-)*", text):
        return text
    first_only = re.sub(r"(?<=[a-zA-Z,]) *(?=\d)|(?<=\d) +(?=\d)", " +", text)
    if re.match(r"-\d+ \d+:", text):
        is_as_written = not reader.session.has_standard_intervals and reader.follows_database
        return text if is_as_written else text.replace(" ", " -", 1)
    if first_only == text or not reader.session.has_standard_intervals or reader.follows_database:
        return text
    return first_only


def _seconds(count: str, reader: Reader) -> Decimal:
    if reader.unit is None:
        raise _UnknownForm(_NO_UNIT)
    return Decimal(f"{count}e-{UNIT_DIGITS[reader.unit]}")


def _split(seconds: Decimal) -> tuple[int, str]:
    """Return the whole seconds, rounded down, and the digits of the rest."""
    whole = int(seconds.to_integral_value("ROUND_FLOOR"))
    return whole, f"{seconds - whole:f}"[2:].rstrip("0")


def _point(fraction: str | None) -> str:
    return f".{fraction}" if fraction else ""


def _clock(seconds: Decimal) -> str:
    whole, fraction = _split(abs(seconds))
    return f"{'-' * (seconds < 0)}{whole // 3600:02}:{whole // 60 % 60:02}:{whole % 60:02}{_point(fraction)}"


def _fixed(zone: tzinfo) -> timedelta:
    if (offset := zone.utcoffset(None)) is None:
        raise Unfit("has no date, so the offset of its time zone is unknown")
    return offset

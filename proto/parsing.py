"""Parse values as people write them, for the client, the command line, the settings and the console.

docs/configuration.md lists the forms. This module needs only the standard library.
"""

import re
import time
from collections.abc import Mapping
from datetime import datetime, timedelta

from tallymq.proto import timestamps
from tallymq.proto.rates import HOUR_S, GroupRate, rate_per_second

DURATION_MS_MAX = 36_525 * 86_400_000
SIZE_BYTES_MAX = 2**63 - 1
RATE_MAX = 1_000_000_000
COUNT_MAX = 999_999_999_999
TEXT_MAX = 100
TIME_HINT = 'Write for example "2h ago", "2031-05-06 07:08" (local time), "2031-05-06T07:08:09Z", or Unix seconds.'

_UNITS_MS = {
    name: ms
    for names, ms in (
        ("ms msec millisecond milliseconds", 1),
        ("s sec secs second seconds", 1_000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 604_800_000),
    )
    for name in names.split()
}
_UNITS_BYTES = dict.fromkeys(("b", "byte", "bytes"), 1) | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgtp", start=1)
    for suffix, base in (("b", 1_000), ("ib", 1_024), ("i", 1_024))
}
_WHOLE_NUMBER = re.compile(r"\+?(\d{1,100}|\d{1,3}(?:[,_\s]\d{3}){1,5})(?:\.0)?")
_QUANTITY = re.compile(r"(\d+(?:\.\d+)?)\s*([a-z]+)\s*")
_AMBIGUOUS_POINT = re.compile(r"(?<![\d.])[1-9]\d{0,2}\.\d{3}(?!\d)")
_AMBIGUOUS_COMMA = re.compile(r"(?<![\d.,])(\d+),(\d+)(?![\d.,])")
_CAPITAL_M = re.compile(r"[\d\s/]M(?![A-Za-z])")
_HOURS_OR_SECONDS = re.compile(r"\d\s*[hs]", re.IGNORECASE)
_UNIX_SECONDS = re.compile(r"@?([0-9]{10}(?:\.[0-9]+)?)")
_UNIX_MS = re.compile(r"@?([0-9]{13})")
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")


class ParseError(ValueError):
    """A text is not a value of the expected kind. The message quotes it and says what to write."""


class AmbiguousValue(ParseError):
    """A text has two readings. The message names both."""


def whole_number(text: str) -> int | None:
    """Return a whole number, which may have thousands separators, or None."""
    match = _WHOLE_NUMBER.fullmatch(text.strip())
    return int(re.sub(r"\D", "", match[1])) if match else None


def reject_ambiguous_number(text: str) -> None:
    """Raise AmbiguousValue for a number such as 1.500 or 1,5, whose separator means different things by language.

    Try `whole_number` first: where only a whole number fits, 1,500 has one reading.
    """
    if len(text) <= TEXT_MAX and (number := _AMBIGUOUS_POINT.search(text) or _AMBIGUOUS_COMMA.search(text)):
        before, after = re.split("[.,]", number[0])
        fraction = f"{before}.{after}".rstrip("0").rstrip(".")
        raise AmbiguousValue(
            f"{number[0]} could mean {fraction} or, with a thousands separator, {int(before + after)}. Write the "
            "number that you mean without that separator, or in a smaller unit."
        )


def _reject_months(text: str) -> None:
    """Raise AmbiguousValue for a quantity such as 6M. Beside hours or seconds, as in 1H30M, it has one reading."""
    if _CAPITAL_M.search(text) and not _HOURS_OR_SECONDS.search(text):
        raise AmbiguousValue(
            f"{text!r} could mean minutes or months; write minutes as 6m, and months in days, as 180d."
        )


def count(text: str, most: int = COUNT_MAX) -> int:
    """Return a whole number from 0 to `most`, which may have thousands separators. Raises ParseError."""
    found = whole_number(text)
    if found is None:
        reject_ambiguous_number(text)
    if found is None or found > most:
        raise ParseError(f"{text[:40]!r} is not a whole number from 0 to {most:,}.")
    return found


def duration(text: str) -> int:
    """Return the milliseconds of a duration such as 500ms, 1.5s or 1h30m; 0 needs no unit. Raises ParseError."""
    found = 0 if text.strip() == "0" else _rounded(_duration_ms(text))
    if found is None:
        raise ParseError(f"{text!r} is not a duration; write for example 500ms, 10s, 10m, 1h30m or 7d.")
    if found > DURATION_MS_MAX:
        raise ParseError(f"{text!r} is longer than 100 years.")
    return found


def size(text: str) -> int:
    """Return the bytes of a size such as 4096, 64MiB or 1.5GB. Raises ParseError."""
    found = whole_number(text)
    if found is None:
        reject_ambiguous_number(text)
    if found is None and _QUANTITY.fullmatch(text.strip().lower()):
        found = _rounded(_total(text, _UNITS_BYTES))
    if found is None:
        raise ParseError(f"{text!r} is not a size; write for example 4096, 64MiB or 10GB.")
    if found > SIZE_BYTES_MAX:
        raise ParseError(f"{text!r} is more than {SIZE_BYTES_MAX} bytes.")
    return found


def byte_rate(text: str) -> int:
    """Return the bytes per second of a size, which may end in /s. Raises ParseError."""
    return size(re.sub(r"/[sS]\Z", "", text.rstrip()))


def rate(text: str) -> int:
    """Return messages per second, such as 500 or 10,000/s. `off` and 0 mean no limit. Raises ParseError."""
    plain = text.strip().lower().removesuffix("/s")
    found = 0 if plain in ("off", "none") else whole_number(plain)
    if found is None:
        reject_ambiguous_number(text)
    if found is None or found > RATE_MAX:
        raise ParseError(f"{text!r} is not a whole number of messages per second up to {RATE_MAX:,}, or `off`.")
    return found


def group_rate(text: str) -> GroupRate:
    """Like `rate`, but also read rates per minute or hour, such as 20/m or 100/hour. Raises ParseError."""
    number, slash, unit = text.lower().partition("/")
    period_ms = _UNITS_MS.get(unit.strip()) if slash else _UNITS_MS["s"]
    messages = 0 if number.strip() in ("off", "none") else whole_number(number)
    if messages is None:
        reject_ambiguous_number(text)
    if _CAPITAL_M.search(text[len(number) :]):
        raise AmbiguousValue(f"{text!r} could mean per minute or per month; write {number.strip()}/m for the first.")
    if messages is None or period_ms is None or not _UNITS_MS["s"] <= period_ms <= _UNITS_MS["h"]:
        raise ParseError(
            f"{text!r} is not a whole number of messages per second, minute or hour, such as 500, 20/m or 100/h, "
            "or `off`."
        )
    per_hour = messages * _UNITS_MS["h"] // period_ms
    is_whole = per_hour % HOUR_S == 0
    found = GroupRate(rate_per_second(per_hour), 0 if is_whole else per_hour)
    if max(found) > RATE_MAX:
        raise ParseError(f"{text!r} is too high. Give a whole number of messages per second up to {RATE_MAX:,}.")
    return found


def moment(text: str) -> int:
    """Return the Unix milliseconds, at least 1, of a time such as `2h ago` or 2031-05-06T07:08. Raises ParseError."""
    _reject_months(text)
    plain = " ".join(text.lower().split())
    found = _unix_ms(plain) if len(plain) <= TEXT_MAX else None
    if found is None:
        raise ParseError(f"{text!r} is not a time. {TIME_HINT}")
    return max(round(found), 1)


def identity(text: str) -> bytes:
    """Return the 16 bytes of a transaction id or message id, written as 32 hexadecimal digits. Raises ParseError."""
    if not re.fullmatch(r"[0-9A-Fa-f]{32}", text):
        raise ParseError(f"{text!r} is not an id; an id is 32 hexadecimal digits.")
    return bytes.fromhex(text)


def place(text: str) -> bytes:
    """Return a position in a list, as an earlier command printed it. Raises ParseError."""
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise ParseError(f"{text!r} is not a place that an earlier command printed.") from None


def _duration_ms(text: str) -> float | None:
    _reject_months(text)
    reject_ambiguous_number(text)
    return _total(text, _UNITS_MS)


def _total(text: str, units: Mapping[str, int]) -> float | None:
    """Return the sum of one or more numbers, each with one of `units`."""
    plain = text.strip().lower()
    if len(plain) > TEXT_MAX or _QUANTITY.sub("", plain):
        return None
    parts = _QUANTITY.findall(plain)
    if not parts or any(unit not in units for _, unit in parts):
        return None
    return sum((float(number) if "." in number else int(number)) * units[unit] for number, unit in parts)


def _rounded(total: float | None) -> int | None:
    """Never round to 0, which often means "no limit"."""
    return None if total is None or (total and not round(total)) else round(total)


def _unix_ms(text: str) -> float | None:
    if text == "now":
        return time.time() * 1_000
    if text in ("today", "yesterday"):
        day = datetime.now().astimezone().date() - timedelta(days=text == "yesterday")
        return _local_ms(day.isoformat())
    if match := _UNIX_SECONDS.fullmatch(text):
        return float(match[1]) * 1_000
    if match := _UNIX_MS.fullmatch(text):
        return int(match[1])
    if _DATE.match(text):
        return _local_ms(text)
    ago_ms = _duration_ms(text.removeprefix("-").removesuffix("ago"))
    return None if ago_ms is None else time.time() * 1_000 - ago_ms


def _local_ms(text: str) -> float | None:
    try:
        return timestamps.to_datetime(text).timestamp() * 1_000
    except ValueError, OverflowError:
        return None

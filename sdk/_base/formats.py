"""Formats times, durations, sizes and untrusted text for the CLI, the console and the health checks."""

import re

from tallymq.types import utc_time

# Lists what to escape. str.isprintable() also rejects joiners, wide spaces and emoji newer than the interpreter.
_CONTROLS = re.compile(
    r"(?P<flag>\U0001f3f4[\U000e0030-\U000e007a]{3,7}\U000e007f)"  # kept: a flag such as Scotland's is made of tags
    r"|[\x00-\x1f\x7f-\x9f\u2028\u2029]"  # C0 and C1 controls, line and paragraph separators
    r"|[\u202a-\u202e\u2066-\u206f]"  # bidirectional embeddings, overrides and isolates; deprecated controls
    r"|[\ud800-\udfff\ufeff\ufff9-\ufffb\ufffe\uffff\u2061-\u2064\U000e0000-\U000e007f]"  # never visible writing
    r"|(?<![^\x00-\x7f])\u200b"  # a zero-width space, except after non-ASCII text: Thai and Khmer separate words by it
)


def time_text(time_ms: int) -> str | None:
    """Return a Unix time in milliseconds as RFC 3339 in UTC, or None for 0 (no time)."""
    if time_ms == 0:
        return None
    return utc_time(time_ms).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def duration_text(duration_ms: int) -> str:
    """Return a duration for people, in at most two units: 1h30m."""
    if duration_ms == 0:
        return "0"
    parts = []
    for unit, unit_ms in (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)):
        number, duration_ms = divmod(duration_ms, unit_ms)
        if number:
            parts.append(f"{number}{unit}")
    return "".join(parts[:2])


def show_rate(value: object, per_hour: int = 0) -> str:
    """Return the rate limit that a column holds, for people. A group's hourly rate overrides its rate per second."""
    if per_hour:
        return f"{per_hour:,}/h" if per_hour % 60 else f"{per_hour // 60:,}/m"
    return f"{value:,}/s" if value else "no limit"


def counted(count: int, noun: str) -> str:
    """Return "1 message" or "2,000 messages"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def size_text(size_bytes: int) -> str:
    """Return a size for people: 512 B, 1.5 MiB."""
    if size_bytes < 1024:
        return f"{size_bytes} B"
    size = float(size_bytes)
    for unit in ("KiB", "MiB", "GiB"):
        size /= 1024
        if size < 1024:
            return f"{size:.1f} {unit}"
    return f"{size / 1024:.1f} TiB"


def plain_text(text: str) -> str:
    """Return the text with control characters escaped, so that untrusted text cannot control the terminal."""
    if text.isprintable():
        # That takes a fraction of the search's time, and no control character is printable.
        return text
    return _CONTROLS.sub(lambda found: found["flag"] or found[0].encode("unicode_escape").decode("ascii"), text)

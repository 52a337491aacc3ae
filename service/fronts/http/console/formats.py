"""The filters of the templates. Durations and sizes look as they do on the command line."""

import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from tallymq._base.formats import counted, duration_text, plain_text, show_rate, size_text
from tallymq.service.fronts.http.console.charts import milliseconds, short
from tallymq.txn.consumption.retry import RETRY_REASON_CHARACTERS_MAX

_YEAR_9999_MS = 253_402_300_799_000


def now_ms() -> int:
    """Return this server's Unix time."""
    return int(time.time() * 1_000)


def age_text(age_ms: float) -> str:
    """Return a duration in whole seconds."""
    return duration_text(int(age_ms) // 1_000 * 1_000) if age_ms >= 1_000 else "<1s"


def elapsed_text(elapsed_ms: int) -> str:
    """Return "12ms", "7.3s" or "5m3s"."""
    if elapsed_ms < 1_000:
        return f"{elapsed_ms}ms"
    return f"{elapsed_ms / 1_000:.1f}s" if elapsed_ms < 60_000 else age_text(elapsed_ms)


def relative_text(time_ms: int) -> str:
    """Return "5m ago" or "in 5m"."""
    age_ms = now_ms() - time_ms
    if abs(age_ms) < 1_000:
        return "just now"
    return f"{age_text(age_ms)} ago" if age_ms > 0 else f"in {age_text(-age_ms)}"


def utc_text(time_ms: int) -> str:
    """Return a time in UTC, to the millisecond."""
    moment = datetime.fromtimestamp(min(time_ms, _YEAR_9999_MS) // 1_000, UTC)
    return f"{moment:%Y-%m-%d %H:%M:%S}.{time_ms % 1_000:03d}"


def plain(value: str | bytes) -> str:
    """Return a user's text with invisible controls and invalid bytes as escapes."""
    return plain_text(value.decode(errors="backslashreplace") if isinstance(value, bytes) else value)


def error_text(error: str) -> str:
    """Return a handler's error with its line breaks, and with a mark if the broker has kept only its start."""
    mark = "…" if len(error) == RETRY_REASON_CHARACTERS_MAX else ""
    return "\n".join(map(plain_text, error.replace("\r\n", "\n").split("\n"))) + mark


FILTERS: dict[str, Callable[..., Any]] = {
    "age": age_text,
    "counted": counted,
    "duration": duration_text,
    "elapsed": elapsed_text,
    "error": error_text,
    "milliseconds": milliseconds,
    "number": "{:,}".format,
    "plain": plain,
    "rate": show_rate,
    "relative": relative_text,
    "short": short,
    "size": size_text,
    "utc": utc_text,
}

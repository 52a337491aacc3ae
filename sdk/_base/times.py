"""The client's `Time` arguments."""

import time
from datetime import datetime, timedelta

from tallymq.exceptions import ConfigurationError
from tallymq.proto import parsing


def time_ms(name: str, value: object) -> int:
    """Return the Unix milliseconds, at least 1, of the `Time` argument `name`. Raises ConfigurationError."""
    found: float | None = None
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ConfigurationError(f"{name} has no time zone.", hint="Pass tzinfo=, or call astimezone() on it.")
        found = value.timestamp() * 1_000
    elif isinstance(value, timedelta):
        found = (time.time() - abs(value.total_seconds())) * 1_000
    elif isinstance(value, str | int | float):
        try:
            found = parsing.moment(str(value))
        except parsing.AmbiguousValue as error:
            raise ConfigurationError(f"{name}: {error}") from None
        except parsing.ParseError:
            found = None
    if found is None:
        raise ConfigurationError(f"{name} is not a time: {value!r}.", hint=parsing.TIME_HINT)
    return max(round(found), 1)

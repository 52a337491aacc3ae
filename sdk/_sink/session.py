"""Reads the settings by which a database session interprets values, above all times.

The user's statements, defaults and triggers depend on these settings too. So the sink adapts its values to the session.
"""

import contextlib
import functools
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

from tallymq._db.steps import text
from tallymq._sink.column_types import Unfit

_DAY_S = 86_400
_MARIADB_OFFSET_S_MAX = 13 * 3600
_UTC_NAMES = {"UTC", "UCT", "UNIVERSAL", "ZULU", "+00:00"}
_OFFSET_AT = {
    "postgresql": "SELECT extract(timezone FROM to_timestamp({0}))",
    "mysql": "SELECT TIMESTAMPDIFF(SECOND, '1970-01-01', FROM_UNIXTIME({0})) - {0}",
}
_GET_ZONE = {"postgresql": "SHOW timezone", "mysql": "SELECT @@time_zone"}
_SET_ZONE = {"postgresql": "SELECT set_config('timezone', %s, true)", "mysql": "SET time_zone = %s"}


class ClockChange(Exception):
    """The session's zone skips or repeats a time, so only a session at a fixed offset can store that time."""


class NeedsUtc(Exception):
    """A time is read in UTC, and only a session in UTC would turn it into the same local time again."""


class Session:
    """A connection during one batch. Only the server knows its zone's rules: MySQL's zone may not even have a name."""

    def __init__(self, dialect: str, db: Any, fixed_offset_s: int | None = None) -> None:
        self.dialect = dialect
        self._db = db
        self._fixed_offset_s = fixed_offset_s
        self._offsets_s: dict[int, int] = {}

    @functools.cached_property
    def zone_name(self) -> str:
        """The server's name for the session's zone."""
        if self.dialect == "mysql":
            return text(self.execute("SELECT IF(@@time_zone = 'SYSTEM', @@system_time_zone, @@time_zone)"))
        return "UTC" if self.dialect == "sqlite" else str(self._db.info.parameter_status("TimeZone"))

    @functools.cached_property
    def is_utc(self) -> bool:
        """Whether the zone is UTC all year. MySQL's GMT may be London in winter."""
        name = self.zone_name.upper().removeprefix("ETC/")
        return name in _UTC_NAMES or (name == "GMT" and self.dialect == "postgresql")

    @functools.cached_property
    def converts_offsets(self) -> bool:
        """Whether the server converts a time with an offset for a DATETIME. MySQL does, and MariaDB refuses it."""
        return self.dialect == "mysql" and "MariaDB" not in self._db.get_server_info()

    @functools.cached_property
    def has_standard_intervals(self) -> bool:
        """Whether PostgreSQL applies an interval's leading sign to all its parts."""
        return bool(self.execute("SHOW intervalstyle") == "sql_standard")

    @functools.cached_property
    def keeps_id_zero(self) -> bool:
        """Whether MySQL stores a 0 in an AUTO_INCREMENT column, instead of the next id."""
        return "NO_AUTO_VALUE_ON_ZERO" in text(self.execute("SELECT @@sql_mode"))

    def execute(self, sql: str, *values: object) -> Any:
        """Run a statement, and return its first value if it has a result."""
        with contextlib.closing(self._db.cursor()) as cursor:
            cursor.execute(sql, values)
            return cursor.fetchall()[0][0] if cursor.description else None

    def zone_at(self, instant: datetime) -> timezone:
        """Return the offset that the server's zone has at an instant."""
        return timezone(timedelta(seconds=self._offset_s(int(instant.timestamp()))))

    def local_time(self, time: datetime) -> datetime:
        """Return the naive time that the session reads as this instant. Raises ClockChange.

        A naive `time` is in the server's zone.
        """
        if time.tzinfo is None:
            if self._fixed_offset_s is None:
                return time
            return time + timedelta(seconds=self._fixed_offset_s - self._offset_of_local_s(time))
        offset_s = self._fixed_offset_s
        if offset_s is None:
            unix_s = int(time.timestamp())
            offset_s = self._offset_s(unix_s)
            repeated_s = self._offset_s(unix_s - _DAY_S) - self._offset_s(unix_s + _DAY_S)
            if repeated_s > 0 and self._offset_s(unix_s - repeated_s) != self._offset_s(unix_s + repeated_s):
                raise ClockChange
        return time.astimezone(UTC).replace(tzinfo=None) + timedelta(seconds=offset_s)

    def check_exists(self, time: datetime) -> None:
        """Raise ClockChange if the session's zone skips this naive time."""
        if self._fixed_offset_s is None:
            offset_s = self._offset_of_local_s(time)
            if self._offset_s(int(time.replace(tzinfo=UTC).timestamp()) - offset_s) != offset_s:
                raise ClockChange

    def check_utc(self) -> None:
        """Raise NeedsUtc unless this session comes from `in_utc`."""
        if self._fixed_offset_s != 0:
            raise NeedsUtc

    def set_zone(self, zone: str) -> None:
        """Set PostgreSQL's zone until the transaction ends. Call it before any other use of the session."""
        self.execute(_SET_ZONE["postgresql"], zone)

    def parsed(self, value: str, zone: str) -> str:
        """Have PostgreSQL read a time as it would in this zone, and return it in ISO 8601. Raises Unfit."""
        from psycopg import DataError

        try:
            with self._in_zone(zone):
                return str(self.execute("SELECT to_json(%s::timestamptz)", value))
        except DataError:
            raise Unfit("is not a date or a time") from None

    def is_same_instant(self, value: str, other: str) -> bool:
        """Return whether PostgreSQL, in its own zone, reads two times that it can parse as the same instant."""
        return self.is_utc or bool(self.execute("SELECT %s::timestamptz = %s::timestamptz", value, other))

    @functools.cached_property
    def in_utc(self) -> Session:
        """A session in UTC. See `activated`."""
        return Session(self.dialect, self._db, 0)

    @functools.cached_property
    def at_present_offset(self) -> Session:
        """A session in which no time is skipped or repeated, and NOW() is the same. See `activated`."""
        offset_s = self._offset_s(int(datetime.now(UTC).timestamp()))
        if self.dialect == "mysql" and not self.converts_offsets:
            offset_s = min(offset_s, _MARIADB_OFFSET_S_MAX)
        return Session(self.dialect, self._db, offset_s)

    def activated(self) -> contextlib.AbstractContextManager[None]:
        """Give the connection this session's fixed offset, if it has one. Convert the values before that."""
        if (offset_s := self._fixed_offset_s) is None:
            return contextlib.nullcontext()
        if self.dialect == "postgresql":
            return self._in_zone(str(offset_s / 3600))
        hours, minutes = divmod(abs(offset_s) // 60, 60)
        return self._in_zone(f"{'-' if offset_s < 0 else '+'}{hours}:{minutes:02}")

    @contextlib.contextmanager
    def _in_zone(self, zone: str) -> Iterator[None]:
        before = text(self.execute(_GET_ZONE[self.dialect]))
        self.execute(_SET_ZONE[self.dialect], zone)
        try:
            yield
        finally:
            # If the connection or the transaction is broken, the batch fails with its own error.
            with contextlib.suppress(Exception):
                self.execute(_SET_ZONE[self.dialect], before)

    def _offset_of_local_s(self, time: datetime) -> int:
        local_s = int(time.replace(tzinfo=UTC).timestamp())
        return self._offset_s(local_s - self._offset_s(local_s))

    def _offset_s(self, unix_s: int) -> int:
        """Return the offset of the server's zone. Times in a week without a clock change share two queries."""
        if self.is_utc:
            return 0
        start_s = unix_s - unix_s % (7 * _DAY_S)
        is_steady = self._queried_offset_s(start_s) == self._queried_offset_s(start_s + 7 * _DAY_S)
        return self._queried_offset_s(start_s if is_steady else unix_s)

    def _queried_offset_s(self, unix_s: int) -> int:
        if unix_s not in self._offsets_s:
            # MySQL answers NULL outside the range of a TIMESTAMP.
            self._offsets_s[unix_s] = int(self.execute(_OFFSET_AT[self.dialect].format(unix_s)) or 0)
        return self._offsets_s[unix_s]
